//! Bounds on the time that passes on a member's clock during a span of virtual time.

use super::CheckConfig;
use crate::history::Nanos;

/// Covers the rounding of clocks and of the bounds.
const ROUNDING: Nanos = 10_000;

/// The drift and the jumps that the clocks of a run can have.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clocks {
    skew_ppm: u64,
    /// How much the slowest clock lags. At most `skew_ppm`.
    lag_ppm: u64,
    steps: Nanos,
}

impl Clocks {
    pub fn of(config: &CheckConfig) -> Clocks {
        let skew_ppm = config.clock_skew_ppm_max;
        Clocks { skew_ppm, lag_ppm: config.simulation.clock_lag_ppm_max.unwrap_or(skew_ppm), steps: config.clock_steps }
    }

    /// Returns the least that a member can measure while `elapsed` passes.
    pub fn at_least(self, elapsed: Nanos) -> Nanos {
        elapsed.saturating_sub(drift(elapsed, self.lag_ppm))
    }

    /// Returns the most that a member can measure while `elapsed` passes.
    pub fn at_most(self, elapsed: Nanos) -> Nanos {
        elapsed + drift(elapsed, self.skew_ppm) + self.steps
    }
}

fn drift(elapsed: Nanos, ppm: u64) -> Nanos {
    elapsed / 1_000 * ppm / 1_000 + ROUNDING
}
