//! Rate-limits log lines that could otherwise repeat thousands of times.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use detcd_core::Instant;

/// Between two lines about one thing.
const EVERY: Duration = Duration::from_secs(1);

/// Allows one log line per second, and counts the suppressed ones.
#[derive(Debug, Default)]
pub struct LogRateLimiter(Mutex<(Option<Instant>, u64)>);

impl LogRateLimiter {
    /// Returns `None` if this line must be suppressed. Otherwise returns the number of lines suppressed since the last
    /// one.
    pub fn allow(&self, now: Instant) -> Option<u64> {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if state.0.is_some_and(|last| now.since(last) < EVERY) {
            state.1 += 1;
            return None;
        }
        Some(std::mem::replace(&mut *state, (Some(now), 0)).1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_line_in_a_second_tells_how_many_were_kept_back() {
        let (limiter, second) = (LogRateLimiter::default(), 1_000_000_000);
        let allow = |nanos| limiter.allow(Instant::from_nanos(nanos));
        assert_eq!([allow(0), allow(1), allow(second - 1), allow(second)], [Some(0), None, None, Some(2)]);
        assert_eq!([allow(second + 1), allow(5 * second)], [None, Some(1)]);
    }
}
