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
    /// 1 while this learner is short of memory, and does not replicate.
    pub is_learner_short: IntGauge,
    /// The store with its history.
    pub store: IntGauge,
    /// The data of the in-memory Raft log.
    pub log: IntGauge,
    /// An estimate for watchers and their streams.
    pub watchers: IntGauge,
    /// An estimate for the leases.
    pub leases: IntGauge,
    /// An estimate for the client connections, with their incomplete requests and unread responses.
    pub connections: IntGauge,
    /// The number of client connections.
    pub connection_count: IntGauge,
}

impl MemoryMetrics {
    pub(super) fn new(registry: &Registry) -> MemoryMetrics {
        let parts = gauges(registry, "detcd_memory_part_bytes", "Memory that a part of the member takes.", &["part"]);
        MemoryMetrics {
            limit: gauge(registry, "detcd_memory_limit_bytes", "The memory limit, or 0 if there is none."),
            used: gauge(registry, "detcd_memory_used_bytes", "Memory that counts against the limit."),
            reserved: gauge(registry, "detcd_memory_reserved_bytes", "Memory that is reserved for deleting all keys."),
            is_learner_short: gauge(
                registry,
                "detcd_memory_learner_short",
                "Whether this learner has stopped replicating because it is short of memory.",
            ),
            store: parts.with_label_values(&["store"]),
            log: parts.with_label_values(&["log"]),
            watchers: parts.with_label_values(&["watchers"]),
            leases: parts.with_label_values(&["leases"]),
            connections: parts.with_label_values(&["connections"]),
            connection_count: gauge(registry, "detcd_server_client_connections", "Number of open client connections."),
        }
    }

    /// Returns the name and the size of each part.
    pub fn parts(&self) -> [(&'static str, i64); 5] {
        let MemoryMetrics { store, log, watchers, leases, connections, .. } = self;
        [("store", store), ("log", log), ("watchers", watchers), ("leases", leases), ("connections", connections)]
            .map(|(name, gauge)| (name, gauge.get()))
    }
}
