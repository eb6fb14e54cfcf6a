//! Tracks the events that one watcher must still receive, and checks its responses against them.

use std::collections::VecDeque;

use bytes::Bytes;
use detcd_core::proto::etcdserverpb::watch_create_request::FilterType;
use detcd_core::proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use detcd_core::proto::mvccpb::{Event, event::EventType};
use detcd_core::types::Revision;

use super::ReferenceLog;
use crate::check::dialect::Difference;
use crate::check::model::{KeyRange, show_kv};
use crate::check::{Finding, Source, Topic};
use crate::history::Nanos;

/// The id of responses that are about the whole stream, or about a watcher that was not created.
pub(super) const NO_WATCH_ID: i64 = -1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Opened,
    Created,
    Canceled,
}

/// A watcher from its opening to its end.
#[derive(Debug)]
pub(super) struct Watcher {
    range: KeyRange,
    start: Revision,
    no_put: bool,
    no_delete: bool,
    prev_kv: bool,
    fragment: bool,
    opened_at: Nanos,
    state: State,
    watch_id: i64,
    /// Whether its events are checked. They are not if it started before the retained revisions.
    judged: bool,
    /// The revisions with events for it that it has not got yet.
    expected: VecDeque<Revision>,
    /// How many events of the first of them it has got, in fragments.
    within: usize,
    /// The first revision that it still has to look at, as far as its client can know.
    next: Revision,
    /// The same without its bookmarks.
    next_by_events: Revision,
    /// The newest revision that it got an event or a bookmark of.
    seen: Revision,
    /// Responses with revisions that the reference watcher has not reported yet.
    pub(super) deferred: VecDeque<WatchResponse>,
}

impl Watcher {
    pub(super) fn new(request: &WatchCreateRequest, opened_at: Nanos) -> Watcher {
        let filters = |filter: FilterType| request.filters.contains(&i32::from(filter));
        Watcher {
            range: watched_range(request),
            start: request.start_revision,
            no_put: filters(FilterType::Noput),
            no_delete: filters(FilterType::Nodelete),
            prev_kv: request.prev_kv,
            fragment: request.fragment,
            opened_at,
            state: State::Opened,
            watch_id: NO_WATCH_ID,
            judged: true,
            expected: VecDeque::new(),
            within: 0,
            next: 0,
            next_by_events: 0,
            seen: 0,
            deferred: VecDeque::new(),
        }
    }

    pub(super) fn range(&self) -> &KeyRange {
        &self.range
    }

    pub(super) fn opened_at(&self) -> Nanos {
        self.opened_at
    }

    pub(super) fn is_created(&self) -> bool {
        self.state != State::Opened
    }

    pub(super) fn is_canceled(&self) -> bool {
        self.state == State::Canceled
    }

    pub(super) fn is_judged(&self) -> bool {
        self.judged
    }

    pub(super) fn first_expected(&self) -> Option<Revision> {
        self.expected.front().copied()
    }

    /// The oldest revision whose events it still needs to be judged.
    pub(super) fn needs(&self) -> Option<Revision> {
        match self.state {
            State::Created => self.first_expected(),
            // Its member may have started it at any revision that is still known.
            State::Opened => Some(1),
            State::Canceled => None,
        }
    }

    /// The newest revision that a response names.
    pub(super) fn newest_named(response: &WatchResponse) -> Revision {
        let events = response.events.iter().map(mod_revision).max().unwrap_or(0);
        events.max(response.header.as_ref().map_or(0, |header| header.revision))
    }

    /// Queues an event from the reference watcher that is in this watcher's range, or that may be for a range watcher.
    pub(super) fn expect(&mut self, revision: Revision, event: &Event) {
        if self.judged
            && revision >= self.next.max(self.start)
            && self.wants(event)
            && self.expected.back() != Some(&revision)
        {
            self.expected.push_back(revision);
        }
    }

    fn wants(&self, event: &Event) -> bool {
        let filtered = match event.r#type() {
            EventType::Put => self.no_put,
            EventType::Delete => self.no_delete,
        };
        !filtered && event.kv.as_ref().is_some_and(|kv| self.range.contains(&kv.key))
    }

    /// Checks a response. The reference watcher must already have reported all revisions in it.
    pub(super) fn receive(&mut self, response: &WatchResponse, reference: &ReferenceLog) -> Result<(), Finding> {
        if self.state == State::Canceled {
            return Err("it received something after it was canceled".into());
        }
        let header = response.header.as_ref().map_or(0, |header| header.revision);
        if response.created {
            return self.created(response, header, reference);
        }
        if self.state == State::Opened {
            return Err("it received something before its created response".into());
        }
        let bookmark = response.events.is_empty() && !response.canceled;
        let for_stream = bookmark && response.watch_id == NO_WATCH_ID;
        if response.watch_id != self.watch_id && !for_stream {
            return Err(finding!("it received watch id {} as {}", response.watch_id, self.watch_id));
        }
        if response.canceled {
            return self.canceled(response, reference);
        }
        if !self.judged && reference.is_simulated {
            return Err(finding!("it is served from revision {}, which every member had compacted", self.next)
                .about_revision(self.next));
        }
        if !self.judged {
            return Ok(());
        }
        if bookmark { self.bookmark(header) } else { self.events(response, header, reference) }
    }

    fn created(&mut self, response: &WatchResponse, header: Revision, reference: &ReferenceLog) -> Result<(), Finding> {
        if self.state == State::Created {
            return Err("it was created twice".into());
        }
        if response.canceled {
            self.state = State::Canceled;
            let reason = response.cancel_reason.as_str();
            return match reason {
                "mvcc: watcher range is empty" if self.range.is_empty() => Ok(()),
                "etcdserver: mvcc: required revision has been compacted" if self.start < 0 => Ok(()),
                _ if reference.has_users && crate::check::permissions::refusal_in(response).is_some() => Ok(()),
                _ => Err(finding!("it was refused with \"{reason}\" for no reason in its request")),
            };
        }
        if self.range.is_empty() || self.start < 0 {
            return Err(finding!("it was created").but(Source::Model, "its request had to be refused"));
        }
        self.state = State::Created;
        self.watch_id = response.watch_id;
        self.next = if self.start > 0 { self.start } else { header + 1 };
        self.next_by_events = self.next;
        // Revision 1 has no events.
        self.judged = self.next.max(2) > reference.store.floor();
        for revision in self.next..=reference.store.head() {
            for event in reference.store.events(revision) {
                self.expect(revision, event);
            }
        }
        if response.events.is_empty() { Ok(()) } else { Err("its created response has events".into()) }
    }

    fn canceled(&mut self, response: &WatchResponse, reference: &ReferenceLog) -> Result<(), Finding> {
        self.state = State::Canceled;
        if !response.events.is_empty() {
            return Err("it was canceled with events".into());
        }
        let revision = response.compact_revision;
        if revision == 0 && reference.has_users && crate::check::permissions::refusal_in(response).is_some() {
            return Ok(());
        }
        if revision == 0 {
            return Err(finding!("it was canceled for no reason (\"{}\")", response.cancel_reason));
        }
        if !response.cancel_reason.is_empty() {
            return Err(finding!("it was canceled for a compaction with the reason \"{}\"", response.cancel_reason)
                .instead_of(Source::Model, "none"));
        }
        if reference.compactions.range((revision, None)..).next().is_none_or(|(compacted, _)| *compacted != revision) {
            return Err(finding!("it was canceled for a compaction at {revision}, which nobody asked for"));
        }
        if revision > reference.compacted_at_most() {
            return Err(finding!("it was canceled for a compaction at {revision}, which no member has applied"));
        }
        let next =
            if reference.dialect.has(Difference::ProgressMovesNoWatcher) { self.next_by_events } else { self.next };
        if next >= revision {
            return Err(finding!("it was canceled for the compaction at {revision}")
                .but(Source::Model, format!("had got everything before {next}")));
        }
        Ok(())
    }

    fn bookmark(&mut self, header: Revision) -> Result<(), Finding> {
        if self.within > 0 {
            return Err(finding!("it got a bookmark in the middle of a revision").about(Topic::WatchProgress));
        }
        if header < self.start {
            return Err(finding!("it got a bookmark of revision {header} before its start revision {}", self.start)
                .about_revision(header)
                .about(Topic::WatchProgress));
        }
        if header < self.seen {
            return Err(finding!("it got a bookmark of revision {header} after one or an event of {}", self.seen)
                .about_revision(header)
                .about(Topic::WatchProgress));
        }
        if let Some(missing) = self.first_expected().filter(|missing| *missing <= header) {
            return Err(finding!("it got a bookmark of revision {header} without the events of revision {missing}")
                .about_revision(header)
                .about_revision(missing)
                .about(Topic::WatchProgress));
        }
        self.seen = header;
        self.next = self.next.max(header + 1);
        Ok(())
    }

    fn events(&mut self, response: &WatchResponse, header: Revision, reference: &ReferenceLog) -> Result<(), Finding> {
        let mut wanted: Vec<&Event> = Vec::new();
        for event in &response.events {
            let revision = mod_revision(event);
            let Some(front) = self.first_expected() else {
                return Err(self.unexpected(event, revision));
            };
            if revision < front {
                return Err(self.unexpected(event, revision));
            }
            if revision > front {
                return Err(finding!("it got an event of revision {revision} without those of revision {front}")
                    .about_revision(revision)
                    .about_revision(front));
            }
            if wanted.first().is_none_or(|first| mod_revision(first) != front) {
                wanted = reference.store.events(front).iter().filter(|event| self.wants(event)).collect();
            }
            let Some(expected) = wanted.get(self.within) else {
                return Err(self.unexpected(event, revision));
            };
            self.compare(event, expected, reference)?;
            self.within += 1;
            if self.within == wanted.len() {
                self.expected.pop_front();
                self.within = 0;
                self.next = revision + 1;
                self.next_by_events = self.next;
            }
            self.seen = revision;
        }
        if header < self.seen {
            return Err(finding!("it got events up to revision {} under a header of {header}", self.seen)
                .about_revision(self.seen));
        }
        if response.fragment && !self.fragment {
            return Err("it got a fragment that it did not ask for".into());
        }
        if self.within > 0 && !response.fragment {
            return Err(finding!("it got only a part of revision {}", self.seen).about_revision(self.seen));
        }
        Ok(())
    }

    fn unexpected(&self, event: &Event, revision: Revision) -> Finding {
        let shown = event.kv.as_ref().map_or_else(|| "no key".into(), show_kv);
        if revision < self.next {
            // etcd has a harmless race there, which `--known` must tell from an event that is repeated.
            let when = if self.start == 0 && self.seen == 0 { ", right after its creation" } else { "" };
            return finding!("it got an event of revision {revision} that lies behind it{when}: {shown}")
                .about_revision(revision);
        }
        finding!("it got an event of revision {revision} that is not for it: {shown}").about_revision(revision)
    }

    fn compare(&self, event: &Event, expected: &Event, reference: &ReferenceLog) -> Result<(), Finding> {
        let shown = |event: &Event| {
            let kv = event.kv.as_ref().map_or_else(|| "no key".into(), show_kv);
            format!("{:?} {kv}", event.r#type())
        };
        if (event.r#type, &event.kv) != (expected.r#type, &expected.kv) {
            return Err(finding!("it got {}", shown(event)).instead_of(Source::Model, shown(expected)));
        }
        let (Some(kv), Some(got)) = (&event.kv, &event.prev_kv) else {
            return self.prev_kv_absent(event, reference);
        };
        if !self.prev_kv {
            return Err(finding!("it got a prev_kv that it did not ask for, with {}", shown(event)));
        }
        let before = kv.mod_revision - 1;
        if before < reference.store.floor() || reference.store.at(&kv.key, before) == Some(got) {
            return Ok(());
        }
        Err(finding!("it got prev_kv {} with {}", show_kv(got), shown(event)))
    }

    fn prev_kv_absent(&self, event: &Event, reference: &ReferenceLog) -> Result<(), Finding> {
        let Some(kv) = event.kv.as_ref().filter(|_| self.prev_kv) else { return Ok(()) };
        let before = kv.mod_revision - 1;
        let compacted = reference.compacted_at_most() > before;
        if compacted || before < reference.store.floor() || reference.store.at(&kv.key, before).is_none() {
            return Ok(());
        }
        Err(finding!("it got no prev_kv with {}", show_kv(kv)))
    }
}

/// Returns the range of a create request. An empty key stands for the smallest one.
pub(super) fn watched_range(request: &WatchCreateRequest) -> KeyRange {
    let key = if request.key.is_empty() { Bytes::from_static(&[0]) } else { request.key.clone() };
    KeyRange::new(&key, &request.range_end)
}

pub(super) fn mod_revision(event: &Event) -> Revision {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}
