//! What is counted between members.

use detcd_core::types::NodeId;
use prometheus::{Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, Opts, Registry};

use super::{add, powers_of_two};

/// Counters for all other members. Cheap to clone.
#[derive(Clone)]
pub struct PeerMetrics {
    sent: IntCounterVec,
    received: IntCounterVec,
    failed: IntCounterVec,
    round_trips: HistogramVec,
}

/// Those of one member.
#[derive(Clone, Debug)]
pub struct PeerCounters {
    /// Bytes to it.
    pub sent: IntCounter,
    /// Bytes from it.
    pub received: IntCounter,
    /// Messages to it that were lost before they left.
    pub failed: IntCounter,
    /// How many seconds it takes to answer.
    pub round_trips: Histogram,
}

impl PeerMetrics {
    pub(super) fn new(registry: &Registry) -> PeerMetrics {
        let counters = |name: &str, help: &str, label: &str| {
            add(registry, IntCounterVec::new(Opts::new(name, help), &[label]).expect("a right name"))
        };
        let times = HistogramOpts::new("etcd_network_peer_round_trip_time_seconds", "Round-trip time to each peer.");
        let times = times.buckets(powers_of_two(0.0001, 16));
        PeerMetrics {
            sent: counters("etcd_network_peer_sent_bytes_total", "Total bytes sent to each peer.", "To"),
            received: counters(
                "etcd_network_peer_received_bytes_total",
                "Total bytes received from each peer.",
                "From",
            ),
            failed: counters("etcd_network_peer_sent_failures_total", "Messages dropped before sending.", "To"),
            round_trips: add(registry, HistogramVec::new(times, &["To"]).expect("a right name")),
        }
    }

    /// Those of a member.
    pub fn of(&self, peer: NodeId) -> PeerCounters {
        let name = &[peer.to_string()];
        PeerCounters {
            sent: self.sent.with_label_values(name),
            received: self.received.with_label_values(name),
            failed: self.failed.with_label_values(name),
            round_trips: self.round_trips.with_label_values(name),
        }
    }

    /// A member has left: what was counted is told no longer.
    pub fn forget(&self, peer: NodeId) {
        let name = &[peer.to_string()];
        for counters in [&self.sent, &self.received, &self.failed] {
            // Nothing may have been counted.
            let _ = counters.remove_label_values(name);
        }
        let _ = self.round_trips.remove_label_values(name);
    }
}

#[cfg(test)]
impl Default for PeerMetrics {
    fn default() -> PeerMetrics {
        PeerMetrics::new(&Registry::new())
    }
}
