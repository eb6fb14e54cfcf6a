//! The metrics of the member's memory.

use prometheus::{IntGauge, Registry};

use super::{gauge, gauges};

/// The memory limit, the memory in use, and its largest parts, in bytes. Cheap to clone.
#[derive(Clone)]
pub struct MemoryMetrics {
    /// The limit, or 0 if there is none.
    pub limit: IntGauge,
    /// What counts against the limit.
    pub used: IntGauge,
    /// The headroom for deleting all keys, which the alarm adds to `used`.
    pub reserved: IntGauge,
    /// The store with its history.
    pub store: IntGauge,
    /// The data of the in-memory Raft log.
    pub log: IntGauge,
    /// An estimate for watchers and their streams.
    pub watchers: IntGauge,
    /// Incomplete requests and unread responses.
    pub connections: IntGauge,
}

impl MemoryMetrics {
    pub(super) fn new(registry: &Registry) -> MemoryMetrics {
        let parts = gauges(registry, "detcd_memory_part_bytes", "Memory that a part of the member takes.", &["part"]);
        MemoryMetrics {
            limit: gauge(registry, "detcd_memory_limit_bytes", "The memory limit, or 0 if there is none."),
            used: gauge(registry, "detcd_memory_used_bytes", "Memory that counts against the limit."),
            reserved: gauge(registry, "detcd_memory_reserved_bytes", "Memory that is reserved for deleting all keys."),
            store: parts.with_label_values(&["store"]),
            log: parts.with_label_values(&["log"]),
            watchers: parts.with_label_values(&["watchers"]),
            connections: parts.with_label_values(&["connections"]),
        }
    }
}
