//! Rate-limits log lines that could otherwise repeat thousands of times.

use std::collections::BTreeMap;
use std::sync::{LazyLock, Mutex, PoisonError};
use std::time::Duration;

use detcd_core::Instant;

use super::host::Host;

/// The window of the rate limit.
const EVERY: Duration = Duration::from_secs(1);

/// Allows a number of log lines per second, by default one, and counts the suppressed ones.
#[derive(Debug)]
pub struct LogRateLimiter {
    lines_max: u32,
    window: Mutex<Window>,
}

/// A simulated process's own copies of the limiters. Those are static, so members would share them across runs.
#[derive(Debug, Default)]
pub struct LogRateLimits(Mutex<BTreeMap<usize, LogRateLimiter>>);

impl LogRateLimits {
    fn allow(&self, limiter: &LogRateLimiter, now: Instant) -> Option<u64> {
        let mut copies = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        copies.entry(std::ptr::from_ref(limiter).addr()).or_insert(LogRateLimiter::new(limiter.lines_max)).allow(now)
    }
}

/// The current second.
#[derive(Debug)]
struct Window {
    began: Option<Instant>,
    lines: u32,
    suppressed: u64,
}

impl Default for LogRateLimiter {
    fn default() -> LogRateLimiter {
        LogRateLimiter::new(1)
    }
}

impl LogRateLimiter {
    /// Creates a limiter that allows `lines_max` lines per second.
    pub const fn new(lines_max: u32) -> LogRateLimiter {
        LogRateLimiter { lines_max, window: Mutex::new(Window { began: None, lines: 0, suppressed: 0 }) }
    }

    /// Returns `None` if this line must be suppressed. Otherwise returns the number of lines suppressed since the last
    /// one.
    pub fn allow(&self, now: Instant) -> Option<u64> {
        let mut window = self.window.lock().unwrap_or_else(PoisonError::into_inner);
        if window.began.is_none_or(|began| now.since(began) >= EVERY) {
            (window.began, window.lines) = (Some(now), 0);
        }
        if window.lines >= self.lines_max {
            window.suppressed += 1;
            return None;
        }
        window.lines += 1;
        Some(std::mem::take(&mut window.suppressed))
    }

    /// Calls `log` unless the line must be suppressed, with the number of suppressed lines if there are any.
    pub fn log(&self, log: impl FnOnce(Option<u64>)) {
        static CLOCK: LazyLock<Host> = LazyLock::new(Host::start);
        let allowed = match crate::os::environment::current() {
            Some(simulated) => simulated.log_rate_limits().map_or(Some(0), |own| own.allow(self, simulated.now())),
            None => self.allow(CLOCK.now()),
        };
        if let Some(suppressed) = allowed {
            log(Some(suppressed).filter(|lines| *lines > 0));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_line_per_second_is_logged_with_the_number_suppressed() {
        let (limiter, second) = (LogRateLimiter::default(), 1_000_000_000);
        let allow = |nanos| limiter.allow(Instant::from_nanos(nanos));
        assert_eq!([allow(0), allow(1), allow(second - 1), allow(second)], [Some(0), None, None, Some(2)]);
        assert_eq!([allow(second + 1), allow(5 * second)], [None, Some(1)]);
    }

    #[test]
    fn a_burst_within_the_limit_is_logged_whole() {
        let limiter = LogRateLimiter::new(2);
        let allowed = [0, 1, 2, 3, 1_000, 1_001].map(|ms| limiter.allow(Instant::from_millis(ms)));
        assert_eq!(allowed, [Some(0), Some(0), None, None, Some(2), Some(0)]);
    }
}
