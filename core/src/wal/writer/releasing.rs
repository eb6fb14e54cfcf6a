//! Lets go of segments that a checkpoint has made superfluous.

use crate::disk_queue::DiskQueue;
use crate::types::LogIndex;

use super::Writer;

impl Writer {
    /// Lets go of the segments that hold only entries before `index`, oldest first; the one that contains it stays, and
    /// so does the one with the newest mark.
    ///
    /// The files go once a mark that says so is durable. Call it only when a checkpoint at `index` or later, and its
    /// mark in the log, are durable.
    pub fn release_before(&mut self, index: LogIndex, disk: &mut DiskQueue) {
        let index = self.trailing_snapshot.map_or(index, |snapshot| index.min(snapshot));
        while self.snapshot_segment.is_none_or(|snapshot| self.segments.first().seq < snapshot)
            && let Some(released) = self.segments.pop_before(index)
        {
            self.watermarks.release(released);
        }
        self.advance(disk);
    }

    /// Lets go of what [`Writer::release_before`] had to keep until an entry followed the newest mark, if one does, and
    /// this life has written that mark.
    pub fn release_rest(&mut self, index: LogIndex, disk: &mut DiskQueue) {
        if self.trailing_snapshot.is_none() && self.is_before_snapshot() {
            self.release_before(index, disk);
        }
    }

    /// Whether a segment may be kept until an entry follows the newest mark.
    pub fn waits_for_entry(&self) -> bool {
        self.trailing_snapshot.is_some() && self.is_before_snapshot()
    }

    /// Whether the oldest segment stands before the newest mark, as far as this life has written it.
    fn is_before_snapshot(&self) -> bool {
        self.snapshot_segment.is_some_and(|snapshot| self.segments.first().seq < snapshot)
    }
}
