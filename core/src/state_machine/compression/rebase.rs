//! Compresses the dependents of compacted bases again, so that those bases can be released.
//!
//! A pass goes through the history in write order, as the compressor did. The first dependent of a base becomes the
//! base of the others, so the store hardly grows. An anchor can change its form before its deltas do: a frame depends
//! only on the value of its base, and snapshots name a base by its position.

use super::{Candidates, Compressor, FRAMES_MAX, Sharing, has_current_base};
use crate::state_machine::history::History;
use crate::state_machine::mvcc::Mvcc;
use crate::state_machine::record::{Position, Record};

/// The new forms of the records before `end`, from a copy of the history.
pub(crate) struct RebasedSlice {
    records: Vec<Record>,
    end: Position,
}

impl RebasedSlice {
    pub(crate) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Replaces the records in `mvcc`, up to the first that no longer fits there. Returns where the pass continues, or
    /// `None` if it is complete.
    pub(crate) fn store(self, mvcc: &mut Mvcc) -> Option<Position> {
        for record in &self.records {
            let at = record.at();
            if mvcc.history.get(at).is_none_or(Record::is_on_disk) {
                continue;
            }
            if !has_current_base(&mvcc.history, record) || record.frames() > frames_max(&mvcc.history, at) {
                return Some(at);
            }
            mvcc.rebase(record);
        }
        mvcc.history.range(self.end..mvcc.history.compress_next.max(self.end)).next().map(Record::at)
    }
}

impl Compressor {
    /// Examines about `bytes` of the records from `first` on, in a copy of the history.
    pub(crate) fn rebase_slice(&mut self, mut history: History, first: Position, bytes: u64) -> RebasedSlice {
        let mut slice = RebasedSlice { records: Vec::new(), end: first };
        let mut examined_bytes = 0;
        let before = history.clone();
        for record in before.range(first..before.compress_next.max(first)) {
            slice.end = record.at().next();
            examined_bytes += record.encoded_len();
            if !has_current_base(&history, record) {
                examined_bytes += record.value_len();
                let rebased = self.rebase(&history, record);
                history.change_form(&rebased);
                slice.records.push(rebased);
            }
            if examined_bytes as u64 >= bytes {
                break;
            }
        }
        slice
    }

    /// Returns a form of `record` that shares no more with other keys than its present one.
    fn rebase(&mut self, history: &History, record: &Record) -> Record {
        let mut chain = std::iter::successors(record.base(), |base| base.base());
        let has_template = chain.any(|base| base.key() != record.key());
        let sharing = if has_template { Sharing::AcrossKeys } else { Sharing::WithinKey };
        let bases = Candidates { sharing, first: Position::default(), frames_max: frames_max(history, record.at()) };
        let plain = record.with_contents(|contents| Record::new(contents, record.lineage()));
        self.compress(history, &plain, bases).unwrap_or(plain)
    }
}

/// Returns how many frames the record at `at` may take to read. Its dependents take one more.
fn frames_max(history: &History, at: Position) -> usize {
    FRAMES_MAX - usize::from(history.bases.has_dependents(at))
}
