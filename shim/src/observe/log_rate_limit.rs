//! Log lines that may be worth one now and then, and not thousands.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use detcd_core::Instant;

/// Between two lines about one thing.
const EVERY: Duration = Duration::from_secs(1);

/// Lets one through in a second, and counts what it keeps back.
#[derive(Debug, Default)]
pub struct LogRateLimiter(Mutex<(Option<Instant>, u64)>);

impl LogRateLimiter {
    /// How many were kept back since the last line, if this one may be written.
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
