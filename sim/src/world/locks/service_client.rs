//! Lock workers that acquire locks through a member's Lock or Election service, and how they handle the reply.
//!
//! A worker that gets no reply knows neither whether it owns the lock nor whether the member is still working on the
//! call. It either ends its session, or repeats the call with the same lease on a random member. Only the services
//! protect a key from the cleanup of an abandoned call, so such a session ends when it has released that lock.
//!
//! Other threads of the worker sometimes request the same lock with the same lease meanwhile, and give up again.

use bytes::Bytes;
use detcd_core::api::Status;
use detcd_core::proto::v3electionpb::{CampaignRequest, ProclaimRequest, ResignRequest};
use detcd_core::proto::v3lockpb::{LockRequest, UnlockRequest};
use detcd_core::types::Revision;

use super::server_state::client_of;
use super::worker_state::{HoldPlan, LockAttempt, PendingServiceCall, Stage};
use crate::history::{MS, OpId};
use crate::machine::MachineId;
use crate::mark::Mark;
use crate::observe::{LockEvent, Observation};
use crate::prng::{below, nth, permille};
use crate::tag;
use crate::terse::terse;
use crate::workload::locks::Mutex;
use crate::world::clients::ClientSide;
use crate::world::event::{ConversationEvent, Departure, Event, LockServiceReply, LockServiceRequest};

/// The value with which a candidate campaigns.
const PROCLAIMED: Bytes = Bytes::from_static(b"me");
/// How long a member takes to notice the disconnection of a client that cannot reach it.
const DISCONNECT_TIMEOUT_NS: u64 = 5_000 * MS;

impl ClientSide<'_, '_> {
    /// Calls `Lock` or `Campaign` on a random member. Sometimes the worker's process is paused meanwhile.
    pub(in crate::world) fn ask_for_lock(&mut self, worker: u32, turn: LockAttempt) {
        let Some(OpId(number)) = self.lock_session(worker).next_op() else { return self.end_lock_session(worker) };
        let mutex = if turn.round.by_own_lease() { Mutex { lease: 0, ..turn.mutex } } else { turn.mutex };
        let turn = LockAttempt { mutex, by: client_of(number), ..turn };
        self.run.observe(Observation::Lock(LockEvent::Wants { mutex: &turn.mutex, worker: turn.by }));
        let (name, lease) = (turn.mutex.name(), turn.mutex.lease);
        let asked = if turn.round.by_election() {
            LockServiceRequest::Campaign(CampaignRequest { name, lease, value: PROCLAIMED })
        } else {
            LockServiceRequest::Lock(LockRequest { name, lease })
        };
        self.pause_lock_worker(worker, turn.round, false);
        let timeout_ns = turn.round.timeout_ns(self.run.now());
        if lease != 0 {
            self.contend_concurrently(worker, &turn.mutex, &asked);
        }
        self.lock_session(worker).stage = Stage::Asking(turn);
        self.ask_lock_service(worker, number, asked, timeout_ns);
    }

    /// Sometimes plans that another thread of the worker makes the same call, abandons it, and at once repeats it.
    /// Nobody waits for the results of these two calls.
    fn contend_concurrently(&mut self, worker: u32, mutex: &Mutex, asked: &LockServiceRequest) {
        let now = self.run.now();
        let session = self.lock_session(worker);
        let (draw, until) = (nth(nth(session.draw, 10), now), session.until);
        let machine = self.cluster.drawn(nth(draw, 0));
        if !permille(draw, 400) || !self.cluster[machine].service.is_reachable() {
            return;
        }
        // If it starts at once, it arrives first and creates the key, which the worker's own call then finds.
        let mut at = now + if permille(nth(draw, 4), 600) { 0 } else { below(nth(draw, 1), 100 * MS) };
        for (n, timeout_ns) in [(2, 200 * MS), (3, 4_000 * MS)] {
            let session = self.lock_session(worker);
            let Some(OpId(number)) = session.next_op().filter(|_| at < until) else { return };
            session.has_repeated = true;
            self.run.observe(Observation::Lock(LockEvent::Wants { mutex, worker: client_of(number) }));
            self.record_lock_request(worker, number, machine, asked);
            let word = ConversationEvent::Begins { worker, asked: Box::new(asked.clone()) };
            self.run.at(at, Event::Conversation { machine, number, word });
            at = (at + 1 + below(nth(draw, n), timeout_ns)).min(until);
            self.run.at(at, Event::Conversation { machine, number, word: ConversationEvent::Hangup });
            at += 1;
        }
    }

    fn record_lock_request(&mut self, worker: u32, number: u64, machine: MachineId, asked: &LockServiceRequest) {
        let (client, _) = self.clients_of(worker);
        self.run.begin(tag::LOCK_REQUEST, None);
        self.run.record.number(number);
        self.run.record.number(machine.word());
        let alias = client_of(number).0;
        self.run
            .record
            .say(|| format!("c{client} asks {machine} in conversation {number}, as client {alias}: {}", terse(asked)));
        self.run.record.fact(|facts| facts.conversation = Some(number));
    }

    /// Repeats a `Lock` or `Campaign` call that got no result, in most cases. Returns whether it did.
    pub(in crate::world) fn repeat_lock_call(&mut self, worker: u32, stage: &Stage) -> bool {
        let now = self.run.now();
        let session = self.lock_session(worker);
        let Stage::Asking(turn) = stage else { return false };
        let repeats = turn.mutex.lease != 0 && now < session.until && permille(nth(session.draw, now), 800);
        if repeats {
            session.has_repeated = true;
            self.run.mark(Mark::LockCallRepeated);
            self.ask_for_lock(worker, turn.clone());
        }
        repeats
    }

    /// Releases a lock, possibly on another member than the one that granted it.
    pub(in crate::world) fn return_lock(&mut self, worker: u32, turn: &LockAttempt) {
        let session = self.lock_session(worker);
        let Some(OpId(number)) = session.next_op() else { return self.end_lock_session(worker) };
        session.stage = Stage::Returning;
        let asked = if turn.round.by_election() {
            LockServiceRequest::Resign(ResignRequest { leader: turn.elected.as_deref().cloned() })
        } else {
            LockServiceRequest::Unlock(UnlockRequest { key: turn.mutex.key.clone() })
        };
        let timeout_ns = turn.round.timeout_ns(self.run.now());
        self.ask_lock_service(worker, number, asked, timeout_ns);
    }

    /// Calls `Proclaim`, possibly on another member than the one that reported the election.
    pub(in crate::world) fn proclaim(&mut self, worker: u32, turn: LockAttempt, created: Revision, keeps: HoldPlan) {
        let session = self.lock_session(worker);
        let value = session.next_value();
        let Some(OpId(number)) = session.next_op() else { return self.end_lock_session(worker) };
        let event = LockEvent::Proclaims { mutex: &turn.mutex, created, value: &value };
        self.run.observe(Observation::Lock(event));
        let leader = turn.elected.as_deref().cloned();
        let asked = LockServiceRequest::Proclaim(ProclaimRequest { leader, value: value.clone() });
        let timeout_ns = turn.round.timeout_ns(self.run.now());
        self.lock_session(worker).stage = Stage::Proclaiming(turn, created, keeps, value);
        self.ask_lock_service(worker, number, asked, timeout_ns);
    }

    /// Sends a request to the Lock or Election service of a random member, and starts the timeout.
    pub(in crate::world) fn ask_lock_service(
        &mut self,
        worker: u32,
        number: u64,
        asked: LockServiceRequest,
        timeout_ns: u64,
    ) {
        let (client, _) = self.clients_of(worker);
        let now = self.run.now();
        let session = self.lock_session(worker);
        let draw = nth(session.draw, 9);
        // The timeout does not run while the process is paused.
        let timeout_ns = timeout_ns + session.paused_until.saturating_sub(now);
        let timeout_ns = timeout_ns.min(session.until.saturating_sub(now));
        let machine = self.cluster.drawn(nth(draw, now));
        let arrives_at = now + self.run.watch_delay_ns(client, machine, 5);
        self.lock_session(worker).asked =
            Some(PendingServiceCall { number, machine, arrives_at, replied_at: 0, is_broken: false });
        self.record_lock_request(worker, number, machine, &asked);
        if self.cluster[machine].service.lets_pass() {
            let word = ConversationEvent::Begins { worker, asked: Box::new(asked) };
            self.run.at(arrives_at, Event::Conversation { machine, number, word });
        }
        self.lock_waits(worker, timeout_ns);
    }

    /// Abandons the worker's pending service call. Returns whether it had one.
    pub(in crate::world) fn leave_lock_service(&mut self, worker: u32) -> bool {
        let Some(PendingServiceCall { number, machine, arrives_at, .. }) = self.lock_session(worker).asked.take()
        else {
            return false;
        };
        let (client, _) = self.clients_of(worker);
        let heard = self.cluster[machine].service.is_reachable();
        let wait_ns = if heard { self.run.watch_delay_ns(client, machine, 6) } else { DISCONNECT_TIMEOUT_NS };
        // The cancellation must not overtake the request on their connection.
        let at = (self.run.now() + wait_ns).max(arrives_at + 1);
        self.run.at(at, Event::Conversation { machine, number, word: ConversationEvent::Hangup });
        true
    }

    /// Delivers a reply to a worker, unless its member crashed before it was sent, or is unreachable.
    pub(in crate::world) fn lock_service_replies(
        &mut self,
        worker: u32,
        number: u64,
        from: Departure,
        reply: LockServiceReply,
    ) {
        let host = &self.cluster[from.machine];
        let has_left =
            matches!(reply, LockServiceReply::Refused | LockServiceReply::Reset) || host.process.let_go(&from);
        let is_heard = has_left && host.service.lets_pass();
        let Some(asked) = self.clients.workers[worker as usize].asked(number) else { return };
        asked.is_broken |= !is_heard;
        if asked.is_broken {
            return;
        }
        let at = self.lock_session(worker).paused_until;
        if at > self.run.now() {
            self.run.at(at, Event::LockServiceReply { worker, number, from, reply });
            return;
        }
        self.run.begin(tag::LOCK_RESPONSE, None);
        self.run.record.number(number);
        self.run.record.say(|| format!("conversation {number} tells: {}", terse(&reply)));
        self.run.record.fact(|facts| facts.conversation = Some(number));
        if let Some(reply) = self.receive_as_observer(worker, reply) {
            self.lock_service_ended(worker, reply);
        }
    }

    /// Handles the final reply to a worker's service call.
    fn lock_service_ended(&mut self, worker: u32, reply: LockServiceReply) {
        let session = self.lock_session(worker);
        (session.asked, session.ticket) = (None, session.ticket + 1);
        let stage = std::mem::replace(&mut session.stage, Stage::Idle);
        match (stage, reply) {
            (Stage::Asking(turn), LockServiceReply::Locked { key, created, waited, elected }) => {
                self.mark_ownership(&turn, waited);
                let has_none = turn.mutex.lease == 0;
                let mutex = turn.mutex.with_key(key);
                self.lock_session(worker).lock_lease = has_none.then_some(mutex.lease);
                self.lock_owned(worker, LockAttempt { mutex, elected, ..turn }, created);
            }
            (Stage::Asking(turn), LockServiceReply::Refused) => {
                let wait_ns = turn.round.wait_ns(self.run.now());
                self.lock_session(worker).stage = Stage::Acquiring(turn);
                self.lock_waits(worker, wait_ns);
            }
            (Stage::Asking(turn), LockServiceReply::Failed(Status::LockKeyLost | Status::NotElected)) => {
                self.run.observe(Observation::Lock(LockEvent::LosesKey { mutex: &turn.mutex }));
                self.run.mark(Mark::ServiceWaiterLostLease);
                self.end_lock_session(worker);
            }
            (Stage::Asking(_), LockServiceReply::Failed(Status::LeaseNotFound)) => self.end_lock_session(worker),
            (Stage::Proclaiming(turn, own, keeps, value), LockServiceReply::Done) => {
                self.run.mark(Mark::LeaderProclaimed);
                self.run.observe(Observation::Lock(LockEvent::Proclaimed { mutex: &turn.mutex, value: &value }));
                let wait_ns = turn.round.wait_ns(self.run.now()) / 2;
                self.lock_session(worker).stage = Stage::Holding(turn, own, keeps);
                self.lock_waits(worker, wait_ns);
            }
            (Stage::Proclaiming(..), LockServiceReply::Failed(Status::NotElected)) => {
                self.run.mark(Mark::FormerLeaderFencedOff);
                self.end_lock_session(worker);
            }
            (Stage::QueryingLeader(turn, how), reply) => self.looked_on(worker, &turn, how, reply),
            (Stage::Returning, LockServiceReply::Done) => {
                self.lock_session(worker).lock_lease = None;
                self.lock_waits(worker, 10 * MS);
            }
            (stage, _) if self.repeat_lock_call(worker, &stage) => {}
            _ => self.revoke_lock_session(worker),
        }
    }

    fn mark_ownership(&mut self, turn: &LockAttempt, waited: bool) {
        if waited && turn.round.by_election() {
            self.run.mark(Mark::ElectedAfterWaiting);
        } else if waited {
            self.run.mark(Mark::ServiceLockAfterWaiting);
        }
        if turn.mutex.lease == 0 {
            self.run.mark(Mark::LockWithNewLease);
        }
    }
}
