//! Prometheus metrics for peer traffic.

use detcd_core::types::NodeId;
use prometheus::{Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, Opts, Registry};

use super::{add, powers_of_two};

/// The traffic metrics for all peers, labelled by member ID. Cheap to clone.
#[derive(Clone)]
pub struct PeerMetrics {
    sent: IntCounterVec,
    received: IntCounterVec,
    failed: IntCounterVec,
    round_trips: HistogramVec,
}

/// The traffic metrics for one peer.
#[derive(Clone, Debug)]
pub struct PeerCounters {
    /// Bytes sent to the peer.
    pub sent: IntCounter,
    /// Bytes received from the peer.
    pub received: IntCounter,
    /// Messages to the peer that were dropped before sending.
    pub failed: IntCounter,
    /// The round-trip time to the peer, in seconds.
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

    /// Returns the metrics for `peer`, creating them if needed.
    pub fn of(&self, peer: NodeId) -> PeerCounters {
        let name = &[peer.to_string()];
        PeerCounters {
            sent: self.sent.with_label_values(name),
            received: self.received.with_label_values(name),
            failed: self.failed.with_label_values(name),
            round_trips: self.round_trips.with_label_values(name),
        }
    }

    /// Removes the metrics of a peer that has left the cluster.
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
