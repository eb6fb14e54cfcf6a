//! What is written down of calls, however they came: counters, and a line for those that took long.

use std::time::Duration;

use detcd_wire::{Asks, Call, Method, Report};

use super::routes::METHODS;
use crate::observe::log_rate_limit::LogRateLimiter;
use crate::observe::metrics::CallMetrics;
use crate::runtime::host::Host;

/// Writes it down.
pub struct CallStats {
    /// Whose clock counts.
    pub host: Host,
    /// The counters.
    pub counted: CallMetrics,
    /// A call that takes longer is worth a log line.
    pub slow_after: Duration,
    /// Those lines.
    pub slow: LogRateLimiter,
}

impl CallStats {
    /// A call of this method has begun.
    pub fn begun(&self, method: usize) {
        self.counted.begun(method);
    }

    /// A client says what it is.
    pub fn count_client_version(&self, call: &Call) {
        self.counted.count_client_version(call);
    }

    /// A call has ended.
    pub fn ended(&self, report: Report) {
        self.counted.ended(&report);
        let Report { method, path, code, received_bytes, sent_bytes, peer, took } = report;
        // Who waits for a lock or to be elected may have to wait for long, and so may who follows something.
        let is_short = |method: Method| method.asks == Asks::Once && METHODS[method.number].is_short();
        let (path, from) = (String::from_utf8_lossy(&path), peer.address);
        if took >= self.slow_after
            && method.is_some_and(is_short)
            && let Some(more) = self.slow.allow(self.host.now())
        {
            tracing::warn!(%path, ?took, ?code, ?from, received_bytes, sent_bytes, more, "request stats: a slow call");
        }
        tracing::trace!(%path, ?code, ?from, received_bytes, sent_bytes, "a call has ended");
    }
}
