//! Lock workers that only query the leader of an election, with `Leader` or `Observe`.
//!
//! These calls change nothing, so a worker that gets no response simply continues. A worker that is observing when the
//! faults end keeps its stream open until the run is over, and must know the current leader by then.

use detcd_core::api::Status;
use detcd_core::proto::v3electionpb::{LeaderRequest, LeaderResponse};

use super::server_state::client_of;
use super::worker_state::{LockAttempt, Stage};
use crate::history::{MS, OpId};
use crate::mark::Mark;
use crate::observe::{LockEvent, Observation};
use crate::workload::locks::LooksOn;
use crate::world::clients::ClientSide;
use crate::world::event::{LockServiceReply, LockServiceRequest};

impl ClientSide<'_, '_> {
    /// Calls `Leader` or `Observe` on a random member.
    pub(in crate::world) fn look_on(&mut self, worker: u32, turn: LockAttempt, how: LooksOn) {
        let Some(OpId(number)) = self.lock_session(worker).next_op() else { return self.end_lock_session(worker) };
        let turn = LockAttempt { by: client_of(number), ..turn };
        self.run.observe(Observation::Lock(LockEvent::LooksOn { mutex: &turn.mutex, worker: turn.by }));
        let request = LeaderRequest { name: turn.mutex.name() };
        let (asked, timeout_ns) = match how {
            LooksOn::Asks => (LockServiceRequest::Leader(request), turn.round.timeout_ns(self.run.now())),
            LooksOn::Observes => (LockServiceRequest::Observe(request), turn.round.observes_ns()),
        };
        self.lock_session(worker).stage = Stage::QueryingLeader(turn, how);
        self.ask_lock_service(worker, number, asked, timeout_ns);
    }

    /// Reports a leader that an observer receives, whose call stays open. Returns any other reply, for the caller to
    /// handle.
    pub(in crate::world) fn receive_as_observer(
        &mut self,
        worker: u32,
        reply: LockServiceReply,
    ) -> Option<LockServiceReply> {
        let stage = self.lock_session(worker).stage.clone();
        let (Stage::QueryingLeader(turn, how @ LooksOn::Observes), LockServiceReply::Led(leader)) = (stage, &reply)
        else {
            return Some(reply);
        };
        self.run.mark(Mark::ObserverTold);
        self.report_leader(&turn, how, Some(leader));
        None
    }

    /// Handles the end of a `Leader` or `Observe` call.
    pub(in crate::world) fn looked_on(
        &mut self,
        worker: u32,
        turn: &LockAttempt,
        how: LooksOn,
        reply: LockServiceReply,
    ) {
        let leader = match &reply {
            LockServiceReply::Led(leader) => Some(Some(&**leader)),
            LockServiceReply::Failed(Status::NobodyElected) => Some(None),
            _ => None,
        };
        if let Some(leader) = leader {
            self.run.mark(Mark::LeaderAskedFor);
            self.report_leader(turn, how, leader);
        }
        let wait_ns = if leader.is_some() { 10 * MS } else { turn.round.wait_ns(self.run.now()) };
        self.lock_waits(worker, wait_ns);
    }

    fn report_leader(&mut self, turn: &LockAttempt, how: LooksOn, leader: Option<&LeaderResponse>) {
        if let Some(leader) = leader {
            self.run.record.message(leader);
        }
        let (mutex, worker) = (&turn.mutex, turn.by);
        self.run.observe(Observation::Lock(LockEvent::ToldLeader { mutex, worker, how, leader }));
    }

    /// Keeps an observer running beyond the end of its session, unless another session follows. Returns whether it
    /// stays.
    pub(in crate::world) fn stays_to_observe(&mut self, worker: u32) -> bool {
        let (now, heal_at) = (self.run.now(), self.run.plan.heal_at);
        let session = self.lock_session(worker);
        let is_heard = session.asked.is_some_and(|asked| !asked.is_broken);
        let is_last = session.until == heal_at && now >= session.until;
        let stays = is_heard && is_last && matches!(session.stage, Stage::QueryingLeader(_, LooksOn::Observes));
        // Its lease is no longer renewed.
        session.is_lost |= stays;
        stays
    }

    /// Reports the observers that are still open after convergence. They must know the current leader.
    pub(in crate::world) fn report_open_observers(&mut self) {
        for worker in 0..self.clients.workers.len() {
            let Some(session) =
                self.clients.workers[worker].session.as_ref().filter(|session| session.stays(self.run.now()))
            else {
                continue;
            };
            let (Stage::QueryingLeader(turn, _), Some(asked)) = (session.stage.clone(), session.asked) else {
                continue;
            };
            let host = &self.cluster[asked.machine];
            let is_held = host.service.conversations.held.get(&asked.number).is_some_and(|talk| talk.is_observed());
            if is_held && host.service.is_reachable() && !asked.is_broken {
                self.run.mark(Mark::ObserverAtTheEnd);
                self.run.observe(Observation::Lock(LockEvent::StillObserves { mutex: &turn.mutex, worker: turn.by }));
            }
        }
    }
}
