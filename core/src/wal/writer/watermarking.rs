//! Writes durability watermarks, one at a time, and removes released segments once an fsynced watermark excludes them.

use std::collections::VecDeque;

use crate::disk_queue::DiskQueue;
use crate::effect::DiskAction;
use crate::encryption::KeyId;
use crate::types::{LogIndex, Term};

use super::super::payload::Payload;
use super::super::segment::SegmentName;
use super::super::watermark::{Membership, Position, Watermark, watermark_file};
use super::{OpKind, Writer};

/// The writer's watermark state.
#[derive(Debug, Default)]
pub(super) struct Watermarks {
    /// How far the log is durable.
    pub(super) durable: Position,
    /// The newest fsynced watermark.
    pub(super) newest: Watermark,
    /// Whether an fsynced watermark must be written now, regardless of the interval.
    pub(super) is_due: bool,
    writing: Option<Watermark>,
    /// The membership for the next watermark.
    membership: Option<Membership>,
    /// Whether the next watermark is fenced even if the newest is not.
    is_fenced: bool,
    /// Whether the slot that does not hold `newest` is known to be fenced.
    is_other_fenced: bool,
    /// The master key in the slot that does not hold `newest`.
    other_key: Option<KeyId>,
    /// The most bytes in flight that a single record has needed in this boot. A leader with a higher limit on requests
    /// sends entries that exceed the configured maximum.
    needed_in_flight_bytes: u64,
    /// The sequence number and position of the newest watermark issued to the disk.
    written: (u64, Position),
    /// The released segments whose files are not removed yet, oldest first.
    released: VecDeque<SegmentName>,
}

impl Watermarks {
    /// Continues from the recovered watermark. The `released` segments are removed once the next one is durable.
    pub(super) fn after(newest: Watermark, released: Vec<SegmentName>) -> Watermarks {
        let written = (newest.sequence, newest.durable);
        Watermarks {
            newest,
            written,
            membership: newest.membership,
            released: released.into(),
            ..Watermarks::default()
        }
    }

    /// Sets the first watermark of a new WAL.
    pub(super) fn begin(&mut self, watermark: Watermark) {
        (self.newest, self.other_key) = (watermark, watermark.key);
        self.written = (watermark.sequence, watermark.durable);
    }

    /// Returns whether the newest fsynced watermark is up to date.
    pub(super) fn is_current(&self) -> bool {
        self.newest.durable == self.durable
    }

    /// Handles the completed write of a watermark that is not fsynced.
    pub(super) fn on_unsynced(&mut self) {
        self.writing = None;
    }

    pub(super) fn is_writing(&self) -> bool {
        self.writing.is_some()
    }

    /// Returns the master keys that the slots may name after a crash.
    pub(super) fn keys(&self) -> [Option<KeyId>; 3] {
        [self.newest.key, self.other_key, self.writing.as_ref().unwrap_or(&self.newest).key]
    }

    /// Returns whether a fence was requested, and a slot may still lack it.
    pub(super) fn is_fence_pending(&self) -> bool {
        self.is_fenced && !(self.newest.is_fenced && self.is_other_fenced)
    }

    /// Returns whether a released segment still waits for its removal to be issued.
    pub(super) fn has_released(&self) -> bool {
        !self.released.is_empty()
    }

    pub(super) fn release(&mut self, segment: SegmentName) {
        self.released.push_back(segment);
        self.is_due = true;
    }

    fn is_interval_over(&self, interval_bytes: u64) -> bool {
        self.durable.offset >= self.newest.durable.offset.saturating_add(interval_bytes)
    }
}

impl Writer {
    /// Returns a watermark for the current state of the WAL.
    pub(super) fn current_watermark(&self) -> Watermark {
        let newest = &self.watermarks.newest;
        let term = self.appended_state.term;
        Watermark {
            sequence: newest.next_sequence(self.watermarks.written.0),
            boot: self.boot,
            first_segment: self.segments.first().seq,
            durable: self.watermarks.durable,
            in_flight_bytes_max: self.config.in_flight_bytes_max().max(self.watermarks.needed_in_flight_bytes),
            term_max: if term < newest.term_max { newest.term_max } else { Term(term.0 + self.config.terms_ahead) },
            lost_until: newest.lost_until,
            membership: self.watermarks.membership,
            is_fenced: newest.is_fenced || self.watermarks.is_fenced,
            key: self.sealing.key_in_use(),
        }
    }

    /// Fences both watermark slots, and all later watermarks, against releases without cluster version 5. No record is
    /// written until that is durable.
    pub(crate) fn fence_older_releases(&mut self) {
        self.watermarks.is_fenced = true;
    }

    /// Schedules an fsynced watermark with `membership`, if it differs from the recorded one and is newer. A restarted
    /// member passes through older ones while it replays its log.
    pub(crate) fn record_membership(&mut self, membership: Membership) {
        let is_newer = |old: Membership| {
            membership.index > old.index && membership != Membership { index: membership.index, ..old }
        };
        if membership.index > LogIndex(0) && self.watermarks.membership.is_none_or(is_newer) {
            self.watermarks.membership = Some(membership);
            self.watermarks.is_due = true;
        }
    }

    /// Returns whether `payload` must wait, because no fsynced watermark allows it yet: it is a hard state in a later
    /// term, or so long that recovery would not zero all of it if it were torn.
    pub(super) fn is_barred(&self, payload: &Payload) -> bool {
        matches!(payload, Payload::HardState(state) if state.term > self.watermarks.newest.term_max)
            || self.in_flight_bytes_for(payload) > self.watermarks.newest.in_flight_bytes_max
    }

    /// Returns an upper bound on the bytes in flight if `payload` is written alone, once all fsyncs have completed.
    fn in_flight_bytes_for(&self, payload: &Payload) -> u64 {
        self.unsynced_bytes + payload.framed_bytes_max() + self.sealing.overhead_bytes(payload)
    }

    /// Writes a watermark if one is due and none is in flight.
    pub(super) fn advance_watermarks(&mut self, disk: &mut DiskQueue) {
        let needed_bytes = self.pending.front().map_or(0, |pending| self.in_flight_bytes_for(&pending.payload));
        self.watermarks.needed_in_flight_bytes = self.watermarks.needed_in_flight_bytes.max(needed_bytes);
        let is_due = self.watermarks.is_due
            || self.watermarks.is_fence_pending()
            || self.watermarks.keys() != [self.sealing.key_in_use(); 3]
            || self.watermarks.is_interval_over(self.config.mark_interval_bytes)
            || self.pending.front().is_some_and(|pending| self.is_barred(&pending.payload));
        if is_due && !self.watermarks.is_writing() {
            self.put_watermark(self.current_watermark(), disk);
        }
    }

    /// Issues the write and the fsync of a watermark.
    pub(super) fn put_watermark(&mut self, watermark: Watermark, disk: &mut DiskQueue) {
        self.append_watermark(OpKind::Watermark, watermark, disk);
        self.issue(OpKind::Watermark, DiskAction::Sync { file: watermark_file() }, disk);
        self.watermarks.is_due = false;
    }

    /// Issues the write of a watermark without an fsync, if it has advanced and none is in flight.
    pub(super) fn put_unsynced_watermark(&mut self, disk: &mut DiskQueue) {
        if !self.watermarks.is_writing() && self.watermarks.written.1 != self.watermarks.durable {
            self.append_watermark(OpKind::UnsyncedWatermark, self.current_watermark(), disk);
        }
    }

    fn append_watermark(&mut self, kind: OpKind, watermark: Watermark, disk: &mut DiskQueue) {
        assert!(!self.watermarks.is_writing(), "two marks are on their way, and a crash could tear both");
        assert_ne!(watermark.slot_offset(), self.watermarks.newest.slot_offset(), "the newest synced mark has to stay");
        let action =
            DiskAction::Append { file: watermark_file(), offset: watermark.slot_offset(), bytes: watermark.encode() };
        self.issue(kind, action, disk);
        self.watermarks.written = (watermark.sequence, watermark.durable);
        self.watermarks.writing = Some(watermark);
    }

    /// Handles the completion of a watermark's write or fsync. The watermark takes effect only when both have
    /// completed, because the write may still fail after the fsync is reported. Acting earlier could remove live
    /// segments and overwrite the only valid slot.
    pub(super) fn on_watermark_done(&mut self, disk: &mut DiskQueue) {
        if self.is_under_way(OpKind::Watermark) {
            return;
        }
        // The previous watermark is now the one in the other slot.
        self.watermarks.is_other_fenced = self.watermarks.newest.is_fenced;
        self.watermarks.other_key = self.watermarks.newest.key;
        self.watermarks.newest = self.watermarks.writing.take().expect("a mark was on its way");
        while let Some(segment) = self.watermarks.released.front()
            && segment.seq < self.watermarks.newest.first_segment
        {
            let action = DiskAction::Remove { file: segment.file() };
            self.watermarks.released.pop_front();
            self.issue(OpKind::Release, action, disk);
        }
        self.on_opening_watermark_durable(disk);
    }
}
