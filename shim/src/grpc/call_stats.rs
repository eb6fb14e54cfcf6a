//! Records metrics for every gRPC and JSON gateway call, and logs slow ones.

use std::time::Duration;

use detcd_wire::{Asks, Call, Method, Report};

use super::routes::METHODS;
use crate::observe::log_rate_limit::LogRateLimiter;
use crate::observe::metrics::CallMetrics;
use crate::runtime::host::Host;

/// Updates the RPC metrics and logs slow requests.
pub struct CallStats {
    /// The clock.
    pub host: Host,
    /// The RPC metrics.
    pub counted: CallMetrics,
    /// Unary requests that take at least this long are logged.
    pub slow_after: Duration,
    /// Rate-limits the log lines about slow requests.
    pub slow: LogRateLimiter,
}

impl CallStats {
    /// Counts the start of an RPC. `method` is its index in the method table.
    pub fn begun(&self, method: usize) {
        self.counted.begun(method);
    }

    /// Counts a request under the API version that the client reports.
    pub fn count_client_version(&self, call: &Call) {
        self.counted.count_client_version(call);
    }

    /// Records a finished RPC, and logs it if it was slow.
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
