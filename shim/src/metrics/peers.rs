//! Prometheus metrics for peer traffic.

use detcd_core::types::NodeId;
use prometheus::{Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGaugeVec, Opts, Registry};

use super::{add, powers_of_two};

/// The traffic metrics for all peers, labelled by member ID. Cheap to clone.
#[derive(Clone, Debug)]
pub struct PeerMetrics {
    sent: IntCounterVec,
    received: IntCounterVec,
    failed: IntCounterVec,
    receive_failures: IntCounterVec,
    round_trips: HistogramVec,
    active: IntGaugeVec,
    known: IntGaugeVec,
    disconnected: IntCounterVec,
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
    /// Connections that broke or timed out while receiving from the peer.
    pub receive_failures: IntCounter,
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
        let gauges = |name: &str, help: &str| {
            add(registry, IntGaugeVec::new(Opts::new(name, help), &["Local", "Remote"]).expect("a right name"))
        };
        let disconnected = Opts::new("etcd_network_disconnected_peers_total", "Times that each peer became inactive.");
        PeerMetrics {
            active: gauges("etcd_network_active_peers", "Whether messages can be sent to each peer."),
            known: gauges("etcd_network_known_peers", "1 for each current member."),
            disconnected: add(registry, IntCounterVec::new(disconnected, &["Local", "Remote"]).expect("a right name")),
            receive_failures: counters(
                "etcd_network_peer_received_failures_total",
                "Connections that broke or timed out while receiving.",
                "From",
            ),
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
            receive_failures: self.receive_failures.with_label_values(name),
            round_trips: self.round_trips.with_label_values(name),
        }
    }

    /// Records whether messages can be sent to `peer`, and whether they could until now.
    pub fn set_active(&self, local: NodeId, peer: NodeId, is_active: bool, was_active: bool) {
        let names = &[local.to_string(), peer.to_string()];
        self.active.with_label_values(names).set(is_active.into());
        self.disconnected.with_label_values(names).inc_by((was_active && !is_active).into());
    }

    /// Records whether `member` is in the member list.
    pub fn set_known(&self, local: NodeId, member: NodeId, is_known: bool) {
        self.known.with_label_values(&[local.to_string(), member.to_string()]).set(is_known.into());
    }

    /// Removes the metrics of a peer that has left the cluster.
    pub fn forget(&self, peer: NodeId) {
        let name = &[peer.to_string()];
        for counters in [&self.sent, &self.received, &self.failed, &self.receive_failures] {
            // This fails if the peer has no such series, which is fine.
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
