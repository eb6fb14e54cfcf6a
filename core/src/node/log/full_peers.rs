//! Keeps deletions working when the leader has disk space but a quorum does not.
//!
//! Entries commit in order, so one put that no quorum can store blocks every deletion after it. Voters with a full disk
//! therefore report it, and a leader without a quorum that has space rejects puts as if its own disk were full. A put
//! that was appended before the reports arrived may still be stuck. The leader then steps down, and the full voters
//! elect one of themselves, which overwrites the put. That needs a quorum of full voters which lack it.

use std::collections::BTreeMap;

use crate::effect::Outputs;
use crate::mark::Mark;
use crate::node::context::NodeContext;
use crate::node::log::Log;
use crate::node::peers::Peers;
use crate::peer::Body;
use crate::proto::detcdpeer as pb;
use crate::time::Instant;
use crate::types::{LogIndex, NodeId};
use crate::voters::quorum;

/// After stepping down, a leader does not campaign for this many election timeouts, unless another leader appears. It
/// has the longest log, so it would win.
const ABSTAIN_ELECTION_TIMEOUTS: u32 = 5;

/// A blocked leader gives its followers this many times the duration of its own fsync, because all disks may be slow.
/// A follower may have to finish an earlier write first.
const FSYNC_TIMES: u32 = 3;

/// The limit of that extra time, in election timeouts. The leader's own disk may be stalled.
const FSYNC_ELECTION_TIMEOUTS_MAX: u32 = 8;

/// What a member knows about full disks in its cluster.
#[derive(Debug, Default)]
pub(crate) struct FullPeers {
    /// When each peer last reported a full disk.
    reported_at: BTreeMap<NodeId, Instant>,
    /// Whether this member's last report said that its own disk is full.
    has_reported: bool,
    /// Whether the voters that are reachable and have space are fewer than a quorum, because of full disks.
    pub(crate) blocks_quorum: bool,
    /// The commit index at which replication is blocked, and since when.
    blocked_at: Option<(LogIndex, Instant)>,
    /// The last tick at which this leader was blocked and had no durable, uncommitted entry of its own term.
    syncing_at: Instant,
    abstains_until: Option<Instant>,
    leads_since: Option<Instant>,
}

impl Log {
    /// Tells the other voters that this member's disk is full, or no longer is. Reports expire, so call this with
    /// `repeats` on every tick.
    pub(crate) fn report_disk_space(&mut self, ctx: &NodeContext, repeats: bool, out: &mut Outputs) {
        let is_full = self.is_disk_full();
        if is_full == self.full_peers.has_reported && !(is_full && repeats) {
            return;
        }
        self.full_peers.has_reported = is_full;
        let hello = pb::Hello { is_disk_full: Some(is_full), ..pb::Hello::default() };
        for voter in self.consensus.applied().conf_state.voters.iter().filter(|id| **id != ctx.config.node_id) {
            ctx.send_peer(*voter, Body::Hello(hello.clone()), out);
        }
    }

    /// Sends a hint about leadership. It also has the state of the disk, because 0.5.0 would otherwise read an empty
    /// hello, which is how a removed member polls.
    pub(crate) fn signal(&self, ctx: &NodeContext, to: NodeId, signal: pb::hello::Signal, out: &mut Outputs) {
        let is_disk_full = Some(self.full_peers.has_reported);
        ctx.send_peer(to, Body::Hello(pb::Hello { signal: Some(signal), is_disk_full, ..pb::Hello::default() }), out);
    }

    /// Records a peer's report about its disk.
    pub(crate) fn on_disk_space_report(&mut self, ctx: &NodeContext, peers: &Peers, from: NodeId, is_full: bool) {
        self.pace.on_report(ctx, from, is_full);
        if is_full {
            self.full_peers.reported_at.insert(from, ctx.now);
        } else {
            self.consensus.probe_again(from);
            self.full_peers.reported_at.remove(&from);
        }
        self.count_full_voters(ctx, peers);
    }

    /// Returns the target for a leadership transfer: preferably an eligible voter that has all committed entries and
    /// has not reported a full disk, and of those one with the highest priority. A full one would transfer leadership
    /// again, possibly back to this member.
    pub(super) fn best_successor_among(&self, is_eligible: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let commit = self.consensus.commit();
        let is_current = |id: NodeId| self.consensus.matched(id).is_some_and(|(matched, _)| matched >= commit);
        let is_preferred = |id| is_eligible(id) && is_current(id) && !self.full_peers.reported_at.contains_key(&id);
        let voters = self.consensus.applied().conf_state.voters.iter().copied();
        let highest = voters.filter(|id| is_preferred(*id)).map(|id| self.priorities.of(id)).max();
        let best =
            self.consensus.best_successor_among(|id| is_preferred(id) && Some(self.priorities.of(id)) == highest);
        best.or_else(|| self.consensus.best_successor_among(is_preferred))
            .or_else(|| self.consensus.best_successor_among(&is_eligible))
    }

    /// Returns whether the other voters that have not reported a full disk are a quorum.
    pub(crate) fn have_others_space(&self, ctx: &NodeContext) -> bool {
        let voters = &self.consensus.applied().conf_state.voters;
        let has_space = |id: &&NodeId| **id != ctx.config.node_id && !self.full_peers.reported_at.contains_key(id);
        voters.iter().filter(has_space).count() >= quorum(voters.len())
    }

    /// Drops expired reports, and updates `blocks_quorum` and the pace.
    fn count_full_voters(&mut self, ctx: &NodeContext, peers: &Peers) {
        let (timeout, reports) = (ctx.config.election_timeout, &mut self.full_peers.reported_at);
        reports.retain(|_, at| ctx.now - *at <= timeout);
        let voters = &self.consensus.applied().conf_state.voters;
        let full = voters.iter().filter(|id| reports.contains_key(id)).count();
        let leads_since = self.consensus.is_leader().then(|| self.full_peers.leads_since.unwrap_or(ctx.now));
        self.full_peers.leads_since = leads_since;
        // Followers do not hear each other, so only an established leader can tell that a voter is down.
        let knows_peers = leads_since.is_some_and(|since| ctx.now - since >= timeout);
        let is_down = |id| knows_peers && !(peers.is_active(id, ctx.now, timeout) && self.consensus.counts(id));
        let has_space = |id: &&NodeId| **id == ctx.config.node_id || !reports.contains_key(id) && !is_down(**id);
        self.full_peers.blocks_quorum = full > 0 && voters.iter().filter(has_space).count() < quorum(voters.len());
        let is_rationed = self.grants.write_bytes < u64::MAX;
        self.pace.update(ctx, &self.consensus, |id| !is_down(id), self.full_peers.has_reported, is_rationed);
    }

    /// Returns whether the full voters that have no uncommitted entry are a quorum. Only then can they elect a leader
    /// that overwrites those entries. Otherwise this leader stays, and can at least confirm reads.
    fn can_full_voters_overwrite(&self) -> bool {
        let (voters, commit) = (&self.consensus.applied().conf_state.voters, self.consensus.commit());
        let lacks_entries = |id: &&NodeId| self.consensus.matched(**id).is_some_and(|(matched, _)| matched <= commit);
        let full = voters.iter().filter(|id| self.full_peers.reported_at.contains_key(id));
        full.filter(lacks_entries).count() >= quorum(voters.len())
    }

    /// Steps down if this leader has had entries for an election timeout that a quorum of full voters does not accept.
    /// It waits longer if its own disk is slow. Call this on every tick.
    pub(crate) fn step_down_if_blocked(&mut self, ctx: &NodeContext, peers: &Peers, out: &mut Outputs) {
        let commit = self.consensus.commit();
        self.count_full_voters(ctx, peers);
        let is_blocked = self.consensus.is_leader()
            && self.can_full_voters_overwrite()
            && (!self.consensus.leads_with_commit() || self.in_flight.adds_data_after(commit));
        let before = self.full_peers.blocked_at.take().filter(|(index, _)| *index == commit);
        if !is_blocked {
            return;
        }
        let (_, since) = *self.full_peers.blocked_at.insert(before.unwrap_or((commit, ctx.now)));
        let (durable, ..) = self.consensus.durable();
        if durable <= commit || self.consensus.term_of(durable) != Some(self.consensus.soft_state().term) {
            self.full_peers.syncing_at = ctx.now;
        }
        let timeout = ctx.config.election_timeout;
        let for_fsyncs =
            (self.full_peers.syncing_at.since(since) * FSYNC_TIMES).min(timeout * FSYNC_ELECTION_TIMEOUTS_MAX);
        if ctx.now - since >= timeout + for_fsyncs {
            out.mark(Mark::LeaderBlockedByFullDisks);
            self.consensus.step_down();
            self.full_peers.abstains_until = Some(ctx.now + ctx.config.election_timeout * ABSTAIN_ELECTION_TIMEOUTS);
        }
    }

    /// Advances Raft's clock, unless this member has stepped down and is waiting for a successor.
    pub(crate) fn tick(&mut self, ctx: &NodeContext) {
        let has_leader = self.consensus.soft_state().leader != NodeId(0);
        self.full_peers.abstains_until.take_if(|until| has_leader || ctx.now >= *until);
        if self.full_peers.abstains_until.is_none() {
            self.consensus.tick();
        }
    }
}
