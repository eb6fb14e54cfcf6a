//! Measures, on the leader, how far each follower lags and how long it takes to acknowledge an entry.
//!
//! One entry at a time is timed for each follower, so the cost does not depend on the load.

use std::time::Duration;

use detcd_core::digest::Digest;
use detcd_core::types::{LogIndex, NodeId, Term};
use detcd_core::{Instant, Role};
use prometheus::{Histogram, IntGauge};

use crate::logging::{limited, name_of};
use crate::metrics::FollowerMetrics;
use crate::os::environment::Step;

/// The observer of the followers.
pub(super) struct FollowerObserver {
    metrics: FollowerMetrics,
    slow_after: Duration,
    /// The term and the members for which `followers` was made, if this member leads.
    leadership: Option<(Term, Digest)>,
    followers: Vec<Follower>,
    /// The last index after the previous step.
    last: LogIndex,
}

struct Follower {
    id: NodeId,
    lag: IntGauge,
    acks: Histogram,
    /// What it is assumed to have until its first acknowledgement in this term.
    assumed: LogIndex,
    /// The entry that is being timed, and when it was appended.
    timed: Option<(LogIndex, Instant)>,
}

impl FollowerObserver {
    /// Creates an observer that logs acknowledgements which take longer than `slow_after`.
    pub(super) fn new(metrics: FollowerMetrics, slow_after: Duration) -> FollowerObserver {
        FollowerObserver { metrics, slow_after, leadership: None, followers: Vec::new(), last: LogIndex(0) }
    }

    pub(super) fn observe(&mut self, step: &Step<'_>) {
        let status = step.status;
        let leadership = (status.role == Role::Leader).then_some((status.term, status.members));
        if std::mem::replace(&mut self.leadership, leadership) != leadership {
            self.list_followers(step);
        }
        let has_appended = std::mem::replace(&mut self.last, status.last) < status.last;
        for follower in &mut self.followers {
            let is_acknowledged =
                |(index, _): &mut (LogIndex, Instant)| step.node.match_index(follower.id) >= Some(*index);
            if let Some((_, appended_at)) = follower.timed.take_if(is_acknowledged) {
                let took = step.began.since(appended_at);
                follower.acks.observe(took.as_secs_f64());
                if took > self.slow_after {
                    follower.log_slow(took, step);
                }
            }
            if has_appended && follower.timed.is_none() {
                follower.timed = Some((status.last, step.began));
            }
        }
    }

    /// Drops the measurements in progress, because the leader itself has stalled.
    pub(super) fn discard_timings(&mut self) {
        self.followers.iter_mut().for_each(|follower| follower.timed = None);
    }

    /// Updates the gauges.
    pub(super) fn sample(&self, step: &Step<'_>) {
        for follower in &self.followers {
            follower.lag.set(follower.lag_entries(step).cast_signed());
        }
    }

    fn list_followers(&mut self, step: &Step<'_>) {
        self.metrics.forget_lag();
        self.followers.clear();
        if self.leadership.is_none() {
            return;
        }
        for id in step.view.members().map(|member| NodeId(member.id)).filter(|id| *id != step.status.member) {
            let (lag, acks) = self.metrics.of(id);
            self.followers.push(Follower { id, lag, acks, assumed: self.last, timed: None });
        }
    }
}

impl Follower {
    fn lag_entries(&self, step: &Step<'_>) -> u64 {
        let matched = step.node.match_index(self.id).filter(|index| *index != LogIndex(0));
        step.status.last.0.saturating_sub(matched.unwrap_or(self.assumed).0)
    }

    fn log_slow(&self, took: Duration, step: &Step<'_>) {
        limited!(
            4,
            warn,
            "remote-peer-id" = %self.id,
            "remote-peer-name" = name_of(step.view, self.id),
            ?took,
            "lag-entries" = self.lag_entries(step),
            "next-step" = "unless the follower was down, check its fsyncs and CPU, and the round-trip time to it",
            "slow acknowledgement from a follower"
        );
    }
}
