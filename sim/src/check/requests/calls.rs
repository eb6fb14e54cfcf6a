//! The rules of `requests` for deadlines, timeout errors and readiness (contract, sections 1, 2 and 4).
//!
//! * A call is answered once, by its deadline, and does not time out before it. A physical compaction is answered once
//!   its records are removed instead, and Defragment once they are erased. HashKV may wait while the member's driver
//!   computes a hash.
//! * A timeout names a leader change or a lost connection if, and only if, the member has seen one.
//! * A restarted member serves no read or watch before it has caught up. It is ready as soon as it has, and is bound.
//! * A ready member answers a local request in the step in which it arrives.
//! * A stopping member rejects new calls, and gives the pending ones two election timeouts.

use detcd_core::api::{Caller, Request, Status, quota, validate};
use detcd_core::types::{CallId, LogIndex, NodeId, Revision, Term};
use detcd_core::{Effect, Instant, NodeConfig, NodeStatus, Note, Phase, Readiness, StoreView};

use super::{Cause, Step};
use crate::check::cluster_model::MemberModel;
use crate::check::config::REQUEST_TIMEOUT_BASE;
use crate::check::{Excuse, Excuses, Finding, Source, Topic};
use crate::observe::{PeerFrame, StepEnd};
use crate::sorted::{SortedMap, SortedSet};

/// How a request must be served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Path {
    /// From the member's own state, as soon as the member is ready.
    Local,
    /// By the next ReadIndex round.
    ReadIndex,
    /// By a proposal that is queued when the request arrives.
    Proposal,
    /// It may have to wait for something else first, such as a second permission check or an alarm.
    Unknown,
}

/// A pending call.
#[derive(Debug)]
pub(super) struct Call {
    pub path: Path,
    /// The name of the request, for messages.
    name: &'static str,
    is_write: bool,
    /// Whether it may need a log entry.
    may_propose: bool,
    is_keep_alive: bool,
    arrival: Instant,
    deadline: Instant,
    /// The revision of a physical compaction.
    sweeps: Option<Revision>,
    is_hash: bool,
    is_defragment: bool,
    is_transfer: bool,
    /// Whether it is a put that returns the previous value.
    returns_previous: bool,
    /// The readiness from which it may be served.
    needs: Readiness,
}

impl Call {
    /// Classifies a request that arrives at a member. `verdict` is its authorization by the member's current state.
    pub fn new(
        config: &NodeConfig,
        status: &NodeStatus,
        (now, deadline): (Instant, Instant),
        (caller, request): (&Caller, &Request),
        verdict: Result<(), Status>,
    ) -> Call {
        let has_quota = (0..quota::DEFAULT_BYTES).contains(&config.quota_bytes);
        let read = |is_local| (if is_local { Path::Local } else { Path::ReadIndex }, Readiness::CaughtUp);
        // Writes wait only for the initial corruption check or a first snapshot. Both end with the catch-up.
        let writable = if config.compares_itself || status.applied == LogIndex(0) {
            Readiness::CaughtUp
        } else {
            Readiness::CatchingUp
        };
        let (path, needs) = match request {
            Request::Status(_) => (Path::Local, Readiness::CatchingUp),
            Request::MemberList(list) => (read(!list.linearizable).0, Readiness::Ready),
            Request::Range(range) => read(range.serializable),
            Request::Txn(txn) if validate::is_read_only(txn) => read(validate::is_serializable(txn)),
            Request::LeaseLeases(_) | Request::Hash(_) => read(true),
            Request::DeleteRange(_) | Request::LeaseRevoke(_) => (Path::Proposal, writable),
            Request::Put(_) | Request::Txn(_) | Request::LeaseGrant(_) if !has_quota => (Path::Proposal, writable),
            Request::LeaseKeepAlive(_) | Request::AuthStatus(_) | Request::Login(_) if config.compares_itself => {
                (Path::Unknown, Readiness::CatchingUp)
            }
            _ if request.is_write() => (Path::Unknown, writable),
            _ => (Path::Unknown, Readiness::CaughtUp),
        };
        let is_known = match path {
            // It is authorized later, when its token may be unknown.
            Path::Local if status.readiness < needs => *caller == Caller::Nobody,
            Path::Local => verdict != Err(Status::InvalidAuthToken) || status.leader == NodeId(0),
            _ => verdict.is_ok() && status.readiness >= needs,
        };
        Call {
            path: if is_known { path } else { Path::Unknown },
            name: request.name(),
            is_write: request.is_write(),
            may_propose: request.is_write() || matches!(request, Request::Downgrade(_)),
            is_keep_alive: matches!(request, Request::LeaseKeepAlive(_)),
            arrival: now,
            deadline: deadline.min(now + REQUEST_TIMEOUT_BASE + 2 * config.election_timeout),
            sweeps: if let Request::Compact(it) = request { it.physical.then_some(it.revision) } else { None },
            is_hash: matches!(request, Request::HashKv(_)),
            is_defragment: matches!(request, Request::Defragment(_)),
            is_transfer: matches!(request, Request::MoveLeader(_)),
            returns_previous: matches!(request, Request::Put(put) if put.prev_kv),
            needs,
        }
    }

    fn describe(&self) -> String {
        format!("a {} request", self.name.replace('_', " "))
    }
}

/// Returns whether `error` says that a call's deadline has passed.
pub(in crate::check) fn is_timeout(error: Status) -> bool {
    use Status::{DeadlineExceeded, NoLeader, Timeout, TimeoutConnectionLost, TimeoutLeaderFail};
    matches!(error, Timeout | TimeoutLeaderFail | TimeoutConnectionLost | DeadlineExceeded | NoLeader)
}

/// Checks that a member does not become ready before its data directory is bound. An earlier directory may have served
/// what this one lacks.
pub(super) fn check_binding(member: &MemberModel, end: &StepEnd<'_>) -> Result<(), Finding> {
    if member.status_before.readiness > Readiness::CatchingUp || end.status.readiness == Readiness::CatchingUp {
        return Ok(());
    }
    // It may have become ready in the middle of the step, under an earlier binding or cluster version.
    let directory = end.disk.directory_id();
    let was_bound = member.directories_of_step(member.id).is_none_or(|[before, _]| before == directory);
    let had_state = member.status_before.applied > LogIndex(0);
    if was_bound && had_state || member.counts(member.id, directory) || member.is_removed {
        return Ok(());
    }
    let unbound = format!("its state at index {} does not bind its data directory", end.status.applied);
    Err(finding!("reports that it is ready").but(Source::State, unbound).about(Topic::Membership))
}

/// The pending calls of a member, and the events that can explain their timeouts.
#[derive(Debug, Default)]
pub(super) struct Calls {
    /// Whether a fault has affected one of the member's value files.
    pub had_value_fault: bool,
    pending: SortedMap<CallId, Call>,
    deadlines: SortedSet<(Instant, CallId)>,
    /// The pending calls of [`Path::Local`].
    local: SortedSet<CallId>,
    /// The last known leader, and when it took over from another one.
    leader: Option<(NodeId, Instant)>,
    /// The last time at which the member knew of a leader.
    had_leader_at: Option<Instant>,
    /// Since when each link has been up, if the driver has reported it. `Instant::NEVER` while it is down.
    links: SortedMap<NodeId, Instant>,
    /// The term after recovery, and the last index if the log is known to be complete.
    recovered: (Term, Option<LogIndex>),
    /// The ID of the member's data directory, once it has sent a Raft message.
    directory: u64,
    /// Whether a peer has shown a cluster incarnation ID, and the member has none. Its log may then predate a wipe.
    pub awaits_incarnation: bool,
    /// The number of hashes that the driver is computing.
    pub hashes: usize,
}

impl Calls {
    /// Records the status with which the member finished recovery, in a run with this many machines.
    pub fn record_recovery(&mut self, status: &NodeStatus, machines: usize) {
        // A log with only the bootstrap entries, one for each member, may be that of a wiped disk.
        let is_complete = status.phase == Phase::Serving && status.last.0 > machines as u64;
        self.recovered = (status.term, is_complete.then_some(status.last));
    }

    pub fn record_link(&mut self, peer: NodeId, up: bool, now: Instant) {
        self.links.insert(peer, if up { now } else { Instant::NEVER });
    }

    pub fn begin(&mut self, id: CallId, call: Call) {
        if call.path == Path::Local {
            self.local.insert(id);
        }
        self.deadlines.insert((call.deadline, id));
        self.pending.insert(id, call);
    }

    fn finish(&mut self, id: CallId) -> Option<Call> {
        let call = self.pending.remove(&id)?;
        self.deadlines.remove(&(call.deadline, id));
        self.local.remove(&id);
        Some(call)
    }

    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    pub fn has_transfer(&self) -> bool {
        self.pending.values().any(|call| call.is_transfer)
    }

    /// Returns whether a call waits for work that has no deadline.
    fn may_outlast(&self, call: &Call, status: &NodeStatus, view: &StoreView) -> bool {
        call.is_hash && self.hashes > 0
            || call.is_defragment && status.erased < view.compacted()
            || call.sweeps.is_some_and(|it| it <= view.compacted() && view.is_sweeping())
    }

    pub fn check(&mut self, step: &Step<'_>, view: &StoreView, excuses: &mut Excuses) -> Result<(), Finding> {
        self.record_leaders(step);
        self.hashes += step.out.effects.iter().filter(|effect| matches!(effect, Effect::Hash(_))).count();
        if let Cause::Cancel(id) = step.cause {
            self.finish(id);
        }
        for (id, error) in step.answers() {
            let call = self.finish(id).ok_or("answers a call that is not pending")?;
            self.check_answer(step, (id, &call), error, excuses).map_err(|it| it.about(id))?;
            if error.is_none() && call.sweeps == Some(view.compacted()) && view.is_sweeping() {
                return Err(finding!("acknowledges a physical compaction before its records are removed")
                    .about(Topic::Compaction));
            }
        }
        if step.is_transition {
            excuses.add(Excuse::RequestDuringTransition, self.pending.len() as u64);
        }
        let is_near = |(deadline, _): &&(Instant, CallId)| *deadline <= step.now.max(step.wakeup);
        let is_bound = |(_, id): &&(Instant, CallId)| !self.may_outlast(&self.pending[id], step.status, view);
        if self.deadlines.first().is_some_and(|first| is_near(&first))
            && let Some((deadline, id)) = self.deadlines.iter().take_while(is_near).find(is_bound)
        {
            if *deadline <= step.now {
                return Err(finding!("leaves {} pending after its deadline", self.pending[id].describe()).about(id));
            }
            if *deadline < step.wakeup {
                return Err(finding!("sets no timer for the deadline of {}", self.pending[id].describe()).about(id));
            }
        }
        if let Cause::Call(id, _) = step.cause
            && let Some(call) = self.pending.get(&id).filter(|_| step.stop.is_some())
        {
            return Err(finding!("accepts {} during its shutdown", call.describe()));
        }
        self.check_readiness(step)
    }

    fn record_leaders(&mut self, step: &Step<'_>) {
        if step.before.leader != NodeId(0) {
            self.had_leader_at = Some(step.now);
        }
        for note in step.out.notes.iter().filter(|_| step.is_transition) {
            if let Note::Role { leader: leader @ NodeId(1..), .. } = *note {
                self.had_leader_at = Some(step.now);
                self.leader = self.leader.filter(|(known, _)| *known == leader).or(Some((leader, step.now)));
            }
        }
    }

    fn check_answer(
        &self,
        step: &Step<'_>,
        (id, call): (CallId, &Call),
        error: Option<Status>,
        excuses: &mut Excuses,
    ) -> Result<(), Finding> {
        let Some(error) = error else {
            // The leader renews a lease, so that needs no store here.
            let is_ready = step.readiness() >= call.needs || call.is_keep_alive && step.is_unloaded;
            return if is_ready { Ok(()) } else { Err(finding!("serves {} before it is ready", call.describe())) };
        };
        let fails = |when: &str| Err(finding!("fails {} with \"{error}\" {when}", call.describe()));
        let is_new = matches!(step.cause, Cause::Call(new, _) if new == id);
        let is_draining = |(stop_at, _)| step.now >= stop_at + 2 * step.config.election_timeout;
        if error == Status::Stopped && !is_new && !step.stop.is_some_and(is_draining) {
            return fails("instead of letting it finish");
        }
        if error == Status::Timeout && call.returns_previous && self.had_value_fault {
            excuses.count(Excuse::PreviousValueUnreadable);
            return Ok(());
        }
        if is_timeout(error) && step.now < call.deadline {
            return fails("before its deadline");
        }
        // In a transition it is not known whether the timeout came before or after the change.
        if is_timeout(error) && !step.is_transition {
            let expected = self.expected_timeout(step, call);
            // Any proposal may have been waiting for a leader that accepts it.
            let may_be_unsent = error == Status::DeadlineExceeded && call.may_propose;
            if error != expected && !may_be_unsent {
                return fails(&format!("instead of \"{expected}\""));
            }
            excuses.count_if(error != expected, Excuse::WriteMayBeUnsent);
        }
        Ok(())
    }

    /// Returns the error that names the likely cause of a call's timeout.
    fn expected_timeout(&self, step: &Step<'_>, call: &Call) -> Status {
        let leader = step.status.leader;
        if !call.is_write {
            return if call.is_keep_alive && leader == NodeId(0) { Status::NoLeader } else { Status::Timeout };
        }
        if call.path == Path::Proposal && self.had_leader_at.is_none_or(|at| at < call.arrival) {
            return Status::DeadlineExceeded;
        }
        let is_soon = |(_, at)| call.arrival < at && at < call.arrival + 2 * step.config.election_timeout;
        if self.leader.is_some_and(is_soon) {
            return Status::TimeoutLeaderFail;
        }
        let was_lost = |peer: &NodeId| self.links.get(peer).is_some_and(|since| *since >= call.arrival);
        let voters = step.voters;
        let is_cut_off = if step.is_leader() {
            2 * voters.iter().filter(|voter| was_lost(voter)).count() >= voters.len()
        } else {
            was_lost(&leader)
        };
        if is_cut_off { Status::TimeoutConnectionLost } else { Status::Timeout }
    }

    fn check_readiness(&mut self, step: &Step<'_>) -> Result<(), Finding> {
        let NodeStatus { readiness, applied, version, .. } = *step.status;
        let is_servable = |call: &&Call| readiness >= call.needs && step.wakeup > step.now;
        if !self.local.is_empty()
            && let Some(call) = self.local.iter().map(|id| &self.pending[id]).find(is_servable)
        {
            return Err(finding!("delays {} that it can answer from its own state", call.describe()));
        }
        let is_late = match readiness {
            Readiness::CatchingUp => {
                let pushes = || step.out.effects.iter().any(|effect| matches!(effect, Effect::Push { .. }));
                if step.readiness() == Readiness::CatchingUp && pushes() {
                    return Err("serves a watch before it is ready".into());
                }
                let (term, last) = self.recovered;
                let has_all = step.member.applied_term > term || last.is_some_and(|last| applied >= last);
                // An added member first has to publish its data directory.
                let is_published = !step.config.joins || version > 0;
                has_all && !step.config.compares_itself && is_published
            }
            Readiness::CaughtUp => version > 0,
            Readiness::Ready => return Ok(()),
        };
        for (.., frame) in step.sent() {
            if let Some(PeerFrame::Raft(message)) = PeerFrame::decode(frame) {
                self.directory = message.directory;
            }
        }
        let is_bound = !self.awaits_incarnation && step.member.counts(step.config.node_id, self.directory);
        if is_late && is_bound && !step.member.is_installing {
            return Err(finding!("has caught up").but(Source::State, "is not ready"));
        }
        Ok(())
    }
}
