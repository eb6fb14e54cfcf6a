//! The key counts of a subtree at the older revisions that were read most recently.
//!
//! Readers fill the cache through a shared reference. A count at a committed revision never changes, so no result
//! depends on what is cached, or on which reader wins a race.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::types::Revision;

/// The bits of a slot that hold the count; the others hold the revision. Larger subtrees add up their children.
const COUNT_BITS: u32 = 20;

/// The number of revisions at which lists can page in turn without evicting each other's counts.
const SLOTS: usize = 32;

/// The newest entry comes first. An empty slot reads as no keys at revision 0, which is true.
#[derive(Debug, Default)]
pub(super) struct CountCache([AtomicU64; SLOTS]);

impl Clone for CountCache {
    fn clone(&self) -> CountCache {
        CountCache(self.0.each_ref().map(|slot| AtomicU64::new(slot.load(Relaxed))))
    }
}

/// Returns the revision's part of a slot, or `None` if it does not fit.
fn tag(revision: Revision) -> Option<u64> {
    revision.unsigned_abs().checked_mul(1 << COUNT_BITS)
}

impl CountCache {
    /// Returns the count at `revision`, if it is cached.
    pub fn get(&self, revision: Revision) -> Option<usize> {
        let tag = tag(revision)?;
        let cached = self.0.iter().map(|slot| slot.load(Relaxed) ^ tag).find(|rest| rest >> COUNT_BITS == 0)?;
        Some(cached as usize)
    }

    /// Returns the cached revisions with their counts, the most recently inserted first.
    pub fn iter(&self) -> impl Iterator<Item = (Revision, usize)> {
        let entries = self.0.iter().map(|slot| slot.load(Relaxed)).take_while(|entry| *entry != 0);
        entries.map(|entry| ((entry >> COUNT_BITS).cast_signed(), (entry % (1 << COUNT_BITS)) as usize))
    }

    /// Returns the count at `revision`, calling `count` unless it is cached.
    pub fn get_or_insert(&self, revision: Revision, count: impl FnOnce() -> usize) -> usize {
        let Some(tag) = tag(revision) else { return count() };
        if let Some(cached) = self.get(revision) {
            return cached;
        }
        let count = count();
        if count >> COUNT_BITS == 0 {
            let mut entry = tag | count as u64;
            for slot in &self.0 {
                // Cheaper than a swap. A race can only lose or repeat an entry.
                let older = slot.load(Relaxed);
                slot.store(entry, Relaxed);
                entry = older;
            }
        }
        count
    }
}
