//! The search for the highest rate that a cluster sustains.

/// The search gives up once a rate this low has failed.
const RATE_MIN: u32 = 50;

/// Doubles the rate until it fails, and then bisects to within a tenth.
#[derive(Default)]
pub struct Search {
    /// The highest rate that was sustained, or 0.
    pub sustained: u32,
    /// The lowest rate that was not.
    pub failed: Option<u32>,
}

impl Search {
    /// Records the outcome of a trial at `rate`, and returns the next rate to try.
    pub fn record(&mut self, rate: u32, is_sustained: bool) -> Option<u32> {
        if is_sustained {
            self.sustained = rate;
        } else {
            self.failed = Some(rate);
        }
        let Some(failed) = self.failed else { return rate.checked_mul(2) };
        (failed > RATE_MIN && failed - self.sustained > self.sustained / 10).then(|| failed.midpoint(self.sustained))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_ends_within_a_tenth_below_the_capacity() {
        for capacity in [0, 70, 999, 1_000, 13_000] {
            let mut search = Search::default();
            let trials = std::iter::successors(Some(1_000), |rate| search.record(*rate, *rate <= capacity)).count();
            assert!(trials <= 10, "{trials} trials for {capacity}");
            assert!((capacity * 9 / 10..=capacity).contains(&search.sustained), "{} of {capacity}", search.sustained);
        }
    }
}
