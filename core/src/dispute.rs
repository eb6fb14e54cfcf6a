//! The alarm of a cluster that was founded although one of its initial members holds writes ([`crate::start::meet`]).
//!
//! Only the operator knows which history is right, so the cluster takes no write and answers no linearizable read. An
//! alarm is replicated, and therefore outlasts restarts and the holder's absence. It has the type CORRUPT, under which
//! every release rejects writes, and a member ID that does not exist. It is lifted once the holder is removed.

use crate::contract::Request;
use crate::proto::etcdserverpb::alarm_request::AlarmAction;
use crate::proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType};
use crate::state_machine::StoreView;
use crate::types::NodeId;

/// "2h" in ASCII, above the low bits of the holder's ID.
const MARK: u64 = 0x3268;
const HOLDER_BITS: u32 = 48;

/// The alarm for one holder of another history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dispute(u64);

impl Dispute {
    /// Returns the alarm for the member `holder`.
    pub fn with(holder: NodeId) -> Dispute {
        Dispute(MARK << HOLDER_BITS | holder.0 & ((1 << HOLDER_BITS) - 1))
    }

    /// Returns the dispute that an alarm is, if it is one.
    pub fn of(alarm: &AlarmMember) -> Option<Dispute> {
        let is_dispute = alarm.alarm() == AlarmType::Corrupt && alarm.member_id >> HOLDER_BITS == MARK;
        is_dispute.then_some(Dispute(alarm.member_id))
    }

    /// Returns the holder, unless it has been removed.
    pub fn holder(self, view: &StoreView) -> Option<NodeId> {
        view.members().map(|member| NodeId(member.id)).find(|id| Dispute::with(*id) == self)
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
