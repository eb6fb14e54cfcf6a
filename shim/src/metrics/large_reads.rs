//! Prometheus metrics for the reads that are planned or encoded in slices.

use prometheus::{Counter, IntCounter, IntGauge, Registry};

use super::{Metrics, add, counter, gauge};

/// The metrics of large reads.
pub struct LargeReadMetrics {
    /// The reads in progress.
    pub running: IntGauge,
    /// The memory that they have reserved.
    pub held_bytes: IntGauge,
    /// The reads that exceeded a limit.
    pub refused: IntCounter,
    /// The CPU time of planning and encoding.
    pub busy_seconds: Counter,
}

impl LargeReadMetrics {
    /// Creates and registers the metrics.
    pub fn new(registry: &Registry) -> LargeReadMetrics {
        let busy = Counter::new("detcd_server_large_reads_cpu_seconds_total", "CPU time of large reads.");
        LargeReadMetrics {
            running: gauge(registry, "detcd_server_large_reads", "Number of large reads in progress."),
            held_bytes: gauge(registry, "detcd_server_large_reads_bytes", "Memory that large reads have reserved."),
            refused: counter(registry, "detcd_server_large_reads_rejected_total", "Large reads beyond the limits."),
            busy_seconds: add(registry, busy.expect("a valid name")),
        }
    }
}

impl Metrics {
    /// Registers the metrics of large reads.
    pub fn large_reads(&self) -> LargeReadMetrics {
        LargeReadMetrics::new(&self.registry)
    }
}
