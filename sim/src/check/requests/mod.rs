//! The checkers `requests`, `timers` and `failover`: a member does its work when it is due.
//!
//! Every rule is about one member, and is stated in that member's own clock and steps: work that is due must be done by
//! the end of the step, and work that becomes due later must be covered by the wakeup that the member requests. So no
//! rule needs an allowance for pauses, clock faults, slow disks or lost messages, and a lost wakeup is reported even
//! though the next Raft tick would hide it.

// `requests` requires: 1 Readiness; 1 Duration of a write or a linearizable read
// `requests` requires: 1.1 serializable, and linearizable by default; 1.1 Compact; 1.1 Read-only transactions
// `requests` requires: 1.5 Defragment; 2 Unavailable; 2 DeadlineExceeded; 4 Signals
// `requests` forbids: 1 Readiness; 1 Duration of a write or a linearizable read; 1.1 Compact; 2 Unavailable
// `requests` forbids: 2 DeadlineExceeded; 4 Signals
// `failover` forbids: 1 Stranded members
// `timers` requires: 1.6 Simple tokens; 4 Signals

mod appends;
mod calls;
mod failover;
mod forwards;
mod reads;
mod timers;

use bytes::Bytes;
use detcd_core::api::{Caller, Request, Status};
use detcd_core::proto::detcdpeer::{self as pb, frame::Body};
use detcd_core::types::{CallId, LogIndex, NodeId};
use detcd_core::{Effect, Input, Instant, NodeConfig, NodeStatus, Note, Outputs, Phase, Readiness, Role, StreamOp};
use prost::Message as _;
use raft::eraftpb::MessageType;

use super::cluster_model::{ClusterModel, MemberModel};
use super::{
    CheckConfig, Detail, Excuses, Finding, FromConfig, Interest, ModelChecker, Standalone, Subject, Violation,
};
use crate::history::Nanos;
use crate::machine::PerMachine;
use crate::observe::{
    IoEvent, KernelEvent, Observation, Observed, PeerFrame, StepInput, StepOutput, asks_for_read_index, read_index_of,
};
use appends::Appends;
pub(super) use calls::is_timeout;
use calls::{Call, Calls, Path};
use failover::Failover;
use forwards::Forwards;
use reads::Reads;
use timers::Timers;

const NAME: &str = "requests";
/// The name under which the rules of `timers.rs` are reported.
pub(super) const TIMERS: &str = "timers";
/// The same for `failover.rs`.
pub(super) const FAILOVER: &str = "failover";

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
    member: &'a MemberModel,
    voters: &'a [NodeId],
    /// Whether the member has rejected a peer or was offered a snapshot. In both cases it may ignore Raft messages.
    may_drop_frames: bool,
    /// When the member was asked to stop, and its last index then.
    stop: Option<(Instant, LogIndex)>,
    /// Whether the role, the term, the leader or the configuration changed, or a snapshot installation began.
    is_transition: bool,
    /// Whether the member has dropped its store for a snapshot.
    is_unloaded: bool,
}

impl Step<'_> {
    /// Returns whether the step may have only admitted a call. Its messages are then due in the next other step.
    fn is_batching(&self) -> bool {
        self.config.batches_calls && matches!(self.cause, Cause::Call(..)) && self.wakeup <= self.now
    }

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

    /// Returns the readiness with which the step may have answered. It may have dropped the store afterwards.
    fn readiness(&self) -> Readiness {
        if self.is_unloaded { self.before.readiness } else { self.status.readiness }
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

/// The state of these checkers for one incarnation of a member.
#[derive(Debug, Default)]
struct Incarnation {
    /// The cause of the current step.
    cause: Cause,
    /// The valid token of the call that is the cause, if the member must authorize that call at once.
    token: Option<Bytes>,
    was_offered_snapshot: bool,
    stop: Option<(Instant, LogIndex)>,
    /// Whether a client has asked to remove it. A leader then hands over its leadership.
    may_be_removed: bool,
    appends: Appends,
    calls: Calls,
    reads: Reads,
    forwards: Forwards,
    timers: Timers,
    failover: Failover,
}

impl Incarnation {
    /// Records the input that the member is about to process.
    fn record_input(&mut self, member: &MemberModel, step: &StepInput<'_>) {
        let &StepInput { now, input, frame, view, .. } = step;
        if let Input::DiskDone { op, result } = input {
            self.appends.value_reads.retain(|read| read != op);
            self.timers.complete_disk_action(result.is_ok());
        }
        if let Input::CallBy { caller: Caller::Token(_), .. }
        | Input::Stream { op: StreamOp::RequestBy(Caller::Token(_), _), .. } = input
        {
            self.timers.has_seen_token = true;
        }
        let status = &member.status;
        let Some(config) = member.config.as_ref().filter(|_| status.phase.takes_part()) else { return };
        self.failover.record_input(member, step);
        match input {
            Input::CallBy { caller, call, deadline, request } => {
                self.appends.may_transfer |= matches!(request, Request::MoveLeader(_));
                let verdict = view.permits(caller, request);
                // A member that has dropped its store holds writes back, like one that has none yet.
                let applied = if view.is_unloaded() { LogIndex(0) } else { status.applied };
                let pending =
                    Call::new(config, &NodeStatus { applied, ..*status }, (now, *deadline), (caller, request), verdict);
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
            Input::HandOn => self.appends.may_transfer = true,
            Input::Hashed { .. } => self.calls.hashes = self.calls.hashes.saturating_sub(1),
            Input::Stream { op: StreamOp::Request(_) | StreamOp::RequestBy(..), .. } => self.timers.watch_requests += 1,
            Input::Wakeup => self.cause = Cause::Wakeup,
            Input::Cancel { call } => self.cause = Cause::Cancel(*call),
            Input::Link { peer, up } => self.calls.record_link(*peer, *up, now),
            Input::Stop => self.stop = self.stop.or(Some((now, status.last))),
            Input::Peer { from, frame: bytes } => {
                let is_snapshot = |frame| matches!(frame, PeerFrame::Raft(it) if it.kind == MessageType::MsgSnapshot);
                self.was_offered_snapshot |= frame.is_some_and(is_snapshot);
                self.cause = frame.and_then(|frame| cause_of(member, *from, frame, bytes)).unwrap_or_default();
                let shows_incarnation = || pb::Frame::decode(bytes.clone()).is_ok_and(|frame| frame.founding != 0);
                self.calls.awaits_incarnation =
                    self.calls.awaits_incarnation || view.founding() == 0 && shows_incarnation();
            }
            _ => {}
        }
    }

    /// Checks a step of the member, before its effects are performed.
    fn check_output(
        &mut self,
        at: Nanos,
        cluster: &ClusterModel,
        output: &StepOutput<'_>,
        excuses: &mut Excuses,
    ) -> Result<(), Violation> {
        let &StepOutput { machine, now, wakeup, out, .. } = output;
        let member @ MemberModel { status, .. } = &cluster[machine];
        self.timers.issue_disk_actions(out);
        let (cause, token) = (std::mem::take(&mut self.cause), self.token.take());
        let Some(config) = member.config.as_ref().filter(|_| status.phase.takes_part()) else { return Ok(()) };
        let mut before = &member.status_before;
        if !before.phase.takes_part() {
            self.calls.record_recovery(status, cluster.ids.count());
            before = status;
        }
        let is_transition = !member.applied_confs().is_empty()
            || out.notes.iter().any(|note| matches!(note, Note::Role { .. } | Note::Installing { .. }));
        let (voters, stop) = (&member.conf().voters[..], self.stop);
        let may_drop_frames = member.has_rejected_peer || self.was_offered_snapshot;
        let step = Step {
            now,
            config,
            cause,
            before,
            status,
            out,
            wakeup,
            member,
            voters,
            may_drop_frames,
            stop,
            is_transition,
            is_unloaded: output.view.is_unloaded(),
        };
        if let (Some(hash), Cause::Call(id, _)) = (token, cause)
            && !step.answers().any(|(call, error)| call == id && error.is_some())
        {
            self.timers.record_token_use(hash, before.applied);
        }
        let unserved = |what: Finding| what.by(machine).about(Subject::CallsOfStep).safety(NAME, at);
        self.calls.awaits_incarnation &= output.view.founding() == 0;
        self.calls.check(&step, output.view, excuses).map_err(unserved)?;
        self.reads.check(&step).map_err(unserved)?;
        let wants_transfer = || self.may_be_removed || self.calls.has_transfer();
        self.appends.check(&step, wants_transfer, excuses).map_err(unserved)?;
        self.failover.check(&step, cluster, wants_transfer).map_err(|what| what.by(machine).liveness(FAILOVER, at))?;
        self.forwards.check(&step).map_err(unserved)?;
        let timed = self.timers.check(&step, output, self.calls.is_empty(), excuses);
        timed.map_err(|what| what.by(machine).liveness(TIMERS, at))
    }
}

/// Classifies a frame that arrives at a member.
fn cause_of(member: &MemberModel, from: NodeId, frame: PeerFrame<'_>, bytes: &Bytes) -> Option<Cause> {
    let status = &member.status;
    match frame {
        PeerFrame::Raft(message) if !member.counts(from, message.directory) => None,
        PeerFrame::Raft(message) if status.role == Role::Leader && message.term == status.term => {
            let (acknowledged, round) = match message.kind {
                MessageType::MsgAppendResponse if !message.reject => (message.index, None),
                MessageType::MsgHeartbeatResponse => (LogIndex(0), round_of(message.context)),
                _ => return None,
            };
            Some(Cause::Response { from, acknowledged, round })
        }
        PeerFrame::ForwardReply { refusal: Some(_), .. } => Some(Cause::Refusal),
        PeerFrame::ForwardReply { id, .. } => Some(Cause::ReadIndex(id, read_index_of(bytes)?)),
        PeerFrame::Forward { id, is_read: true } if asks_for_read_index(bytes) => Some(Cause::ForwardedRead(from, id)),
        _ => None,
    }
}

/// Checks that members serve requests and run timers when they are due.
pub(super) type Requests = Standalone<RequestsCheck>;

#[derive(Debug)]
pub(super) struct RequestsCheck {
    members: PerMachine<Incarnation>,
    excuses: Excuses,
}

impl FromConfig for RequestsCheck {
    fn new(config: &CheckConfig) -> RequestsCheck {
        let members = PerMachine::new(config.members.count(), |_| Incarnation::default());
        RequestsCheck { members, excuses: Excuses::default() }
    }
}

impl ModelChecker for RequestsCheck {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        use Detail::{Call, Input, InternalInput, Output, StepEnd};
        Interest::FATES.with(&[Input, InternalInput, Output, Call, StepEnd])
    }

    fn excuses(&self) -> Option<&Excuses> {
        Some(&self.excuses)
    }

    fn check(&mut self, seen: &Observed<'_>, cluster: &ClusterModel) -> Result<(), Violation> {
        match seen.what {
            Observation::Kernel(KernelEvent::Input(input)) => {
                self.members[input.machine].record_input(&cluster[input.machine], input);
            }
            Observation::Kernel(KernelEvent::Output(output)) => {
                return self.members[output.machine].check_output(seen.at, cluster, output, &mut self.excuses);
            }
            Observation::Io { event: IoEvent::Called { request: Request::MemberRemove(remove), .. }, .. } => {
                if let Some(machine) = cluster.ids.machine_of(NodeId(remove.id)) {
                    self.members[machine].may_be_removed = true;
                }
            }
            Observation::Io { machine, event: IoEvent::StepEnded(end) } => {
                self.members[machine].calls.had_value_fault = end.disk.had_value_fault();
                return calls::check_binding(&cluster[machine], end).map_err(|it| it.by(machine).safety(NAME, seen.at));
            }
            Observation::Crashed { machine } => {
                let may_be_removed = self.members[machine].may_be_removed;
                self.members[machine] = Incarnation { may_be_removed, ..Incarnation::default() };
            }
            _ => {}
        }
        Ok(())
    }
}
