//! When a member gives up a long operation, such as a backup, because of the memory that it pins.
//!
//! A view keeps the records that the sweep removes after it was taken. Under a writer that compacts, that would raise
//! the NOMEMORY alarm, and so one client or follower would stop the writes of the whole cluster.

use crate::input::MemoryUse;
use crate::state_machine::StoreView;

/// From this use on, an operation ends if the use has grown since it began. If not, it only occupies memory that the
/// allocator already had.
const GROWN_PERCENT: u64 = 87;
/// From this use on, it ends in any case.
const FINAL_PERCENT: u64 = MemoryUse::ALARM_PERCENT - 1;
/// Pinned bytes and growth up to this share of the limit do not count.
const NEGLIGIBLE_PERCENT: u64 = 1;

/// The state of a member when an operation took its view.
#[derive(Clone, Copy, Debug, Default)]
pub struct Pinned {
    swept_bytes: u64,
    used_bytes: u64,
}

impl Pinned {
    /// Notes that an operation has taken `view`. Like all measurements here, `memory` includes the reserve.
    pub fn new(view: &StoreView, memory: MemoryUse) -> Pinned {
        Pinned { swept_bytes: view.swept_bytes(), used_bytes: memory.used_bytes }
    }

    /// Returns the most that the operation's view keeps beyond the `current` one.
    pub fn bytes(self, current: &StoreView) -> u64 {
        current.swept_bytes().saturating_sub(self.swept_bytes)
    }

    /// Returns whether the operation may go on keeping `bytes`.
    pub fn may_keep(self, bytes: u64, memory: MemoryUse) -> bool {
        let has_grown = !is_negligible(memory.used_bytes.saturating_sub(self.used_bytes), memory);
        is_negligible(bytes, memory) || !memory.reaches(if has_grown { GROWN_PERCENT } else { FINAL_PERCENT })
    }
}

/// Returns whether `bytes` are too few to give anything up for.
pub(crate) fn is_negligible(bytes: u64, memory: MemoryUse) -> bool {
    bytes <= memory.share_bytes(NEGLIGIBLE_PERCENT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_operation_ends_only_near_the_alarm_and_sooner_if_the_use_has_grown() {
        let memory = |used_bytes| MemoryUse { used_bytes, limit_bytes: 100 };
        let may_keep =
            |before, now, bytes| Pinned::new(&StoreView::default(), memory(before)).may_keep(bytes, memory(now));
        assert!(may_keep(50, 86, 30) && !may_keep(50, 87, 30));
        assert!(may_keep(87, 88, 30) && !may_keep(88, 89, 30));
        assert!(may_keep(50, 99, 1));
        assert!(Pinned::default().may_keep(30, MemoryUse { used_bytes: 99, limit_bytes: 0 }));
    }
}
