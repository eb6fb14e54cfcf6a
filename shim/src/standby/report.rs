//! Keeps the metrics, the status and the log of a standby's member up to date.

use std::sync::PoisonError;
use std::time::Duration;

use detcd_core::Role;
use detcd_core::proto::etcdserverpb::StandbyChange;
use detcd_core::standby::{can_heal, trouble};

use super::{EXPOSES_SOURCE, propose};
use crate::driver::calls::Calls;
use crate::driver::member_status::Following;
use crate::logging::Repeated;
use crate::metrics::StandbyMetrics;

const INTERVAL: Duration = Duration::from_millis(500);
/// With this lag, a standby counts as not following.
pub(super) const LAPSE_LAG: Duration = Duration::from_secs(5);

/// Reports on a member that lacks `--standby-of`, if its cluster is a standby. Nothing is followed while it leads.
pub(crate) async fn without_source(calls: &Calls, metrics: impl FnOnce() -> StandbyMetrics) {
    while calls.view().applied().0 == 0 {
        calls.host().sleep(INTERVAL).await;
    }
    if calls.view().standby().is_none() {
        return;
    }
    let mut leads_since = None;
    let following = || {
        let now = calls.host().now();
        leads_since = (calls.status().role == Role::Leader).then(|| leads_since.unwrap_or(now));
        let error = Some("its leader runs without --standby-of, and follows nothing".into());
        leads_since.map(|since| Following { lag_s: (now - since).max(LAPSE_LAG).as_secs_f64(), error })
    };
    until_promoted(calls, &metrics(), following).await;
}

/// Returns once the cluster is known not to be a standby. `following` is `None` unless the member leads.
pub(super) async fn until_promoted(
    calls: &Calls,
    metrics: &StandbyMetrics,
    mut following: impl FnMut() -> Option<Following>,
) {
    let mut warning = Repeated::default();
    loop {
        let view = calls.view();
        let state = view.standby().cloned();
        let has_state = view.applied().0 > 0;
        let is_promoted = state.is_none() && view.takes_over();
        let trouble = trouble(&view);
        let records_lapses = can_heal(&view);
        drop(view);
        let following = state.as_ref().and(following());
        if state.is_some() || is_promoted {
            metrics.set(state.as_ref(), following.as_ref());
        }
        let error = following.as_ref().and_then(|it| it.error.clone());
        let lapse = following.as_ref().filter(|_| records_lapses).map(lapse_of);
        *calls.published().following.lock().unwrap_or_else(PoisonError::into_inner) = following;
        let error = match &state {
            None if has_state => return,
            Some(_) if calls.awaits_auth() => Some(EXPOSES_SOURCE.into()),
            // The source is being stopped.
            Some(state) if state.is_drained => None,
            _ => trouble.or(error),
        };
        if let Some(error) = warning.due(error, calls.host().now()) {
            tracing::warn!(error, "the standby does not follow or match its source");
        }
        if let Some((state, lapse)) = state.zip(lapse)
            && state.lapse != lapse
            && !state.is_drained
            && state.stop_reason.is_empty()
        {
            // If this is lost, the next round repeats it.
            let _ = propose(calls, StandbyChange::Lapse(lapse)).await;
        }
        calls.host().sleep(INTERVAL).await;
    }
}

/// Returns what the leader tells the other members, so that their probes and their archive's status show it, too.
fn lapse_of(following: &Following) -> String {
    let reason = || following.error.clone().unwrap_or_else(|| "it lags".into());
    if following.lag_s >= LAPSE_LAG.as_secs_f64() { reason() } else { String::new() }
}
