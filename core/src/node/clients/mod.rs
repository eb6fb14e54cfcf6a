//! Tracks client requests from arrival to response: pending calls, proposals, linearizable reads and lease operations.
//!
//! A write is queued and proposed in `propose`, or forwarded to the leader in `forward_proposals`. `respond` answers it
//! when its entry is applied.

pub(crate) mod calls;
pub(crate) mod deferred;
pub(crate) mod forward;
pub(crate) mod forward_proposals;
pub(crate) mod lease_ops;
pub(crate) mod member_changes;
pub(crate) mod proposals;
pub(crate) mod propose;
pub(crate) mod read_index;
pub(crate) mod reads;
pub(crate) mod respond;
pub(crate) mod timeouts;
pub(crate) mod waiting;

use crate::contract::Caller;
use crate::node::clients::calls::Calls;
use crate::node::clients::deferred::{Deferred, DeferredQueue};
use crate::node::clients::forward_proposals::{Forwarded, ForwardsInFlight};
use crate::node::clients::lease_ops::ForwardedLeaseOps;
use crate::node::clients::proposals::{ForwardDedup, Proposals};
use crate::node::clients::reads::Reads;
use crate::node::clients::respond::{Compacting, LeaseReply};
use crate::node::clients::timeouts::TimeoutCauses;
use crate::node::clients::waiting::WaitQueues;
use crate::node::context::NodeContext;
use crate::node::store::Store;
use crate::types::CallId;

/// All pending requests, both from this member's clients and forwarded by followers.
pub(crate) struct Clients {
    pub(crate) calls: Calls,
    pub(crate) waiting: WaitQueues,
    pub(crate) deferred: DeferredQueue,
    pub(crate) timeout_causes: TimeoutCauses,
    pub(crate) reads: Reads,
    /// Whether the ReadIndex round of a `Waiter::Quota` has completed, so that the quota is checked again in this step.
    pub(crate) is_quota_confirmed: bool,
    /// This member's unapplied proposals, both for clients and internal.
    pub(crate) proposals: Proposals,
    forwards: ForwardsInFlight,
    pub(crate) dedup: ForwardDedup,
    /// Forwarded proposals that wait for a leadership transfer or for an earlier membership change.
    held: Vec<Forwarded>,
    /// Whether the last proposal that scanned keys or kept values was a forwarded one. The leader's own then go first.
    has_own_turn: bool,
    pub(crate) forwarded_lease_ops: ForwardedLeaseOps,
    /// Keepalive responses that are ready to be sent.
    lease_replies: Vec<LeaseReply>,
    /// Physical compactions whose records are not deleted yet.
    pub(crate) compacting: Vec<Compacting>,
}

impl Clients {
    /// Creates the state of a member that has no requests yet, and whose readiness `deferred` tracks.
    pub(crate) fn new(deferred: DeferredQueue) -> Clients {
        Clients {
            calls: Calls::default(),
            waiting: WaitQueues::default(),
            deferred,
            timeout_causes: TimeoutCauses::default(),
            reads: Reads::default(),
            is_quota_confirmed: false,
            proposals: Proposals::default(),
            forwards: ForwardsInFlight::default(),
            dedup: ForwardDedup::default(),
            held: Vec::new(),
            has_own_turn: false,
            forwarded_lease_ops: ForwardedLeaseOps::default(),
            lease_replies: Vec::new(),
            compacting: Vec::new(),
        }
    }

    /// Returns the identity of a call's client, in the form that is sent to other members.
    pub(crate) fn identify(&self, store: &Store, call: CallId) -> Caller {
        let view = store.state.as_view();
        view.auth().identify(&self.calls.caller(call))
    }

    /// Returns whether a call has a token that the applied state does not know, although auth is enabled. The token may
    /// have ended while the call waited. Other members would take such a client for one without a token.
    pub(crate) fn has_unknown_token(&self, store: &Store, call: CallId) -> bool {
        store.state.as_view().auth().is_enabled() && matches!(self.identify(store, call), Caller::Token(_))
    }

    /// Drops what is still queued for calls that are no longer pending.
    pub(crate) fn forget_unwanted(&mut self, ctx: &NodeContext) {
        let calls = &self.calls;
        self.reads.retain(ctx.now, |call| calls.is_pending(call));
        self.proposals.retain(|call| calls.is_pending(call));
        self.waiting.retain_pending(calls);
        self.deferred.retain(|deferred| !matches!(deferred, Deferred::Call(call, _) if !calls.is_pending(*call)));
    }
}
