//! The limit on the cost of the requests that are in the node at a time.
//!
//! While disks and links are the bottleneck, more requests share an fsync or a round trip at no cost, and the window
//! doubles. While the node is busy, it follows the latency, like delay-based congestion control.

use std::time::Duration;

use detcd_core::Instant;

use super::{QueueLimits, Ticket};

/// This many requests fit whatever their cost, so that the CPU works on one while another waits for its fsync.
const REQUESTS_MIN: usize = 2;
/// The largest window is this many times the smallest. It stays below the node's limits on entries in flight.
const GROWTH_MAX: u64 = 48;
/// The latency of a busy node may be twice that without queueing, and this much more.
const SLACK: Duration = Duration::from_millis(2);
/// A busy node works for more than one of this many parts of the time.
const BUSY_PARTS: u32 = 8;
/// Queueing for a disk or link may take one of this many parts of a request's timeout.
const TIMEOUT_PARTS: u32 = 6;
/// A round in which no request succeeds ends after this time.
const FAILED_ROUND: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(super) struct Window {
    limits: QueueLimits,
    size: u64,
    used: u64,
    requests: usize,
    pub is_at_quota: bool,
    /// The latency without queueing.
    base: Duration,
    /// The latency for which the last round shrank the window, if it did.
    excessive: Option<Duration>,
    pub round: Round,
    /// How long the round before took.
    last_round: Duration,
    /// For how long in all requests have waited although a larger window would not have served more of them.
    pub saturated: Duration,
}

/// The size changes once per round trip: when a request succeeds that was admitted during the round.
#[derive(Debug, Default)]
pub(super) struct Round {
    began: Instant,
    pub worked: Duration,
    /// The cost of the writes that the node has applied, from any member, and of this queue's successful requests.
    pub applied_cost: u64,
    served_cost: u64,
}

impl Window {
    pub fn new(limits: QueueLimits) -> Window {
        Window { limits, size: limits.window_min, base: Duration::MAX, ..Window::default() }
    }

    /// Returns whether another request may be admitted, whatever its cost.
    pub fn has_space(&self) -> bool {
        let size = if self.is_at_quota { self.limits.window_min * GROWTH_MAX } else { self.size };
        self.used < size || self.requests < REQUESTS_MIN
    }

    pub fn take(&mut self, cost: u64) {
        self.used += cost;
        self.requests += 1;
    }

    /// Ends a request. `is_limiting` says whether others are waiting for the window.
    pub fn release(&mut self, ticket: &Ticket, is_success: bool, is_limiting: bool, now: Instant) {
        self.used -= ticket.cost;
        self.requests -= 1;
        let latency = now - ticket.admitted_at;
        let elapsed = now - self.round.began;
        // A failure may have taken no fsync and no round trip.
        if is_success {
            self.base = self.base.min(latency);
            self.round.served_cost += ticket.cost;
        }
        if ticket.admitted_at < self.round.began || !is_success && elapsed < FAILED_ROUND {
            return;
        }
        let round = std::mem::replace(&mut self.round, Round { began: now, ..Round::default() });
        let cost = round.applied_cost.max(round.served_cost);
        // With little cost, background work accounts for the node's time, which a smaller window would not shorten.
        let is_busy = round.worked * BUSY_PARTS > elapsed
            && u128::from(cost) * 1_000_000 > u128::from(self.limits.busy_cost_per_s) * elapsed.as_micros();
        let before = self.size;
        if is_success {
            self.adapt(latency, ticket.timeout, is_busy, is_limiting);
        }
        if is_limiting && cost > 0 && (is_busy || self.size <= before) {
            // One long round of an idle node is a stall, such as an election.
            self.saturated += if is_busy { elapsed } else { elapsed.min(self.last_round) };
        }
        self.last_round = elapsed;
    }

    fn adapt(&mut self, latency: Duration, timeout: Duration, is_busy: bool, is_limiting: bool) {
        let size_min = self.limits.window_min;
        // Other members' windows would keep this node busy, too, and members that took their queues for the base would
        // drive each other's windows up.
        let is_unloaded = !is_busy && self.size == size_min;
        if is_unloaded {
            self.base = (self.base + (latency - self.base) / 8).max(latency / 2);
        } else if !is_busy && self.excessive.is_some_and(|before| 8 * latency > 7 * before) {
            // A smaller window has not helped, so the disk or link has become slower.
            self.base = self.base.max((latency / 2).min(timeout / TIMEOUT_PARTS));
        }
        // A request may wait for the fsync in progress before its own, whatever the window.
        let unqueued = 3 * self.base;
        let allowed = if is_busy { 2 * self.base + SLACK } else { unqueued.max(timeout / TIMEOUT_PARTS) };
        self.excessive = (latency > allowed).then_some(latency);
        let size = match is_limiting {
            _ if latency > allowed => self.size - self.size.div_ceil(4),
            // Few long rounds fit into a timeout, so the first step is towards what the CPU can do in one.
            true if is_unloaded => {
                (self.limits.busy_cost_per_s * latency.as_millis() as u64 / 1_000).clamp(2 * size_min, 8 * size_min)
            }
            true if !is_busy && latency <= unqueued.max(allowed / 2) => 2 * self.size,
            true => self.size + self.size.div_ceil(4),
            false => self.size,
        };
        self.size = size.clamp(size_min, size_min * GROWTH_MAX);
    }
}
