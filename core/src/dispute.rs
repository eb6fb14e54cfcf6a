//! The alarm of a cluster that was founded although one of its initial members holds writes ([`crate::start::meet`]).
//!
//! Only the operator knows which history is right, so the cluster takes no write and answers no linearizable read. An
//! alarm is replicated, and therefore outlasts restarts and the holder's absence. It has the type CORRUPT, under which
//! every release rejects writes, and a member ID that does not exist. It is lifted once the holder is removed, or
//! has joined without its data. That bumps the revision, so that clients of the dropped history list again.

use crate::contract::Request;
use crate::proto::etcdserverpb::alarm_request::AlarmAction;
use crate::proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType};
use crate::state_machine::StoreView;
use crate::state_machine::alarm::{DISPUTE_MARK, HOLDER_BITS, is_dispute};
use crate::types::NodeId;

/// The alarm for one holder of another history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dispute(u64);

impl Dispute {
    /// Returns the alarm for the member `holder`.
    pub fn with(holder: NodeId) -> Dispute {
        Dispute(DISPUTE_MARK << HOLDER_BITS | holder.0 & ((1 << HOLDER_BITS) - 1))
    }

    /// Returns the dispute that an alarm is, if it is one.
    pub fn of(alarm: &AlarmMember) -> Option<Dispute> {
        is_dispute(alarm.alarm, alarm.member_id).then_some(Dispute(alarm.member_id))
    }

    /// Returns the holder, unless it has been removed or has joined.
    pub fn holder(self, view: &StoreView) -> Option<NodeId> {
        let absent = view.members().filter(|member| member.client_ur_ls.is_empty());
        absent.map(|member| NodeId(member.id)).find(|id| Dispute::with(*id) == self)
    }

    /// Returns the request that raises or lifts the alarm.
    pub fn request(self, action: AlarmAction) -> Request {
        Request::Alarm(AlarmRequest { action: action.into(), member_id: self.0, alarm: AlarmType::Corrupt.into() })
    }
}

/// Returns the active disputes.
pub fn disputes(view: &StoreView) -> Vec<Dispute> {
    if view.is_corrupt() { view.alarms().iter().filter_map(Dispute::of).collect() } else { Vec::new() }
}

/// Returns whether a dispute is active.
pub fn is_disputed(view: &StoreView) -> bool {
    !disputes(view).is_empty()
}
