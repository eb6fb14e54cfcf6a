//! What clients want of a member, from the call to the answer: their calls, what they have proposed, what they read.
//!
//! A write goes through here forwards: it is proposed (`propose`), by another member if this one follows
//! (`forward_proposals`), and answered (`answer`) when it is applied.

pub(crate) mod calls;
pub(crate) mod forward;
pub(crate) mod forward_proposals;
pub(crate) mod lease_ops;
pub(crate) mod proposals;
pub(crate) mod propose;
pub(crate) mod read_index;
pub(crate) mod reads;
pub(crate) mod respond;
pub(crate) mod timeouts;

use crate::contract::{Caller, Request};
use crate::node::clients::calls::Calls;
use crate::node::clients::forward_proposals::{Forwarded, ForwardsInFlight};
use crate::node::clients::lease_ops::ForwardedLeaseOps;
use crate::node::clients::proposals::{ForwardDedup, Proposals};
use crate::node::clients::reads::Reads;
use crate::node::clients::respond::{Compacting, LeaseReply};
use crate::node::clients::timeouts::TimeoutCauses;
use crate::node::context::NodeContext;
use crate::node::store::Store;
use crate::types::CallId;

/// What clients of this member, and other members for theirs, are waiting for.
#[derive(Default)]
pub(crate) struct Clients {
    pub(crate) calls: Calls,
    pub(crate) timeout_causes: TimeoutCauses,
    pub(crate) reads: Reads,
    /// What this member wants in the log, for its clients or for itself.
    pub(crate) proposals: Proposals,
    forwards: ForwardsInFlight,
    pub(crate) dedup: ForwardDedup,
    /// What others forwarded while leadership was being handed on.
    held: Vec<Forwarded>,
    pub(crate) forwarded_lease_ops: ForwardedLeaseOps,
    /// Keepalives that are confirmed.
    lease_replies: Vec<LeaseReply>,
    /// Compactions whose records are not gone yet.
    compacting: Vec<Compacting>,
    /// Requests that seemed forbidden, and can be judged now.
    pub(crate) to_reauthorize: Vec<(CallId, Request)>,
}

impl Clients {
    /// Who made a call, as other members are to be told.
    pub(crate) fn identify(&self, store: &Store, call: CallId) -> Caller {
        let view = store.state.as_view();
        view.auth().identify(&self.calls.caller(call))
    }

    /// Forgets what nobody waits for any more and nothing has been done about.
    pub(crate) fn forget_unwanted(&mut self, ctx: &NodeContext) {
        let calls = &self.calls;
        self.reads.retain(ctx.now, |call| calls.is_pending(call));
        self.proposals.retain(|call| calls.is_pending(call));
    }
}
