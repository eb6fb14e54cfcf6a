//! Repeats failed requests to S3. `object_store` would do so silently, and with the first attempt's credentials.

use std::io::{IsTerminal as _, Write as _};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use detcd_core::Instant;

use super::failure::{Failure, Kind};
use crate::logging::progress::SCRIPT_INTERVAL;
use crate::os::host::Host;

/// How long to try a store that has never answered. Its endpoint is probably wrong.
const FIRST_CONTACT_TIMEOUT: Duration = Duration::from_secs(2);
const BACKOFF_MIN: Duration = Duration::from_millis(200);
const BACKOFF_MAX: Duration = Duration::from_secs(20);
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// The retry policy that all requests to a store share.
pub(super) struct Retry {
    host: Host,
    timeout: Duration,
    can_renew_credentials: bool,
    has_succeeded: AtomicBool,
    reported_at: Mutex<Option<Instant>>,
}

impl Retry {
    pub fn new(host: &Host, timeout: Duration, can_renew_credentials: bool) -> Retry {
        Retry {
            host: host.clone(),
            timeout,
            can_renew_credentials,
            has_succeeded: false.into(),
            reported_at: None.into(),
        }
    }

    /// Repeats `attempt` with exponential backoff and jitter. `action` follows "cannot" in messages.
    pub async fn run<T, F>(&self, action: &str, attempt: impl Fn() -> F) -> Result<T, String>
    where
        F: Future<Output = object_store::Result<T>>,
    {
        let began = self.host.now();
        let mut backoff = BACKOFF_MIN;
        loop {
            let failure = match attempt().await {
                Ok(value) => {
                    self.has_succeeded.store(true, Relaxed);
                    return Ok(value);
                }
                Err(error) => Failure::from(&error),
            };
            let error = format!("cannot {action}: {failure}");
            let left = self.timeout_for(failure.kind).saturating_sub(self.host.now().since(began));
            if left.is_zero() {
                return Err(error);
            } else if left > FIRST_CONTACT_TIMEOUT {
                self.report(&error, left);
            }
            let percent = 50 + (self.host.seed().unwrap_or(0) % 50) as u32;
            self.host.sleep(left.min(backoff * percent / 100)).await;
            backoff = BACKOFF_MAX.min(backoff * 2);
        }
    }

    fn timeout_for(&self, kind: Kind) -> Duration {
        match kind {
            Kind::Permanent | Kind::Offline => Duration::ZERO,
            Kind::Expired if !self.can_renew_credentials => Duration::ZERO,
            Kind::Unreachable | Kind::Expired if !self.has_succeeded.load(Relaxed) => {
                self.timeout.min(FIRST_CONTACT_TIMEOUT)
            }
            _ => self.timeout,
        }
    }

    fn report(&self, error: &str, left: Duration) {
        let mut reported_at = self.reported_at.lock().unwrap_or_else(PoisonError::into_inner);
        if reported_at.is_some_and(|at| self.host.now().since(at) < REPORT_INTERVAL) {
            return;
        }
        *reported_at = Some(self.host.now());
        // A member with `--restore-from` has a log, and a subcommand has none.
        if tracing::enabled!(tracing::Level::ERROR) {
            tracing::warn!(error, "seconds-left" = left.as_secs(), "waiting for the archive");
        } else if std::io::stderr().is_terminal() || self.timeout - left >= SCRIPT_INTERVAL {
            let _ = writeln!(std::io::stderr(), "waiting for the archive, up to {} s: {error}", left.as_secs());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn attempts(retry: &Retry, kind: Kind) -> usize {
        let count = std::cell::Cell::new(0);
        let fail = || async {
            count.set(count.get() + 1);
            let source = Box::new(Failure { kind, text: "why".into() });
            Err::<(), _>(object_store::Error::Generic { store: "S3", source })
        };
        assert_eq!(retry.run("get", fail).await, Err("cannot get: why".into()));
        count.get()
    }

    #[tokio::test]
    async fn only_a_store_that_has_answered_is_awaited_for_minutes() {
        let retry = Retry::new(&Host::start(), Duration::from_mins(5), true);
        let kinds = [Kind::Busy, Kind::Unreachable, Kind::Expired, Kind::Permanent];
        assert_eq!(kinds.map(|kind| retry.timeout_for(kind).as_secs()), [300, 2, 2, 0]);
        retry.run("get", || async { Ok(()) }).await.unwrap();
        assert_eq!(kinds.map(|kind| retry.timeout_for(kind).as_secs()), [300, 300, 300, 0]);
    }

    #[tokio::test]
    async fn retries_back_off_and_end_with_the_timeout() {
        let host = Host::start();
        assert_eq!(attempts(&Retry::new(&host, Duration::ZERO, true), Kind::Busy).await, 1);
        assert!((2..=5).contains(&attempts(&Retry::new(&host, Duration::from_secs(1), true), Kind::Busy).await));
    }
}
