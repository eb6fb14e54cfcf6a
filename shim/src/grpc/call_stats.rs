//! Records metrics for every gRPC and JSON gateway call.

use std::time::Duration;

use detcd_wire::{Call, Report};

use super::routes::METHODS;
use crate::logging::limited;
use crate::metrics::{CallMetrics, RequestMetrics};
use crate::os::host::Host;
use crate::os::socket::origin;

/// The metrics of calls, and the thresholds from which `request_log` logs a call.
pub struct CallStats {
    /// The clock.
    pub host: Host,
    /// The metrics by gRPC method.
    pub counted: CallMetrics,
    /// The metrics by type of request.
    pub requests: RequestMetrics,
    /// Unary requests that take longer are logged.
    pub slow_after: Duration,
    /// Reads that take longer are logged as slow applies, as in etcd.
    pub slow_read_after: Duration,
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

    /// Counts a gateway request. As in etcd, its API version is unknown.
    pub fn count_gateway_request(&self, asks: detcd_wire::RequestCount) {
        self.counted.count_version(b"unknown", asks);
    }

    /// Records a finished RPC. Logs a slow login, which is not a single request to the node.
    pub fn ended(&self, report: Report) {
        self.counted.ended(&report);
        let Report { method, code, received_bytes, sent_bytes, peer, took, .. } = report;
        let Some(path) = method.map(|method| METHODS[method.number].path) else { return };
        if took > self.slow_after && path == "/etcdserverpb.Auth/Authenticate" {
            limited!(
                1,
                warn,
                reason = "slow login; the password check takes the time that --bcrypt-cost sets",
                "time spent" = ?took,
                remote = origin(peer.address),
                "response type" = path,
                "request stats"
            );
        }
        tracing::trace!(
            path,
            code = code.name(),
            remote = origin(peer.address),
            received_bytes,
            sent_bytes,
            "call ended"
        );
    }
}
