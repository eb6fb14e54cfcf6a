//! The state of a lock worker: its session, and its progress in acquiring or releasing a lock.

use std::collections::VecDeque;

use bytes::Bytes;
use detcd_core::api::Response;
use detcd_core::proto::v3electionpb::LeaderKey;
use detcd_core::types::Revision;

use crate::history::{ClientId, OpId, Outcome};
use crate::machine::MachineId;
use crate::workload::locks::{LooksOn, Mutex, Round, STEPS_MAX};
use crate::workload::padded;

/// A process that acquires locks. It has one connection for its requests and one for keepalives.
#[derive(Debug, Default)]
pub(in crate::world) struct LockWorker {
    /// The sessions that are due, as indexes into the plan.
    pub waiting: VecDeque<usize>,
    pub session: Option<LockSession>,
}

impl LockWorker {
    /// Returns whether it has a session that must still end.
    pub fn is_at_work(&self, now: u64) -> bool {
        self.session.as_ref().is_some_and(|session| !session.stays(now))
    }

    /// Returns its pending service call, if that is the conversation `number`.
    pub fn asked(&mut self, number: u64) -> Option<&mut PendingServiceCall> {
        self.session.as_mut()?.asked.as_mut().filter(|asked| asked.number == number)
    }
}

/// A session, from the request for its lease until the worker's process ends.
#[derive(Debug)]
pub(in crate::world) struct LockSession {
    /// The ID of its planned operation. Its own operations are numbered from there on.
    pub number: u64,
    pub draw: u64,
    /// When it is to end.
    pub until: u64,
    pub lease: i64,
    /// The TTL of the lease, or 0 until it is granted.
    pub ttl_ns: u64,
    /// The rate of the worker's clock. An exact clock has 1,000,000.
    pub rate_ppm: u64,
    /// When the last request, and the last keepalive, were sent.
    pub asked_at: u64,
    pub kept_at: u64,
    /// When the lease may have expired, by the worker's own clock.
    pub over_at: u64,
    /// Whether a keepalive has reported that the lease is gone.
    pub is_lost: bool,
    /// The process is paused until then.
    pub paused_until: u64,
    /// Whether it was paused, and has not looked at its clock since.
    pub has_slept: bool,
    /// Whether it has abandoned a `Lock` or `Campaign` call and repeated it.
    pub has_repeated: bool,
    pub stage: Stage,
    pub rounds: u64,
    pub steps: u64,
    /// The number of its newest timer. Older ones are ignored.
    pub ticket: u64,
    /// Its pending call to the Lock or Election service.
    pub asked: Option<PendingServiceCall>,
    /// The lease that the member has granted for the lock that it owns.
    pub lock_lease: Option<i64>,
}

/// The step that a session is in.
#[derive(Clone, Debug)]
pub(in crate::world) enum Stage {
    /// It waits for its lease.
    Granting,
    /// It wants no lock at present.
    Idle,
    /// It creates its key.
    Acquiring(LockAttempt),
    /// It waits for the service to report that it owns the lock.
    Asking(LockAttempt),
    /// It waits for the service to confirm the release.
    Returning,
    /// Its key was created at this revision, and it waits for those that were created before.
    Waiting(LockAttempt, Revision),
    /// All older keys are gone, and it checks that its own still exists.
    Confirming(LockAttempt, Revision),
    /// It owns the lock.
    Holding(LockAttempt, Revision, HoldPlan),
    /// It writes to the key that the lock protects.
    Writing(LockAttempt, Revision, HoldPlan),
    /// It waits for the response to `Proclaim` with this value.
    Proclaiming(LockAttempt, Revision, HoldPlan, Bytes),
    /// It asks a lock service who owns the lock.
    QueryingLeader(LockAttempt, LooksOn),
    /// It deletes its key.
    Releasing,
    /// It ends its session.
    Revoking,
}

/// One attempt of a session to acquire or observe a lock.
#[derive(Clone, Debug)]
pub(in crate::world) struct LockAttempt {
    pub mutex: Mutex,
    pub round: Round,
    /// The client whose requests acquire the lock: the worker's own, or that of the conversation that serves it.
    pub by: ClientId,
    /// The leader key that the Election service has returned.
    pub elected: Option<Box<LeaderKey>>,
}

/// A Lock or Election request in flight.
#[derive(Clone, Copy, Debug)]
pub(in crate::world) struct PendingServiceCall {
    /// The conversation's number.
    pub number: u64,
    pub machine: MachineId,
    /// When the request arrives.
    pub arrives_at: u64,
    /// When the last reply arrives, so that none overtakes another.
    pub replied_at: u64,
    /// Whether a reply was lost with the connection.
    pub is_broken: bool,
}

/// How long the owner still holds the lock, and how many writes it has left.
#[derive(Clone, Copy, Debug)]
pub(in crate::world) struct HoldPlan {
    pub until: u64,
    pub writes: u64,
}

impl LockSession {
    /// Returns the ID of its next operation, or `None` if it has used up its IDs and must end.
    pub fn next_op(&mut self) -> Option<OpId> {
        self.steps += 1;
        (self.steps < STEPS_MAX).then_some(OpId(self.number + self.steps))
    }

    /// Returns the value that its next operation writes, which is unique within the run.
    pub fn next_value(&self) -> Bytes {
        padded(self.number + self.steps + 1, 0, 0)
    }

    /// Records a grant or a renewal of the lease that was requested at `asked_at`.
    pub fn is_alive_from(&mut self, asked_at: u64) {
        let own_ns = u128::from(self.ttl_ns) * 1_000_000 / u128::from(self.rate_ppm);
        let own_ns = u64::try_from(own_ns).expect("a lease of a worker is short");
        self.over_at = self.over_at.max(asked_at + own_ns);
    }

    /// Returns whether an owner must assume that its lease has expired. After a pause, it first finishes what it was
    /// about to do, without looking at its clock.
    pub fn has_to_stop(&mut self, now: u64) -> bool {
        if std::mem::take(&mut self.has_slept) {
            return false;
        }
        self.is_lost || now >= self.over_at
    }

    /// Returns whether the session is over, and only its `Observe` call stays open.
    pub fn stays(&self, now: u64) -> bool {
        matches!(self.stage, Stage::QueryingLeader(_, LooksOn::Observes)) && self.is_lost && now >= self.until
    }

    /// Returns whether the outcome of a fenced write shows that the lock is lost.
    pub fn is_fenced_off(outcome: &Outcome) -> bool {
        matches!(outcome, Outcome::Ok(Response::Txn(done)) if !done.succeeded)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn session() -> LockSession {
        LockSession {
            number: 1 << 20,
            draw: 0,
            until: 0,
            lease: 7,
            ttl_ns: 1_000,
            rate_ppm: 1_250_000,
            asked_at: 0,
            kept_at: 0,
            over_at: 0,
            is_lost: false,
            paused_until: 0,
            has_slept: false,
            has_repeated: false,
            stage: Stage::Idle,
            rounds: 0,
            steps: 0,
            ticket: 0,
            asked: None,
            lock_lease: None,
        }
    }

    #[test]
    fn an_owner_stops_when_its_own_clock_says_so_but_not_right_after_it_has_slept() {
        let mut session = session();
        session.is_alive_from(100);
        assert_eq!(session.over_at, 900, "a clock that is a quarter too fast measures 1000 ns in 800");
        assert!(!session.has_to_stop(899) && session.has_to_stop(900));
        session.is_alive_from(50);
        assert_eq!(session.over_at, 900, "an older acknowledgement takes nothing back");
        session.has_slept = true;
        assert!(!session.has_to_stop(5_000), "it does not know yet");
        assert!(session.has_to_stop(5_000));
    }

    #[test]
    fn a_session_does_not_do_more_than_it_has_numbers_for() {
        let mut session = session();
        let ops: Vec<OpId> = std::iter::from_fn(|| session.next_op()).collect();
        assert_eq!((ops.len() as u64, ops[0].0), (STEPS_MAX - 1, session.number + 1));
        assert!(ops.last().is_some_and(|op| op.0 < session.number + STEPS_MAX));
    }
}
