//! The server side of watch streams: passes client messages to the member, and its responses back to the clients.

use detcd_core::api::Status;
use detcd_core::proto::etcdserverpb::WatchRequest;
use detcd_core::proto::etcdserverpb::watch_request::RequestUnion;
use detcd_core::types::{NodeId, StreamId};
use detcd_core::watch::WatchMessage;
use detcd_core::{Input, StreamOp};

use crate::machine::MachineId;
use crate::observe::IoEvent;
use crate::tag;
use crate::world::World;
use crate::world::event::{ConversationEvent, Event, LEADER_CHECK_NS, StreamIn, WatchTimer};

fn is_creation(request: &WatchRequest) -> bool {
    matches!(request.request_union, Some(RequestUnion::CreateRequest(_)))
}

impl World<'_> {
    /// Delivers a watch client's message to its member.
    pub(in crate::world) fn stream_in(&mut self, session: usize, generation: u64, machine: MachineId, what: StreamIn) {
        if let StreamIn::Close(stream, boot) = what {
            let host = &mut self.cluster[machine];
            if host.process.boot == boot && host.service.streams.remove(&stream).is_some() {
                self.run.begin(tag::STREAM_CLOSE, Some(machine));
                self.run.record.number(stream.0);
                self.step(machine, Input::Stream { stream, op: StreamOp::Close });
            }
            return;
        }
        let state = &self.clients.sessions[session];
        let owner = state.owner;
        if state.generation != generation || state.is_broken || !self.client_side().reaches(owner, machine) {
            return;
        }
        if !self.cluster[machine].is_up() {
            let at = self.run.now() + self.run.session_delay_ns(&self.clients.sessions[session], machine, 1);
            self.client_side().plan_timer(session, WatchTimer::Broken, at);
            return;
        }
        let awaits_leader =
            self.clients.sessions[session].requires_leader && self.cluster[machine].process.status.leader == NodeId(0);
        match what {
            StreamIn::Open(_) if awaits_leader => {
                self.run.after(LEADER_CHECK_NS, Event::StreamIn { session, generation, machine, what });
            }
            StreamIn::Open(request) => self.stream_opens(session, machine, *request),
            StreamIn::Request(request) => self.stream_op(session, machine, StreamOp::Request(*request)),
            StreamIn::Credit(bytes) => self.stream_op(session, machine, StreamOp::Credit(bytes)),
            StreamIn::Close(..) => unreachable!("closing is dealt with above"),
        }
    }

    fn stream_opens(&mut self, session: usize, machine: MachineId, request: WatchRequest) {
        let host = &mut self.cluster[machine];
        let stream = host.service.new_stream();
        let state = &mut self.clients.sessions[session];
        host.service.streams.insert(stream, (session, state.generation));
        state.stream = Some((stream, host.process.boot));
        let is_healed = self.run.now() >= self.run.plan.heal_at;
        let reads_singly = self.run.plan.workload.watch_read_ms.is_some() && !is_healed;
        let credit = if reads_singly { 1 } else { state.first_credit(is_healed) };
        for op in [StreamOp::Open, StreamOp::Credit(credit), StreamOp::Request(request)] {
            self.stream_op(session, machine, op);
        }
    }

    fn stream_op(&mut self, session: usize, machine: MachineId, op: StreamOp) {
        let Some((stream, boot)) = self.clients.sessions[session].stream else { return };
        let host = &self.cluster[machine];
        if host.process.boot != boot || !host.service.streams.contains_key(&stream) {
            return;
        }
        self.run.begin(tag::STREAM_INPUT, Some(machine));
        self.run.record.number(stream.0);
        match &op {
            StreamOp::Request(request) | StreamOp::RequestBy(_, request) => self.run.record.message(request),
            StreamOp::Credit(bytes) => self.run.record.number(*bytes),
            StreamOp::Open | StreamOp::Close => {}
        }
        let asks = matches!(&op, StreamOp::Request(request) if is_creation(request));
        let op = match op {
            StreamOp::Request(request) => StreamOp::RequestBy(self.clients.sessions[session].caller.clone(), request),
            other => other,
        };
        self.step(machine, Input::Stream { stream, op });
        if let (true, Some(node)) = (asks, &self.cluster[machine].process.node) {
            self.clients.sessions[session].arrives(node.view().compacted());
        }
    }

    /// Sends the member's responses on a watch stream.
    pub(in crate::world) fn push(&mut self, machine: MachineId, stream: StreamId, batch: Vec<WatchMessage>) {
        let now = self.cluster[machine].clock.local(self.run.now());
        self.run.observe_io(machine, IoEvent::Pushed { stream, batch: &batch, now });
        let Some((session, generation)) = self.cluster[machine].service.streams.get(&stream).copied() else {
            return self.conversation_receives(machine, stream, |stream| ConversationEvent::Watched { stream, batch });
        };
        let state = &self.clients.sessions[session];
        let delay_ns = self.run.session_delay_ns(state, machine, 2);
        let from = self.cluster.departure(machine, self.run.now(), delay_ns);
        let at = (self.run.now() + delay_ns).max(self.clients.sessions[session].last_arrival + 1);
        self.clients.sessions[session].last_arrival = at;
        self.run.at(at, Event::StreamOut { session, generation, from, batch });
    }

    /// Closes a watch stream on the member's side.
    pub(in crate::world) fn end_stream(&mut self, machine: MachineId, stream: StreamId, why: Status) {
        self.run.observe_io(machine, IoEvent::StreamEnded(stream));
        let Some((session, generation)) = self.cluster[machine].service.streams.remove(&stream) else {
            return self
                .conversation_receives(machine, stream, |stream| ConversationEvent::Interrupted { stream, why });
        };
        let at = self.clients.sessions[session].last_arrival.max(self.run.now()) + 1;
        let from = self.cluster.departure(machine, self.run.now(), 0);
        self.run.at(at, Event::StreamEnded { session, generation, from });
    }
}
