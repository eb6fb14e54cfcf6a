//! Decides which objects have expired, and deletes them. A second clock must agree with the member's, so that one
//! fast clock cannot delete the archive.

use std::time::Duration;

use super::read_through::ReadThrough;
use crate::archive::Point;
use crate::archive::names::{BASES, Base, History, LOG, PARTS, RECEIPTS, Segment, index_of};
use crate::archive::requests::{Listing, Page, Request};
use crate::types::LogIndex;

/// The clock that must agree with the member's.
#[derive(Clone, Copy, Debug)]
pub(super) enum Witness {
    /// The store's, with the modification time of its newest object.
    Store(u64),
    /// A peer's. The files of a directory may have the member's own time.
    Peer(u64),
    /// The modification time of the newest file, for a sole member with a directory. The longest interval between two
    /// files does not count, because it may be a jump of the only clock. The second number is the time that has passed
    /// at least since that file.
    Files(u64, u64),
}

/// Returns the newest base that is old by the member's clock and by `witness`, which is not the newest of all. It
/// stays, because the oldest revisions within the retention are restored from it.
pub(super) fn newest_old_base(
    bases: &[(Base, u64)],
    retention: Duration,
    unix_ms: u64,
    witness: Witness,
) -> Option<Base> {
    let is_old = |then: u64, now: u64| Duration::from_millis(now.saturating_sub(then)) >= retention;
    let newest = bases.last()?.0.at.index;
    let mut found = None;
    let mut taken_ms = 0;
    for (number, (base @ Base { at, .. }, modified_ms)) in bases.iter().enumerate() {
        if at.index == newest || at.unix_ms > unix_ms {
            continue;
        }
        // A base is not older than its predecessors, even if a slow clock has stamped it.
        taken_ms = taken_ms.max(at.unix_ms);
        let agrees = match witness {
            Witness::Store(now) => is_old(*modified_ms, now),
            // That peer may have stamped the base, so the member's clock must agree with the file's time, too.
            Witness::Peer(now) => is_old(taken_ms.max(*modified_ms), now.min(unix_ms)),
            Witness::Files(now, waited_ms) => {
                let times = bases[number..].iter().map(|(_, modified_ms)| *modified_ms).chain([now]);
                let longest = times.clone().zip(times.skip(1)).map(|(from, to)| to.saturating_sub(from)).max();
                is_old(*modified_ms, now.saturating_sub(longest.unwrap_or(0)).saturating_add(waited_ms))
            }
        };
        if is_old(taken_ms, unix_ms) && agrees {
            found = Some(*base);
        }
    }
    found
}

/// The deletion of the objects before a base.
#[derive(Debug)]
pub(super) struct Deletion {
    pub before: LogIndex,
    /// The position of that base, until the deletion has been reported.
    pub unreported: Option<Point>,
    /// That base is read first, if the member may. If it is damaged, its revisions need the earlier one.
    pub kept: Option<ReadThrough>,
    /// The directories that remain, and the names of their last page. Both are in reverse order.
    listings: Vec<Listing>,
    names: Vec<String>,
}

impl Deletion {
    /// Receipts go first, so that a missing base with a receipt is always a loss. The bases follow, so that none lacks
    /// its log or its parts. Those are listed from the `oldest` base, because a store may end a listing among earlier
    /// delete markers, and then from the start, for leftovers.
    pub fn new(oldest: LogIndex, base: Point, kept: Option<ReadThrough>) -> Deletion {
        let order = [
            Listing::of(RECEIPTS),
            Listing::of(BASES),
            Listing::after(LOG, Segment::prefix(oldest)),
            Listing::of(LOG),
            Listing::after(PARTS, Base::parts_prefix(oldest)),
            Listing::of(PARTS),
        ];
        let listings = order.into_iter().rev().collect();
        Deletion { before: base.index, unreported: Some(base), kept, listings, names: Vec::new() }
    }

    pub fn is_complete(&self) -> bool {
        self.listings.is_empty() && self.names.is_empty()
    }

    /// Returns the next request. If it fails, the deletion must end, to keep the order.
    pub fn request(&mut self, history: History) -> Request {
        if let Some(name) = self.kept.as_ref().and_then(|kept| kept.names.front()) {
            return Request::Get { name: history.join(name) };
        }
        match self.names.pop() {
            Some(name) => Request::Delete { name: history.join(&name) },
            None => self.listings.last().expect("it is not complete").request(history),
        }
    }

    pub fn add(&mut self, page: Page) {
        let listing = self.listings.last_mut().expect("it has requested this page");
        let mut is_last = listing.add(page);
        for (name, _) in listing.objects.drain(..).rev() {
            match index_of(&name) {
                Some(index) if index < self.before => self.names.push(name),
                Some(_) => is_last = true,
                None => {}
            }
        }
        self.listings.pop_if(|_| is_last);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of the newest old base. Each has a stamp and a modification time, and the retention is 70.
    fn kept(times: &[(u64, u64)], unix_ms: u64, witness: Witness) -> Option<u64> {
        let base = |(number, (unix_ms, modified_ms)): (u64, &(u64, u64))| {
            let at = Point { index: LogIndex(number), revision: 1, unix_ms: *unix_ms };
            (Base { at, upload: 0, parts: 0 }, *modified_ms)
        };
        let bases: Vec<_> = (0..).zip(times).map(base).collect();
        newest_old_base(&bases, Duration::from_millis(70), unix_ms, witness).map(|base| base.at.index.0)
    }

    fn regular() -> Vec<(u64, u64)> {
        (100..=200).step_by(10).map(|time| (time, time)).collect()
    }

    #[test]
    fn one_fast_clock_expires_nothing_early_and_two_leave_the_newest_two_bases() {
        for witness in [Witness::Store, Witness::Peer] {
            assert_eq!(kept(&regular(), 200, witness(200)), Some(3));
            assert_eq!(kept(&regular(), 9_000, witness(200)), Some(3));
            assert_eq!(kept(&regular(), 200, witness(9_000)), Some(3));
            assert_eq!(kept(&regular(), 9_000, witness(9_000)), Some(9));
        }
    }

    #[test]
    fn a_jump_of_the_only_clock_expires_nothing_early() {
        assert_eq!(kept(&regular(), 200, Witness::Files(200, 0)), Some(2));
        assert_eq!(kept(&[regular(), vec![(9_000, 9_000)]].concat(), 9_005, Witness::Files(9_005, 0)), Some(3));
    }

    #[test]
    fn the_time_since_the_newest_file_counts_in_full() {
        assert_eq!(kept(&regular(), 9_000, Witness::Files(200, 40)), Some(6));
    }

    #[test]
    fn a_base_with_a_wrong_stamp_neither_expires_early_nor_stops_the_others() {
        let mut times = regular();
        times[1] = (9_000, 9_000);
        times[8] = (0, 0);
        assert_eq!(kept(&times, 200, Witness::Peer(200)), Some(3));
        times[4].0 = 0;
        assert_eq!(kept(&times, 200, Witness::Peer(9_000)), Some(3));
    }
}
