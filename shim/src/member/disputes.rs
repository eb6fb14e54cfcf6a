//! Raises the alarm of a [`Dispute`] after a meeting that calls for it, and lifts it once its holder is removed or has
//! joined.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use detcd_core::Role;
use detcd_core::api::Caller;
use detcd_core::dispute::{Dispute, disputes, is_disputed};
use detcd_core::proto::etcdserverpb::alarm_request::AlarmAction;
use detcd_core::start::{Meeting, Report, meet};
use detcd_core::types::NodeId;

use crate::driver::calls::Calls;
use crate::driver::health;
use crate::peers::MemberList;

/// The pause before a failed request is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Runs until the member stops.
pub(super) async fn run(calls: Arc<Calls>) {
    let meetings = &calls.published().meetings;
    let mut status = calls.published().status();
    let mut holders = BTreeMap::new();
    while status.borrow_and_update().phase.takes_part() {
        holders.extend(meetings.take_holders());
        for (holder, report) in std::mem::take(&mut holders) {
            if !raise(&calls, holder, &report).await {
                holders.insert(holder, report);
            }
        }
        let view = calls.view();
        let is_disputed = is_disputed(&view);
        let settled = Vec::from_iter(disputes(&view).into_iter().filter(|it| it.holder(&view).is_none()));
        drop(view);
        for dispute in settled.iter().filter(|_| calls.status().role == Role::Leader) {
            drop(calls.call(Caller::Member, dispute.request(AlarmAction::Deactivate)).await);
        }
        // A removal changes the status.
        tokio::select! {
            biased;
            () = meetings.holder_met() => {}
            _ = status.changed() => {}
            () = calls.host().sleep(RETRY_PAUSE), if is_disputed || !holders.is_empty() => {}
        }
    }
}

/// Raises the alarm for `holder`, which has sent `other`, if the committed state still calls for it. This member may
/// have judged the meeting before it had applied that member's join. Returns whether that is done.
async fn raise(calls: &Calls, holder: NodeId, other: &Report) -> bool {
    let dispute = Dispute::with(holder);
    if disputes(&calls.view()).contains(&dispute) {
        return true;
    }
    if health::read(calls, false).await.is_err() {
        return false;
    }
    let own = MemberList::of(calls.published(), calls.host()).map(|list| list.report());
    own.is_some_and(|own| meet(&own, other) != Some(Meeting::Disputed(holder)))
        || calls.call(Caller::Member, dispute.request(AlarmAction::Activate)).await.is_ok()
}
