//! Releases WAL segments that a checkpoint has made obsolete.

use crate::disk_queue::DiskQueue;
use crate::types::LogIndex;

use super::Writer;

impl Writer {
    /// Releases the segments that hold only entries before `index`, oldest first. The segment that contains `index` and
    /// the one with the newest snapshot record are kept.
    ///
    /// The files are removed once a watermark that excludes them is durable. Call this only when a checkpoint at or
    /// after `index` and its snapshot record are both durable.
    pub fn release_before(&mut self, index: LogIndex, disk: &mut DiskQueue) {
        let index = self.trailing_snapshot.map_or(index, |snapshot| index.min(snapshot));
        self.release_stale(index);
        while self.snapshot_segment.is_none_or(|snapshot| self.segments.first().seq < snapshot)
            && let Some(released) = self.segments.pop_before(index)
        {
            self.watermarks.release(released);
        }
        self.advance(disk);
    }

    /// Releases the segments that [`Writer::release_before`] had to keep until an entry followed the newest snapshot
    /// record. Does nothing unless such an entry is durable and the record was written in this boot.
    pub fn release_rest(&mut self, index: LogIndex, disk: &mut DiskQueue) {
        if self.trailing_snapshot.is_none() && self.is_before_snapshot() {
            self.release_before(index, disk);
        }
    }

    /// Returns whether a segment precedes the current one.
    pub(crate) fn has_older_segment(&self) -> bool {
        self.segments.iter().nth(1).is_some()
    }

    /// Returns whether the oldest segment has no entry from `index` on, and is not the current one.
    pub(crate) fn has_segment_before(&self, index: LogIndex) -> bool {
        self.segments.iter().nth(1).is_some_and(|second| second.index <= index)
    }

    /// Returns whether a segment may be waiting for release until an entry follows the newest snapshot record.
    pub fn waits_for_entry(&self) -> bool {
        self.trailing_snapshot.is_some() && self.is_before_snapshot()
    }

    /// Returns whether the oldest segment precedes the newest snapshot record written in this boot.
    fn is_before_snapshot(&self) -> bool {
        self.snapshot_segment.is_some_and(|snapshot| self.segments.first().seq < snapshot)
    }
}
