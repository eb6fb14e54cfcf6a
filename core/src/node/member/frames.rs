//! Handles the frames that peers send: checks the sender, and passes the body to the part that it is for.

use crate::consensus::{Carried, Rejected, carried, grants_vote};
use crate::effect::{HaltReason, Outputs};
use crate::mark::Mark;
use crate::node::member::Member;
use crate::node::snapshots::receive::Announced;
use crate::node::store::hashes::HashRequester;
use crate::node_status::{PeerRejection, Role};
use crate::peer::{self, Body, Speaker};
use crate::proto::detcdpeer as pb;
use crate::types::NodeId;

impl Member {
    pub(super) fn on_frame(&mut self, from: NodeId, frame: bytes::Bytes, out: &mut Outputs) {
        // A wiped joiner cannot abstain like an initial member, so it must halt before it handles a vote request.
        let is_wiped = self.ctx.config.joins
            && self.may_be_wiped()
            && peer::is_for_other_directory(&frame, self.ctx.speaker.directory);
        let Ok((speaker, body)) = peer::decode(self.ctx.config.cluster_id, from, self.ctx.config.node_id, frame) else {
            out.mark(Mark::MalformedFrame);
            return;
        };
        if let Err(rejection) = self.peers.record_and_check(self.ctx.now, self.store.state.as_view(), &speaker) {
            return self.reject_peer(&speaker, rejection, &body, out);
        }
        if is_wiped {
            return self.halt(HaltReason::Bootstrapped { by: from });
        }
        self.postpone_exit(from, &body);
        // The incarnation ID is chosen after all members have been heard, so this member has run before.
        let may_be_emptied = !self.ctx.config.joins && self.is_empty();
        if speaker.founding != 0 && self.ctx.speaker.founding == 0 && may_be_emptied {
            self.abstain(out);
            // An abstaining member sends no vote, so the peer would not otherwise learn its directory ID.
            self.ctx.send_peer(from, Body::Hello(pb::Hello::default()), out);
        }
        self.update_abstention_marker();
        match body {
            Body::Raft(bytes) => self.on_raft_message(from, bytes, out),
            Body::Forward(request) => self.clients.on_forward_request(
                &mut self.ctx,
                &mut self.log,
                &self.store,
                &self.peers,
                (from, &request),
                out,
            ),
            Body::ForwardReply(reply) => self.clients.on_forward_reply(&self.ctx, reply, out),
            Body::SnapshotFetch(fetch) => self.snapshots.snapshot_fetched(&self.ctx, &mut self.log, from, &fetch, out),
            Body::SnapshotChunk(chunk) => self.snapshots.snapshot_chunk(&self.ctx, &mut self.log, from, chunk, out),
            Body::Unknown(unknown) => self.on_unknown_directory(from, unknown),
            Body::Hello(pb::Hello { is_disk_full: Some(is_full), .. }) => {
                self.log.on_disk_space_report(&self.ctx, &self.peers, from, is_full)
            }
            Body::Hello(pb::Hello { cluster_version: version @ 1.., .. }) => self.halt_if_too_old(version),
            Body::Hello(hello) => {
                if hello.differs {
                    self.maintenance.comparison.wanted_by = Some(from);
                }
                self.store.compare_state(from, &hello);
            }
            Body::HashRequest(request) => self.store.hashes.request(HashRequester::Member(from), request.revision),
            Body::HashReply(reply) => self.maintenance.comparison.on_reply(from, reply),
        }
    }

    /// Drops a frame from a rejected peer. Where that helps the peer's operator, replies with this member's identity or
    /// with the reason for the rejection.
    fn reject_peer(&self, speaker: &Speaker, rejection: PeerRejection, body: &Body, out: &mut Outputs) {
        match rejection {
            PeerRejection::OlderVersion => {
                out.mark(Mark::OlderMember);
                if !matches!(body, Body::Hello(_) | Body::Unknown(_)) {
                    self.report_cluster_version(speaker.member, out);
                }
            }
            PeerRejection::OtherFounding | PeerRejection::OtherHistory => {
                out.mark(Mark::OtherFounding);
                // A peer that is not a member would not learn of it otherwise. Replying to a rejection would loop.
                if !matches!(body, Body::Hello(_) | Body::Unknown(_)) {
                    self.ctx.send_peer(speaker.member, Body::Hello(pb::Hello::default()), out);
                }
            }
            PeerRejection::LostHistory => out.mark(Mark::LostHistory),
            PeerRejection::OtherDirectory => {
                out.mark(Mark::OtherDirectory);
                // The peer may reject this member's directory, too. Replying to its rejection would loop.
                if !matches!(body, Body::Unknown(_)) {
                    let directory = speaker.directory;
                    self.ctx.send_peer(speaker.member, Body::Unknown(pb::UnknownDirectory { directory }), out);
                }
            }
        }
    }

    /// Handles a peer's report that the cluster knows this member with a different data directory. If this member's log
    /// is empty, it has lost its data and halts. Otherwise the histories have diverged, and the peer is rejected.
    fn on_unknown_directory(&mut self, from: NodeId, unknown: pb::UnknownDirectory) {
        if unknown.directory != self.ctx.speaker.directory {
            return;
        }
        if self.may_be_wiped() {
            self.halt(HaltReason::Bootstrapped { by: from });
        } else {
            self.peers.record_divergence(from, PeerRejection::OtherHistory);
        }
    }

    /// Returns whether this member's data is consistent with its having lost an earlier data directory.
    fn may_be_wiped(&self) -> bool {
        // A wiped joiner can be sent data before the peers apply the directory ID that it had published earlier.
        let published = self.store.state.as_view().directory_of(self.ctx.config.node_id);
        self.is_empty() || self.ctx.config.joins && published != self.ctx.speaker.directory
    }

    /// Rejects all further frames from a leader that lacks entries which this member knows to be committed.
    pub(super) fn reject_diverged_leader(&mut self, leader: NodeId, out: &mut Outputs) {
        self.peers.record_divergence(leader, PeerRejection::LostHistory);
        out.mark(Mark::LostHistory);
    }

    /// Returns whether the log holds nothing beyond the bootstrap entries.
    fn is_empty(&self) -> bool {
        self.log.consensus.last().0 <= self.ctx.config.members.len() as u64
    }

    fn on_raft_message(&mut self, from: NodeId, bytes: bytes::Bytes, out: &mut Outputs) {
        if self.snapshots.receiving.is_loaded() {
            // A loaded snapshot is installed once no WAL write is outstanding, so no new write may start.
            return;
        }
        if self.log.consensus.is_newcomer() && !self.abstention_marker.is_set() {
            // No entry may reach the disk before the marker. The leader retries.
            return;
        }
        let campaigns = matches!(self.log.consensus.soft_state().role, Role::PreCandidate | Role::Candidate);
        let (view, lately) = (self.store.state.as_view(), self.ctx.config.election_timeout);
        // Only the vote is ignored. A peer that merely seems empty may be the leader, or the only electable voter.
        if campaigns && self.peers.must_ignore_vote(view, from, self.ctx.now, lately) && grants_vote(&bytes) {
            return out.mark(Mark::EmptyVoteIgnored);
        }
        if self.log.writer.lacks_space() && !self.log.has_space_to_receive(&bytes) {
            // The WAL has no space for these entries, so they must not be acknowledged. The leader retries.
            self.log.has_refused_for_space = true;
            out.mark(Mark::EntriesWithoutRoom);
            return;
        }
        let is_backlogged = self.store.unapplied_bytes / 2 > self.ctx.config.log_bytes_max;
        if (is_backlogged || self.log.is_wal_backlogged(&self.ctx)) && matches!(carried(&bytes), Carried::Entries(_)) {
            // A follower that is slower than the quorum would queue without limit. The leader retries.
            return out.mark(Mark::AppendBehindApply);
        }
        match self.log.consensus.receive(from, &bytes) {
            Ok(()) | Err(Rejected::Busy) => {}
            Err(Rejected::Malformed(_)) => out.mark(Mark::MalformedRaftMessage),
            Err(Rejected::NeedsSnapshot(leads_in, meta)) => {
                self.snapshots.snapshot_announced(
                    &self.ctx,
                    &mut self.log,
                    Announced { from, leads_in, meta: *meta, message: bytes },
                    out,
                );
            }
            Err(Rejected::LacksCommitted) => self.reject_diverged_leader(from, out),
            Err(Rejected::ProvesLoss(what)) => self.halt(HaltReason::LostAcknowledged { what }),
        }
    }
}
