//! The `serializability` checker: all client operations are strictly serializable (LIN).
//!
//! etcd states the position of every operation in the total order: it is the revision in the response header. So no
//! search is needed. The reference watcher reports the events of each revision, a sequential model ([`super::model`])
//! replays each operation at its header revision, and that order is compared with real time. Checking an operation
//! costs as much as executing it. Only unacknowledged revisions need a small, incremental matching against the
//! operations whose outcome is indeterminate.
//!
//! Rules and their sources:
//! * Revisions are consecutive, and each event is a legal change of the previous state (contract 1.1 Put, DeleteRange).
//! * An acknowledged write has its own revision, whose events are exactly its effects. Its response is that of a
//!   sequential execution on the previous state (contract 1.1 Put, Txn, DeleteRange).
//! * A write that changed nothing, a linearizable read and a historical read are consistent with the state at their
//!   header revision (contract 1.1: the header always has the current revision, also for historical reads).
//! * Real time: an operation is not ordered before any revision that was returned to any client before its invocation.
//!   With a live reference watcher, this extends to revisions that any replica had applied, because those are committed
//!   and a later linearizable read sees them (Raft thesis 6.4). It is not ordered after the newest revision that
//!   existed when it returned.
//! * Serializable reads, and transactions with only serializable reads, may be stale, so any existing revision is
//!   accepted (contract 1.1). A transaction without operations counts as serializable.
//! * Every revision belongs to exactly one operation. An unacknowledged revision needs an indeterminate operation that
//!   would have had exactly its effects. Otherwise it must be the end of a lease: the deletion of all its keys, in byte
//!   order, and nothing else (contract 1.3), and in a simulation that lease must have ended then. An indeterminate
//!   operation stays a candidate indefinitely (contract 2), and a failed one never owns a revision.
//! * Errors are checked too. A validation error requires an invalid request, and an invalid request must not succeed.
//!   "compacted" requires a compaction that may have happened, "future revision" a position at which the revision did
//!   not exist yet, "key not found" a position without the key, and "lease already exists" another grant. "lease not
//!   found" requires a lease in the request, and [`super::leases`] checks that it is not early.
//! * In a simulation, only applied compactions and grants count. `responses` judges the errors that depend on the
//!   member: "request is too large", "not capable", and "future revision" for a stale read.
//! * Availability errors only claim that the request had no effect.
//!
//! A violation names the smallest set of operations that cannot be ordered, given the reported revisions. That is one
//! operation whose response fits no position; or two that claim the same revision, or whose order contradicts real
//! time; or, for an unacknowledged revision, the operations that could have made it but are needed for other revisions.

// `serializability` requires: 1 Encoding; 1 Response headers; 1.1 Empty key; 1.1 range_end; 1.1 Revision; 1.1 Header
// `serializability` requires: 1.1 count; 1.1 limit; 1.1 keys_only; 1.1 min_ and max_ revisions; 1.1 Sort
// `serializability` requires: 1.1 serializable, and linearizable by default; 1.1 RangeStream; 1.1 Put
// `serializability` requires: 1.1 ignore_value, ignore_lease; 1.1 DeleteRange; 1.1 Compact; 1.1 Transactions; 1.1 Size
// `serializability` requires: 1.1 One write per key; 1.1 Compares; 1.1 Atomicity; 1.1 One revision
// `serializability` requires: 1.1 Read-only transactions; 1.3 Grant; 1.3 TimeToLive; 1.3 Revoke; 1.7 Unlock
// `serializability` requires: 1.7 Fencing; 2 InvalidArgument; 2 OutOfRange; 2 NotFound; 2 FailedPrecondition
// `serializability` requires: 6 Prefix ranges and transactions; 6 Leases and compactions
// `serializability` forbids: 1.1 Empty key; 1.1 Revision; 1.1 Sort; 1.1 serializable, and linearizable by default
// `serializability` forbids: 1.1 Put; 1.1 ignore_value, ignore_lease; 1.1 Compact; 1.1 Size; 1.1 One write per key
// `serializability` forbids: 1.1 Atomicity; 1.1 Read-only transactions; 1.3 Grant; 1.3 Leases; 1.3 Revoke
// `serializability` forbids: 1.5 Hash, HashKV; 2 InvalidArgument; 2 OutOfRange; 2 NotFound; 2 DeadlineExceeded
// `serializability` forbids: 2 Other errors mean no effect; 6 Prefix ranges and transactions; 6 Leases and compactions

mod lease_keys;
mod leases;
mod operation;
mod ownership;
mod refusals;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use bytes::Bytes;
use detcd_core::Note;
use detcd_core::api::{Request, Response, Status};
use detcd_core::in_order::InOrder;
use detcd_core::proto::mvccpb::Event;
use detcd_core::types::Revision;

use self::leases::LeaseHistories;
use self::operation::Operation;
use self::operation::{Known, named};
pub(super) use self::operation::{header, may_write, summary};
pub use self::operation::{header_revision, is_linearizable};
use self::ownership::Ownership;
pub(super) use self::refusals::leases_of;
use super::model::{NEVER_COMPACTED, Refused, Store, defects, execute, has_effect};
use super::{CheckConfig, Checker, Excuse, Excuses, Finding, Interest, RevisionSource, Source, Topic, Violation};
use crate::history::{HistoryEvent, Nanos, OpId, Outcome};
use crate::members::Members;
use crate::observe::{Observation, Observed};
use crate::sorted::{SortedMap, SortedSet};

/// The checker's name.
pub const NAME: &str = "serializability";

/// How many revisions before the newest one are kept for stale reads once a compaction has passed them.
const WINDOW_REVISIONS: Revision = 20_000;

/// A response whose revision the reference watcher has not reported yet (recorded histories only).
#[derive(Debug)]
struct DeferredResponse {
    op: OpId,
    operation: Box<Operation>,
    response: Response,
}

/// An error that nothing known so far justifies (recorded histories only, where the reference watcher may lag).
#[derive(Debug)]
struct Suspect {
    op: OpId,
    operation: Operation,
    status: Status,
}

/// Checks a client history for strict serializability.
#[derive(Debug)]
pub struct Serializability {
    witness: RevisionSource,
    members: Members,
    txn_ops_max: usize,
    is_simulated: bool,
    /// The revisions since the last rare step that look like the end of a lease, with their times.
    ending: Vec<(i64, Revision, Nanos)>,
    store: Store,
    /// The position in the history.
    seq: u64,
    /// The time of the last observation.
    at: Nanos,
    steps: u64,
    /// The newest revision in any answer so far.
    returned_max: Known,
    /// Boxed, so that the table is small and they need not be moved.
    open: InOrder<Box<Operation>, OpId>,
    /// Open operations that may still claim a revision.
    open_writes: InOrder<()>,
    ownership: Ownership,
    leases: LeaseHistories,
    /// Each lease and key that a request has tried to attach. Only kept for etcd.
    attachments: SortedSet<(i64, Bytes)>,
    deferred: SortedMap<Revision, Vec<DeferredResponse>>,
    suspects: Vec<Suspect>,
    /// The newest compaction revision that was acknowledged, or that the reference watcher reported.
    compacted_certain: Known,
    /// The compaction revision that the reference watcher reported, whoever requested it.
    compacted_reported: Revision,
    /// Compactions that may have happened, newest revision last; the ones acknowledged and the ones unknown.
    compacted_possible: SortedSet<(Revision, OpId)>,
    excuses: Excuses,
}

impl Serializability {
    /// Creates the checker for a run that starts with an empty store.
    pub fn new(config: &CheckConfig) -> Serializability {
        let mut store = Store::new();
        store.dialect = config.dialect;
        Serializability {
            witness: config.witness,
            members: config.members.clone(),
            txn_ops_max: config.txn_ops_max,
            is_simulated: config.is_simulated(),
            ending: Vec::new(),
            store,
            seq: 0,
            at: 0,
            steps: 0,
            returned_max: Known { revision: 1, by: None },
            open: InOrder::default(),
            open_writes: InOrder::default(),
            ownership: Ownership::default(),
            leases: LeaseHistories::default(),
            attachments: SortedSet::new(),
            deferred: SortedMap::new(),
            suspects: Vec::new(),
            compacted_certain: Known { revision: NEVER_COMPACTED, by: None },
            compacted_reported: NEVER_COMPACTED,
            compacted_possible: SortedSet::new(),
            excuses: Excuses::default(),
        }
    }

    /// Returns the work done so far, as the number of times that an operation was executed on the model.
    pub fn steps(&self) -> u64 {
        self.steps
    }

    /// Returns the number of cases that could not be checked: responses older than the retained states, and revisions
    /// whose owner depends on state that was discarded.
    pub fn unjudged(&self) -> u64 {
        self.excuses.get(Excuse::StateForgotten)
    }

    /// Checks the next event of the history.
    ///
    /// # Errors
    /// Returns a one-line description of the violation that this event reveals.
    pub fn take(&mut self, event: &HistoryEvent) -> Result<(), String> {
        self.check_event(event).map_err(|finding| finding.to_string())
    }

    fn check_event(&mut self, event: &HistoryEvent) -> Result<(), Finding> {
        self.seq += 1;
        match event {
            HistoryEvent::Invoke { op, request, .. } => self.invoke(*op, request),
            HistoryEvent::Return { op, outcome } => self.end(*op, outcome),
            HistoryEvent::Revision { revision, events } => self.revision(*revision, events),
            HistoryEvent::Compaction { revision } => {
                self.compacted_reported = self.compacted_reported.max(*revision);
                self.compacted_certain.raise(*revision, None);
                Ok(())
            }
            HistoryEvent::WatchReceive { response, .. } => {
                let newest = response.events.last().and_then(|event| event.kv.as_ref()).map_or(0, |kv| kv.mod_revision);
                self.returned_max.raise(newest, None);
                Ok(())
            }
            HistoryEvent::WatchOpen { .. } | HistoryEvent::WatchEnd { .. } => Ok(()),
        }
    }

    /// Runs the final checks at the end of the history.
    ///
    /// # Errors
    /// Returns a one-line description of the violation that they reveal.
    pub fn close(&mut self) -> Result<(), String> {
        self.check_end().map_err(|finding| finding.to_string())
    }

    fn check_end(&mut self) -> Result<(), Finding> {
        if let Some((revision, deferred)) = self.deferred.first_key_value() {
            let ops: Vec<String> = deferred.iter().map(|deferred| deferred.op.0.to_string()).collect();
            return Err(finding!("operation {} was answered with revision {revision}", ops.join(", "))
                .but(Source::Model, format!("the newest is {}", self.store.head()))
                .about(deferred[0].op)
                .about_revision(revision));
        }
        for suspect in std::mem::take(&mut self.suspects) {
            self.check_refusal(suspect.op, &suspect.operation, suspect.status, true)?;
        }
        for (op, operation) in std::mem::take(&mut self.open).into_items() {
            self.outcome_unknown(op, *operation);
        }
        self.open_writes.clear();
        self.settle()
    }

    fn invoke(&mut self, op: OpId, request: &Request) -> Result<(), Finding> {
        let applied = match self.witness {
            RevisionSource::Live => self.store.head(),
            RevisionSource::Recorded => 1,
        };
        let operation = Operation {
            request: request.clone(),
            invoked: self.seq,
            floor: applied.max(self.returned_max.revision),
            returned: self.returned_max,
            compacted: self.compacted_certain,
        };
        if may_write(request) {
            self.open_writes.insert(self.seq, ());
        }
        self.leases.invoked(op, self.seq, request);
        self.record_attachments(request);
        if let Request::Compact(compact) = request {
            self.compacted_possible.insert((compact.revision, op));
        }
        match self.open.insert(op, Box::new(operation)) {
            None => Ok(()),
            Some(_) => Err(finding!("operation {} was invoked twice", op.0).about(op)),
        }
    }

    fn end(&mut self, op: OpId, outcome: &Outcome) -> Result<(), Finding> {
        let Some(operation) = self.open.remove(op) else {
            return Err(finding!("operation {} returned without being open", op.0).about(op));
        };
        self.open_writes.remove(operation.invoked);
        match outcome {
            Outcome::Ok(response) => self.answered(op, operation, response)?,
            Outcome::Failed(status) => {
                self.leases.failed(op, &operation.request);
                if let Request::Compact(compact) = &operation.request {
                    self.compacted_possible.remove(&(compact.revision, op));
                }
                self.check_refusal(op, &operation, *status, self.witness == RevisionSource::Live)?;
                if may_write(&operation.request) {
                    self.ownership.add_finished(op, operation, Err(*status));
                }
            }
            Outcome::Unknown => self.outcome_unknown(op, *operation),
        }
        self.settle()
    }

    fn outcome_unknown(&mut self, op: OpId, operation: Operation) {
        self.leases.unknown(op, &operation.request);
        self.ownership.add_unknown(op, operation);
    }

    fn answered(&mut self, op: OpId, operation: Box<Operation>, response: &Response) -> Result<(), Finding> {
        let Some(header) = header_revision(response) else {
            return Ok(()); // Cluster calls leave the revision unset (contract, section 1).
        };
        if header < 1 {
            return Err(finding!("operation {} was answered with header revision {header}", op.0).about(op));
        }
        self.leases.answered(op, self.seq, &operation.request, response);
        self.returned_max.raise(header, Some(op));
        if header <= self.store.head() {
            return self.judge(op, operation, response, header);
        }
        match self.witness {
            RevisionSource::Live => Err(finding!("operation {} was answered with revision {header}", op.0)
                .but(Source::Model, format!("the newest is {}", self.store.head()))
                .about(op)
                .about_revision(header)),
            RevisionSource::Recorded => {
                let response = response.clone();
                self.deferred.entry(header).or_default().push(DeferredResponse { op, operation, response });
                Ok(())
            }
        }
    }

    fn revision(&mut self, revision: Revision, events: &Arc<[Event]>) -> Result<(), Finding> {
        let lease = self.store.lease_ended_by(events);
        self.store.append(revision, events)?;
        if self.leases.applied.is_some() {
            // The step that follows tells whether the lease has ended, so the revision is settled later.
            self.ending.extend(lease.map(|lease| (lease, revision, self.at)));
            self.ownership.add_revision(self.seq, false);
            return Ok(());
        }
        self.ownership.add_revision(self.seq, lease.is_some());
        // A wrong read must not keep the write from claiming its revision, because the check may continue.
        let mut verdict = Ok(());
        for deferred in self.deferred.remove(&revision).unwrap_or_default() {
            let judged = self.judge(deferred.op, deferred.operation, &deferred.response, revision);
            let is_write = has_effect(&deferred.response);
            verdict = if is_write { judged.and(verdict) } else { verdict.and(judged) };
        }
        verdict?;
        for suspect in std::mem::take(&mut self.suspects) {
            self.check_refusal(suspect.op, &suspect.operation, suspect.status, false)?;
        }
        self.settle()
    }

    /// Records the grants and ends of leases that a simulated member applies.
    fn stepped(&mut self, notes: &[Note]) {
        self.leases.applied.get_or_insert_default();
        for note in notes {
            match *note {
                Note::LeaseGranted { lease, index } => self.leases.changed(lease.0, index, u64::MAX),
                Note::LeaseGone { lease, index } => {
                    self.leases.changed(lease.0, index, self.seq);
                    let ends = self.ending.iter().filter(|(of, _, at)| (*of, *at) == (lease.0, self.at));
                    ends.for_each(|(_, revision, _)| self.ownership.ends_lease(*revision));
                }
                _ => {}
            }
        }
        self.ending.clear();
    }

    /// Checks a response whose header revision exists.
    fn judge(
        &mut self,
        op: OpId,
        operation: Box<Operation>,
        response: &Response,
        header: Revision,
    ) -> Result<(), Finding> {
        let judged = self.check_answer(op, &operation, response, header);
        judged.map_err(|what| {
            finding!("operation {} ({}): ", op.0, operation.summary(&self.members)).about(op).then(what)
        })?;
        if has_effect(response) {
            self.ownership.add_finished(op, operation, Ok(header));
        }
        Ok(())
    }

    fn check_answer(
        &mut self,
        op: OpId,
        operation: &Operation,
        response: &Response,
        header: Revision,
    ) -> Result<(), Finding> {
        if let Some(status) = defects(&operation.request, self.txn_ops_max).iter().min() {
            return Err(finding!("it succeeded").but(Source::Model, format!("had to be refused: {status}")));
        }
        if has_effect(response) && header == 1 {
            return Err("it wrote something in revision 1, that of the empty store".into());
        }
        if is_linearizable(&operation.request) && header < operation.floor {
            // Prefer a violation that needs no second operation to explain it.
            self.fits_alone(operation, response, header)?;
            let existed = operation.existed(header);
            return Err(finding!("it was answered with revision {header}")
                .but(Source::History, existed)
                .about_revision(header));
        }
        match (&operation.request, response) {
            (Request::Compact(compact), Response::Compact(_)) => {
                self.check_compaction(operation, compact.revision, header)?;
                self.compacted_certain.raise(compact.revision, Some(op));
                self.forget();
                Ok(())
            }
            (Request::LeaseGrant(_), Response::LeaseGrant(_)) => Ok(()),
            (Request::LeaseRevoke(revoke), Response::LeaseRevoke(_)) => {
                self.leases.check_use(revoke.id, operation.invoked)?;
                self.check_revocation(revoke.id, header)
            }
            (Request::LeaseTimeToLive(asked), Response::LeaseTimeToLive(actual)) => {
                self.check_keys(asked.keys, actual, header)
            }
            (Request::LeaseLeases(_), Response::LeaseLeases(actual)) => {
                // A lagging member may list leases that are long gone, but none that was never granted.
                actual.leases.iter().try_for_each(|lease| self.leases.check_existence(lease.id))
            }
            (Request::Range(_) | Request::Put(_) | Request::DeleteRange(_) | Request::Txn(_), _) => {
                self.check_kv(op, operation, response, header)
            }
            _ => Ok(()),
        }
    }

    /// Checks a response against the state at its header revision, without regard to real time.
    fn fits_alone(&mut self, operation: &Operation, response: &Response, header: Revision) -> Result<(), Finding> {
        let base = header - Revision::from(has_effect(response));
        let is_kv = matches!(
            operation.request,
            Request::Range(_) | Request::Put(_) | Request::DeleteRange(_) | Request::Txn(_)
        );
        if !is_kv || base < self.store.floor() {
            return Ok(());
        }
        self.steps += 1;
        match execute(&self.store, base, NEVER_COMPACTED, &operation.request, Some(response)) {
            Ok(done) if has_effect(response) && done.events != self.store.events(header) => {
                Err(differs(header, &done.events, self.store.events(header)))
            }
            Ok(_) => Ok(()),
            Err(Refused::With(status)) => Err(finding!("it succeeded")
                .but(Source::Model, format!("at revision {header} it had to be refused: {status}"))),
            Err(Refused::Otherwise(what)) => Err(finding!("at revision {header} ").then(what)),
        }
    }

    fn check_compaction(&self, operation: &Operation, revision: Revision, header: Revision) -> Result<(), Finding> {
        if revision > header {
            return Err(finding!("it compacted at {revision}, a future revision at {header}").about(Topic::Compaction));
        }
        let Known { revision: compacted, by } = operation.compacted;
        if revision <= compacted {
            return Err(finding!("it succeeded")
                .but(Source::Model, format!("{compacted} was compacted before it began{}", named(by)))
                .about(Topic::Compaction));
        }
        Ok(())
    }

    fn check_kv(
        &mut self,
        op: OpId,
        operation: &Operation,
        response: &Response,
        header: Revision,
    ) -> Result<(), Finding> {
        let effect = has_effect(response);
        let base = if effect { header - 1 } else { header };
        if base < self.store.floor() {
            self.excuses.count(Excuse::StateForgotten);
            return Ok(());
        }
        let before = operation.compacted;
        let compacted = if is_linearizable(&operation.request) { before.revision } else { NEVER_COMPACTED };
        self.steps += 1;
        let done =
            execute(&self.store, base, compacted, &operation.request, Some(response)).map_err(
                |refused| match refused {
                    Refused::With(status) => {
                        let by = named(before.by.filter(|_| status == Status::Compacted));
                        finding!("it succeeded")
                            .but(Source::Model, format!("at revision {header} it had to be refused: {status}{by}"))
                    }
                    Refused::Otherwise(what) => finding!("at revision {header} ").then(what),
                },
            )?;
        for lease in done.leases {
            self.leases.check_use(lease, operation.invoked)?;
        }
        if !effect {
            return Ok(());
        }
        if done.events != self.store.events(header) {
            return Err(differs(header, &done.events, self.store.events(header)));
        }
        if header <= operation.floor {
            return Err(finding!("it wrote revision {header}")
                .but(Source::History, operation.existed(header - 1))
                .about_revision(header));
        }
        self.ownership.claim(header, op)
    }

    fn check_refusal(&mut self, op: OpId, operation: &Operation, status: Status, last: bool) -> Result<(), Finding> {
        let mut requested = self.compacted_possible.iter().rev().map(|(revision, _)| *revision);
        // The reference watcher does not report a compaction at revision 0.
        let requested = requested.find(|revision| !self.is_simulated || *revision == 0);
        let legal = refusals::RefusalContext {
            store: &self.store,
            leases: &self.leases,
            txn_ops_max: self.txn_ops_max,
            is_simulated: self.is_simulated,
            compacted_possible: requested.unwrap_or(NEVER_COMPACTED).max(self.compacted_reported),
            now: self.seq,
            steps: &mut self.steps,
        }
        .allows(op, operation, status);
        match legal {
            Ok(()) => Ok(()),
            Err(why) if last => {
                Err(finding!("operation {} ({}) was refused with \"{status}\"", op.0, operation.summary(&self.members))
                    .but(Source::Model, why)
                    .about(op))
            }
            Err(_) => {
                self.suspects.push(Suspect { op, operation: operation.clone(), status });
                Ok(())
            }
        }
    }

    /// Settles every revision that no open operation can own any more.
    fn settle(&mut self) -> Result<(), Finding> {
        let open_since = self.open_writes.first().unwrap_or(u64::MAX);
        self.ownership.settle(open_since, &self.store, &mut self.steps, &mut self.excuses)?;
        self.forget();
        Ok(())
    }

    fn forget(&mut self) {
        let settled = self.ownership.settled();
        let limit = self.compacted_certain.revision.min(settled).min(self.store.head() - WINDOW_REVISIONS);
        if limit > self.store.floor() {
            self.store.forget_below(limit);
        }
    }
}

fn differs(header: Revision, done: &[Event], actual: &[Event]) -> Finding {
    let same = done.iter().zip(actual).take_while(|(one, other)| one == other).count();
    let [done, actual] =
        [done, actual].map(|all| all.get(same..=same).map_or("nothing".into(), crate::describe::events));
    finding!("it claims revision {header}, which did something else: {actual}").instead_of(Source::Model, done)
}

impl Checker for Serializability {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        if self.is_simulated { Interest::HISTORY.and(Interest::RARE_STEPS) } else { Interest::HISTORY }
    }

    fn excuses(&self) -> Option<&Excuses> {
        Some(&self.excuses)
    }

    fn observe(&mut self, seen: &Observed<'_>) -> Result<(), Violation> {
        self.at = seen.at;
        match seen.what {
            Observation::Stepped { notes, .. } if self.is_simulated => {
                self.stepped(notes.with_rare());
                Ok(())
            }
            Observation::History(event) => self.check_event(event).map_err(|finding| finding.safety(NAME, seen.at)),
            _ => Ok(()),
        }
    }

    fn passed_over(&self) -> Option<(&'static str, u64)> {
        Some(("answers and revisions that rest on what was compacted long before", self.unjudged()))
    }

    fn finish(&mut self, at: Nanos) -> Result<(), Violation> {
        self.check_end().map_err(|finding| finding.safety(NAME, at))
    }
}
