//! What protects a cluster from wiped members before version 6, while a member that has not published its directory ID
//! counts by its member ID. [`crate::voters`] replaces all of it; it remains for upgrades and held versions.
//!
//! An empty initial member that sees an incarnation ID may have been wiped, because that ID was chosen only after all
//! members had been heard. It does not vote until it has caught up with a leader. A part of the log looks like that of
//! any lagging member, so a marker file is made durable before the first entry is written.
//!
//! An added member cannot abstain, because a cluster that grows from one voter to two may need its vote. Instead, a
//! candidate ignores the vote of one added member without data, unless quorums would intersect anyway. That member
//! serves no reads until it has published its directory ID.
//!
//! Not covered are the acknowledgements of such members, a wipe before the cluster has an incarnation ID, and the vote
//! of a wiped added member between a snapshot and the entries after it.

use crate::activity::Event;
use crate::consensus::grants_vote;
use crate::effect::{HaltReason, Outputs};
use crate::incarnation;
use crate::input::{DiskError, DiskReply, Listing};
use crate::mark::Mark;
use crate::node::maintenance::attributes::has_published_directory;
use crate::node::marker_file::{MarkerChange, MarkerProgress};
use crate::node::member::Member;
use crate::node_status::Role;
use crate::peer::{Body, Speaker};
use crate::proto::detcdpeer as pb;
use crate::types::{DiskOp, NodeId};
use crate::wal::ABSTENTION_FILE;

/// The state of the marker file.
pub(crate) struct AbstentionMarker {
    /// Whether the file existed after the last completed change.
    exists: bool,
    change: MarkerChange,
}

impl AbstentionMarker {
    /// Looks for the marker in the listing of a data directory.
    pub(crate) fn find(listing: &Listing) -> AbstentionMarker {
        let exists = listing.has(ABSTENTION_FILE);
        AbstentionMarker { exists, change: MarkerChange::Idle }
    }

    /// Returns whether the marker exists, and is not being removed.
    fn is_set(&self) -> bool {
        self.exists && self.change == MarkerChange::Idle
    }
}

impl Member {
    /// Continues an abstention from before the restart. The marker is stale if the log has reached this directory's own
    /// publication, which follows everything from before a wipe, or if the member was forced into a new cluster.
    pub(super) fn resume_abstention(&mut self, is_directory_published: bool, out: &mut Outputs) {
        let is_stale = is_directory_published || self.log.consensus.applied().conf_state.is_alone();
        if self.abstention_marker.is_set() && !is_stale {
            self.abstain(out);
        }
    }

    /// Abstains if this is an empty initial member, and `peer` shows that the cluster has run before.
    pub(super) fn abstain_if_possibly_wiped(&mut self, peer: &Speaker, out: &mut Outputs) {
        let has_run = self.ctx.speaker.founding == 0 && incarnation::predates_bindings(peer.founding);
        if has_run && !self.ctx.config.joins && self.is_empty() {
            self.abstain(out);
            // An abstaining member sends no vote, so the peer would not otherwise learn its directory ID.
            self.ctx.send_peer(peer.member, Body::Hello(pb::Hello::default()), out);
        }
        self.update_abstention_marker();
    }

    /// Returns whether a Raft message must be dropped: no entry may reach the disk before the marker, and a candidate
    /// may have to ignore a vote.
    pub(super) fn is_dropped_before_version_6(&self, from: NodeId, message: &[u8], out: &mut Outputs) -> bool {
        if self.log.consensus.is_newcomer() && !self.abstention_marker.is_set() {
            return true;
        }
        let campaigns = matches!(self.log.consensus.soft_state().role, Role::PreCandidate | Role::Candidate);
        // Only the vote is ignored. A peer that merely seems empty may be the leader, or the only electable voter.
        let is_ignored = campaigns && self.must_ignore_vote(from) && grants_vote(message);
        if is_ignored {
            out.mark(Mark::EmptyVoteIgnored);
        }
        is_ignored
    }

    /// Returns whether this is an added member that has not published its directory ID.
    pub(super) fn is_unpublished_joiner(&self) -> bool {
        let is_listed = self.maintenance.attributes.listed_in() > 0;
        self.ctx.config.joins && !is_listed && !has_published_directory(&self.ctx, &self.store)
    }

    /// Returns whether a candidate must ignore the vote of `voter`.
    ///
    /// An added member that has no data may be new, or may have been wiped after it acknowledged entries that the
    /// candidate lacks. Its vote is safe if every quorum that committed such an entry shares another member with the
    /// electing quorum. That holds if the number of voters is even, or if one voter without data stays out.
    fn must_ignore_vote(&self, voter: NodeId) -> bool {
        let (view, lately) = (self.store.state.as_view(), self.ctx.config.election_timeout);
        let voters = || view.members().filter(|member| !member.is_learner);
        // An added member has no name until it has published one, and no incarnation ID until it has a snapshot.
        let lacks_id = |id| self.peers.last_identity(id).is_some_and(|peer| peer.founding == 0);
        let is_empty = |id: &NodeId| self.peers.is_active(*id, self.ctx.now, lately) && lacks_id(*id);
        let empty = voters().filter(|member| member.name.is_empty()).map(|member| NodeId(member.id)).filter(is_empty);
        // While the cluster has no incarnation ID, a second voter that seems to have no data may have some.
        let mut empty = empty.filter(|id| view.founding() != 0 || *id == voter);
        !view.binds() && voters().count() % 2 == 1 && empty.next() == Some(voter)
    }

    /// Stops voting until this member has caught up with a leader.
    fn abstain(&mut self, out: &mut Outputs) {
        if !self.log.consensus.is_newcomer() {
            self.log.consensus.abstain_as_newcomer();
            out.activity.events.push(Event::Abstaining);
        }
    }

    /// Starts creating or removing the marker if it disagrees with the abstention, unless a change is in progress.
    ///
    /// Call this when a frame arrives or a WAL write becomes durable, but not from `settle`. That also runs in the step
    /// in which a change finds the disk full, so it would retry without a pause for as long as the disk stays full.
    pub(super) fn update_abstention_marker(&mut self) {
        let (marker, abstains) = (&mut self.abstention_marker, self.log.consensus.is_newcomer());
        if marker.exists != abstains && marker.change == MarkerChange::Idle {
            let begin = if abstains { MarkerChange::create } else { MarkerChange::remove };
            marker.change = begin(ABSTENTION_FILE.into(), &mut self.log.disk);
        }
    }

    /// Handles a completed disk operation, and returns whether it was the marker's. Halts the member on an I/O error. A
    /// change that finds the disk full is retried by the next update.
    pub(super) fn abstention_disk_done(&mut self, op: DiskOp, result: &Result<DiskReply, DiskError>) -> bool {
        match self.abstention_marker.change.disk_done(op, result, &mut self.log.disk) {
            Ok(MarkerProgress::NotOurs) => return false,
            Ok(MarkerProgress::Busy | MarkerProgress::NoSpace) => {}
            Ok(MarkerProgress::Durable) => self.abstention_marker.exists = !self.abstention_marker.exists,
            Err(error) => self.halt(HaltReason::of_disk(format!("create or remove {ABSTENTION_FILE}"), error)),
        }
        true
    }
}
