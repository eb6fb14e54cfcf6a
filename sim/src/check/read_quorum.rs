//! The `read-quorum` checker: a linearizable read waits for a quorum (READ).
//!
//! A member may answer a linearizable read only if the frames that were delivered prove that some member was still the
//! leader after the read had arrived (Raft thesis, section 6.4). The same holds for a lease keepalive or time-to-live
//! request. A violation is reported even if the response happens to be current.
//!
//! * A heartbeat response proves that its sender followed the leader after the leader *first* sent that heartbeat's
//!   context. It proves no more, because it may be the response to any heartbeat with that context.
//! * A leader is confirmed up to the latest moment for which it has such proof from a majority of the voters. It counts
//!   itself, so the only voter is always confirmed. Only the data directory to which it has a voter bound gives proof.
//! * A leader replies to a forwarded read only if it is confirmed since that request first arrived.
//! * That reply confirms the follower up to the moment when it first sent the request.
//! * Its read index, and the state from which a member answers, include every entry that any member had committed when
//!   the request arrived. So a stale read is reported at the step that causes it, even if it returns the right keys.
//!
//! A denial needs the same proof as a response, because it depends on the users and roles.
//!
//! [`super::serializability`] checks the state from which the read is answered. The checker does nothing without
//! [`IoEvent`]s.

// `read-quorum` forbids: 1.1 serializable, and linearizable by default; 1.1 Read-only transactions; 1.3 KeepAlive
// `read-quorum` forbids: 1.3 TimeToLive; 1.4 MemberList

use detcd_core::api::{Request, Status};
use detcd_core::types::{CallId, LogIndex, NodeId, Term};
use detcd_core::{Effect, Outputs, Role};
use raft::eraftpb::MessageType;

use super::cluster_model::{ClusterModel, MemberModel};
use super::serializability::{is_linearizable, may_write};
use super::{CheckConfig, Detail, Finding, FromConfig, Interest, ModelChecker, Source, Standalone, Violation};
use crate::machine::{MachineId, PerMachine};
use crate::observe::{IoEvent, KernelEvent, Observation, Observed, PeerFrame, StepOutput, read_index_of};
use crate::sorted::SortedMap;

/// The checker's name.
pub const NAME: &str = "read-quorum";

/// The number of IDs that a [`FirstSeen`] keeps. Far fewer are in flight at once.
const IDS_MAX: usize = 4_096;

/// A position in the sequence of a member's inputs and outputs. Virtual time cannot order those of one step.
type Moment = u64;

/// The moments at which the highest IDs first appeared.
#[derive(Debug, Default)]
struct FirstSeen<T = Moment>(SortedMap<(u64, u64), T>);

impl<T: Copy> FirstSeen<T> {
    fn record(&mut self, id: (u64, u64), now: T) {
        if self.0.len() >= IDS_MAX && !self.0.contains_key(&id) {
            self.0.pop_first();
        }
        self.0.entry(id).or_insert(now);
    }

    fn get(&self, id: (u64, u64)) -> Option<T> {
        self.0.get(&id).copied()
    }
}

/// Returns the ID in a heartbeat's context, which is the leader's boot count and the number of the round.
fn round_id(context: &[u8]) -> Option<(u64, u64)> {
    Some((u64::from_le_bytes(*context.first_chunk()?), u64::from_le_bytes(*context.last_chunk()?)))
}

/// Returns whether `request` needs a ReadIndex round (contract, sections 1.1, 1.3 and 1.4).
fn needs_quorum(request: &Request) -> bool {
    match request {
        Request::Range(_) | Request::Txn(_) => is_linearizable(request) && !may_write(request),
        Request::LeaseKeepAlive(_) | Request::LeaseTimeToLive(_) => true,
        Request::MemberList(list) => list.linearizable,
        _ => false,
    }
}

/// When a read arrived, and the highest commit index of any member at that time.
type Arrival = (Moment, LogIndex);

/// A member's term as leader.
#[derive(Debug, Default)]
struct Leadership {
    term: Term,
    rounds: FirstSeen,
    /// For each peer, the latest moment after which it is known to have followed.
    followed: SortedMap<NodeId, Moment>,
}

/// A member in its current incarnation.
#[derive(Debug, Default)]
struct Member {
    id: NodeId,
    now: Moment,
    leadership: Option<Leadership>,
    /// Reads that arrived up to this moment may be answered.
    confirmed: Moment,
    /// The open reads of its clients, with their arrival and the name of the request.
    reads: SortedMap<CallId, (Arrival, &'static str)>,
    /// The reads that it forwarded.
    forwarded: FirstSeen,
    /// The reads that each peer forwarded to it.
    received: SortedMap<NodeId, FirstSeen<Arrival>>,
}

impl Member {
    /// Advances `confirmed` as far as the heartbeat responses allow with these voters.
    fn confirm(&mut self, voters: &[NodeId]) {
        let Some(leadership) = &self.leadership else { return };
        let followed = |voter: &NodeId| match leadership.followed.get(voter) {
            _ if *voter == self.id => self.now,
            moment => moment.copied().unwrap_or(0),
        };
        let moments = || voters.iter().map(followed);
        let has_quorum = |moment: &Moment| moments().filter(|other| other >= moment).count() > voters.len() / 2;
        self.confirmed = moments().filter(has_quorum).fold(self.confirmed, Moment::max);
    }

    fn is_confirmed_since(&mut self, arrival: Moment, voters: &[NodeId]) -> bool {
        if self.confirmed < arrival {
            self.confirm(voters);
        }
        self.confirmed >= arrival
    }

    fn stepped(&mut self, model: &MemberModel) {
        // What a former configuration has confirmed stays confirmed.
        for pair in model.confs_of_step().windows(2) {
            self.confirm(&pair[0].voters);
        }
        let status = &model.status;
        let leads = (status.role == Role::Leader).then_some(status.term);
        if leads != self.leadership.as_ref().map(|leadership| leadership.term) {
            self.confirm(&model.conf().voters);
            self.leadership = leads.map(|term| Leadership { term, ..Leadership::default() });
        }
    }

    fn received(&mut self, from: NodeId, frame: &PeerFrame<'_>, committed: LogIndex) {
        match *frame {
            PeerFrame::Raft(message) if message.kind == MessageType::MsgHeartbeatResponse => {
                if let Some(leadership) = self.leadership.as_mut().filter(|leadership| leadership.term == message.term)
                    && let Some(started) = round_id(message.context).and_then(|id| leadership.rounds.get(id))
                {
                    let followed = leadership.followed.entry(from).or_default();
                    *followed = started.max(*followed);
                }
            }
            PeerFrame::Forward { id, is_read: true } => {
                self.received.entry(from).or_default().record(id, (self.now, committed));
            }
            PeerFrame::ForwardReply { id, refusal: None } => {
                self.confirmed = self.confirmed.max(self.forwarded.get(id).unwrap_or(0));
            }
            _ => {}
        }
    }

    fn sent(&mut self, to: NodeId, frame: &PeerFrame<'_>, voters: &[NodeId]) -> Result<(), Finding> {
        match *frame {
            PeerFrame::Raft(message) if message.kind == MessageType::MsgHeartbeat => {
                if let (Some(leadership), Some(id)) = (&mut self.leadership, round_id(message.context)) {
                    leadership.rounds.record(id, self.now);
                }
            }
            PeerFrame::Forward { id, is_read: true } => self.forwarded.record(id, self.now),
            PeerFrame::ForwardReply { id, refusal: None } => {
                let arrival = self.received.get(&to).and_then(|requests| requests.get(id));
                if arrival.is_none_or(|(arrival, _)| !self.is_confirmed_since(arrival, voters)) {
                    return Err(unconfirmed("forwarded read"));
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks the read indexes that a step sends to followers.
    fn check_read_indexes(&self, out: &Outputs) -> Result<(), Finding> {
        for effect in &out.effects {
            if let Effect::Send { to, kind: "forward-reply", frame } = effect
                && let Some(PeerFrame::ForwardReply { id, .. }) = PeerFrame::decode(frame)
                && let Some((_, committed)) = self.received.get(to).and_then(|requests| requests.get(id))
                && let Some(index) = read_index_of(frame).filter(|index| *index < committed)
            {
                return Err(finding!("answers a forwarded read request with ReadIndex {index}")
                    .but(Source::Log, format!("entry {committed} was committed before it arrived"))
                    .about(committed));
            }
        }
        Ok(())
    }

    /// Processes an input or output. `committed` is the highest commit index of any member.
    fn io(&mut self, event: IoEvent<'_>, model: &MemberModel, committed: LogIndex) -> Result<(), Finding> {
        let (voters, applied) = (&model.conf().voters, model.status.applied);
        self.now += 1;
        match event {
            IoEvent::Received { from, frame } => self.received(from, frame, committed),
            IoEvent::Sent { to, frame } => return self.sent(to, frame, voters),
            IoEvent::Called { call, request, .. } if needs_quorum(request) => {
                // A renewal does not wait for the entries before it (contract, section 1.3 KeepAlive).
                let reads_store = !matches!(request, Request::LeaseKeepAlive(_) | Request::LeaseTimeToLive(_));
                let arrival = (self.now, if reads_store { committed } else { LogIndex(0) });
                self.reads.insert(call, (arrival, request.name()));
            }
            IoEvent::Answered { call, error } if error.is_none_or(Status::refuses_caller) => {
                let Some(((arrival, committed), name)) = self.reads.remove(&call) else { return Ok(()) };
                if !self.is_confirmed_since(arrival, voters) {
                    return Err(unconfirmed(name));
                } else if applied < committed {
                    let name = name.replace('_', " ");
                    return Err(finding!("answers a {name} request at applied index {applied}")
                        .but(Source::Log, format!("entry {committed} was committed before it arrived"))
                        .about(applied)
                        .about(committed));
                }
            }
            IoEvent::Answered { call, .. } | IoEvent::Canceled(call) => drop(self.reads.remove(&call)),
            _ => {}
        }
        Ok(())
    }
}

fn unconfirmed(request: &str) -> Finding {
    finding!("answers a {} request", request.replace('_', " "))
        .but(Source::Frames, "no quorum has confirmed a leader since it arrived")
}

/// Checks that a quorum has confirmed a leader before each linearizable read is answered.
pub type ReadQuorum = Standalone<ReadQuorumCheck>;

#[derive(Debug)]
pub struct ReadQuorumCheck {
    members: PerMachine<Member>,
    /// The highest commit index of any member.
    committed: LogIndex,
}

impl FromConfig for ReadQuorumCheck {
    fn new(config: &CheckConfig) -> ReadQuorumCheck {
        let member = |machine: MachineId| Member { id: config.members.on(machine), ..Member::default() };
        ReadQuorumCheck { members: PerMachine::new(config.members.count(), member), committed: LogIndex(0) }
    }
}

impl ModelChecker for ReadQuorumCheck {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        use Detail::{Forward, ForwardReply, HeartbeatResponseReceived, HeartbeatSent, Output};
        Interest::CHANGES.and(Interest::CALLS).with(&[
            HeartbeatSent,
            HeartbeatResponseReceived,
            Forward,
            ForwardReply,
            Output,
        ])
    }

    fn check(&mut self, seen: &Observed<'_>, cluster: &ClusterModel) -> Result<(), Violation> {
        let violation = |machine| move |what: Finding| what.by(machine).safety(NAME, seen.at);
        match seen.what {
            Observation::Io { machine, event } => {
                if let IoEvent::Received { from, frame: PeerFrame::Raft(message) } = event
                    && !cluster[machine].counts(from, message.directory)
                {
                    return Ok(());
                }
                return self.members[machine].io(event, &cluster[machine], self.committed).map_err(violation(machine));
            }
            Observation::Kernel(KernelEvent::Output(&StepOutput { machine, out, .. })) => {
                return self.members[machine].check_read_indexes(out).map_err(violation(machine));
            }
            Observation::Stepped { machine, .. } => {
                self.committed = self.committed.max(cluster[machine].status.commit);
                self.members[machine].stepped(&cluster[machine]);
            }
            Observation::Opened { machine } => {
                self.members[machine] = Member { id: self.members[machine].id, ..Member::default() };
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::observations::{Script, judge};
    use crate::machine::{M1, M2, M3};
    use crate::observe::RaftHeader;

    const FORWARD: PeerFrame<'_> = PeerFrame::Forward { id: (1, 7), is_read: true };
    const REPLY: PeerFrame<'_> = PeerFrame::ForwardReply { id: (1, 7), refusal: None };

    /// m1 leads term 2 with these voters.
    fn passes(voters: &[u64], rest: impl FnOnce(&mut Script) -> &mut Script) -> bool {
        let verdict = judge(ReadQuorum::new(&CheckConfig::new(3)), |run| {
            rest(run.recover(M1, voters).lead(M1, 2));
        });
        verdict.is_ok()
    }

    fn read(run: &mut Script, machine: MachineId) -> &mut Script {
        run.call(machine, &Request::Range(Default::default()))
    }

    /// m1 sends a heartbeat to `peer`, and receives the response.
    fn round(run: &mut Script, peer: MachineId, number: u8) -> &mut Script {
        let context = [number; 16];
        let frame = |kind| PeerFrame::Raft(RaftHeader { context: &context, ..RaftHeader::new(kind, Term(2)) });
        run.send(M1, peer, frame(MessageType::MsgHeartbeat)).deliver(peer, M1, frame(MessageType::MsgHeartbeatResponse))
    }

    #[test]
    fn a_leader_needs_responses_from_a_majority_of_the_voters() {
        assert!(passes(&[1], |run| read(run, M1).answer(M1, None)));
        assert!(!passes(&[1, 2], |run| read(run, M1).answer(M1, None)));
        assert!(passes(&[1, 2], |run| round(read(run, M1), M2, 1).answer(M1, None)));
        assert!(!passes(&[1, 2], |run| round(read(run, M1), M3, 1).answer(M1, None)));
    }

    #[test]
    fn a_stale_read_is_reported_with_both_indexes() {
        let verdict = judge(ReadQuorum::new(&CheckConfig::new(1)), |run| {
            (run.status(M1).commit, run.status(M1).applied) = (LogIndex(1_479), LogIndex(1_449));
            read(run.recover(M1, &[1]).lead(M1, 2), M1).answer(M1, None);
        });
        let detail = "m1 answers a range request at applied index 1449, but entry 1479 was committed before it arrived";
        assert_eq!(verdict.unwrap_err().detail, detail);
    }

    #[test]
    fn a_denial_needs_a_quorum_too() {
        assert!(!passes(&[1, 2], |run| read(run, M1).answer(M1, Some(Status::PermissionDenied))));
        assert!(passes(&[1, 2], |run| round(read(run, M1), M2, 1).answer(M1, Some(Status::PermissionDenied))));
    }

    #[test]
    fn a_context_that_was_sent_before_the_read_arrived_proves_nothing() {
        assert!(!passes(&[1, 2, 3], |run| round(read(round(run, M2, 1), M1), M2, 1).answer(M1, None)));
        assert!(passes(&[1, 2, 3], |run| round(read(round(run, M2, 1), M1), M2, 2).answer(M1, None)));
    }

    #[test]
    fn a_follower_needs_the_reply_to_a_request_that_it_sent_after_the_read_arrived() {
        let all = [1, 2, 3];
        assert!(passes(&all, |run| read(run, M2).send(M2, M1, FORWARD).deliver(M1, M2, REPLY).answer(M2, None)));
        assert!(!passes(&all, |run| read(run.send(M2, M1, FORWARD), M2).deliver(M1, M2, REPLY).answer(M2, None)));
        assert!(!passes(&all, |run| run.deliver(M2, M1, FORWARD).send(M1, M2, REPLY)));
        assert!(passes(&all, |run| round(run.deliver(M2, M1, FORWARD), M3, 1).send(M1, M2, REPLY)));
    }
}
