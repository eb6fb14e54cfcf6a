//! The invariants of the WAL writer.

use super::super::payload::Payload;
use super::super::watermark::Position;
use super::{OpKind, Writer};
use crate::log::HardState;
use crate::types::{LogIndex, Term, WriteId};

/// What the WAL has accepted, whether it is written or not.
pub(crate) struct Appended {
    pub hard_state: HardState,
    /// The last entry, unless a snapshot record may have replaced it.
    pub last_entry: Option<(LogIndex, Term)>,
    pub last_write: WriteId,
    /// No entry before this index is in a live segment.
    pub first_index: LogIndex,
}

impl Writer {
    /// Asserts that the records, the writes, the segments and the watermark are in order, and that nothing waits for
    /// an operation which was never issued. The WAL must be open.
    pub(crate) fn verify(&self) -> Appended {
        self.verify_writes();
        let place = |position: Position| (position.segment, position.offset);
        let watermark = &self.watermarks.newest;
        let ends = self.writes.iter().map(|write| write.end).chain([self.position()]);
        let positions = [watermark.durable, self.watermarks.durable].into_iter().chain(ends);
        assert!(positions.map(place).is_sorted(), "the watermark follows the fsyncs, and these follow the writes");
        assert!(self.current.offset <= self.current.size_bytes, "the log ends within its segment");
        let first = self.segments.first();
        assert!(self.segments.iter().zip(first.seq..).all(|(name, seq)| name.seq == seq), "no segment is missing");
        assert!(watermark.first_segment <= first.seq, "the watermark excludes no live segment");
        assert!(self.written_state.term <= watermark.term_max, "the watermark bounds the terms on disk");
        assert!(self.written_state.term <= self.appended_state.term, "a term is appended before it is written");

        let last_pending = self.pending.iter().rev().find_map(|pending| match &pending.payload {
            Payload::Entry(entry) => Some(Some((entry.index, entry.term))),
            Payload::Snapshot(_) => Some(None),
            Payload::HardState(_) => None,
        });
        let last_written = self.trailing_snapshot.is_none().then_some(self.last_entry);
        let last_entry = last_pending.unwrap_or(last_written);
        Appended { hard_state: self.appended_state, last_entry, last_write: self.last_id, first_index: first.index }
    }

    fn verify_writes(&self) {
        let pending_bytes: u64 = self.pending.iter().map(|pending| pending.bytes_max).sum();
        assert_eq!(self.pending_bytes, pending_bytes, "the pending records are counted");
        let written = [self.durable_id].into_iter().chain(self.writes.iter().map(|write| write.id));
        let ids = written.chain([self.issued_id]).chain(self.pending.iter().map(|it| it.id)).chain([self.last_id]);
        assert!(ids.is_sorted(), "records are written and become durable in order");
        assert!(self.writes.len() <= self.config.writes_in_flight_max, "the writes in flight are bounded");
        let bytes = self.unsynced_bytes + self.writes.iter().map(|write| write.bytes).sum::<u64>();
        assert!(bytes <= self.watermarks.newest.in_flight_bytes_max, "a torn tail is as short as recovery assumes");
        let is_writing = self.is_under_way(OpKind::LogSync) || self.is_under_way(OpKind::LogAppend);
        assert!(self.writes.is_empty() || is_writing, "a write that is not durable waits for the disk");
        assert!(self.durable_id == self.issued_id || !self.writes.is_empty(), "an awaited write is fsynced");
    }
}
