//! Exponential backoff.

use std::time::Duration;

use crate::time::Instant;

/// Counts consecutive attempts.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Backoff {
    pub attempts: u32,
    last: Instant,
}

impl Backoff {
    pub fn count(&mut self, now: Instant) {
        *self = Backoff { attempts: self.attempts.saturating_add(1), last: now };
    }

    /// Returns whether the pause after the last attempt is over. It begins at `first`, and doubles up to `longest`.
    pub fn is_over(self, now: Instant, first: Duration, longest: Duration) -> bool {
        let Some(doublings) = self.attempts.checked_sub(1) else { return true };
        now.since(self.last) >= first.saturating_mul(2_u32.saturating_pow(doublings)).min(longest)
    }
}
