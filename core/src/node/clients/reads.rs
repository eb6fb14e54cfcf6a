//! The queue of linearizable reads, which are batched into ReadIndex rounds.
//!
//! A read joins only a round that starts after it arrived. The leader runs a round through raft-rs's ReadIndex, with
//! its own request context. A follower requests the read index from the leader with a detcd message. A read then waits
//! until that index is applied locally. Lease keepalives and time-to-live requests go through the same rounds.

use std::collections::BTreeMap;

use crate::activity::Event;
use crate::contract::ReadRequest;
use crate::node::context::PeerCall;
use crate::time::Instant;
use crate::types::{CallId, LeaseId, LogIndex, Revision, Term};

/// The number of timed-out rounds whose late replies still count.
const OVERDUE_ROUNDS_MAX: usize = 8;

/// A request that waits for a ReadIndex round.
#[derive(Clone, Debug)]
pub(crate) enum Waiter {
    /// A client's read.
    Read {
        /// Its call.
        call: CallId,
        /// The read to execute.
        request: ReadRequest,
        /// The term in which it arrived.
        since: Term,
    },
    /// A local client's lease operation.
    Lease {
        /// Its call.
        call: CallId,
        /// The operation to execute.
        op: LeaseOp,
    },
    /// A call that is admitted again after the round.
    Admit {
        /// The call.
        call: CallId,
    },
    /// The batch of new watchers whose permissions still have to be verified.
    Watchers,
    /// A NOSPACE alarm that is proposed if the leases that still exist fill the quota.
    Quota,
    /// A request that a follower forwarded.
    Forwarded {
        /// The follower's request, for the reply.
        requester: PeerCall,
        /// The lease operation, or `None` if the follower only wants the read index.
        lease: Option<LeaseOp>,
    },
}

/// An operation on the leader's lease clock.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum LeaseOp {
    /// Renews a lease.
    KeepAlive {
        /// The lease to renew.
        lease: LeaseId,
        /// This member's revision when the request arrived. The response carries it, so that it never names a revision
        /// later than the renewal (contract, section 1.3). Unused in a forwarded request.
        revision: Revision,
    },
    /// Gets a lease's remaining time, and optionally its keys.
    TimeToLive(crate::proto::etcdserverpb::LeaseTimeToLiveRequest),
}

impl LeaseOp {
    /// Returns the lease that the operation refers to.
    pub(crate) fn lease(&self) -> LeaseId {
        match self {
            LeaseOp::KeepAlive { lease, .. } => *lease,
            LeaseOp::TimeToLive(request) => LeaseId(request.id),
        }
    }
}

/// A ReadIndex round in flight.
pub(crate) struct Round {
    /// The round's ID, which is unique in this incarnation.
    pub(crate) id: u64,
    /// The term in which it started.
    pub(crate) term: Term,
    /// When it times out, and another round starts.
    pub(crate) until: Instant,
    waiters: Vec<Waiter>,
}

/// The pending reads by stage: waiting for a round, in the current round, waiting for their read index to be applied,
/// or parked until a retry.
#[derive(Default)]
pub(crate) struct Reads {
    waiting: Vec<Waiter>,
    /// This many at the front of `waiting` are known to be no lease operations.
    plain_waiting: usize,
    round: Option<Round>,
    /// The rounds that have timed out, oldest first. Their own replies and those of later rounds confirm their reads.
    /// On a slow link every reply may be late.
    overdue: Vec<Round>,
    /// By read index, and then in the order of their confirmation.
    confirmed: BTreeMap<(LogIndex, u64), Waiter>,
    confirmations: u64,
    /// The followers' confirmed requests for a read index, which need not wait for this member's apply.
    for_followers: Vec<(LogIndex, Waiter)>,
    /// The applied index at which the confirmed keepalives were last examined, unless a round has completed since.
    examined_at: Option<LogIndex>,
    /// See [`crate::activity::Activity::request_work`].
    pub(crate) work: u64,
    parked: Vec<Waiter>,
    /// Whether the parked reads should be retried at the next `unpark_if_wanted`.
    unpark_wanted: bool,
}

impl Reads {
    /// Queues a read for the next round. It never joins a round that has already started.
    pub(crate) fn enqueue(&mut self, waiter: Waiter) {
        self.waiting.push(waiter);
    }

    /// Returns whether reads are waiting and no round is in flight.
    pub(crate) fn wants_round(&self) -> bool {
        self.round.is_none() && (!self.waiting.is_empty() || self.overdue.iter().any(|it| !it.waiters.is_empty()))
    }

    /// Starts a round with all waiting reads. `id` must be unique in this incarnation.
    pub(crate) fn start_round(&mut self, id: u64, term: Term, until: Instant) {
        assert!(self.wants_round(), "a round without need");
        let waiters = std::mem::take(&mut self.waiting);
        self.plain_waiting = 0;
        self.round = Some(Round { id, term, until, waiters });
    }

    /// Assigns the read index `index` to the reads of round `id` and of earlier ones. Does nothing if that round was
    /// abandoned. Returns the calls that arrived in an earlier term than the round's, each with the round's term.
    pub(crate) fn complete_round(&mut self, id: u64, index: LogIndex) -> Vec<(CallId, Term)> {
        let Some(round) = self.take_rounds_until(id) else { return Vec::new() };
        let waited = |waiter: &Waiter| match waiter {
            Waiter::Read { call, since, .. } if *since < round.term => Some((*call, round.term)),
            _ => None,
        };
        let waited = round.waiters.iter().filter_map(waited).collect();
        round.waiters.into_iter().for_each(|waiter| self.confirmed_elsewhere(index, waiter));
        self.examined_at = None;
        waited
    }

    /// Removes the round `id`, and returns it with the reads of all earlier rounds in front of its own.
    fn take_rounds_until(&mut self, id: u64) -> Option<Round> {
        let place = self.overdue.iter().chain(&self.round).position(|round| round.id == id)?;
        let mut round = if place < self.overdue.len() { self.overdue.remove(place) } else { self.round.take()? };
        round.waiters.splice(0..0, self.overdue.drain(..place).flat_map(|earlier| earlier.waiters));
        Some(round)
    }

    /// Ends the current round if it has timed out, and abandons all if the term has changed. Their reads then wait for
    /// the next round. Returns the event to report, if it did either.
    pub(crate) fn give_up_stale(&mut self, now: Instant, term: Term) -> Option<Event> {
        if self.round.as_ref().or(self.overdue.last())?.term != term {
            let event = self.round.is_some().then_some(Event::ReadIndexLost);
            self.give_up();
            return event;
        }
        self.overdue.push(self.round.take_if(|round| round.until <= now)?);
        if self.overdue.len() > OVERDUE_ROUNDS_MAX {
            let oldest = self.overdue.remove(0);
            self.overdue[0].waiters.splice(0..0, oldest.waiters);
        }
        Some(Event::ReadIndexTimedOut)
    }

    fn give_up(&mut self) {
        self.plain_waiting = 0;
        self.waiting.splice(0..0, self.overdue.drain(..).chain(self.round.take()).flat_map(|round| round.waiters));
    }

    /// Handles the leader's rejection of round `id`: parks its reads until the next tick or leader change.
    pub(crate) fn refused(&mut self, id: u64) {
        if self.round.as_ref().is_some_and(|round| round.id == id) {
            let round = self.take_rounds_until(id).expect("it is in flight");
            self.parked.extend(round.waiters);
        }
    }

    /// Called when this member stops being leader. Drops forwarded requests, which their senders retry elsewhere.
    /// Requeues local lease operations, which need a new round and the new leader's lease clock.
    pub(crate) fn step_down(&mut self) {
        self.give_up();
        let leases = self.confirmed.extract_if(.., |_, waiter| matches!(waiter, Waiter::Lease { .. }));
        self.waiting.extend(leases.map(|(_, waiter)| waiter));
        self.for_followers.clear();
        let is_local = |waiter: &Waiter| !matches!(waiter, Waiter::Forwarded { .. });
        self.waiting.retain(is_local);
        self.parked.retain(is_local);
        self.confirmed.retain(|_, waiter| is_local(waiter));
    }

    /// Removes and returns the reads whose read index is at most `applied`.
    pub(crate) fn release(&mut self, applied: LogIndex) -> Vec<(LogIndex, Waiter)> {
        let ready = self.confirmed.extract_if(..=(applied, u64::MAX), |_, _| true);
        ready.map(|((index, _), waiter)| (index, waiter)).collect()
    }

    /// Removes and returns the followers' confirmed requests for a read index, whether that is applied or not.
    pub(crate) fn take_confirmed_for_followers(&mut self) -> Vec<(LogIndex, Waiter)> {
        std::mem::take(&mut self.for_followers)
    }

    /// Returns whether a round has completed or `applied` has changed since the last call.
    pub(crate) fn has_changed_since_examined(&mut self, applied: LogIndex) -> bool {
        self.examined_at.replace(applied) != Some(applied)
    }

    /// Removes and returns the confirmed keepalives, whatever their read index.
    pub(crate) fn take_confirmed_keep_alives(&mut self) -> Vec<(LogIndex, Waiter)> {
        self.work += self.confirmed.len() as u64;
        let is_keep_alive = |_: &(LogIndex, u64), waiter: &mut Waiter| match waiter {
            Waiter::Lease { op, .. } | Waiter::Forwarded { lease: Some(op), .. } => {
                matches!(op, LeaseOp::KeepAlive { .. })
            }
            _ => false,
        };
        self.confirmed.extract_if(.., is_keep_alive).map(|((index, _), waiter)| (index, waiter)).collect()
    }

    /// Removes and returns the local lease operations that are not in a round, so that they can be forwarded.
    pub(crate) fn take_lease_ops(&mut self) -> Vec<(CallId, LeaseOp)> {
        self.work += (self.waiting.len() - self.plain_waiting) as u64;
        let is_lease = |waiter: &mut Waiter| matches!(waiter, Waiter::Lease { .. });
        let op = |waiter| match waiter {
            Waiter::Lease { call, op } => (call, op),
            _ => unreachable!("it is a lease operation"),
        };
        let leases = self.waiting.extract_if(self.plain_waiting.., is_lease).map(op).collect();
        self.plain_waiting = self.waiting.len();
        leases
    }

    /// Queues a read whose read index is already known, for example from the leader's reply to a lease operation.
    pub(crate) fn confirmed_elsewhere(&mut self, index: LogIndex, waiter: Waiter) {
        self.confirmations += 1;
        self.work += 1;
        match waiter {
            Waiter::Forwarded { lease: None, .. } => self.for_followers.push((index, waiter)),
            _ => drop(self.confirmed.insert((index, self.confirmations), waiter)),
        }
    }

    /// Parks a request that cannot be answered yet. It joins a new round after the next tick or leader change.
    pub(crate) fn park(&mut self, waiter: Waiter) {
        self.parked.push(waiter);
    }

    /// Drops the calls that are no longer pending, and the forwarded requests that have expired by `now`.
    pub(crate) fn retain(&mut self, now: Instant, is_pending: impl Fn(CallId) -> bool) {
        let wanted = |waiter: &Waiter| match waiter {
            Waiter::Read { call, .. } | Waiter::Lease { call, .. } | Waiter::Admit { call } => is_pending(*call),
            Waiter::Watchers | Waiter::Quota => true,
            Waiter::Forwarded { requester, .. } => now < requester.until,
        };
        self.work += self.len() as u64;
        self.plain_waiting = 0;
        self.waiting.retain(wanted);
        self.parked.retain(wanted);
        for round in self.overdue.iter_mut().chain(&mut self.round) {
            round.waiters.retain(wanted);
        }
        self.confirmed.retain(|_, waiter| wanted(waiter));
        self.for_followers.retain(|(_, waiter)| wanted(waiter));
    }

    /// Returns whether no read is pending at any stage.
    pub(crate) fn is_empty(&self) -> bool {
        self.round.is_none() && self.len() == 0
    }

    /// Returns the number of pending reads at all stages.
    pub(crate) fn len(&self) -> usize {
        let in_round: usize = self.overdue.iter().chain(&self.round).map(|round| round.waiters.len()).sum();
        self.waiting.len() + in_round + self.confirmed.len() + self.for_followers.len() + self.parked.len()
    }

    /// Moves the parked reads back to the queue. Called on every tick and leader change.
    pub(crate) fn unpark(&mut self) {
        self.waiting.append(&mut self.parked);
        self.unpark_wanted = false;
    }

    /// Schedules the parked reads for a retry at the next `unpark_if_wanted`, so that several events cause only one
    /// retry.
    pub(crate) fn unpark_soon(&mut self) {
        self.unpark_wanted = true;
    }

    /// Moves the parked reads back to the queue if `unpark_soon` was called.
    pub(crate) fn unpark_if_wanted(&mut self) {
        if self.unpark_wanted {
            self.unpark();
        }
    }

    /// Returns when the current round times out.
    pub(crate) fn next_wakeup(&self) -> Option<Instant> {
        self.round.as_ref().map(|round| round.until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::contract::Caller;
    use crate::types::NodeId;

    fn is_local(call: u64) -> Waiter {
        Waiter::Lease { call: CallId(call), op: LeaseOp::KeepAlive { lease: LeaseId(1), revision: 1 } }
    }

    fn forwarded(sequence: u64, until_ms: u64) -> Waiter {
        let until = Instant::from_millis(until_ms);
        Waiter::Forwarded {
            requester: PeerCall { peer: NodeId(2), boot: 1, sequence, until, caller: Caller::Nobody },
            lease: None,
        }
    }

    /// Reads at every stage: two wait, two are in a round, two are confirmed, two are parked.
    fn at_every_stage() -> Reads {
        let mut reads = Reads::default();
        reads.enqueue(is_local(1));
        reads.enqueue(forwarded(1, 10));
        reads.start_round(1, Term(1), Instant::NEVER);
        reads.complete_round(1, LogIndex(5));
        reads.enqueue(is_local(2));
        reads.enqueue(forwarded(2, 20));
        reads.start_round(2, Term(1), Instant::NEVER);
        reads.enqueue(is_local(3));
        reads.enqueue(forwarded(3, 30));
        reads.park(is_local(4));
        reads.park(forwarded(4, 40));
        assert_eq!(reads.len(), 8);
        reads
    }

    #[test]
    fn a_leader_that_steps_down_drops_forwarded_reads_at_every_stage() {
        let mut reads = at_every_stage();
        reads.step_down();
        assert_eq!(reads.len(), 4);
        reads.complete_round(2, LogIndex(6));
        assert!(reads.release(LogIndex(9)).is_empty(), "neither the round nor what it had confirmed counts any more");
        assert_eq!(reads.take_lease_ops().len(), 3, "the next leader is asked");
        reads.unpark();
        assert_eq!(reads.take_lease_ops().len(), 1);
        assert_eq!(reads.len(), 0);
    }

    #[test]
    fn the_reads_of_ended_calls_are_dropped_at_every_stage() {
        let mut reads = at_every_stage();
        reads.retain(Instant::from_millis(25), |call| call.0 > 2);
        assert_eq!(reads.len(), 4);
        reads.retain(Instant::from_millis(40), |_| false);
        assert_eq!(reads.len(), 0);
    }

    #[test]
    fn a_read_that_arrived_in_an_earlier_term_than_its_round_is_reported() {
        let read = |call: u64, since: u64| {
            let request = ReadRequest::MemberList;
            Waiter::Read { call: CallId(call), request, since: Term(since) }
        };
        let mut reads = Reads::default();
        reads.enqueue(read(1, 3));
        reads.start_round(7, Term(3), Instant::NEVER);
        assert!(reads.complete_round(7, LogIndex(5)).is_empty(), "its term has not changed");
        reads.enqueue(read(2, 3));
        reads.start_round(8, Term(3), Instant::NEVER);
        reads.give_up_stale(Instant::from_millis(1), Term(4));
        assert!(reads.complete_round(8, LogIndex(5)).is_empty(), "the round is given up");
        reads.enqueue(read(3, 4));
        reads.start_round(9, Term(4), Instant::NEVER);
        assert_eq!(reads.complete_round(9, LogIndex(6)), [(CallId(2), Term(4))]);
        assert_eq!(reads.release(LogIndex(6)).len(), 3);
    }

    #[test]
    fn a_late_reply_confirms_only_the_reads_that_arrived_before_its_round() {
        let mut reads = Reads::default();
        for id in 1..=12 {
            reads.enqueue(is_local(id));
            reads.start_round(id, Term(1), Instant::from_millis(id));
            reads.give_up_stale(Instant::from_millis(id), Term(1));
        }
        for (id, confirmed) in [(4, 0), (13, 0), (6, 6), (5, 0), (12, 6)] {
            assert!(reads.wants_round());
            reads.complete_round(id, LogIndex(5));
            assert_eq!(reads.release(LogIndex(5)).len(), confirmed, "round {id}");
        }
        assert!(reads.is_empty());
    }

    #[test]
    fn a_refused_round_waits_for_a_tick() {
        let mut reads = Reads::default();
        reads.enqueue(is_local(1));
        reads.start_round(1, Term(1), Instant::NEVER);
        reads.refused(7);
        assert!(reads.round.is_some(), "another one was refused");
        reads.refused(1);
        assert!(!reads.wants_round());
        reads.unpark();
        assert!(reads.wants_round());
    }
}
