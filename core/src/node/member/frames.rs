//! Handles the frames that peers send: passes the body of each accepted frame to the part that it is for.

use crate::consensus::{Carried, Rejected, carried};
use crate::effect::{HaltReason, Outputs};
use crate::mark::Mark;
use crate::node::member::Member;
use crate::node::snapshots::receive::Announced;
use crate::node::store::hashes::HashRequester;
use crate::peer::{self, Body};
use crate::proto::detcdpeer as pb;
use crate::types::NodeId;

impl Member {
    pub(super) fn on_frame(&mut self, from: NodeId, frame: bytes::Bytes, out: &mut Outputs) {
        let decoded = peer::decode_addressed(self.ctx.config.cluster_id, from, self.ctx.config.node_id, frame);
        let Ok((speaker, to_directory, body)) = decoded else {
            out.mark(Mark::MalformedFrame);
            return;
        };
        if !self.check_identity(&speaker, to_directory, &body, out) {
            return;
        }
        self.record_contact(from);
        self.postpone_exit(from, &body);
        self.abstain_if_possibly_wiped(&speaker, out);
        match body {
            Body::Raft(bytes) => {
                self.reply_if_held_up(from, &bytes, out);
                self.on_raft_message(from, bytes, out);
            }
            Body::Forward(request) => self.clients.on_forward_request(
                &mut self.ctx,
                &mut self.log,
                &self.store,
                &self.peers,
                (&speaker, &request),
                out,
            ),
            Body::ForwardReply(reply) => self.clients.on_forward_reply(&self.ctx, reply, out),
            Body::SnapshotFetch(fetch) => self.snapshots.snapshot_fetched(&self.ctx, &mut self.log, from, &fetch, out),
            Body::SnapshotChunk(chunk) => self.snapshots.snapshot_chunk(&self.ctx, &mut self.log, from, chunk, out),
            Body::Unknown(report) => self.on_other_directory_bound(&speaker, report),
            Body::Hello(pb::Hello { is_removed: true, .. }) => self.on_removal_reported(from, out),
            Body::Hello(pb::Hello { signal: Some(signal), .. }) => self.on_signal(from, signal, out),
            Body::Hello(pb::Hello { is_disk_full: Some(is_full), .. }) => {
                self.log.on_disk_space_report(&self.ctx, &self.peers, from, is_full)
            }
            Body::Hello(pb::Hello { capacity_bytes: Some(bytes), .. }) => {
                self.log.on_shortage_report(&self.ctx, self.store.state.as_view(), &speaker, bytes, out)
            }
            Body::Hello(pb::Hello { cluster_version: version @ 1.., .. }) => self.halt_if_too_old(version),
            Body::Hello(pb::Hello { diverged_peer: Some(it), .. }) => self.on_diverged_peer_reported(from, it, out),
            Body::Hello(hello) => {
                if hello.differs {
                    self.maintenance.comparison.wanted_by = Some(from);
                }
                self.store.compare_state(from, &hello);
            }
            Body::HashRequest(request) => self.store.hashes.request(HashRequester::Member(from), request.revision),
            Body::HashReply(reply) => self.maintenance.comparison.on_reply(from, reply),
            Body::ValueFetch(fetch) => self.store.on_value_fetch(&self.ctx, &mut self.log, from, &fetch, out),
            Body::ValueReply(reply) => self.store.on_value_reply(&self.ctx, &mut self.log, from, &reply, out),
        }
    }

    fn on_raft_message(&mut self, from: NodeId, bytes: bytes::Bytes, out: &mut Outputs) {
        if self.snapshots.receiving.is_loaded() {
            // A loaded snapshot is installed once no WAL write is outstanding, so no new write may start.
            return;
        }
        if self.log.consensus.is_leader() && self.log.is_short_learner(&self.ctx, from) {
            return;
        }
        if self.is_dropped_before_version_6(from, &bytes, out) {
            return;
        }
        if !self.log.has_space_to_receive(&bytes) {
            // The disk has no space for these entries, so they must not be acknowledged. The leader retries.
            self.log.has_refused_for_space = true;
            self.log.entries_refused_at = Some(self.log.consensus.last());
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
            Err(Rejected::NotCounted) => out.mark(Mark::UnboundResponse),
            Err(Rejected::Malformed(_)) => out.mark(Mark::MalformedRaftMessage),
            Err(Rejected::NeedsSnapshot(..)) if self.histories.conflicts_with(from) => {}
            Err(Rejected::NeedsSnapshot(leads_in, meta)) => {
                self.snapshots.snapshot_announced(
                    &self.ctx,
                    &mut self.log,
                    Announced { from, leads_in, meta: *meta, message: bytes },
                    out,
                );
            }
            Err(Rejected::LacksCommitted) => self.on_leader_lacks_committed(from, out),
            Err(Rejected::ProvesLoss(what)) => self.halt(HaltReason::LostAcknowledged { what }),
        }
    }
}
