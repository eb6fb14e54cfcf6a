//! The digests of the recently applied states, with which those in the peers' frames are compared.
//!
//! They reach back at least as far as the in-memory log, so a leader can check every follower that it can append to.

use std::collections::VecDeque;

use crate::digest::Digest;
use crate::state_machine::StoreView;
use crate::types::LogIndex;

/// So many are kept even with a shorter log, because a peer's frame is always somewhat behind.
const KEPT_MIN: usize = 4_096;

/// One digest for each index, up to the applied one.
pub(crate) struct RecentDigests {
    first: LogIndex,
    digests: VecDeque<u64>,
}

impl RecentDigests {
    /// Starts with a state that was loaded or installed.
    pub(crate) fn starting_at(view: &StoreView) -> RecentDigests {
        RecentDigests { first: view.applied(), digests: [without_members(view, view.digest())].into() }
    }

    /// Adds `view`, the state after the next entry, whose digest is `state`.
    pub(crate) fn push(&mut self, view: &StoreView, state: Digest, log_base: LogIndex) {
        let compacted = usize::try_from(log_base.0.saturating_sub(self.first.0)).unwrap_or(usize::MAX);
        let dropped = compacted.min(self.digests.len().saturating_sub(KEPT_MIN));
        self.digests.drain(..dropped);
        self.first.0 += dropped as u64;
        assert_eq!(view.applied().0, self.first.0 + self.digests.len() as u64, "entries are applied in order");
        self.digests.push_back(without_members(view, state));
    }

    /// Returns the digest after the entry at `index`, if it is kept.
    pub(crate) fn at(&self, index: LogIndex) -> Option<u64> {
        self.digests.get(usize::try_from(index.0.checked_sub(self.first.0)?).ok()?).copied()
    }
}

/// Founders may have each other under different names in their flags, as in etcd, until each has published its own.
fn without_members(view: &StoreView, state: Digest) -> u64 {
    state.without(view.members_digest()).0 as u64
}
