//! The checkers `requests` and `timers`: a member does its work when it is due.
//!
//! Every rule is about one member, and is stated in that member's own clock and steps: work that is due must be done by
//! the end of the step, and work that becomes due later must be covered by the wakeup that the member requests. So no
//! rule needs an allowance for pauses, clock faults, slow disks or lost messages, and a lost wakeup is reported even
//! though the next Raft tick would hide it.

mod calls;
mod forwards;
mod reads;
mod timers;

use bytes::Bytes;
use detcd_core::api::{Caller, Status};
use detcd_core::proto::detcdpeer::{self as pb, forward_reply, forward_request, frame::Body};
use detcd_core::types::{CallId, LogIndex, NodeId, Term};
use detcd_core::{
    Effect, Input, Instant, Node, NodeConfig, NodeStatus, Note, Outputs, Phase, Readiness, Role, StreamOp,
};
use prost::Message as _;
use raft::eraftpb::MessageType;

use crate::check::ViolationKind;
use crate::machine::MachineId;
use crate::observe::PeerFrame;
use crate::world::World;
use calls::{Call, Calls, Path};
use forwards::Forwards;
use reads::Reads;
use timers::Timers;

/// The boot count of a member, and the sequence number of its request or ReadIndex round.
type RequestId = (u64, u64);

/// What the rules need to know about the input of a step.
#[derive(Clone, Copy, Debug, Default)]
enum Cause {
    #[default]
    Other,
    Wakeup,
    Call(CallId, Path),
    Cancel(CallId),
    /// An append response or a heartbeat response in the leader's term.
    Response {
        from: NodeId,
        acknowledged: LogIndex,
        round: Option<RequestId>,
    },
    /// A follower asks for a read index.
    ForwardedRead(NodeId, RequestId),
    ReadIndex(RequestId, LogIndex),
    /// The leader rejects a forwarded request.
    Refusal,
}

/// The facts that several rules share, as of the end of the last step.
#[derive(Debug, Default)]
struct Facts {
    voters: Vec<NodeId>,
    /// The term of the last entry that was applied in this incarnation.
    applied_term: Term,
    is_installing: bool,
    /// Whether the member has rejected a peer or was offered a snapshot. In both cases it may ignore Raft messages.
    may_drop_frames: bool,
    /// When the member was asked to stop, and its last index then.
    stop: Option<(Instant, LogIndex)>,
}

/// One step of a member that has finished recovery.
struct Step<'a> {
    now: Instant,
    config: &'a NodeConfig,
    cause: Cause,
    before: &'a NodeStatus,
    status: &'a NodeStatus,
    out: &'a Outputs,
    /// The wakeup that the member requests after the step.
    wakeup: Instant,
    facts: &'a Facts,
    /// Whether the role, the term, the leader or the configuration changed, or a snapshot installation began.
    is_transition: bool,
}

impl Step<'_> {
    /// Returns the calls that the step answers, with their errors.
    fn answers(&self) -> impl Iterator<Item = (CallId, Option<Status>)> {
        self.out.effects.iter().filter_map(|effect| match effect {
            Effect::Reply { call, result } => Some((*call, result.as_ref().err().copied())),
            Effect::Read { call, .. } => Some((*call, None)),
            _ => None,
        })
    }

    /// Returns the frames that the step sends, each with its recipient and the name of its kind.
    fn sent(&self) -> impl Iterator<Item = (NodeId, &'static str, &Bytes)> {
        self.out.effects.iter().filter_map(|effect| match effect {
            Effect::Send { to, kind, frame } => Some((*to, *kind, frame)),
            _ => None,
        })
    }

    fn is_leader(&self) -> bool {
        self.status.role == Role::Leader
    }

    fn follows(&self) -> bool {
        !self.is_leader() && ![NodeId(0), self.config.node_id].contains(&self.status.leader)
    }

    /// Returns whether a shutdown has reached its last phase, in which the member only waits for its disk.
    fn is_log_stopped(&self) -> bool {
        self.status.phase == Phase::Stopping && self.wakeup == Instant::NEVER
    }

    /// Returns whether the step may have requeued or dropped requests in ways that its frames do not show.
    fn is_disrupted(&self) -> bool {
        self.is_transition
            || matches!(self.cause, Cause::Refusal)
            || self.status.unheard.is_some()
            || self.is_log_stopped()
    }
}

/// Decodes a `detcdpeer.Frame` completely.
fn body_of(frame: &Bytes) -> Option<Body> {
    pb::Frame::decode(frame.clone()).ok()?.body
}

/// Returns the ID of the ReadIndex round in the context of a heartbeat or its response.
fn round_of(context: &[u8]) -> Option<RequestId> {
    Some((u64::from_le_bytes(*context.first_chunk()?), u64::from_le_bytes(*context.last_chunk()?)))
}

/// The state of both checkers for one incarnation of a member.
#[derive(Debug, Default)]
pub(super) struct Monitor {
    /// The status after the last step, once recovery has finished.
    status: Option<NodeStatus>,
    cause: Cause,
    /// The valid token of the call that is the cause, if the member must authorize that call at once.
    token: Option<Bytes>,
    facts: Facts,
    calls: Calls,
    reads: Reads,
    forwards: Forwards,
    timers: Timers,
}

impl Monitor {
    /// Records the input that `node` is about to process. `frame` is its decoded frame, if it has one.
    pub fn record_input(
        &mut self,
        (node, config): (&Node, &NodeConfig),
        now: Instant,
        input: &Input,
        frame: Option<PeerFrame<'_>>,
    ) {
        if let Input::DiskDone { result, .. } = input {
            self.timers.complete_disk_action(result.is_ok());
        }
        if let Input::CallBy { caller: Caller::Token(_), .. }
        | Input::Stream { op: StreamOp::RequestBy(Caller::Token(_), _), .. } = input
        {
            self.timers.has_seen_token = true;
        }
        let Some(status) = &self.status else { return };
        match input {
            Input::CallBy { caller, call, deadline, request } => {
                let verdict = node.view().permits(caller, request);
                let pending = Call::new(config, status, (now, *deadline), (caller, request), verdict);
                self.cause = Cause::Call(*call, pending.path);
                if let Caller::Token(hash) = caller
                    && pending.path != Path::Unknown
                    && verdict.is_ok()
                    && status.readiness == Readiness::Ready
                {
                    self.token = Some(hash.clone());
                }
                self.calls.begin(*call, pending);
            }
            Input::Wakeup => self.cause = Cause::Wakeup,
            Input::Cancel { call } => self.cause = Cause::Cancel(*call),
            Input::Link { peer, up } => self.calls.record_link(*peer, *up, now),
            Input::Stop => self.facts.stop = self.facts.stop.or(Some((now, status.last))),
            Input::Peer { from, frame: bytes } => {
                let is_snapshot = |frame| matches!(frame, PeerFrame::Raft(it) if it.kind == MessageType::MsgSnapshot);
                self.facts.may_drop_frames |= frame.is_some_and(is_snapshot);
                self.cause = frame.and_then(|frame| cause_of(status, *from, frame, bytes)).unwrap_or_default();
            }
            _ => {}
        }
    }

    /// Updates the facts from the notes of a step, and returns whether it is a transition.
    fn record_notes(&mut self, notes: &[Note]) -> bool {
        let mut is_transition = false;
        for note in notes {
            match note {
                Note::Applied { term, .. } => self.facts.applied_term = *term,
                Note::Installing { .. } => self.facts.is_installing = true,
                Note::Installed { term, .. } => (self.facts.is_installing, self.facts.applied_term) = (false, *term),
                Note::Configured { conf, .. } => self.facts.voters.clone_from(&conf.voters),
                _ => {}
            }
            is_transition |= matches!(note, Note::Role { .. } | Note::Configured { .. } | Note::Installing { .. });
        }
        is_transition
    }
}

/// Classifies a frame that arrives at a member with this status.
fn cause_of(status: &NodeStatus, from: NodeId, frame: PeerFrame<'_>, bytes: &Bytes) -> Option<Cause> {
    match frame {
        PeerFrame::Raft(message) if status.role == Role::Leader && message.term == status.term => {
            let (acknowledged, round) = match message.kind {
                MessageType::MsgAppendResponse if !message.reject => (message.index, None),
                MessageType::MsgHeartbeatResponse => (LogIndex(0), round_of(message.context)),
                _ => return None,
            };
            Some(Cause::Response { from, acknowledged, round })
        }
        PeerFrame::ForwardReply { refusal: Some(_), .. } => Some(Cause::Refusal),
        PeerFrame::Forward { id, is_read: true } | PeerFrame::ForwardReply { id, .. } => match body_of(bytes)? {
            Body::Forward(pb::ForwardRequest { what: Some(forward_request::What::ReadIndex(_)), .. }) => {
                Some(Cause::ForwardedRead(from, id))
            }
            Body::ForwardReply(pb::ForwardReply { what: Some(forward_reply::What::ReadIndex(index)), .. }) => {
                Some(Cause::ReadIndex(id, LogIndex(index)))
            }
            _ => None,
        },
        _ => None,
    }
}

impl World<'_> {
    /// Checks a step of a member, before its effects are performed.
    pub(super) fn monitor_step(&mut self, machine: MachineId, status: &NodeStatus, out: &Outputs) {
        let host = &mut self.cluster.hosts[machine];
        let Some(node) = host.process.node.as_ref().and_then(|node| node.current()) else { return };
        let monitor = &mut host.process.monitor;
        monitor.timers.issue_disk_actions(out);
        let (cause, token) = (std::mem::take(&mut monitor.cause), monitor.token.take());
        if !status.phase.takes_part() {
            return;
        }
        let before = monitor.status.replace(*status).unwrap_or_else(|| {
            monitor.calls.record_recovery(status, self.run.plan.nodes.count());
            *status
        });
        let is_transition = monitor.record_notes(&out.notes);
        monitor.facts.may_drop_frames |= status.unheard.is_some();
        let Monitor { facts, calls, reads, forwards, timers, .. } = monitor;
        let (now, wakeup) = (host.clock.local(self.run.now()), node.next_wakeup().at);
        let config = &self.run.plan.nodes[machine];
        let step = Step { now, config, cause, before: &before, status, out, wakeup, facts, is_transition };
        if let (Some(hash), Cause::Call(id, _)) = (token, cause)
            && !step.answers().any(|(call, error)| call == id && error.is_some())
        {
            timers.record_token_use(hash, before.applied);
        }
        let served = calls.check(&step).and_then(|()| reads.check(&step).map_err(String::from));
        if let Err(what) = served.and_then(|()| forwards.check(&step).map_err(String::from)) {
            self.run.fail(ViolationKind::Safety, "requests", format!("{machine} {what}"));
        } else if let Err(what) = timers.check(&step, node, calls.is_empty()) {
            self.run.fail(ViolationKind::Liveness, "timers", format!("{machine} {what}"));
        }
    }
}
