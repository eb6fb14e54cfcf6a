//! Finds the expired objects of a store that refuses uploads, because it may be full.
//!
//! Retention otherwise follows an audit, which needs an archived log and a complete base. This needs only listings.

use std::time::Duration;

use super::ArchiveConfig;
use crate::archive::names::{BASES, Base, CLOSED, DIVERGED, LOG};
use crate::archive::requests::{Listing, Page};
use crate::time::Instant;

/// What a listing of the bases has shown.
#[derive(Debug)]
pub(super) struct Inventory {
    /// All bases in order, with their modification times.
    pub bases: Vec<(Base, u64)>,
    /// The modification time of the base that was stored last.
    pub newest_ms: u64,
    /// The time that has passed at least since that base was stored.
    pub waited: Duration,
}

/// Takes an inventory after a failed upload, at most once per lag.
#[derive(Debug, Default)]
pub(super) struct FullStore {
    pub listing: Option<Listing>,
    bases: Vec<(Base, u64)>,
    began_at: Option<Instant>,
    /// When the last inventory ended, and its `newest_ms` and `waited`.
    last: Option<(Instant, u64, Duration)>,
    /// A complete inventory that has not been acted on.
    pub complete: Option<Inventory>,
}

impl FullStore {
    pub fn upload_failed(&mut self, now: Instant, config: &ArchiveConfig) {
        if self.listing.is_none() && self.began_at.is_none_or(|at| now.since(at) >= config.lag_max) {
            self.listing = Some(Listing::of(BASES));
            self.began_at = Some(now);
        }
    }

    /// Adds a page. The inventory is dropped if two clusters have written here, because the bases may be the other's.
    pub fn add(&mut self, page: Page, now: Instant, config: &ArchiveConfig) {
        let Some(listing) = self.listing.take_if(|listing| listing.add(page)) else { return };
        if listing.dir == BASES {
            let parse = |(name, modified_ms): &(String, u64)| Some((Base::parse(name)?, *modified_ms));
            self.bases = listing.objects.iter().filter_map(parse).collect();
            self.bases.sort_unstable();
            // The markers sort after this, and the segments, which begin with a digit, before it.
            self.listing = Some(Listing::after(LOG, format!("{LOG}/:")));
        } else if listing.names().all(|name| name != DIVERGED && name != CLOSED) {
            self.finish(now, config);
        }
    }

    /// A store that takes no base shows no time, so the monotonic clock adds to its last one. That clock may run fast
    /// or jump: only half of an interval counts, and none of one that is longer than retries make it.
    fn finish(&mut self, now: Instant, config: &ArchiveConfig) {
        let bases = std::mem::take(&mut self.bases);
        let newest_ms = bases.iter().map(|(_, modified_ms)| *modified_ms).max().unwrap_or(0);
        let mut inventory = Inventory { bases, newest_ms, waited: Duration::ZERO };
        if let Some((at, newest_ms, waited)) = self.last
            && newest_ms == inventory.newest_ms
        {
            let interval = now.since(at);
            let is_jump = interval > 2 * config.lag_max + config.idle_interval;
            inventory.waited = if is_jump { waited } else { waited + interval / 2 };
        }
        self.last = Some((now, inventory.newest_ms, inventory.waited));
        self.complete = Some(inventory);
    }
}
