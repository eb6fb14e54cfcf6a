//! Prometheus metrics for the requests that wait for their turn under overload.

use std::sync::{Mutex, PoisonError};

use prometheus::{Counter, GaugeVec, IntCounter, Opts, Registry};

use super::{add, counter};
use crate::driver::calls::Calls;

/// The number of clients that have a series.
const CLIENTS_MAX: usize = 10;

/// The metrics of slowed clients, which are updated on each scrape.
pub(super) struct SlowedMetrics {
    requests: IntCounter,
    refused: IntCounter,
    waited: Counter,
    /// The lock keeps concurrent scrapes from adding the same increase twice.
    by_client: Mutex<GaugeVec>,
}

impl SlowedMetrics {
    pub fn new(registry: &Registry) -> SlowedMetrics {
        let waited =
            Counter::new("detcd_server_slowed_wait_seconds_total", "Time that requests waited for their turn.");
        let by_client = Opts::new("detcd_server_slowed_client_wait_seconds", "The same for the most affected clients.");
        SlowedMetrics {
            requests: counter(
                registry,
                "detcd_server_slowed_requests_total",
                "Requests that were not admitted at once.",
            ),
            refused: counter(registry, "detcd_server_slowed_rejected_total", "Those of them that were rejected."),
            waited: add(registry, waited.expect("a valid name")),
            by_client: Mutex::new(add(registry, GaugeVec::new(by_client, &["client"]).expect("a valid name"))),
        }
    }

    pub fn update(&self, calls: &Calls) {
        let by_client = self.by_client.lock().unwrap_or_else(PoisonError::into_inner);
        let (slowed, total) = (&calls.published().slowed, calls.published().slowed.total());
        self.requests.inc_by(total.requests - self.requests.get());
        self.refused.inc_by(total.refused - self.refused.get());
        self.waited.inc_by((total.waited.as_secs_f64() - self.waited.get()).max(0.0));
        by_client.reset();
        let others = by_client.with_label_values(&[""]);
        for (rank, client) in slowed.clients(usize::MAX, calls.host().now()).into_iter().enumerate() {
            if rank < CLIENTS_MAX {
                by_client.with_label_values(&[client.address]).add(client.waited_s);
            } else {
                others.add(client.waited_s);
            }
        }
    }
}
