//! The `watches` checker: a watcher receives every event that it asked for, exactly once and in order (W-ord, W-comp,
//! W-uniq, W-atom, W-book, W-res, W-fld).
//!
//! Rules (contract, section 1.2, unless another source is named):
//! * A watcher starts at its start revision or, if that is 0, after the header revision of its `created` response. That
//!   response comes first, and only once.
//! * From there it receives every event in its range that passes its filters, exactly once, in (revision, sub-revision)
//!   order, and with the fields that the reference watcher reported. A resumed watch is a new watcher under the same
//!   rule.
//! * A revision is never split across responses, unless the watcher allows fragments and the response is marked as one.
//! * A response without events that is neither `created` nor `canceled` is a progress notification (a bookmark). No
//!   event up to its header revision may follow, bookmarks never decrease, and none is below the start revision. The
//!   headers of other responses are not bookmarks, but are at least as new as their events. No header has a revision
//!   that does not exist.
//! * `prev_kv` is present only if it was requested, and is then the key as of the previous revision. It is absent if
//!   the key did not exist, and may be absent if a compaction may have removed it.
//! * The server cancels a watcher only with the revision of a compaction that may have happened and that is newer than
//!   the next revision that the watcher needed; or in the `created` response, for an empty range or a negative start
//!   revision. `permissions` judges a cancellation for a missing permission. No response follows a cancellation.
//! * After the faults have ended, an open watcher must have received all events that are older than
//!   [`CheckConfig::settle`]. For this the kernel ends every watcher whose stream broke (`WatchEnd`), and gives
//!   flow-control credit to those that stay open.
//!
//! Old revisions are forgotten. In a simulation, only those that every member has compacted are, so a watcher that
//! starts before them must be canceled. There, `streams.rs` also checks each stream at its member: promptness, flow
//! control and sizes.

// `watches` requires: 1.2 Create; 1.2 Rejected create; 1.2 start_revision; 1.2 Compacted start revision; 1.2 Events
// `watches` requires: 1.2 Delete events; 1.2 prev_kv; 1.2 Filters; 1.2 fragment; 1.2 progress_notify
// `watches` requires: 1.2 Progress request; 1.2 Cancel; 6 Watches
// `watches` forbids: 1.2 Rejected create; 1.2 start_revision; 1.2 Compacted start revision; 1.2 Events; 1.2 prev_kv
// `watches` forbids: 1.2 Filters; 1.2 fragment; 1.2 progress_notify; 1.2 Progress request; 1.2 Cancel; 6 Watches

mod streams;
#[cfg(test)]
mod tests;
mod watcher;

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use detcd_core::Readiness;
use detcd_core::api::Request;
use detcd_core::proto::etcdserverpb::WatchResponse;
use detcd_core::proto::mvccpb::Event;
use detcd_core::types::Revision;

use self::streams::Streams;
use self::watcher::Watcher;
use super::dialect::Dialect;
use super::model::Store;
use super::{CheckConfig, Checker, Detail, Finding, Interest, RevisionSource, Source, Violation};
use crate::history::{HistoryEvent, Nanos, OpId, Outcome, WatcherId};
use crate::machine::PerMachine;
use crate::observe::{IoEvent, Observation, Observed};
use crate::sorted::{SortedMap, SortedSet};

/// The checker's name.
pub const NAME: &str = "watches";

/// How many revisions behind the newest one stay known for watchers that start in the past, compacted or not.
const WINDOW_REVISIONS: Revision = 20_000;

/// The number of revisions between attempts to discard old states, each of which visits all watchers.
const FORGET_EVERY: Revision = 1_024;

/// The revisions that the reference watcher reported, and the compactions that may have happened.
#[derive(Debug)]
struct ReferenceLog {
    /// What watchers are compared with.
    store: Store,
    /// The revisions after the store's head. They are applied to it only while there are watchers.
    unread: VecDeque<Arc<[Event]>>,
    /// When each revision after the store's floor was reported.
    reported_at: VecDeque<Nanos>,
    witness: RevisionSource,
    /// Whether only the revisions that every member has compacted are forgotten.
    is_simulated: bool,
    dialect: Dialect,
    /// The run has users, and [`super::permissions`] judges who is refused a watcher.
    has_users: bool,
    /// Compactions that did not fail: the revision, and the operation unless the reference watcher reported it.
    compactions: SortedSet<(Revision, Option<OpId>)>,
    /// The newest compaction that a live reference watcher reported. It reports each before a client can notice it.
    applied_compaction: Option<Revision>,
}

impl ReferenceLog {
    fn new(witness: RevisionSource) -> ReferenceLog {
        ReferenceLog {
            has_users: false,
            is_simulated: false,
            dialect: Dialect::default(),
            store: Store::new(),
            unread: VecDeque::new(),
            reported_at: VecDeque::new(),
            witness,
            compactions: SortedSet::new(),
            applied_compaction: None,
        }
    }

    fn head(&self) -> Revision {
        self.store.head() + self.unread.len() as Revision
    }

    /// Returns the newest revision at which the store may have been compacted. A request for a compaction counts only
    /// if the history does not report the ones that were applied.
    fn compacted_at_most(&self) -> Revision {
        self.applied_compaction.or(self.compactions.last().map(|(revision, _)| *revision)).unwrap_or(0)
    }

    /// Takes the next revision from the witness. Whether the revision itself is possible is for the serializability
    /// checker; here it only has to be in order.
    fn take(&mut self, at: Nanos, revision: Revision, events: &Arc<[Event]>) -> Result<(), Finding> {
        let head = self.head();
        if revision != head + 1 {
            return Err(finding!("revision {revision} came after revision {head}")
                .about_revision(revision)
                .about_revision(head));
        }
        self.unread.push_back(events.clone());
        self.reported_at.push_back(at);
        Ok(())
    }

    /// Applies all reported revisions to the store.
    fn read(&mut self) -> Result<(), Finding> {
        while let Some(events) = self.unread.pop_front() {
            self.store.append(self.store.head() + 1, &events)?;
        }
        Ok(())
    }

    /// Returns when `revision` was reported, if that is still known.
    fn reported_at(&self, revision: Revision) -> Option<Nanos> {
        let place = usize::try_from(revision - self.store.floor() - 1).ok()?;
        self.reported_at.get(place).copied()
    }

    /// Gives up every state older than that of `revision`.
    fn forget_below(&mut self, revision: Revision) -> Result<(), Finding> {
        if revision > self.store.floor() {
            self.read()?;
            let floor = self.store.floor();
            self.store.forget_below(revision);
            let forgotten = usize::try_from(self.store.floor() - floor).expect("a floor only rises");
            self.reported_at.drain(..forgotten.min(self.reported_at.len()));
        }
        Ok(())
    }
}

/// Checks the responses that watchers receive.
#[derive(Debug)]
pub struct Watches {
    reference: ReferenceLog,
    settle: Nanos,
    healed: Option<Nanos>,
    watchers: SortedMap<WatcherId, Watcher>,
    /// Created watchers of a single key.
    by_key: SortedMap<Bytes, SortedSet<WatcherId>>,
    /// Created watchers of ranges.
    of_ranges: SortedSet<WatcherId>,
    /// Watchers with responses that are ahead of the reference watcher (recorded histories only).
    waiting: SortedSet<WatcherId>,
    /// Those of them that have ended meanwhile.
    ended: SortedSet<WatcherId>,
    /// The watchers that have broken a rule. If the check continues, their responses are ignored.
    failed: SortedSet<WatcherId>,
    compactions_open: SortedMap<OpId, Revision>,
    compacted_certain: Revision,
    streams: Streams,
    /// In a simulation, the compaction that each member has shown to its clients, once it has been started.
    shown_compactions: PerMachine<Option<Revision>>,
    unjudged: u64,
}

impl Watches {
    /// Creates the checker for a run that starts with an empty store.
    pub fn new(config: &CheckConfig) -> Watches {
        Watches {
            reference: ReferenceLog {
                has_users: config.token_ttl.is_some(),
                is_simulated: config.is_simulated(),
                dialect: config.dialect,
                ..ReferenceLog::new(config.witness)
            },
            settle: config.settle,
            healed: None,
            watchers: SortedMap::new(),
            by_key: SortedMap::new(),
            of_ranges: SortedSet::new(),
            waiting: SortedSet::new(),
            ended: SortedSet::new(),
            failed: SortedSet::new(),
            compactions_open: SortedMap::new(),
            compacted_certain: 0,
            streams: Streams::new(config.members.count()),
            shown_compactions: PerMachine::new(config.members.count(), |machine| {
                (config.simulation.late_starter == Some(machine)).then_some(0)
            }),
            unjudged: 0,
        }
    }

    /// Returns the number of watchers that were not checked because they started before the retained revisions.
    pub fn unjudged(&self) -> u64 {
        self.unjudged
    }

    /// Checks the next event of the history, which happened at the time `at`.
    ///
    /// # Errors
    /// Returns a one-line description of the violation that this event reveals.
    pub fn take(&mut self, at: Nanos, event: &HistoryEvent) -> Result<(), String> {
        self.check_event(at, event).map_err(|finding| finding.to_string())
    }

    fn check_event(&mut self, at: Nanos, event: &HistoryEvent) -> Result<(), Finding> {
        match event {
            HistoryEvent::Invoke { op, request: Request::Compact(compact), .. } => {
                self.reference.compactions.insert((compact.revision, Some(*op)));
                self.compactions_open.insert(*op, compact.revision);
                Ok(())
            }
            HistoryEvent::Return { op, outcome } => {
                if let Some(revision) = self.compactions_open.remove(op) {
                    match outcome {
                        Outcome::Ok(_) => self.compacted_certain = self.compacted_certain.max(revision),
                        Outcome::Failed(_) => drop(self.reference.compactions.remove(&(revision, Some(*op)))),
                        Outcome::Unknown => {}
                    }
                }
                Ok(())
            }
            HistoryEvent::Revision { revision, events } => self.revision(at, *revision, events),
            HistoryEvent::Compaction { revision } => {
                self.reference.compactions.insert((*revision, None));
                if self.reference.witness == RevisionSource::Live {
                    self.reference.applied_compaction = self.reference.applied_compaction.max(Some(*revision));
                }
                self.compacted_certain = self.compacted_certain.max(*revision);
                Ok(())
            }
            HistoryEvent::WatchOpen { watcher, request, .. } => {
                self.watchers.insert(*watcher, Watcher::new(request, at));
                self.reference.read()
            }
            HistoryEvent::WatchReceive { watcher, response } => self.receive(*watcher, response),
            HistoryEvent::WatchEnd { watcher } => {
                if self.waiting.contains(watcher) {
                    self.ended.insert(*watcher);
                } else {
                    self.end(*watcher);
                }
                Ok(())
            }
            HistoryEvent::Invoke { .. } => Ok(()),
        }
    }

    fn revision(&mut self, at: Nanos, revision: Revision, events: &Arc<[Event]>) -> Result<(), Finding> {
        self.reference.take(at, revision, events)?;
        if !self.watchers.is_empty() {
            self.reference.read()?;
        }
        for event in events.iter() {
            let Some(kv) = &event.kv else { continue };
            let interested = self.by_key.get(&kv.key).into_iter().flatten().chain(&self.of_ranges);
            for id in interested {
                if let Some(watcher) = self.watchers.get_mut(id) {
                    watcher.expect(revision, event);
                }
            }
        }
        let waiting: Vec<WatcherId> = self.waiting.iter().copied().collect();
        let mut verdict = Ok(());
        for id in waiting {
            verdict = verdict.and(self.catch_up_or_fail(id));
        }
        verdict?;
        if revision % FORGET_EVERY == 0 {
            self.forget()?;
        }
        Ok(())
    }

    fn receive(&mut self, id: WatcherId, response: &WatchResponse) -> Result<(), Finding> {
        if self.failed.contains(&id) {
            return Ok(());
        }
        let Some(watcher) = self.watchers.get_mut(&id).filter(|_| !self.ended.contains(&id)) else {
            return Err(finding!("watcher {} received something after its end", id.0).about(id));
        };
        watcher.deferred.push_back(response.clone());
        self.catch_up_or_fail(id)
    }

    fn catch_up_or_fail(&mut self, id: WatcherId) -> Result<(), Finding> {
        self.catch_up(id).inspect_err(|_| {
            self.failed.insert(id);
            self.waiting.remove(&id);
            self.ended.remove(&id);
            self.end(id);
        })
    }

    /// Checks those responses of a watcher that the reference watcher has caught up with: in a live run, all.
    fn catch_up(&mut self, id: WatcherId) -> Result<(), Finding> {
        let Some(watcher) = self.watchers.get_mut(&id) else { return Ok(()) };
        let was_created = watcher.is_created();
        let mut waits = false;
        while let Some(response) = watcher.deferred.front() {
            let named = Watcher::newest_named(response);
            if named > self.reference.store.head() {
                if self.reference.witness == RevisionSource::Recorded {
                    waits = true;
                    break;
                }
                let head = self.reference.store.head();
                return Err(finding!("watcher {} was told of revision {named}", id.0)
                    .but(Source::Model, format!("the newest is {head}"))
                    .about(id)
                    .about_revision(named));
            }
            let Some(response) = watcher.deferred.pop_front() else { break };
            watcher
                .receive(&response, &self.reference)
                .map_err(|what| finding!("watcher {}: ", id.0).about(id).then(what))?;
        }
        if waits {
            self.waiting.insert(id);
        } else {
            self.waiting.remove(&id);
        }
        if (!waits && self.ended.remove(&id)) || watcher.is_canceled() {
            self.end(id);
            return Ok(());
        }
        if !was_created && watcher.is_created() {
            self.unjudged += u64::from(!watcher.is_judged() && !self.reference.is_simulated);
            match watcher.range().point() {
                Some(key) => drop(self.by_key.entry(key.clone()).or_default().insert(id)),
                None => drop(self.of_ranges.insert(id)),
            }
        }
        Ok(())
    }

    /// Stops queuing events for a watcher. A canceled one is kept, to detect any later response.
    fn end(&mut self, id: WatcherId) {
        let Some(watcher) = self.watchers.get(&id) else { return };
        if let Some(key) = watcher.range().point()
            && let Some(ids) = self.by_key.get_mut(key)
        {
            ids.remove(&id);
            if ids.is_empty() {
                self.by_key.remove(key);
            }
        }
        self.of_ranges.remove(&id);
        if !watcher.is_canceled() {
            self.watchers.remove(&id);
        }
    }

    fn forget(&mut self) -> Result<(), Finding> {
        let needed = self.watchers.values().filter_map(Watcher::needs).min().unwrap_or(Revision::MAX);
        let compacted = self.shown_compactions.iter().flatten().fold(self.compacted_certain, |min, it| min.min(it - 1));
        self.reference.forget_below(compacted.min(self.reference.head() - WINDOW_REVISIONS).min(needed - 1))
    }

    /// The first thing that an open watcher should have got by `now`.
    fn overdue(&self, now: Nanos) -> Option<Finding> {
        let healed = self.healed?;
        self.watchers.iter().find_map(|(id, watcher)| {
            if watcher.is_canceled() {
                return None;
            }
            let since = watcher.opened_at().max(healed);
            let (since, what) = match watcher.first_expected() {
                _ if !watcher.is_created() => (since, "its created response".into()),
                Some(revision) => {
                    let reported_at = self.reference.reported_at(revision).unwrap_or(0);
                    (since.max(reported_at), finding!("revision {revision}").about_revision(revision))
                }
                None => return None,
            };
            (now > since.saturating_add(self.settle))
                .then(|| finding!("watcher {} did not get ", id.0).about(id).then(what))
        })
    }
}

impl Checker for Watches {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        Interest::CLIENTS_BUT_KV.and(Interest::FATES).with(&[Detail::Wal, Detail::Stream, Detail::StepEnd])
    }

    fn observe(&mut self, seen: &Observed<'_>) -> Result<(), Violation> {
        match seen.what {
            Observation::History(event) => {
                self.check_event(seen.at, event).map_err(|finding| finding.safety(NAME, seen.at))
            }
            Observation::Io { machine, event } => {
                if let IoEvent::StepEnded(end) = event
                    && end.status.readiness != Readiness::CatchingUp
                {
                    self.shown_compactions[machine] = Some(end.view.compacted());
                }
                let checked = self.streams.observe(machine, event, self.reference.head());
                checked.map_err(|finding| finding.safety(NAME, seen.at))
            }
            Observation::Opened { machine } if self.reference.is_simulated => {
                self.shown_compactions[machine].get_or_insert(0);
                Ok(())
            }
            Observation::Healed => {
                self.healed = Some(seen.at);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn passed_over(&self) -> Option<(&'static str, u64)> {
        Some((
            "watchers of what was compacted long before, or never witnessed",
            self.unjudged() + self.ended.len() as u64,
        ))
    }

    fn finish(&mut self, at: Nanos) -> Result<(), Violation> {
        if let Some(id) = self.waiting.iter().find(|id| !self.ended.contains(id)) {
            let finding = finding!("watcher {} was told of a revision that never came to exist", id.0).about(id);
            return Err(finding.safety(NAME, at));
        }
        match self.overdue(at) {
            Some(finding) => Err(finding.liveness(NAME, at)),
            None => Ok(()),
        }
    }
}
