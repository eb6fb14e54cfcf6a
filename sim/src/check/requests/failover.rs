//! The `failover` checker: every election has a cause, and a member acts on the evidence that it has.
//!
//! * A follower gives up its leader, or grants a pre-vote, only after an election timeout without a heartbeat, after
//!   their link has been down for a heartbeat interval, or when that leader resigns. `raft-messages` requires a quorum
//!   of pre-votes, so no election is left that a lost majority or a leadership transfer does not explain.
//! * With either kind of evidence, a voter does give up its leader.
//! * A leader that has had no frame from a quorum for an election timeout steps down.
//! * A member refuses requests as stranded only on a recent report of a working quorum, and not if it has served
//!   lately. A full disk is reason enough.
//! * A leader that nothing else asks to transfers its leadership only to a higher priority, after ten election timeouts
//!   in office, and to each member at most once in sixty.

use detcd_core::api::{Request, Status};
use detcd_core::proto::detcdpeer::{self as pb, frame::Body, hello::Signal};
use detcd_core::types::{NodeId, Term};
use detcd_core::{Input, Instant, Mark, Note, Phase};
use raft::eraftpb::MessageType;

use super::{Step, body_of};
use crate::check::cluster_model::{ClusterModel, MemberModel};
use crate::check::{Finding, Source, Topic};
use crate::observe::{PeerFrame, StepInput};
use crate::sorted::SortedMap;

/// The checker's ticks are out of phase with the member's, which acts only on its next one.
const SLACK_TICKS: u64 = 2;

/// What the input of the current step means for the member's leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum News {
    #[default]
    None,
    Heartbeat,
    Resignation,
    PreVoteRequest,
}

/// The state of the `failover` checker for one incarnation of a member.
#[derive(Debug, Default)]
pub(super) struct Failover {
    news: News,
    /// Like the member, the checker counts at most one tick in each step, so that a pause counts once.
    ticks: u64,
    next_tick: Instant,
    /// The tick count at each peer's last frame, and at the last change of role or configuration.
    heard_at: SortedMap<NodeId, u64>,
    changed_at: u64,
    /// When it took its current role, term and leader.
    in_role_since: Instant,
    /// When it last answered a heartbeat of that leader, or else began to follow it.
    followed_at: Instant,
    /// When each link that is down was first reported so.
    down_since: SortedMap<NodeId, Instant>,
    /// When the link to its leader was reported down, if nothing has contradicted that.
    leader_lost_at: Option<Instant>,
    /// The tick count at the last report of a working quorum, and when its disk was last full.
    reported_at: Option<u64>,
    full_at: Option<u64>,
    /// The tick count at which a leader last reported that it does not hear the member.
    replies_missed_at: Option<u64>,
    applied_at: Option<Instant>,
    /// Since when it has both answered heartbeats and applied entries, and when that last had lasted for a while.
    serves_since: Option<Instant>,
    served_at: Option<Instant>,
    /// Whether a request or the disk may have caused a transfer in this term.
    has_other_cause: bool,
    /// The term and the time of the last transfer to each peer for its priority.
    transfers: SortedMap<NodeId, (Term, Instant)>,
}

impl Failover {
    pub fn record_input(&mut self, member: &MemberModel, &StepInput { now, input, frame, .. }: &StepInput<'_>) {
        let leader = member.status.leader;
        match input {
            Input::Link { peer, up } => {
                if *up {
                    self.down_since.remove(peer);
                } else {
                    self.down_since.entry(*peer).or_insert(now);
                }
                if *peer == leader {
                    self.leader_lost_at = (!up).then_some(now);
                }
            }
            Input::Peer { from, frame: bytes } => {
                self.heard_at.insert(*from, self.ticks);
                if *from == leader {
                    self.leader_lost_at = None;
                }
                match frame {
                    Some(PeerFrame::Raft(message))
                        if message.kind == MessageType::MsgRequestPreVote && message.term > member.status.term =>
                    {
                        self.news = News::PreVoteRequest;
                    }
                    Some(PeerFrame::Raft(message)) if message.kind == MessageType::MsgHeartbeat => {
                        if *from == leader && message.term == member.status.term {
                            self.news = News::Heartbeat;
                        }
                    }
                    Some(_) => {}
                    None => self.record_signal(member, *from, body_of(bytes)),
                }
            }
            Input::HandOn | Input::CallBy { request: Request::MoveLeader(_), .. } => self.has_other_cause = true,
            _ => {}
        }
    }

    fn record_signal(&mut self, member: &MemberModel, from: NodeId, body: Option<Body>) {
        let Some(Body::Hello(pb::Hello { signal: Some(signal), .. })) = body else { return };
        match signal {
            Signal::Resigned(term) if from == member.status.leader && Term(term) == member.status.term => {
                self.news = News::Resignation;
            }
            Signal::QuorumReport(report) => {
                self.reported_at = Some(self.ticks);
                if report.misses_replies {
                    self.replies_missed_at = Some(self.ticks);
                }
            }
            _ => {}
        }
    }

    /// `wants_transfer` returns whether a request may start a leadership transfer at any time.
    pub fn check(
        &mut self,
        step: &Step<'_>,
        cluster: &ClusterModel,
        wants_transfer: impl Fn() -> bool,
    ) -> Result<(), Finding> {
        let news = std::mem::take(&mut self.news);
        let is_tick = step.now >= self.next_tick;
        if is_tick {
            self.ticks += 1;
            self.next_tick = step.now + step.config.heartbeat_interval;
        }
        self.check_follower(step, news)?;
        if step.is_transition {
            self.changed_at = self.ticks;
        }
        let soft_state = |status: &detcd_core::NodeStatus| (status.role, status.term, status.leader);
        if soft_state(step.before) != soft_state(step.status) {
            self.in_role_since = step.now;
            self.followed_at = step.now;
            self.leader_lost_at = None;
            self.serves_since = None;
            self.has_other_cause = step.is_leader() && wants_transfer();
        }
        if is_tick && step.is_leader() && !step.is_log_stopped() {
            self.check_quorum(step)?;
        }
        self.record_service(step, news);
        self.check_stranded(step)?;
        self.check_transfer(step, cluster, wants_transfer)
    }

    fn check_follower(&mut self, step: &Step<'_>, news: News) -> Result<(), Finding> {
        let leader = step.before.leader;
        if [NodeId(0), step.config.node_id].contains(&leader) || step.before.term != step.status.term {
            return Ok(());
        }
        let interval = step.config.heartbeat_interval;
        let silence = step.now - self.followed_at;
        // The first heartbeat interval of the timeout may be almost over when the timer restarts.
        let has_timed_out = || silence + interval >= interval * u32::try_from(timeout_ticks(step)).unwrap_or(u32::MAX);
        if step.status.leader == NodeId(0) {
            let is_cut = self.down_since.get(&leader).is_some_and(|since| step.now - *since >= interval);
            if is_cut && silence >= interval || news == News::Resignation || has_timed_out() {
                return Ok(());
            }
            return Err(finding!("gives up its leader before its election timeout")
                .although(Source::Frames, "that has not resigned, and their link has not been down for long")
                .about(Topic::Votes));
        }
        if news == News::PreVoteRequest && grants_pre_vote(step) && !has_timed_out() {
            return Err(finding!("grants a pre-vote")
                .although(Source::Frames, "it hears its leader")
                .about(Topic::Votes));
        }
        if news == News::Heartbeat && step.sent().any(|(_, kind, _)| kind == "heartbeat-reply") {
            self.followed_at = step.now;
        }
        let is_voter = step.voters.contains(&step.config.node_id);
        if !is_voter || step.is_transition || step.may_drop_frames || step.is_log_stopped() {
            self.leader_lost_at = None;
            return Ok(());
        }
        match self.leader_lost_at.map(|at| at + interval) {
            _ if news == News::Resignation => Err(finding!("follows a leader that has resigned").about(Topic::Votes)),
            Some(due) if due <= step.now => Err(finding!("follows a leader whose link is down").about(Topic::Votes)),
            Some(due) if due < step.wakeup => Err("sets no timer for the lost link to its leader".into()),
            _ => Ok(()),
        }
    }

    fn check_quorum(&self, step: &Step<'_>) -> Result<(), Finding> {
        let heard_at = |id: &NodeId| self.heard_at.get(id).copied().unwrap_or(0).max(self.changed_at);
        let is_heard = |id: &&NodeId| **id == step.config.node_id || self.is_recent(step, Some(heard_at(id)));
        if step.voters.iter().filter(is_heard).count() > step.voters.len() / 2 {
            return Ok(());
        }
        Err(finding!("still leads term {}", step.status.term)
            .although(Source::Frames, "it has heard no quorum for an election timeout")
            .about(Topic::Votes))
    }

    /// Returns whether something at this tick count may be less than an election timeout ago for the member.
    fn is_recent(&self, step: &Step<'_>, at: Option<u64>) -> bool {
        at.is_some_and(|at| self.ticks - at <= timeout_ticks(step) + SLACK_TICKS)
    }

    fn record_service(&mut self, step: &Step<'_>, news: News) {
        if step.status.is_disk_full {
            self.full_at = Some(self.ticks);
        }
        if step.status.applied > step.before.applied {
            self.applied_at = Some(step.now);
        }
        if news != News::Heartbeat || self.followed_at != step.now {
            return;
        }
        let interval = step.config.heartbeat_interval;
        let is_applying = self.applied_at.is_some_and(|at| step.now - at < 2 * interval);
        if !is_applying || self.is_recent(step, self.replies_missed_at) {
            self.serves_since = None;
        } else if step.now - *self.serves_since.get_or_insert(step.now) >= 2 * interval {
            self.served_at = self.serves_since.replace(step.now);
        }
    }

    fn check_stranded(&self, step: &Step<'_>) -> Result<(), Finding> {
        let refuses =
            || step.answers().any(|(_, error)| matches!(error, Some(Status::Stranded | Status::NotForwarded)));
        if !step.status.is_stranded && !step.before.is_stranded {
            return if refuses() { Err("refuses a request without being stranded".into()) } else { Ok(()) };
        }
        if !step.status.is_stranded || step.status.phase == Phase::Stopping || self.is_recent(step, self.full_at) {
            return Ok(());
        }
        if !self.is_recent(step, self.reported_at) {
            return Err(finding!("is stranded").although(Source::Frames, "no peer reports a working quorum"));
        }
        if self.served_at.is_some_and(|at| step.now - at < 2 * step.config.election_timeout) {
            return Err(finding!("is stranded").although(Source::Frames, "it has just applied its leader's entries"));
        }
        Ok(())
    }

    fn check_transfer(
        &mut self,
        step: &Step<'_>,
        cluster: &ClusterModel,
        wants_transfer: impl Fn() -> bool,
    ) -> Result<(), Finding> {
        if !step.is_leader() {
            return Ok(());
        }
        self.has_other_cause |= step.out.notes.contains(&Note::Mark(Mark::LeaderWithoutDisk.text()));
        let Some((to, ..)) = step.sent().find(|(_, kind, _)| *kind == "timeout-now") else { return Ok(()) };
        if self.has_other_cause || step.stop.is_some() || wants_transfer() {
            return Ok(());
        }
        let transfers = |why: &str| Err(finding!("transfers its leadership to m{}", to.0).but(Source::Settings, why));
        let priority = cluster.member(to).and_then(|peer| peer.config.as_ref()).map(|config| config.leader_priority);
        if priority.is_some_and(|priority| priority <= step.config.leader_priority) {
            return transfers("that has no higher priority");
        }
        let timeout = step.config.election_timeout;
        if step.now - self.in_role_since < 9 * timeout {
            return transfers("it has not led for ten election timeouts");
        }
        // One transfer sends the message after each acknowledgement, and may wait an election timeout for the first.
        match self.transfers.insert(to, (step.status.term, step.now)) {
            Some((term, at)) if term != step.status.term && step.now - at < 30 * timeout => {
                transfers("it has done so a short while ago")
            }
            _ => Ok(()),
        }
    }
}

fn timeout_ticks(step: &Step<'_>) -> u64 {
    let ticks = step.config.election_timeout.as_nanos() / step.config.heartbeat_interval.as_nanos();
    u64::try_from(ticks).unwrap_or(u64::MAX).max(2)
}

fn grants_pre_vote(step: &Step<'_>) -> bool {
    let is_grant = |frame| matches!(PeerFrame::decode(frame), Some(PeerFrame::Raft(reply)) if !reply.reject);
    step.sent().any(|(_, kind, frame)| kind == "pre-vote-reply" && is_grant(frame))
}
