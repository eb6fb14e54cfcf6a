//! The server side of the Lock and Election services. Like the real server, it serves each call (a *conversation*) with
//! requests and watches on its own node, and deletes the keys of clients that have disconnected.

use detcd_core::api::{Request, Response, Status};
use detcd_core::locks::{Ask, Conversation, Left, undo_may_succeed_later};
use detcd_core::proto::etcdserverpb::watch_request::RequestUnion;
use detcd_core::proto::etcdserverpb::{WatchCreateRequest, WatchRequest};
use detcd_core::types::{CallId, StreamId};
use detcd_core::watch::WatchMessage;
use detcd_core::{Input, StreamOp};
use prost::Message;

use super::server_state::{Answer, ConversationState, State, client_of, outcome_of};
use crate::describe;
use crate::facts::Io;
use crate::history::{HistoryEvent, MS, OpId, Outcome};
use crate::machine::MachineId;
use crate::mark::Mark;
use crate::observe::{CallerRequest, LockEvent, Observation};
use crate::prng::{Domain, below};
use crate::scenario::When;
use crate::tag;
use crate::world::World;
use crate::world::clients::watch_state::CREDIT_BYTES;
use crate::world::event::{ConversationEvent, Event, LockServiceReply, LockServiceRequest};

/// For how long the cleanup of an abandoned call is retried.
const UNDO_NS_MAX: u64 = 60_000 * MS;
/// The pause between those retries.
const UNDO_PAUSE_NS: u64 = 200 * MS;
/// The longest latency between the node and the task that runs a conversation.
const WORD_NS_MAX: u64 = 200_000;

impl World<'_> {
    /// Executes an event of a conversation.
    pub(in crate::world) fn conversation(&mut self, machine: MachineId, number: u64, word: ConversationEvent) {
        match word {
            ConversationEvent::Begins { worker, asked } => self.conversation_begins(machine, number, worker, *asked),
            ConversationEvent::Answered { call, result } => self.conversation_answered(machine, number, call, *result),
            ConversationEvent::Watched { stream, batch } => self.conversation_watched(machine, number, stream, batch),
            ConversationEvent::Interrupted { stream, why } => {
                self.conversation_interrupted(machine, number, stream, why)
            }
            ConversationEvent::Leaves => self.conversation_over(machine, number),
            ConversationEvent::Hangup => self.conversation_left(machine, number),
            ConversationEvent::Undo => self.conversation_undoes(machine, number),
        }
    }

    fn talk(&mut self, machine: MachineId, number: u64) -> Option<&mut ConversationState> {
        self.cluster[machine].service.conversations.held.get_mut(&number)
    }

    fn take_talk(&mut self, machine: MachineId, number: u64) -> Option<ConversationState> {
        self.cluster[machine].service.conversations.held.remove(&number)
    }

    fn hold(&mut self, machine: MachineId, number: u64, state: State, mut talk: ConversationState) {
        talk.state = state;
        self.cluster[machine].service.conversations.held.insert(number, talk);
    }

    /// Delivers an event to a conversation after a short delay, in order.
    fn send_to_conversation(&mut self, machine: MachineId, number: u64, word: ConversationEvent) {
        let draw = self.run.prng.draw(Domain::Read, &[machine.word(), self.run.now(), number, 2]);
        let at = self.run.now() + 1_000 + below(draw, WORD_NS_MAX);
        let Some(talk) = self.talk(machine, number) else { return };
        talk.last_word_at = at.max(talk.last_word_at + 1);
        let at = talk.last_word_at;
        self.run.at(at, Event::Conversation { machine, number, word });
    }

    /// Passes the node's response on to the conversation that made the call, if one did.
    pub(in crate::world) fn conversation_is_answered(
        &mut self,
        machine: MachineId,
        call: CallId,
        result: Box<Result<Response, Status>>,
    ) {
        if let Some(number) = self.cluster[machine].service.conversations.calls.remove(&call) {
            self.send_to_conversation(machine, number, ConversationEvent::Answered { call, result });
        }
    }

    /// Passes an event of a watch stream on to the conversation that owns the stream, if one does.
    pub(in crate::world) fn conversation_receives(
        &mut self,
        machine: MachineId,
        stream: StreamId,
        word: impl FnOnce(StreamId) -> ConversationEvent,
    ) {
        if let Some(number) = self.cluster[machine].service.conversations.streams.get(&stream).copied() {
            self.send_to_conversation(machine, number, word(stream));
        }
    }

    fn conversation_begins(&mut self, machine: MachineId, number: u64, worker: u32, asked: LockServiceRequest) {
        if !self.cluster[machine].service.lets_pass() {
            return;
        }
        if !self.cluster[machine].is_up() {
            return self.reply_to_lock_worker(machine, number, worker, LockServiceReply::Refused);
        }
        self.aim_at(When::Request, machine);
        let mut talk = ConversationState::new(worker, asked);
        let State::Held(held) = &mut talk.state else { unreachable!("it is new") };
        let ask = held.begin();
        self.cluster[machine].service.conversations.held.insert(number, talk);
        self.conversation_asks(machine, number, ask);
    }

    fn conversation_asks(&mut self, machine: MachineId, number: u64, ask: Ask<Answer>) {
        self.send_to_observer(machine, number);
        match ask {
            Ask::Call(request) => self.conversation_calls(machine, number, request),
            Ask::Watch(watchers) => self.conversation_watches(machine, number, watchers),
            Ask::Done(answer) => {
                let Some(talk) = self.talk(machine, number) else { return };
                talk.answer = Some(answer);
                self.send_to_conversation(machine, number, ConversationEvent::Leaves);
            }
        }
    }

    /// Sends the leaders that an `Observe` call has found so far.
    fn send_to_observer(&mut self, machine: MachineId, number: u64) {
        let Some(talk) = self.talk(machine, number) else { return };
        let (worker, tells) = (talk.worker, talk.tells());
        for reply in tells {
            self.reply_to_lock_worker(machine, number, worker, reply);
        }
    }

    /// Sends a conversation's request to its own member. The history has it as a client operation.
    fn conversation_calls(&mut self, machine: MachineId, number: u64, request: Request) {
        let call = self.cluster[machine].service.new_call();
        let Some(talk) = self.talk(machine, number) else { return };
        let Some(op) = talk.next_op(number) else {
            return self.conversation_asks(machine, number, Ask::Done(Err(Status::TooManyRequests)));
        };
        talk.call = Some((call, op));
        self.cluster[machine].service.conversations.calls.insert(call, number);
        self.run.begin(tag::SERVICE_CALL, Some(machine));
        self.run.record.number(op.0);
        self.run.record.number(call.0);
        self.run.record.request(&request);
        self.run.record.say(|| format!("conversation {number} begins op {}: {}", op.0, describe::request(&request)));
        self.run.record.fact(|facts| facts.io.push(Io::Called(call, op)));
        let invoked = HistoryEvent::Invoke { op, client: client_of(number), request };
        self.run.history(&invoked);
        let HistoryEvent::Invoke { request, .. } = invoked else { unreachable!("made above") };
        let deadline =
            self.cluster[machine].clock.local(self.run.now()) + self.run.plan.nodes[machine].request_timeout();
        let (caller, applied) = (self.run.operator(), self.cluster[machine].process.status.applied);
        self.run.observe(Observation::Asks { caller: &caller, what: CallerRequest::Call { op, applied } });
        self.step(machine, Input::CallBy { caller, call, deadline, request });
    }

    fn conversation_returns(&mut self, op: OpId, outcome: Outcome) {
        self.run.record.say(|| format!("op {} ends: {}", op.0, describe::outcome(&outcome)));
        self.run.history(&HistoryEvent::Return { op, outcome });
    }

    fn conversation_answered(
        &mut self,
        machine: MachineId,
        number: u64,
        call: CallId,
        result: Result<Response, Status>,
    ) {
        let is_it = |asked: &mut (CallId, OpId)| asked.0 == call;
        let Some((_, op)) = self.talk(machine, number).and_then(|talk| talk.call.take_if(is_it)) else { return };
        self.run.begin(tag::SERVICE_RETURN, Some(machine));
        self.run.record.number(op.0);
        self.run.record.answer(&result);
        self.conversation_returns(op, outcome_of(&result));
        let Some(mut talk) = self.take_talk(machine, number) else { return };
        talk.learn(&result);
        let state = std::mem::replace(&mut talk.state, State::Over);
        match state {
            State::Held(mut held) => {
                let ask = held.answered(result);
                self.hold(machine, number, State::Held(held), talk);
                self.conversation_asks(machine, number, ask);
            }
            State::Pending(pending) => {
                if let Some(request) = pending.answered(result) {
                    self.undo_conversation(machine, number, request, talk);
                }
            }
            State::Undoing(request, until) => match result {
                Ok(Response::Txn(done)) if done.succeeded => {
                    self.run.mark(Mark::CallerWentAway);
                }
                Err(why) if undo_may_succeed_later(why) && self.run.now() < until => {
                    self.hold(machine, number, State::Undoing(request, until), talk);
                    let at = self.run.now() + UNDO_PAUSE_NS;
                    self.run.at(at, Event::Conversation { machine, number, word: ConversationEvent::Undo });
                }
                Ok(_) | Err(_) => {}
            },
            State::Over => {}
        }
    }

    fn conversation_watches(&mut self, machine: MachineId, number: u64, watchers: Vec<WatchCreateRequest>) {
        let stream = self.cluster[machine].service.new_stream();
        let Some(talk) = self.talk(machine, number) else { return };
        (talk.stream, talk.has_watched) = (Some(stream), true);
        self.cluster[machine].service.conversations.streams.insert(stream, number);
        self.conversation_stream(machine, stream, StreamOp::Open);
        self.conversation_stream(machine, stream, StreamOp::Credit(CREDIT_BYTES));
        for watcher in watchers {
            let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(watcher)) };
            self.conversation_stream(machine, stream, StreamOp::RequestBy(self.run.operator(), create));
        }
    }

    fn conversation_stream(&mut self, machine: MachineId, stream: StreamId, op: StreamOp) {
        self.run.begin(tag::SERVICE_STREAM, Some(machine));
        self.run.record.number(stream.0);
        match &op {
            StreamOp::Request(request) | StreamOp::RequestBy(_, request) => self.run.record.message(request),
            StreamOp::Credit(bytes) => self.run.record.number(*bytes),
            StreamOp::Open | StreamOp::Close => {}
        }
        if let Some(&number) = self.cluster[machine].service.conversations.streams.get(&stream) {
            self.run.record.say(|| format!("for conversation {number}"));
            self.run.record.fact(|facts| facts.conversation = matches!(op, StreamOp::RequestBy(..)).then_some(number));
        }
        self.step(machine, Input::Stream { stream, op });
    }

    fn conversation_watched(&mut self, machine: MachineId, number: u64, stream: StreamId, batch: Vec<WatchMessage>) {
        let mut bytes = 0;
        for message in batch {
            let Some(talk) = self.talk(machine, number).filter(|talk| talk.stream == Some(stream)) else { return };
            let State::Held(held) = &mut talk.state else { return };
            bytes += message.encoded_len() as u64;
            let response = message.into_response();
            let (worker, compacted) = (client_of(number), response.compact_revision);
            let ask = held.watched(response);
            if compacted > 0 {
                self.run.observe(Observation::Lock(LockEvent::Overtaken { worker, compacted }));
            }
            if let Some(ask) = ask {
                self.stop_watching(machine, number);
                return self.conversation_asks(machine, number, ask);
            }
            self.send_to_observer(machine, number);
        }
        if self.talk(machine, number).is_some_and(|talk| talk.stream == Some(stream)) {
            self.conversation_stream(machine, stream, StreamOp::Credit(bytes));
        }
    }

    fn conversation_interrupted(&mut self, machine: MachineId, number: u64, stream: StreamId, why: Status) {
        self.cluster[machine].service.conversations.streams.remove(&stream);
        let Some(talk) = self.talk(machine, number).filter(|talk| talk.stream == Some(stream)) else { return };
        talk.stream = None;
        let State::Held(held) = &mut talk.state else { return };
        let ask = held.interrupted(why);
        self.conversation_asks(machine, number, ask);
    }

    /// Closes the watch stream of a conversation.
    fn stop_watching(&mut self, machine: MachineId, number: u64) {
        let Some(stream) = self.talk(machine, number).and_then(|talk| talk.stream.take()) else { return };
        if self.cluster[machine].service.conversations.streams.remove(&stream).is_some() {
            self.conversation_stream(machine, stream, StreamOp::Close);
        }
    }

    /// Cancels the pending call of a conversation.
    fn stop_calling(&mut self, machine: MachineId, number: u64) {
        let Some((call, op)) = self.talk(machine, number).and_then(|talk| talk.call.take()) else { return };
        self.run.begin(tag::SERVICE_CANCEL, Some(machine));
        self.run.record.number(op.0);
        self.conversation_returns(op, Outcome::Unknown);
        if self.cluster[machine].service.conversations.calls.remove(&call).is_some() {
            self.step(machine, Input::Cancel { call });
        }
    }

    /// Sends the result of a conversation to its client.
    fn conversation_over(&mut self, machine: MachineId, number: u64) {
        if self.talk(machine, number).is_none_or(|talk| talk.answer.is_none()) {
            return;
        }
        let Some(talk) = self.take_talk(machine, number) else { return };
        let worker = talk.worker;
        if let Some(reply) = talk.reply() {
            self.reply_to_lock_worker(machine, number, worker, reply);
        }
    }

    /// Handles a client that has disconnected.
    fn conversation_left(&mut self, machine: MachineId, number: u64) {
        let Some(mut talk) = self.take_talk(machine, number) else { return };
        talk.answer = None;
        let State::Held(held) = std::mem::replace(&mut talk.state, State::Over) else {
            unreachable!("a client goes once");
        };
        let left = held.leave();
        self.run.begin(tag::SERVICE_HANGUP, Some(machine));
        self.run.record.number(number);
        self.run.record.say(|| format!("the client of conversation {number} has gone: {}", describe::terse(&left)));
        if let Left::Undecided(pending) = left {
            return self.hold(machine, number, State::Pending(pending), talk);
        }
        self.hold(machine, number, State::Over, talk);
        self.stop_watching(machine, number);
        self.stop_calling(machine, number);
        if let (Some(talk), Left::Undo(request)) = (self.take_talk(machine, number), left) {
            self.undo_conversation(machine, number, request, talk);
        }
    }

    fn undo_conversation(&mut self, machine: MachineId, number: u64, request: Request, talk: ConversationState) {
        self.hold(machine, number, State::Undoing(request, self.run.now() + UNDO_NS_MAX), talk);
        self.conversation_undoes(machine, number);
    }

    fn conversation_undoes(&mut self, machine: MachineId, number: u64) {
        let Some(State::Undoing(request, _)) = self.talk(machine, number).map(|talk| &talk.state) else { return };
        let request = request.clone();
        self.conversation_calls(machine, number, request);
    }

    /// Sends a worker the member's reply, or the machine's connection error.
    pub(in crate::world) fn reply_to_lock_worker(
        &mut self,
        machine: MachineId,
        number: u64,
        worker: u32,
        reply: LockServiceReply,
    ) {
        let (client, _) = self.client_side().clients_of(worker);
        let delay_ns = self.run.watch_delay_ns(client, machine, 7);
        let from = self.cluster.departure(machine, self.run.now(), delay_ns);
        let mut at = self.run.now() + delay_ns;
        if let Some(asked) = self.clients.workers[worker as usize].asked(number) {
            at = at.max(asked.replied_at + 1);
            asked.replied_at = at;
        }
        self.run.at(at, Event::LockServiceReply { worker, number, from, reply });
    }

    /// Ends all conversations of a process that ends.
    pub(in crate::world) fn break_conversations(&mut self, machine: MachineId, tells: bool) {
        for (number, talk) in std::mem::take(&mut self.cluster[machine].service.conversations).held {
            if let Some((_, op)) = talk.call {
                self.conversation_returns(op, Outcome::Unknown);
            }
            if tells && matches!(talk.state, State::Held(_)) {
                self.reply_to_lock_worker(machine, number, talk.worker, LockServiceReply::Reset);
            }
        }
    }
}
