//! A member's part in an upgrade: holding the cluster version, finalizing it, and halting if the binary is too old.
//!
//! A hold is not replicated state, because the release that an operator may go back to could not read it. Every frame
//! carries it instead, beside the supported version, so the leader cannot learn one without the other.

use crate::contract::{ReadRequest, Status};
use crate::effect::Outputs;
use crate::node::member::Member;
use crate::node::store::apply::check_version;
use crate::peer::{Body, Hold};
use crate::proto::detcdpeer as pb;
use crate::time::Instant;
use crate::types::{CallId, NodeId};

/// The number of election timeouts within which a new or fully upgraded cluster agrees on its version.
const AGREED_WITHIN_ELECTION_TIMEOUTS: u32 = 3;

impl Member {
    /// Returns how long a request that arrives now waits for the cluster version to rise.
    pub(super) fn version_agreed_by(&self) -> Instant {
        self.ctx.now + self.ctx.config.election_timeout * AGREED_WITHIN_ELECTION_TIMEOUTS
    }

    /// Returns whether this member, or one that it has heard from, keeps the cluster below this member's version.
    pub(super) fn is_version_held(&self) -> bool {
        let view = self.store.state.as_view();
        let peers = view.members().filter_map(|member| self.peers.last_identity(NodeId(member.id)));
        view.version() < self.ctx.config.version && peers.chain([&self.ctx.speaker]).any(|it| it.hold != Hold::None)
    }

    /// Asks the leader to raise the held cluster version. `call` is answered when this member has applied that.
    pub(super) fn finalize_upgrade(&mut self, call: CallId) {
        self.finalizing.push((call, self.version_agreed_by()));
    }

    /// Answers the requests to finalize that have succeeded or timed out, and updates the hold in outgoing frames.
    pub(super) fn advance_upgrade(&mut self, out: &mut Outputs) {
        let Member { ctx, clients, log, store, finalizing, peers, .. } = self;
        let is_current = store.state.as_view().version() >= ctx.config.version;
        // Followers hear only the leader, so it repeats their holds.
        let holds = |id| peers.last_identity(NodeId(id)).is_some_and(|peer| peer.hold == Hold::Held);
        let repeats =
            !is_current && log.consensus.is_leader() && store.state.as_view().members().any(|it| holds(it.id));
        finalizing.retain(|(call, _)| clients.calls.is_pending(*call));
        for (call, _) in finalizing.extract_if(.., |(_, until)| is_current || *until <= ctx.now) {
            if is_current {
                clients.read_now(ctx, log, store, call, ReadRequest::Downgrade, out);
            } else {
                clients.reply(call, Err(Status::NotFinalized), out);
            }
        }
        let hold = if !finalizing.is_empty() {
            Hold::Finalizing
        } else if repeats || ctx.config.holds_version && !ctx.is_founding && !is_current {
            Hold::Held
        } else {
            Hold::None
        };
        if std::mem::replace(&mut ctx.speaker.hold, hold) != hold {
            log.consensus.set_identity(ctx.speaker);
        }
    }

    /// Sends the cluster version to a member that does not support it. A removed member is left to learn that instead.
    pub(super) fn report_cluster_version(&self, to: NodeId, out: &mut Outputs) {
        let view = self.store.state.as_view();
        if view.members().any(|member| member.id == to.0) {
            let hello = pb::Hello { cluster_version: view.version(), ..pb::Hello::default() };
            self.ctx.send_peer(to, Body::Hello(hello), out);
        }
    }

    /// Halts the member if it does not support `cluster_version`.
    pub(super) fn halt_if_too_old(&mut self, cluster_version: u64) {
        if let Err(reason) = check_version(cluster_version, self.ctx.config.version) {
            self.halt(reason);
        }
    }
}
