//! The identity check that every frame passes, and what a member does when it learns that its own data directory is not
//! the one that the cluster has bound.
//!
//! The IDs and the cluster version are in every frame instead of the connection's handshake. The check then works the
//! same way in the simulator, and a connection survives a change of the cluster version.

use crate::consensus::requests_vote;
use crate::effect::{HaltReason, Outputs};
use crate::incarnation;
use crate::mark::Mark;
use crate::node::member::Member;
use crate::node_status::PeerRejection;
use crate::peer::{Body, Speaker};
use crate::proto::detcdpeer as pb;
use crate::types::{LogIndex, NodeId, Term};

impl Member {
    /// Checks the sender of a frame and the directory that it is for, and returns whether its body may be handled.
    pub(super) fn check_identity(&mut self, speaker: &Speaker, to: u64, body: &Body, out: &mut Outputs) -> bool {
        let (from, view) = (speaker.member, self.store.state.as_view());
        let is_for_another = to != 0 && to != self.ctx.speaker.directory;
        // A candidate may be one stale member at a reused address, which must not stop a cluster that is in use.
        let is_from_candidate = || matches!(body, Body::Raft(message) if requests_vote(message));
        if is_for_another && self.is_lone_bootstrap() && (view.revision() <= 1 || !is_from_candidate()) {
            self.halt(HaltReason::Displaced { by: from });
            return false;
        }
        let replaces = matches!(body, Body::Hello(hello) if hello.replaces_directory);
        let mut checked = self.peers.record_and_check(self.ctx.now, view, speaker, replaces);
        if checked.is_ok() && incarnation::is_from_flags(speaker.founding) && self.is_freshly_restored() {
            self.peers.record_divergence(from, PeerRejection::OtherHistory);
            checked = Err(PeerRejection::OtherHistory);
        }
        if let Err(rejection) = checked {
            self.histories.forget(from);
            self.reject_peer(speaker, rejection, body, out);
            return false;
        }
        // Before the directory: `--auto-replace` would move aside data that a rolled-back cluster has never bound.
        if !self.check_history(speaker, body, out) {
            return false;
        }
        self.log.consensus.record_directory(from, speaker.directory);
        if self.store.state.as_view().binding_of(from).excludes(speaker.directory) {
            self.report_other_directory(speaker, body, out);
        }
        if is_for_another {
            // The sender learns this directory's ID from the reply.
            out.mark(Mark::MessageForOtherDirectory);
            let hello = pb::Hello { replaces_directory: self.is_joining(), ..pb::Hello::default() };
            self.ctx.send_peer(from, Body::Hello(hello), out);
        }
        !is_for_another && !self.ignores(speaker, body)
    }

    /// Returns whether a frame must be dropped because only one side has applied the entry that binds the founders.
    fn ignores(&self, speaker: &Speaker, body: &Body) -> bool {
        match body {
            // Such a peer still counts by member ID, which is safe only among directories that all do.
            Body::Raft(message) if speaker.founding == 0 => {
                let replaces = self.ctx.config.replaces_directory && self.is_joining();
                replaces || self.store.state.as_view().binds() && requests_vote(message)
            }
            // The peer may be a former member, which cannot be recognized yet.
            Body::Hello(hello) if hello.is_removed => speaker.founding != 0 && self.is_freshly_restored(),
            _ => false,
        }
    }

    /// Returns whether a removal may be believed that `by` reported without an identity, as older releases do.
    pub(super) fn trusts_removal_by(&self, by: NodeId) -> bool {
        let view = self.store.state.as_view();
        let is_alone = view.applied() > LogIndex(0) && view.members().all(|it| it.id == self.ctx.config.node_id.0);
        !is_alone && self.peers.rejection_of(by).is_none_or(|why| why != PeerRejection::OtherFounding)
    }

    /// Drops a frame from a rejected peer. Where that helps the peer's operator, replies with this member's identity or
    /// with the reason for the rejection. A reply to a rejection would loop.
    fn reject_peer(&self, speaker: &Speaker, rejection: PeerRejection, body: &Body, out: &mut Outputs) {
        let may_reply = !matches!(body, Body::Hello(_) | Body::Unknown(_));
        match rejection {
            PeerRejection::OlderVersion => {
                out.mark(Mark::OlderMember);
                // A member that replaces its directory sends nothing else, and that never in reply to a hello.
                if may_reply || matches!(body, Body::Hello(hello) if hello.replaces_directory) {
                    self.report_cluster_version(speaker.member, out);
                }
            }
            PeerRejection::OtherFounding | PeerRejection::OtherHistory => {
                out.mark(Mark::OtherFounding);
                // A peer that is not a member would not learn of it otherwise.
                if may_reply {
                    self.ctx.send_peer(speaker.member, Body::Hello(pb::Hello::default()), out);
                }
            }
            PeerRejection::LostHistory => out.mark(Mark::LostHistory),
            PeerRejection::OtherDirectory => {
                out.mark(Mark::OtherDirectory);
                self.report_other_directory(speaker, body, out);
            }
        }
    }

    /// Reports to a peer that another directory is bound to its member ID, unless `body` is itself such a report.
    fn report_other_directory(&self, speaker: &Speaker, body: &Body, out: &mut Outputs) {
        let view = self.store.state.as_view();
        if !matches!(body, Body::Unknown(_)) {
            let applied = if view.binds() { view.applied().0 } else { 0 };
            let report = pb::UnknownDirectory { directory: speaker.directory, applied };
            self.ctx.send_peer(speaker.member, Body::Unknown(report), out);
        }
    }

    /// Handles a peer's report that another directory is bound to this member. A joiner keeps asking to replace that.
    /// Any other member of that cluster halts, unless the report may be outdated.
    pub(super) fn on_other_directory_bound(&mut self, peer: &Speaker, report: pb::UnknownDirectory) {
        let (own, can_replace) = (self.ctx.speaker, report.applied > 0);
        if report.directory != own.directory || can_replace && self.is_joining() {
            return;
        }
        let is_lost = if own.founding != 0 && own.founding == peer.founding {
            let is_bound = self.store.state.as_view().directory_of(own.member) == own.directory;
            if can_replace { report.applied > self.store.applied().0 } else { !is_bound }
        } else if self.is_empty() || self.ctx.config.joins && !self.is_freshly_restored() {
            true
        } else {
            // It has data of its own, for example from a restore.
            return self.peers.record_divergence(peer.member, PeerRejection::OtherHistory);
        };
        if is_lost {
            self.halt(HaltReason::Bootstrapped { by: peer.member });
        }
    }

    /// Returns whether an earlier directory of this member may have served data that this one has not applied. The
    /// entry that binds this directory follows all of that.
    pub(super) fn may_have_served_more(&self) -> bool {
        if self.store.state.as_view().binds() {
            return !self.log.consensus.counts(self.ctx.config.node_id);
        }
        // Any other ID may be that of a cluster which was forced, and this a former member with all its data.
        let is_own = |id| incarnation::is_from_flags(id) || self.is_empty();
        self.ctx.speaker.founding == 0 && self.peers.incarnations().any(is_own) || self.is_unpublished_joiner()
    }

    /// Returns whether the log holds nothing beyond the bootstrap entries.
    pub(super) fn is_empty(&self) -> bool {
        self.log.consensus.last().0 <= self.ctx.config.members.len() as u64
    }

    /// Returns whether this member has applied nothing since its restore, and so has no incarnation ID yet. Only a
    /// restore leaves more than the bootstrap entries in term 1.
    fn is_freshly_restored(&self) -> bool {
        let applied = self.log.consensus.applied();
        applied.term == Term(1) && applied.index.0 > applied.conf_state.voters.len() as u64
    }

    fn is_joining(&self) -> bool {
        self.ctx.config.joins && self.store.applied() == LogIndex(0)
    }

    /// Returns whether this member bootstrapped alone from its flags, and never had a peer.
    fn is_lone_bootstrap(&self) -> bool {
        let view = self.store.state.as_view();
        (view.is_from_flags() || view.founding() == 0 && self.ctx.is_from_flags) && view.has_never_had_peers()
    }
}
