//! The metrics of a standby. Only its members, and those with `--standby-of`, have them.

use detcd_core::proto::etcdserverpb::StandbyState;
use prometheus::{Gauge, IntCounter, IntGauge, Registry};

use super::{add, counter, counters, gauge, gauges};
use crate::driver::member_status::Following;

const STATES: [&str; 5] = ["following", "lapsed", "stopped", "drained", "promoted"];

/// How far the standby is behind its source, and what it has proved.
pub struct StandbyMetrics {
    status: [IntGauge; STATES.len()],
    lag: Gauge,
    is_failing: IntGauge,
    equal_revision: IntGauge,
    differs: IntGauge,
    /// The comparisons of this member that were equal, that were different, and that could not be made.
    pub equal: IntCounter,
    pub different: IntCounter,
    pub failed: IntCounter,
    /// The snapshots that this member has fetched since its start, and the gaps that it has found in them.
    pub snapshots: IntCounter,
    pub gaps: IntCounter,
}

impl StandbyMetrics {
    pub(super) fn new(registry: &Registry) -> StandbyMetrics {
        let status = gauges(registry, "detcd_standby_status", "Whether the standby is in this state.", &["state"]);
        let lag = Gauge::new("detcd_standby_lag_seconds", "On the leader, how far the standby is behind its source.");
        let help = "Number of comparisons of HashKV with the source.";
        let comparisons = counters(registry, "detcd_standby_comparisons_total", help, &["result"]);
        StandbyMetrics {
            status: STATES.map(|state| status.with_label_values(&[state])),
            lag: add(registry, lag.expect("a valid name")),
            is_failing: gauge(registry, "detcd_standby_failing", "Whether it fails to follow or to compare."),
            equal_revision: gauge(registry, "detcd_standby_equal_revision", "The last revision with equal hashes."),
            differs: gauge(registry, "detcd_standby_differs", "Whether the last comparison has found a difference."),
            equal: comparisons.with_label_values(&["equal"]),
            different: comparisons.with_label_values(&["different"]),
            failed: comparisons.with_label_values(&["failed"]),
            snapshots: counter(registry, "detcd_standby_snapshots_total", "Number of snapshots of the source."),
            gaps: counter(registry, "detcd_standby_gaps_total", "Number of times that it has seeded again."),
        }
    }

    /// Sets the gauges. `state` is `None` after the promotion.
    pub fn set(&self, state: Option<&StandbyState>, following: Option<&Following>) {
        let current = match state {
            None => "promoted",
            Some(state) if !state.stop_reason.is_empty() => "stopped",
            Some(state) if state.is_drained => "drained",
            Some(state) if !state.lapse.is_empty() => "lapsed",
            Some(_) => "following",
        };
        STATES.iter().zip(&self.status).for_each(|(name, gauge)| gauge.set((*name == current).into()));
        self.lag.set(following.map_or(0.0, |it| it.lag_s));
        self.is_failing.set(following.is_some_and(|it| it.error.is_some()).into());
        self.equal_revision.set(state.map_or(0, |state| state.equal_revision));
        self.differs.set(state.is_some_and(|state| state.differs).into());
    }
}
