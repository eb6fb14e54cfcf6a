//! The server side of unary calls: requests arrive at a member, and are answered, canceled or lost in a crash.

use detcd_core::api::validate::{Limits, validate};
use detcd_core::api::{self, ReadRequest, Request};
use detcd_core::proto::etcdserverpb::ResponseHeader;
use detcd_core::types::CallId;
use detcd_core::{Input, Phase};

use super::host::Caller;
use crate::facts::Io;
use crate::history::OpId;
use crate::machine::MachineId;
use crate::observe::{CallerRequest, Observation};
use crate::prng::{Domain, below, nth, permille};
use crate::tag;
use crate::world::World;
use crate::world::event::{Answer, Event, PendingRead};

impl World<'_> {
    /// Delivers an attempt to a machine, whose member may be down.
    pub(in crate::world) fn call_arrives(
        &mut self,
        client: u32,
        attempt: u64,
        machine: MachineId,
        (op, caller, request): (OpId, api::Caller, Request),
    ) {
        if !self.client_side().reaches(client, machine) {
            let event = Event::Arrive { client, attempt, machine, asked: Box::new((op, caller, request)) };
            return self.client_side().retransmit(client, attempt, event);
        }
        let boot = self.cluster[machine].process.boot;
        let state = &mut self.clients.all[client as usize];
        let is_current = state.attempt == attempt && state.open.is_some();
        let stale_connection = state.machine == machine && state.connected.is_some_and(|connected| connected != boot);
        if !self.cluster[machine].is_up() || stale_connection {
            // A client with an established connection cannot know whether it broke before or after the request.
            let answer = if state.connected.is_some() { Answer::Reset } else { Answer::Refused };
            self.answer(client, attempt, machine, answer);
            return;
        }
        if is_current {
            let open = state.open.as_mut().expect("it is current");
            open.may_have_happened = true;
            state.connected = Some(boot);
        }
        self.run.begin(tag::CALL, Some(machine));
        self.run.record.number(u64::from(client));
        let host = &mut self.cluster[machine];
        let call = host.service.new_call();
        host.service.calls.insert(call, Caller { client, attempt, arrived_at: self.run.now() });
        self.run.record.say(|| format!("call {call} of c{client}"));
        self.run.record.fact(|facts| facts.io.push(Io::Called(call, op)));
        let applied = self.cluster[machine].process.status.applied;
        self.run.observe(Observation::Asks { caller: &caller, what: CallerRequest::Call { op, applied } });
        self.aim_at_request(machine, &request);
        if self.reads_unconfirmed(machine, call, &caller, &request) {
            return;
        }
        let host = &self.cluster[machine];
        let wait = std::time::Duration::from_nanos(self.call_timeout_ns(client, machine, call, &request));
        let deadline = host.clock.local(self.run.now()) + wait;
        self.step(machine, Input::CallBy { caller, call, deadline, request });
    }

    /// Returns the timeout that a call carries. Some KV calls have so little time left that they expire at any stage of
    /// their processing.
    fn call_timeout_ns(&self, client: u32, machine: MachineId, call: CallId, request: &Request) -> u64 {
        let workload = &self.run.plan.workload;
        let is_kv = matches!(request, Request::Range(_) | Request::Put(_) | Request::DeleteRange(_) | Request::Txn(_));
        let draw = self.run.prng.draw(Domain::Client, &[machine.word(), self.run.now(), call.0, u64::MAX]);
        let is_short =
            is_kv && self.run.now() < self.run.plan.heal_at && permille(draw, workload.short_deadlines_permille);
        self.clients.timeout_ns(&self.run.plan, client) >> if is_short { 1 + below(nth(draw, 0), 12) } else { 0 }
    }

    /// Answers half of the serializable reads from the published view, outside the node, as a multi-threaded server
    /// does. Returns whether it has answered this one.
    fn reads_unconfirmed(&mut self, machine: MachineId, call: CallId, caller: &api::Caller, request: &Request) -> bool {
        let Request::Range(range) = request else { return false };
        let host = &self.cluster[machine];
        let Some(node) = &host.process.node else { return false };
        let draw = self.run.prng.draw(Domain::Read, &[machine.word(), self.run.now()]);
        if !range.serializable || host.process.status.phase != Phase::Serving || permille(draw, 500) {
            return false;
        }
        if node.view().is_unloaded() {
            return false;
        }
        let config = &self.run.plan.nodes[machine];
        let result = match validate(request, &Limits::of(config)).and_then(|()| node.view().permits(caller, request)) {
            Ok(()) => {
                let header = ResponseHeader {
                    cluster_id: config.cluster_id.0,
                    member_id: config.node_id.0,
                    raft_term: host.process.status.term.0,
                    ..Default::default()
                };
                let (request, view) = (ReadRequest::Range(range.clone()), node.view());
                let read = Box::new(PendingRead { request, view, header });
                let event = Event::ReadDue { machine, boot: host.process.boot, call, read };
                self.run.after(below(nth(draw, 0), 300_000), event);
                return true;
            }
            Err(status) => Err(status),
        };
        self.run.record.answer(&result);
        self.reply(machine, call, Answer::Result(Box::new(result)));
        true
    }

    /// Passes the node's response to a call on to its caller.
    pub(in crate::world) fn reply(&mut self, machine: MachineId, call: CallId, answer: Answer) {
        if let Some(caller) = self.cluster[machine].service.calls.remove(call) {
            self.answer(caller.client, caller.attempt, machine, answer);
        } else if let Answer::Result(result) = answer {
            self.conversation_is_answered(machine, call, result);
        }
    }

    /// Sends the result of an attempt to its client.
    fn answer(&mut self, client: u32, attempt: u64, machine: MachineId, answer: Answer) {
        let delay_ns = self.clients.delay_ns(&self.run, client, machine, 1);
        let from = self.cluster.departure(machine, self.run.now(), delay_ns);
        self.run.after(delay_ns, Event::Answer { client, attempt, from, answer });
    }

    /// Cancels a call whose client has disconnected.
    pub(in crate::world) fn hangup_arrives(&mut self, machine: MachineId, client: u32, attempt: u64) {
        let is_it = |caller: &Caller| (caller.client, caller.attempt) == (client, attempt);
        let found = self.cluster[machine].service.calls.iter().find(|(_, caller)| is_it(caller));
        if let Some(call) = found.map(|(call, _)| call) {
            self.cluster[machine].service.calls.remove(call);
            self.run.begin(tag::CANCEL, Some(machine));
            self.run.record.number(call.0);
            self.step(machine, Input::Cancel { call });
        }
    }

    /// Breaks the client connections of a process that ends. The clients notice at once if the machine is still up to
    /// reset them.
    pub(in crate::world) fn break_connections(&mut self, machine: MachineId, tells: bool) {
        let calls: Vec<Caller> = self.cluster[machine].service.calls.iter().map(|(_, caller)| *caller).collect();
        let streams: Vec<(usize, u64)> = self.cluster[machine].service.streams.values().copied().collect();
        if tells {
            for Caller { client, attempt, .. } in calls {
                self.answer(client, attempt, machine, Answer::Reset);
            }
        }
        for (session, generation) in streams {
            let owner = self.clients.sessions[session].owner;
            let notice = tells && self.client_side().reaches(owner, machine);
            self.client_side().break_stream(session, generation, notice);
        }
        self.break_conversations(machine, tells);
    }
}
