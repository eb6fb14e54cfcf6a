//! The clients of steps. Each call goes to one member, once.

use detcd_core::time::nanos;

use super::ClientSide;
use super::call_state::{Client, Role};
use super::watch_state::{Session, Watch};
use crate::history::{OpId, Outcome, PROBES};
use crate::machine::MachineId;
use crate::prng::nth;
use crate::steps::{self, Call, Input, TIMEOUT};
use crate::world::event::{Event, LEADER_CHECK_NS, WatchTimer};

/// The operations of steps are numbered from here on, also within [`PROBES`].
const FIRST_OP: u64 = 3 << 37;
/// And so are their watching clients.
const FIRST_WATCHING_CLIENT: u32 = 900_000;
/// A server ends the streams that require a leader after this many election timeouts without one (contract, section 1).
const LEADERLESS_ELECTIONS_MAX: u64 = 3;

impl ClientSide<'_, '_> {
    /// Returns an idle client for a step. It is its own owner, so it has no balancer, and no partition cuts it.
    fn step_client(&mut self, step: usize) -> u32 {
        let all = &mut self.clients.all;
        let index = all.iter().position(|it| matches!(it.role, Role::Step(_)) && it.is_idle()).unwrap_or(all.len());
        let client = u32::try_from(index).expect("a run has fewer clients");
        all.resize_with(all.len().max(index + 1), || Client::lane_of(client));
        all[index].role = Role::Step(step);
        client
    }

    fn new_step_op(&mut self) -> u64 {
        self.clients.step_ops += 1;
        FIRST_OP + self.clients.step_ops
    }

    pub(in crate::world) fn begin_step_call(&mut self, Call { step, machine, request, is_probe }: Call) {
        let client = self.step_client(step);
        let state = &mut self.clients.all[client as usize];
        state.machine = machine;
        state.connected = None;
        state.error = TIMEOUT;
        let op = self.new_step_op() + if is_probe { PROBES.start } else { 0 };
        self.begin(client, OpId(op), nth(op, 0), request);
    }

    pub(super) fn end_step_call(&mut self, step: usize, client: u32, outcome: &Outcome) {
        let reply = match outcome {
            Outcome::Ok(response) => Ok(response.clone()),
            Outcome::Failed(_) | Outcome::Unknown => Err(self.clients.all[client as usize].error.into()),
        };
        self.pass_to_step(step, Input::Reply(reply));
    }

    pub(super) fn pass_to_step(&mut self, step: usize, input: Input) {
        self.run.after(0, Event::Steps(Some(Box::new((step, input)))));
    }

    pub(in crate::world) fn open_step_session(&mut self, step: usize, machine: MachineId, watch: steps::Watch) {
        let op = self.new_step_op();
        let client = FIRST_WATCHING_CLIENT + u32::try_from(step).expect("few steps");
        let mut session = Session::new(client, op, nth(op, 0), u64::MAX, machine, vec![Watch::new(watch.request)]);
        session.owner = self.step_client(step);
        session.is_plain = true;
        session.step = Some(step);
        session.requires_leader = watch.requires_leader;
        session.caller = self.run.operator();
        self.clients.sessions.push(session);
        self.open_stream(self.clients.sessions.len() - 1);
    }

    /// Ends a session that requires a leader if its member has had none for too long. The shim does that in a server.
    pub(super) fn check_leader(&mut self, session: usize) {
        let now = self.run.now();
        let Session { machine, owner, step, is_broken, .. } = self.clients.sessions[session];
        let host = &self.cluster[machine];
        let limit_ns = LEADERLESS_ELECTIONS_MAX * nanos(self.run.plan.nodes[machine].election_timeout);
        let is_lost = host.process.leaderless_since.is_some_and(|since| now >= since + limit_ns);
        if is_lost && !host.faults.is_paused() && !is_broken && self.reaches(owner, machine) {
            self.clients.sessions[session].is_over = true;
            self.end_stream_here(session, 0);
            self.pass_to_step(step.expect("only a step requires a leader"), Input::Watched(steps::no_leader()));
        } else if now < self.run.plan.heal_at {
            self.plan_timer(session, WatchTimer::CheckLeader, now + LEADER_CHECK_NS);
        }
    }
}
