//! Checks each watch stream at its member, where the order of requests, credit and responses is known exactly.
//!
//! Rules (contract, section 1.2, and the `watch_*` fields of [`NodeConfig`]):
//! * Create and cancel requests are answered in order, with the IDs that the contract prescribes.
//! * A member that asks for no immediate wakeup owes nothing to a stream that has credit: no response to a request, no
//!   event of its store, and no progress notification. It is judged by its own clock, so no fault is an excuse.
//!   `timers` checks that it gets that far. While it catches up after its start, requests wait (contract, section 1).
//! * A progress response answers a request, on a stream whose watchers have all started. A notification goes to a
//!   watcher that asked for it, and has had no events for an interval. Both carry the member's current revision.
//! * A response needs credit, and exceeds the credit and the batch size only by its last revision. It is split into
//!   fragments exactly where it reaches the fragment size.
//! * A response has one revision, which is also in its header, unless it is a backlog: older than its watcher, or 128
//!   revisions old when the stream had no credit, if that has been behind for a second.
//! * `prev_kv` is absent only if this member has compacted it.
//! * A step sends no more event responses than its slices of work allow.

use std::collections::VecDeque;
use std::time::Duration;

use detcd_core::proto::etcdserverpb::watch_create_request::FilterType;
use detcd_core::proto::etcdserverpb::watch_request::RequestUnion;
use detcd_core::proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use detcd_core::state_machine::Record;
use detcd_core::types::{Revision, StreamId};
use detcd_core::watch::{SharedEvent, WatchMessage};
use detcd_core::{Instant, NodeConfig, Note, Phase, Readiness, StreamOp};
use prost::Message;

use super::watcher::{NO_WATCH_ID, mod_revision, watched_range};
use crate::check::model::KeyRange;
use crate::check::permissions::refusal_in;
use crate::check::{Finding, Source, Topic};
use crate::machine::{MachineId, PerMachine};
use crate::observe::{IoEvent, StepEnd};
use crate::sorted::{SortedMap, SortedSet};

const PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);
const RESPONSE_REVISIONS_MAX: usize = 1_000;
const BACKLOG_DELAY: Duration = Duration::from_secs(1);
const WAITING_REVISIONS_MAX: Revision = 128;
/// A step does a slice of work for its input, its timers, an installed snapshot and at its end, and at most one more
/// for each entry that it applies.
const SLICES_PER_STEP: usize = 4;

/// The watch streams of the members that serve clients.
#[derive(Debug)]
pub(super) struct Streams(PerMachine<Option<Member>>);

impl Streams {
    pub(super) fn new(machines: usize) -> Streams {
        Streams(PerMachine::new(machines, |_| None))
    }

    /// `newest` is the highest revision that any member has reached.
    pub(super) fn observe(&mut self, machine: MachineId, event: IoEvent<'_>, newest: Revision) -> Result<(), Finding> {
        let slot = &mut self.0[machine];
        match (event, slot.as_mut()) {
            (IoEvent::Recovered(config), _) => *slot = Some(Member::new(config)),
            (IoEvent::StepEnded(end), Some(member))
                if matches!(end.status.phase, Phase::Serving | Phase::Repairing) =>
            {
                member.finished(end).map_err(|what| what.by(machine))?;
            }
            (IoEvent::StepEnded(_), Some(_)) => *slot = None,
            (IoEvent::StreamInput { stream, op }, Some(member)) => member.input(stream, op, newest),
            (IoEvent::Pushed { stream, batch, now }, Some(member)) => {
                member
                    .pushed(stream, batch, now)
                    .map_err(|what| finding!("{machine} sent stream {} ", stream.0).about(stream).then(what))?;
            }
            (IoEvent::StreamEnded(stream), Some(member)) => drop(member.streams.remove(&stream)),
            _ => {}
        }
        Ok(())
    }
}

#[derive(Clone, Copy, Debug)]
struct Limits {
    batch_bytes: usize,
    fragment_bytes: usize,
    slice_events: usize,
    progress_interval: Duration,
}

#[derive(Debug)]
struct Member {
    limits: Limits,
    streams: SortedMap<StreamId, Stream>,
    /// The store's revision after the last step.
    revision: Revision,
    /// The time of the last step.
    now: Instant,
    /// Whether the member has caught up after its start, and so handles each request in the step in which it arrives.
    is_prompt: bool,
    /// The streams were last checked at this revision. They are checked again at another one, or at `check_at`.
    checked: Revision,
    check_at: Instant,
    /// The number of event responses in this step.
    responses: usize,
    /// The newest event that was sent without its `prev_kv` in this step.
    lacks_previous: Revision,
}

#[derive(Debug, Default)]
struct Stream {
    credit: i64,
    /// The member's last revision at which the stream had no credit.
    stalled_at: Revision,
    /// When it first had no credit, since it was last owed nothing.
    behind_since: Option<Instant>,
    unanswered: VecDeque<Request>,
    watchers: SortedMap<i64, Watcher>,
    /// The watchers that the member has ended. A request to cancel one of them is still answered.
    ended: SortedSet<i64>,
    next_id: i64,
    /// The progress requests without a response. One response may answer several.
    progress_requests: u64,
    is_owed_progress: bool,
}

#[derive(Debug)]
enum Request {
    /// With the member's revision at its arrival.
    Create(WatchCreateRequest, Revision),
    Cancel(i64),
}

#[derive(Debug)]
struct Watcher {
    request: WatchCreateRequest,
    range: KeyRange,
    /// The revision of its `created` response.
    created_at: Revision,
    /// The first revision of which it may lack events.
    next: Revision,
    last_events_at: Option<Instant>,
    /// After how many ticks of the stream's progress timer it is owed a notification.
    ticks_left: u8,
    /// The latest time of the next of these ticks.
    tick_by: Option<Instant>,
}

impl Member {
    fn new(config: &NodeConfig) -> Member {
        let limits = Limits {
            batch_bytes: config.watch_batch_bytes.max(1),
            fragment_bytes: config.watch_fragment_bytes,
            slice_events: config.watch_slice_events.max(1),
            progress_interval: config.watch_progress_interval.max(PROGRESS_INTERVAL_MIN),
        };
        Member {
            limits,
            streams: SortedMap::new(),
            revision: 0,
            now: Instant::default(),
            is_prompt: false,
            checked: 0,
            check_at: Instant::NEVER,
            responses: 0,
            lacks_previous: 0,
        }
    }

    fn input(&mut self, id: StreamId, op: &StreamOp, newest: Revision) {
        self.check_at = Instant::default();
        match (op, self.streams.get_mut(&id)) {
            (StreamOp::Open, _) => drop(self.streams.insert(id, Stream::default())),
            (StreamOp::Close, _) => drop(self.streams.remove(&id)),
            (StreamOp::Credit(bytes), Some(stream)) => {
                if stream.credit <= 0 {
                    // A member of the previous release shows no steps, so only a bound on its revision is known.
                    stream.stalled_at = if self.revision == 0 { newest } else { self.revision };
                    stream.behind_since.get_or_insert(self.now);
                }
                stream.credit = stream.credit.saturating_add_unsigned(*bytes);
            }
            (StreamOp::Request(request) | StreamOp::RequestBy(_, request), Some(stream)) => {
                match &request.request_union {
                    Some(RequestUnion::CreateRequest(create)) => {
                        stream.unanswered.push_back(Request::Create(create.clone(), self.revision));
                    }
                    Some(RequestUnion::CancelRequest(cancel)) => {
                        stream.unanswered.push_back(Request::Cancel(cancel.watch_id));
                    }
                    Some(RequestUnion::ProgressRequest(_)) => {
                        stream.progress_requests += 1;
                        stream.is_owed_progress |= self.is_prompt;
                    }
                    None => {}
                }
                stream.is_owed_progress &= stream.can_report(self.revision);
            }
            (_, None) => {}
        }
    }

    fn pushed(&mut self, id: StreamId, batch: &[WatchMessage], now: Instant) -> Result<(), Finding> {
        self.check_at = Instant::default();
        let Some(stream) = self.streams.get_mut(&id) else { return Ok(()) };
        let mut batch_bytes = 0;
        for fragments in batch.split_inclusive(|message| !message.head().fragment) {
            if stream.credit <= 0 {
                return Err("a response without credit".into());
            }
            if batch_bytes >= self.limits.batch_bytes {
                return Err(finding!("a response in a batch that had {batch_bytes} bytes already"));
            }
            let head = fragments[0].head();
            if fragments[0].events().is_empty() {
                stream.control(head, self.revision, now, self.limits)?;
            } else {
                let bytes_max = self.limits.batch_bytes.min(usize::try_from(stream.credit).unwrap_or(usize::MAX));
                check_size(fragments, bytes_max)?;
                let watcher = stream.watchers.get_mut(&head.watch_id).ok_or("events for a watcher that it lacks")?;
                let is_slow = stream.behind_since.is_some_and(|since| now.since(since) >= BACKLOG_DELAY);
                let backlog_end = if is_slow { stream.stalled_at - WAITING_REVISIONS_MAX } else { 0 };
                check_batching(fragments, watcher.created_at.max(backlog_end))?;
                if watcher.request.fragment {
                    check_fragments(fragments, self.limits.fragment_bytes)?;
                }
                self.lacks_previous = self.lacks_previous.max(watcher.receive(fragments, now));
                self.responses += 1;
            }
            let bytes: usize = fragments.iter().map(Message::encoded_len).sum();
            batch_bytes += bytes;
            stream.credit = stream.credit.saturating_sub_unsigned(bytes as u64);
        }
        Ok(())
    }

    fn finished(&mut self, end: &StepEnd<'_>) -> Result<(), Finding> {
        self.revision = end.view.revision();
        self.now = end.now;
        if self.responses > 0 {
            self.check_events_of_step(end)?;
        }
        if end.wakeup <= end.now || end.status.readiness == Readiness::CatchingUp {
            return Ok(());
        }
        self.is_prompt = true;
        if self.checked == self.revision && end.now < self.check_at {
            return Ok(());
        }
        (self.checked, self.check_at) = (self.revision, Instant::NEVER);
        let with_credit = self.streams.values().filter(|stream| stream.credit > 0);
        let first = with_credit.flat_map(|stream| stream.watchers.values()).map(|watcher| watcher.next).min();
        let first = first.map(|first| first.max(end.view.compacted())).filter(|first| *first <= self.revision);
        let records = first.map(|first| end.view.records_between(first, self.revision)).unwrap_or_default();
        for (id, stream) in &mut self.streams {
            for watcher in stream.watchers.values_mut() {
                let tick_by = watcher.count_ticks(end.now, self.revision, self.limits.progress_interval);
                self.check_at = self.check_at.min(tick_by);
            }
            if stream.credit > 0
                && let Some(owed) = stream.owed(&records, self.revision)
            {
                return Err(finding!("is idle")
                    .although(Source::State, format!("stream {} has credit and is owed {owed}", id.0))
                    .about(id));
            }
        }
        Ok(())
    }

    fn check_events_of_step(&mut self, end: &StepEnd<'_>) -> Result<(), Finding> {
        let (responses, lacking) = (std::mem::take(&mut self.responses), std::mem::take(&mut self.lacks_previous));
        if lacking > end.view.compacted() {
            return Err(
                finding!("sent an event of revision {lacking} without the prev_kv that it has").about_revision(lacking)
            );
        }
        let slices = SLICES_PER_STEP + end.notes.iter().filter(|note| matches!(note, Note::Applied { .. })).count();
        // A response costs at least one watcher and one event.
        let allowed = slices.saturating_mul(self.limits.slice_events.div_ceil(2));
        if self.is_prompt && responses > allowed {
            return Err(finding!("sent {responses} watch responses in a step whose slices allow {allowed}"));
        }
        Ok(())
    }
}

impl Stream {
    /// Returns whether a progress request must be answered, whatever becomes of the unanswered requests.
    fn can_report(&self, revision: Revision) -> bool {
        let is_no_obstacle = |request: &Request| match request {
            Request::Create(create, _) => create.start_revision <= revision,
            Request::Cancel(_) => false,
        };
        self.has_started(revision) && self.unanswered.iter().all(is_no_obstacle)
    }

    /// Returns whether the stream has watchers, and none of them starts after `revision`.
    fn has_started(&self, revision: Revision) -> bool {
        !self.watchers.is_empty() && self.watchers.values().all(|watcher| watcher.request.start_revision <= revision)
    }

    /// Removes the oldest request that must be answered. A request to cancel an unknown watcher is not.
    fn next_request(&mut self) -> Option<Request> {
        std::iter::from_fn(|| self.unanswered.pop_front()).find(|request| match request {
            Request::Create(..) => true,
            Request::Cancel(id) => self.watchers.contains_key(id) || self.ended.contains(id),
        })
    }

    /// Checks a response without events. The store was at `before` when the step began.
    fn control(&mut self, head: &WatchResponse, before: Revision, now: Instant, limits: Limits) -> Result<(), Finding> {
        let (id, revision) = (head.watch_id, head.header.as_ref().map_or(0, |header| header.revision));
        if head.created {
            return self.created(head, revision);
        }
        if head.canceled {
            let is_valid = if head.compact_revision > 0 {
                self.ended.insert(id);
                revision == 0 && self.watchers.contains_key(&id)
            } else if refusal_in(head).is_some() {
                // `permissions` judges the reason.
                self.ended.insert(id);
                self.watchers.contains_key(&id)
            } else {
                let is_requested = matches!(self.next_request(), Some(Request::Cancel(asked)) if asked == id);
                self.ended.remove(&id);
                is_requested
            };
            self.watchers.remove(&id);
            self.is_owed_progress &= !self.watchers.is_empty();
            return if is_valid { Ok(()) } else { Err(finding!("an invalid cancellation of watcher {id}")) };
        }
        if revision < before {
            return Err(finding!("progress at revision {revision}")
                .although(Source::State, format!("it is at {before}"))
                .about(Topic::WatchProgress));
        }
        if id == NO_WATCH_ID {
            self.progress_requests = self.progress_requests.checked_sub(1).ok_or("progress without a request")?;
            self.is_owed_progress = false;
            let has_started = self.has_started(revision);
            return if has_started {
                Ok(())
            } else {
                Err(finding!("progress without watchers, or before one starts").about(Topic::WatchProgress))
            };
        }
        let is_due = |watcher: &&mut Watcher| {
            let is_quiet = watcher.last_events_at.is_none_or(|at| now - at >= limits.progress_interval);
            watcher.request.progress_notify && watcher.request.start_revision <= revision && is_quiet
        };
        let Some(watcher) = self.watchers.get_mut(&id).filter(is_due) else {
            return Err(
                finding!("a progress notification for watch ID {id}, which is not due").about(Topic::WatchProgress)
            );
        };
        (watcher.ticks_left, watcher.tick_by) = (1, None);
        Ok(())
    }

    fn created(&mut self, head: &WatchResponse, revision: Revision) -> Result<(), Finding> {
        let Some(Request::Create(request, current)) = self.next_request() else {
            return Err("a created response out of turn".into());
        };
        if !head.canceled && revision < current {
            return Err(finding!("a created response with revision {revision}")
                .although(Source::State, format!("it was at {current} when the request arrived")));
        }
        let mut id = request.watch_id;
        if head.canceled {
            id = NO_WATCH_ID;
        } else if id == 0 {
            while self.watchers.contains_key(&self.next_id) {
                self.next_id += 1;
            }
            id = self.next_id;
            self.next_id += 1;
        }
        if head.watch_id != id || self.watchers.contains_key(&id) {
            return Err(finding!("a created response with ID {}", head.watch_id)
                .although(Source::State, format!("{id} is due or taken")));
        }
        if !head.canceled {
            let next = if request.start_revision == 0 { revision + 1 } else { request.start_revision };
            let range = watched_range(&request);
            let watcher = Watcher {
                request,
                range,
                created_at: revision,
                next,
                last_events_at: None,
                ticks_left: 1,
                tick_by: None,
            };
            self.watchers.insert(id, watcher);
            self.ended.remove(&id);
        }
        Ok(())
    }

    /// Describes something that the stream should have received. `records` are the newest events, up to `revision`.
    fn owed(&mut self, records: &[&Record], revision: Revision) -> Option<String> {
        if !self.unanswered.is_empty() && self.next_request().is_some() {
            return Some("the response to a create or cancel request".into());
        }
        if self.is_owed_progress {
            return Some("the response to a progress request".into());
        }
        for (id, watcher) in &mut self.watchers {
            if let Some(record) = records.iter().find(|record| watcher.lacks(record)) {
                let (key, revision) = (record.key().escape_ascii(), record.at().revision);
                return Some(format!("the event of \"{key}\" at revision {revision} for watch ID {id}"));
            }
            if watcher.ticks_left == 0 {
                return Some(format!("a progress notification for watch ID {id}"));
            }
            watcher.next = watcher.next.max(revision + 1);
        }
        self.behind_since = None;
        None
    }
}

impl Watcher {
    fn lacks(&self, record: &Record) -> bool {
        let filter = if record.is_tombstone() { FilterType::Nodelete } else { FilterType::Noput };
        record.at().revision >= self.next
            && self.range.contains(record.key())
            && !self.request.filters.contains(&i32::from(filter))
    }

    /// Records a response with events. Returns the revision of the last one that lacks its `prev_kv`, or 0.
    fn receive(&mut self, fragments: &[WatchMessage], now: Instant) -> Revision {
        // The first tick only finds that there were events.
        (self.last_events_at, self.ticks_left, self.tick_by) = (Some(now), 2, None);
        let mut lacking = 0;
        for event in fragments.iter().flat_map(WatchMessage::events).map(SharedEvent::event) {
            self.next = self.next.max(mod_revision(event) + 1);
            let is_new = event.kv.as_ref().is_some_and(|kv| kv.create_revision == kv.mod_revision);
            if self.request.prev_kv && !is_new && event.prev_kv.is_none() {
                lacking = mod_revision(event);
            }
        }
        lacking
    }

    /// Counts a tick if one must have happened by `now`, and returns when the next one must have.
    fn count_ticks(&mut self, now: Instant, revision: Revision, interval: Duration) -> Instant {
        if self.tick_by.take_if(|at| *at <= now).is_some() {
            self.ticks_left -= 1;
        }
        if !self.request.progress_notify || self.request.start_revision > revision || self.ticks_left == 0 {
            return Instant::NEVER;
        }
        *self.tick_by.get_or_insert_with(|| now + interval + interval / 10)
    }
}

/// Checks that the revisions of a response are few enough, and all but the last are shorter than `bytes_max` together.
fn check_size(fragments: &[WatchMessage], bytes_max: usize) -> Result<(), Finding> {
    let (mut current, mut revisions, mut bytes) = (0, 0, 0);
    for event in fragments.iter().flat_map(WatchMessage::events) {
        let revision = mod_revision(event.event());
        if revision != current {
            if bytes >= bytes_max || revisions == RESPONSE_REVISIONS_MAX {
                return Err(finding!(
                    "revision {revision} in a response that had {bytes} of {bytes_max} bytes already"
                )
                .about_revision(revision));
            }
            (current, revisions) = (revision, revisions + 1);
        }
        bytes += event.field_len();
    }
    Ok(())
}

/// Checks that a response that reaches beyond `backlog_end` has only the revision of its header.
fn check_batching(fragments: &[WatchMessage], backlog_end: Revision) -> Result<(), Finding> {
    let header = fragments[0].head().header.as_ref().map_or(0, |header| header.revision);
    let first = fragments[0].events()[0].revision();
    if header > backlog_end && first < header {
        return Err(finding!("revisions {first} to {header} in one response")
            .although(Source::State, "its watcher is up to date")
            .about_revision(header));
    }
    Ok(())
}

/// Checks that each fragment has one event or is shorter than `bytes_max`, and that no further event would have fit.
fn check_fragments(fragments: &[WatchMessage], bytes_max: usize) -> Result<(), Finding> {
    for (place, fragment) in fragments.iter().enumerate() {
        let bytes = fragment.encoded_len();
        let next = fragments.get(place + 1).and_then(|next| next.events().first());
        let is_long = fragment.events().len() > 1 && bytes >= bytes_max;
        if is_long || next.is_some_and(|event| bytes + event.field_len() < bytes_max) {
            return Err(
                finding!("a fragment of {bytes} bytes").although(Source::Settings, format!("the limit is {bytes_max}"))
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use detcd_core::proto::etcdserverpb::WatchRequest;
    use detcd_core::types::{ClusterId, LogIndex, NodeId};
    use detcd_core::{NodeStatus, StoreView};

    use super::*;
    use crate::disk::Disk;

    #[test]
    fn only_a_member_that_shows_no_steps_has_stalled_at_the_newest_revision() {
        let stalled_at = |revision: Revision| {
            let mut member = Member::new(&NodeConfig::with_etcd_defaults(ClusterId(1), NodeId(1), Vec::new(), 0));
            member.revision = revision;
            for op in [StreamOp::Open, StreamOp::Credit(1)] {
                member.input(StreamId(1), &op, 500);
            }
            member.streams[&StreamId(1)].stalled_at
        };
        assert_eq!([0, 7].map(stalled_at), [500, 7]);
    }

    #[test]
    fn an_idle_member_has_answered_a_create_request_if_and_only_if_the_stream_has_credit() {
        let verdict = |credit: u64, answers: bool| {
            let mut member = Member::new(&NodeConfig::with_etcd_defaults(ClusterId(1), NodeId(1), Vec::new(), 0));
            let request_union = Some(RequestUnion::CreateRequest(WatchCreateRequest::default()));
            for op in [StreamOp::Open, StreamOp::Credit(credit), StreamOp::Request(WatchRequest { request_union })] {
                member.input(StreamId(1), &op, 1);
            }
            let now = Instant::default();
            if answers {
                let created = WatchMessage::from(WatchResponse { created: true, ..WatchResponse::default() });
                member.pushed(StreamId(1), &[created], now)?;
            }
            let status = NodeStatus { readiness: Readiness::Ready, ..NodeStatus::of_phase(Phase::Serving) };
            let view = StoreView::default();
            let (wakeup, disk, log_base) = (Instant::NEVER, &Disk::default(), LogIndex(0));
            let (status, view) = (&status, &view);
            let end = StepEnd { now, wakeup, notes: &[], events: &[], status, view, log_base, log_bytes: 0, disk };
            member.finished(&end)
        };
        assert_eq!((verdict(1, true), verdict(0, false)), (Ok(()), Ok(())));
        assert!(verdict(1, false).expect_err("it is late").to_string().contains("is owed"));
        assert!(verdict(0, true).expect_err("it is early").to_string().contains("without credit"));
    }
}
