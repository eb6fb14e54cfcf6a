//! Decides what an incoming snapshot may take of the member's memory.
//!
//! A snapshot grows faster than the memory is measured, so the decisions add what was loaded since the last
//! measurement.

use std::ops::RangeInclusive;

use crate::input::MemoryUse;
use crate::node::context::NodeContext;
use crate::time::Instant;

/// Two stores may take this share of the limit. It is below the warning level, at which clients begin to notice.
const TWO_STORES_PERCENT: u64 = 75;

/// Dropping a store below this share of the limit gains too little to read the snapshot again.
const SMALL_STORE_PERCENT: u64 = 5;

/// A learner tries again after this many election timeouts, even if no measurement suggests that it would succeed.
/// If one does, it waits for one election timeout, and twice as long after each further failure.
const RETRY_ELECTION_TIMEOUTS: u32 = 600;

/// The last measurement of the memory, and what a learner has concluded from a snapshot that did not fit.
#[derive(Default)]
pub(crate) struct Headroom {
    /// With the reserve for deletions.
    pub(super) measured: MemoryUse,
    /// The size of the incoming state at that time.
    measured_incoming_bytes: u64,
    /// The lowest use beside the incoming state since the transfer began. Later ones may include garbage.
    base_bytes: u64,
    refusal: Option<Refusal>,
    /// The number of refusals since the limit was last raised.
    refusals: u32,
}

/// A snapshot that did not fit.
struct Refusal {
    /// It needed at least this much more memory than the member's own store.
    growth_bytes: u64,
    /// The stored size of a snapshot that would be worth another try.
    capacity_bytes: u64,
    /// The earliest and the latest time of the next try under the same limit.
    retry: RangeInclusive<Instant>,
}

/// Returns what the allocator takes for records of `bytes` on average. It rounds a size up by at most a quarter.
fn allocated(bytes: u64) -> u64 {
    bytes + bytes / 8
}

impl Headroom {
    /// Takes a measurement that includes `incoming_bytes` of a snapshot's state.
    pub(super) fn on_measurement(&mut self, now: Instant, memory: MemoryUse, incoming_bytes: u64) {
        let base_bytes = memory.used_bytes.saturating_sub(incoming_bytes);
        let is_first = self.measured.limit_bytes == 0;
        self.base_bytes = if is_first { base_bytes } else { base_bytes.min(self.base_bytes) };
        if memory.limit_bytes > self.measured.limit_bytes {
            self.refusal = None;
            self.refusals = 0;
        }
        self.measured = memory;
        self.measured_incoming_bytes = incoming_bytes;
        self.refusal.take_if(|refusal| {
            let needed = memory.plus(refusal.growth_bytes + refusal.growth_bytes / 4);
            let may_fit = !needed.reaches(MemoryUse::RECOVERED_PERCENT);
            now >= *refusal.retry.end() || may_fit && now >= *refusal.retry.start()
        });
    }

    /// Starts to account for another transfer.
    pub(super) fn begin_transfer(&mut self) {
        self.base_bytes = self.measured.used_bytes.saturating_sub(self.measured_incoming_bytes);
        self.refusal = None;
    }

    /// Starts to account for a state that is loaded from its beginning.
    pub(super) fn begin_loading(&mut self) {
        self.measured_incoming_bytes = 0;
    }

    /// Returns whether the use reaches `percent` of the limit with `incoming_bytes` of the snapshot's state.
    pub(super) fn reaches(&self, percent: u64, incoming_bytes: u64) -> bool {
        self.measured.plus(allocated(incoming_bytes.saturating_sub(self.measured_incoming_bytes))).reaches(percent)
    }

    /// Returns whether the member's store of `own_bytes` has to be dropped before the snapshot is loaded.
    pub(super) fn excludes_two_stores(&self, own_bytes: u64, incoming_bytes: u64) -> bool {
        own_bytes >= self.measured.share_bytes(SMALL_STORE_PERCENT) && self.reaches(TWO_STORES_PERCENT, incoming_bytes)
    }

    /// Returns whether a store that is `growth_bytes` larger than the member's would reach the alarm's threshold.
    pub(super) fn excludes_growth(&self, growth_bytes: u64) -> bool {
        let base = MemoryUse { used_bytes: self.base_bytes, ..self.measured };
        growth_bytes > 0 && base.plus(allocated(growth_bytes)).reaches(MemoryUse::ALARM_PERCENT)
    }

    /// Records that a snapshot has needed `growth_bytes` too many after `received_bytes` of it had arrived.
    pub(super) fn refuse(&mut self, ctx: &NodeContext, growth_bytes: u64, received_bytes: u64) {
        let after = |timeouts: u32| ctx.now + ctx.config.election_timeout * timeouts;
        let retry =
            after(2u32.saturating_pow(self.refusals).min(RETRY_ELECTION_TIMEOUTS))..=after(RETRY_ELECTION_TIMEOUTS);
        self.refusals = self.refusals.saturating_add(1);
        self.refusal = Some(Refusal { growth_bytes, capacity_bytes: received_bytes / 8 * 7, retry });
    }

    /// If the last snapshot did not fit, returns the stored size of one that may.
    pub(crate) fn capacity_after_refusal(&self) -> Option<u64> {
        self.refusal.as_ref().map(|refusal| refusal.capacity_bytes)
    }

    /// Returns the stored size to which the member's store of `stored_bytes` must shrink to end the shortage.
    pub(crate) fn capacity_beside(&self, stored_bytes: u64) -> u64 {
        let target_bytes = self.measured.share_bytes(MemoryUse::RECOVERED_PERCENT);
        let scaled = u128::from(stored_bytes) * u128::from(target_bytes) / u128::from(self.measured.used_bytes.max(1));
        u64::try_from(scaled).unwrap_or(u64::MAX)
    }
}
