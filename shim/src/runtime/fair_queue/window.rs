//! The limit on the cost of the requests that are in the node at a time.
//!
//! It follows their latency, like delay-based congestion control. While disks and links are the bottleneck, more
//! requests share an fsync or a round trip at no cost, and the window grows. Once they only queue, it shrinks.

use std::time::Duration;

use detcd_core::Instant;

/// The smallest window: 85 small puts, or 256 KiB.
pub(crate) const WINDOW_MIN: u64 = 256;
/// This many requests fit whatever their cost, so that the CPU works on one while another waits for its fsync.
const REQUESTS_MIN: usize = 2;
/// The largest window is this many times as large. It stays below the node's limits on entries in flight.
const GROWTH_MAX: u64 = 48;
/// The latency may be twice that of the smallest window, and this much more.
const SLACK: Duration = Duration::from_millis(2);
/// A node is busy with writes if it works for more than one of this many parts of the time, and applies this much cost
/// in a second. Otherwise background work accounts for its time, which a smaller window would not shorten.
const BUSY_PARTS: u32 = 8;
const BUSY_COST_PER_S: u128 = 20_000;

#[derive(Debug)]
pub(super) struct Window {
    size_min: u64,
    size: u64,
    used: u64,
    requests: usize,
    /// The latency without queueing.
    base: Duration,
    /// The size changes once per round trip: when a request that was admitted after this time succeeds.
    changed_at: Instant,
    /// How long the node has worked since then, and the cost of the writes that it has applied.
    pub worked: Duration,
    pub applied_cost: u64,
}

impl Window {
    pub fn new(size_min: u64) -> Window {
        let (used, requests, changed_at, worked, applied_cost) = Default::default();
        Window { size_min, size: size_min, used, requests, base: Duration::MAX, changed_at, worked, applied_cost }
    }

    /// Returns whether another request may be admitted, whatever its cost.
    pub fn has_space(&self) -> bool {
        self.used < self.size || self.requests < REQUESTS_MIN
    }

    pub fn take(&mut self, cost: u64) {
        (self.used, self.requests) = (self.used + cost, self.requests + 1);
    }

    pub fn release(&mut self, cost: u64) {
        (self.used, self.requests) = (self.used - cost, self.requests - 1);
    }

    /// Takes the latency of a successful request. `is_limiting` says whether others are waiting for the window.
    pub fn adapt(&mut self, admitted_at: Instant, now: Instant, is_limiting: bool) {
        let latency = now - admitted_at;
        self.base = self.base.min(latency);
        if admitted_at < self.changed_at {
            return;
        }
        let elapsed = now - self.changed_at;
        let is_busy = self.worked * BUSY_PARTS > elapsed
            && u128::from(self.applied_cost) * 1_000_000 > BUSY_COST_PER_S * elapsed.as_micros();
        (self.changed_at, self.worked, self.applied_cost) = (now, Duration::ZERO, 0);
        if latency <= 2 * self.base + SLACK {
            self.size = (self.size + u64::from(is_limiting) * self.size.div_ceil(4)).min(self.size_min * GROWTH_MAX);
        } else if self.size > self.size_min {
            self.size = (self.size - self.size.div_ceil(4)).max(self.size_min);
        } else if !is_busy {
            // Disks, links or background work have slowed it down. Other members' windows would keep this node busy,
            // too, and members that took their queues for the base would drive each other's windows up.
            self.base += (latency - self.base) / 8;
        }
    }
}
