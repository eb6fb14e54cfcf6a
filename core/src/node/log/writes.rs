//! Detects a stalled disk from the age of the oldest outstanding WAL write.

use std::collections::VecDeque;
use std::time::Duration;

use crate::time::Instant;
use crate::types::WriteId;

/// The WAL writes that are not durable yet, oldest first, each with the time at which it was submitted.
#[derive(Debug, Default)]
pub(crate) struct WritesInFlight {
    open: VecDeque<(WriteId, Instant)>,
    /// For the oldest write that a quorum has persisted without this member: when it was submitted, and when that was
    /// first noticed.
    elsewhere: Option<(Instant, Instant)>,
}

/// A disk is stalled if it takes this many times as long as a quorum's disks. The factor allows for all disks being
/// slow, and for a write that is queued behind another only on this member.
const STALLED_TIMES: u32 = 4;

impl WritesInFlight {
    /// Records that `write` was submitted to the WAL at `now`.
    pub(crate) fn begin(&mut self, write: WriteId, now: Instant) {
        match self.open.back_mut() {
            Some((newest, _)) if *newest >= write => {}
            // Writes that were submitted at the same time share an item.
            Some((newest, at)) if *at == now => *newest = write,
            _ => self.open.push_back((write, now)),
        }
    }

    /// Records that all writes up to and including `write` are durable.
    pub(crate) fn on_durable(&mut self, write: WriteId) {
        while self.open.front().is_some_and(|(oldest, _)| *oldest <= write) {
            self.open.pop_front();
        }
    }

    /// Returns whether the disk is stalled: the oldest write is older than `timeout`, and a quorum persisted it much
    /// faster. `is_elsewhere` says whether entries are committed that are not durable here.
    ///
    /// Call this on every tick: it measures the quorum's latency by recording when `is_elsewhere` was first set.
    pub(crate) fn detect_stall(&mut self, now: Instant, is_elsewhere: bool, timeout: Duration) -> bool {
        let Some(begun) = self.oldest().filter(|_| is_elsewhere) else { return false };
        let seen = match self.elsewhere {
            Some((of, seen)) if of == begun => seen,
            _ => now,
        };
        self.elsewhere = Some((begun, seen));
        let (here, there) = (now - begun, seen - begun);
        here > timeout && here > there * STALLED_TIMES
    }

    /// Returns when the oldest outstanding write was submitted.
    pub(crate) fn oldest(&self) -> Option<Instant> {
        self.open.front().map(|(_, at)| *at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_write_counts_whatever_became_durable_before_it() {
        let at = Instant::from_millis;
        let mut writes = WritesInFlight::default();
        assert_eq!(writes.oldest(), None);
        writes.begin(WriteId(1), at(10));
        writes.begin(WriteId(2), at(20));
        writes.begin(WriteId(3), at(20));
        writes.begin(WriteId(4), at(30));
        writes.on_durable(WriteId(1));
        assert_eq!(writes.oldest(), Some(at(20)), "an older write says nothing about this one");
        writes.on_durable(WriteId(2));
        assert_eq!(writes.oldest(), Some(at(20)), "two of one time are over together");
        writes.on_durable(WriteId(3));
        assert_eq!(writes.oldest(), Some(at(30)));
        writes.on_durable(WriteId(4));
        assert_eq!(writes.oldest(), None);
    }

    #[test]
    fn a_disk_stalls_if_others_are_faster_and_not_if_all_are_slow() {
        let (at, timeout) = (Instant::from_millis, Duration::from_secs(1));
        let first_stalled_s = |others_take_s: u64| {
            let mut writes = WritesInFlight::default();
            writes.begin(WriteId(1), at(0));
            (0..60).find(|s| writes.detect_stall(at(s * 1_000), *s >= others_take_s, timeout))
        };
        assert_eq!([0, 1, 2, 100].map(first_stalled_s), [Some(2), Some(5), Some(9), None]);
    }
}
