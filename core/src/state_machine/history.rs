//! All MVCC records in write order, which is also the order of watch events.

use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use im::{OrdMap, OrdSet};

use super::compression::Bases;
use super::record::{Contents, Lineage, Position, Prepared, REFERENCE_BYTES, Record};
use super::value_file::ValueFiles;
use crate::digest::Digest;
use crate::types::Revision;

/// The interval, in versions of a key, between milestones: the versions whose skip pointers reach far back.
const MILESTONE: u32 = 8;

/// The number of records in a row. A write copies the last row if a view shares it, and each row takes one entry in the
/// map. So longer rows make writes slower, and shorter ones make the map larger.
const ROW: usize = 32;

/// Consecutive records in write order, minus those that were swept.
type Row = Vec<Record>;

/// All stored records, with their total digest and size.
#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    /// The full rows, keyed by the position of the first record that each had. No row is empty.
    rows: OrdMap<Position, Arc<Row>>,
    /// The row that new records are appended to, with its key. It is kept outside the map so that a write needs no
    /// search. Unlike the others, it may be empty.
    last: (Position, Arc<Row>),
    len: usize,
    digest: Digest,
    logical_bytes: i64,
    /// The bytes that compression saves, relative to `logical_bytes`.
    saved_bytes: u64,
    pub(crate) bases: Bases,
    /// The compressor has examined the records before this position. The others are not compressed.
    pub(crate) compress_next: Position,
    /// The encoded size of the records from `compress_next` on.
    unexamined_bytes: u64,
    pub(crate) files: ValueFiles,
    /// The large values before this position are on disk, except for those in `passed`.
    pub(crate) place_next: Position,
    /// The encoded size of the records from `place_next` on.
    unplaced_bytes: u64,
    /// The records before `place_next` that are in memory because they were bases, or were repaired.
    pub(crate) passed: OrdSet<Position>,
}

impl History {
    /// Returns a history without records, with the digest and the sizes of this one.
    pub(super) fn unloaded(&self) -> History {
        let History { digest, logical_bytes, saved_bytes, compress_next, .. } = *self;
        let mut files = ValueFiles::default();
        files.totals.value_bytes = self.files.totals.value_bytes;
        History { digest, logical_bytes, saved_bytes, compress_next, files, ..History::default() }
    }

    /// Appends a record. `previous` is the preceding version of the same key.
    pub(crate) fn append(
        &mut self,
        contents: &Contents<'_>,
        prepared: Option<Prepared>,
        previous: Option<&Record>,
    ) -> Record {
        let at = contents.at;
        let lineage = previous.map_or(Lineage::default(), |previous| self.lineage_after(previous));
        let prepared = prepared.unwrap_or_else(|| Prepared::Digest(contents.digest()));
        let (record, digest) = prepared.into_record(contents, lineage);
        self.count_form(&record, at);
        self.digest = self.digest.with(digest);
        self.logical_bytes += record.logical_bytes();
        self.len += 1;
        if self.last.1.is_empty() || self.last.1.len() >= ROW {
            let (first, row) = std::mem::replace(&mut self.last, (at, Arc::new(Row::with_capacity(ROW))));
            if !row.is_empty() {
                self.rows.insert(first, row);
            }
        }
        Arc::make_mut(&mut self.last.1).push(record.clone());
        record
    }

    /// Adds a record to the totals that depend on its form.
    fn count_form(&mut self, record: &Record, at: Position) {
        self.saved_bytes += saved_bytes(record);
        self.unexamined_bytes += self.unexamined_bytes_of(record, at);
        self.unplaced_bytes += self.unplaced_bytes_of(record, at);
        self.bases.acquire(record);
        self.files.acquire(record);
    }

    /// Undoes [`History::count_form`], except for the record's base.
    fn discount_form(&mut self, record: &Record, at: Position) {
        self.saved_bytes -= saved_bytes(record);
        self.unexamined_bytes -= self.unexamined_bytes_of(record, at);
        self.unplaced_bytes -= self.unplaced_bytes_of(record, at);
        self.files.release(record);
        if at < self.place_next {
            self.passed.remove(&at);
        }
    }

    fn unplaced_bytes_of(&self, record: &Record, at: Position) -> u64 {
        if at >= self.place_next { record.encoded_len() as u64 } else { 0 }
    }

    fn unexamined_bytes_of(&self, record: &Record, at: Position) -> u64 {
        if at >= self.compress_next { record.encoded_len() as u64 } else { 0 }
    }

    /// Replaces a record by another form of it.
    pub(super) fn replace(&mut self, record: &Record) {
        assert!(!self.bases.has_dependents(record.at()), "no record depends on the one that is replaced");
        self.change_form(record);
    }

    /// Like [`History::replace`], also for a base. Its dependents hold the former form until they are replaced, too.
    pub(super) fn change_form(&mut self, record: &Record) {
        let at = record.at();
        let former = self.set(record);
        self.discount_form(&former, at);
        self.count_form(record, at);
        self.bases.release(&former);
        if at < self.place_next && !record.is_on_disk() {
            self.passed.insert(at);
        }
    }

    /// Advances `place_next` to `end`.
    pub(crate) fn place_until(&mut self, end: Position) {
        let passed_bytes: usize = self.range(self.place_next..end).map(Record::encoded_len).sum();
        self.unplaced_bytes -= passed_bytes as u64;
        self.place_next = end;
    }

    /// Returns the size of the records that have not been considered for a value file yet.
    pub(crate) fn unplaced_bytes(&self) -> u64 {
        self.unplaced_bytes
    }

    /// Replaces the record at the position of `record`, and returns the former one. Leaves the totals as they are.
    pub(super) fn set(&mut self, record: &Record) -> Record {
        let at = record.at();
        let row = if at >= self.last.0 { &mut self.last.1 } else { self.rows.get_prev_mut(&at).expect("it exists").1 };
        let index = index_in_row(row, at).expect("it exists");
        std::mem::replace(&mut Arc::make_mut(row)[index], record.clone())
    }

    /// Advances `compress_next` by one record or more: past the first that `is_candidate`, or by about `bytes`. Returns
    /// the last record that it passed.
    pub(super) fn examine(&mut self, bytes: u64, is_candidate: impl Fn(&Record) -> bool) -> Option<Record> {
        let (mut passed_bytes, bytes) = (0, bytes.min(self.unexamined_bytes));
        let last = self.range(self.compress_next..).find(|record| {
            passed_bytes += record.encoded_len() as u64;
            passed_bytes >= bytes || is_candidate(record)
        });
        let last = last?.clone();
        self.compress_next = last.at().next();
        self.unexamined_bytes -= passed_bytes;
        Some(last)
    }

    /// Advances `compress_next` to `end`, and leaves the records before it as they are.
    pub(super) fn skip_to(&mut self, end: Position) {
        let passed_bytes: usize = self.range(self.compress_next..end).map(Record::encoded_len).sum();
        self.unexamined_bytes -= passed_bytes as u64;
        self.compress_next = end;
    }

    /// Returns the examined record at `at`, also if it is compacted and only retained as a base.
    pub(crate) fn base_at(&self, at: Position) -> Option<&Record> {
        self.get(at).or_else(|| self.bases.retained(at)).filter(|_| at < self.compress_next)
    }

    /// Returns the size of the records that the compressor has not examined yet.
    pub(crate) fn unexamined_bytes(&self) -> u64 {
        self.unexamined_bytes
    }

    /// Returns whether any record is compressed.
    pub(crate) fn has_compressed(&self) -> bool {
        self.saved_bytes > 0
    }

    /// Returns the total [`Record::stored_bytes`] of all records and retained bases.
    pub(crate) fn stored_bytes(&self) -> u64 {
        self.logical_bytes.unsigned_abs() - self.saved_bytes + self.bases.retained_bytes()
    }

    /// Like [`History::stored_bytes`], with a reference in place of each value on disk.
    pub(crate) fn resident_bytes(&self) -> u64 {
        self.stored_bytes() - self.files.totals.value_bytes + self.files.totals.values * REFERENCE_BYTES
    }

    /// The record at `at`, if it is still there.
    pub(crate) fn get(&self, at: Position) -> Option<&Record> {
        let row = if at >= self.last.0 { &self.last.1 } else { self.rows.get_prev(&at)?.1 };
        row.get(index_in_row(row, at)?)
    }

    /// Computes the lineage of a record that follows `previous`. Every eighth version of a key is a milestone, and
    /// other versions jump to the preceding milestone. Milestone m jumps to the milestone numbered m without its lowest
    /// set bit, found by following the jumps in between. Each of those costs a lookup, on average one per eight
    /// records.
    fn lineage_after(&self, previous: &Record) -> Lineage {
        let (previous, before) = (previous.at(), previous.lineage());
        let depth = before.depth.saturating_add(1);
        let mut jump = if before.depth.is_multiple_of(MILESTONE) { previous } else { before.jump };
        if depth.is_multiple_of(MILESTONE) {
            let target = without_lowest_bit(depth / MILESTONE);
            let mut reached = depth / MILESTONE - 1;
            while reached > target
                && let Some(milestone) = self.get(jump)
            {
                jump = milestone.lineage().jump;
                reached = without_lowest_bit(reached);
            }
        }
        Lineage { depth, previous, jump }
    }

    /// Removes a record, if it is still there. Returns the logical size that this frees, if it is a tombstone.
    pub(crate) fn forget(&mut self, at: Position) -> Option<i64> {
        let is_last = at >= self.last.0;
        let row = if is_last { Some((&self.last.0, &mut self.last.1)) } else { self.rows.get_prev_mut(&at) };
        let (first, row) = row?;
        let index = index_in_row(row, at)?;
        let first = *first;
        let row = Arc::make_mut(row);
        let record = row.remove(index);
        if row.len() * 4 <= row.capacity() {
            row.shrink_to_fit();
        }
        if row.is_empty() && !is_last {
            self.rows.remove(&first);
        }
        self.len -= 1;
        self.digest = self.digest.without(record.digest());
        self.logical_bytes -= record.logical_bytes();
        self.discount_form(&record, at);
        let tombstone_bytes = record.is_tombstone().then(|| record.logical_bytes());
        self.bases.on_swept(record);
        tombstone_bytes
    }

    /// Drops the rows that have no record after `at`, and leaves the totals as they are.
    pub(super) fn drop_rows_through(&mut self, at: Position) {
        while let Some((first, row)) = self.rows.get_min()
            && row.last().is_some_and(|record| record.at() <= at)
        {
            let first = *first;
            self.rows.remove(&first);
        }
    }

    /// Takes one step from `record` towards the key's version at `revision`, skipping as far back as is safe. Returns
    /// `None` if there is no such record, or it was swept; the key did not exist at `revision` then.
    pub(crate) fn hop(&self, record: &Record, revision: Revision) -> Option<&Record> {
        let Lineage { previous, jump, .. } = record.lineage();
        self.get(if jump.revision > revision { jump } else { previous })
    }

    /// The records within `positions`, in order.
    pub(crate) fn range(&self, positions: impl RangeBounds<Position>) -> impl Iterator<Item = &Record> {
        let end = positions.end_bound().cloned();
        let (first, is_wanted) = match positions.start_bound().cloned() {
            Bound::Included(first) => (first, true),
            Bound::Excluded(first) => (first, false),
            Bound::Unbounded => (Position::default(), true),
        };
        let stands_before = |record: &Record| record.at() < first || (record.at() == first && !is_wanted);
        // Most callers read recent records, which are in the last row.
        let is_last = first >= self.last.0;
        let before = if is_last { None } else { self.rows.get_prev(&first) };
        let row: &[Record] = if is_last { &self.last.1 } else { before.map_or(&[], |(_, row)| row) };
        let skipped = match index_in_row(row, first) {
            Some(index) => index + usize::from(!is_wanted),
            None => row.partition_point(stands_before),
        };
        // A range of the map is slow to create, and most callers stop within the first row.
        let later_rows = (!is_last).then_some(first).into_iter().flat_map(|first| {
            self.rows.range((Bound::Excluded(first), Bound::Unbounded)).map(|(_, row)| row).chain([&self.last.1])
        });
        let records = row[skipped..].iter().chain(later_rows.flat_map(|row| row.iter()));
        records.take_while(move |record| match end {
            Bound::Included(last) => record.at() <= last,
            Bound::Excluded(end) => record.at() < end,
            Bound::Unbounded => true,
        })
    }

    /// Returns the number of records.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Returns the total logical size of all records.
    pub(crate) fn logical_bytes(&self) -> i64 {
        self.logical_bytes
    }

    /// The digest of all records, kept up to date by each change.
    pub(crate) fn digest(&self) -> Digest {
        self.digest
    }

    /// Recomputes the digest from the records.
    pub(crate) fn recompute_digest(&self) -> Digest {
        self.range(..).fold(Digest::default(), |digest, record| digest.with(record.with_contents(|it| it.digest())))
    }

    /// Asserts that the order, the count and the sizes of the records are consistent, and that their bases are kept.
    pub(super) fn verify(&self) {
        let mut len = 0;
        let mut logical_bytes = 0;
        let mut before = Position::default();
        let mut saved = 0;
        let mut unexamined = 0;
        let mut unplaced = 0;
        let last = (!self.last.1.is_empty()).then_some((&self.last.0, &self.last.1));
        for (first, row) in self.rows.iter().chain(last) {
            assert!((1..=ROW).contains(&row.len()) && row[0].at() >= *first, "rows are neither empty nor too long");
            for record in row.iter() {
                assert!(record.at() > before, "records stand in order");
                before = record.at();
                len += 1;
                logical_bytes += record.logical_bytes();
                saved += saved_bytes(record);
                unexamined += self.unexamined_bytes_of(record, before);
                unplaced += self.unplaced_bytes_of(record, before);
            }
        }
        assert_eq!((self.len, self.logical_bytes), (len, logical_bytes), "number and size are those of the records");
        assert_eq!((self.saved_bytes, self.unexamined_bytes), (saved, unexamined), "so are the stored sizes");
        assert_eq!(self.unplaced_bytes, unplaced, "so is the size after the last value file");
        let is_resident = |at: &Position| self.get(*at).is_some_and(|record| !record.is_on_disk());
        assert!(self.passed.iter().all(|at| *at < self.place_next && is_resident(at)), "passed records are in memory");
        self.files.verify(self.range(..));
        self.bases.verify(self.range(..), |at| self.base_at(at));
    }
}

fn saved_bytes(record: &Record) -> u64 {
    (record.value_len() - record.stored_len()) as u64
}

/// Returns the index in `row` of the record at position `at`.
fn index_in_row(row: &[Record], at: Position) -> Option<usize> {
    // Most rows have no gaps, and either one record per revision or a single revision. Try the index that this implies
    // before searching.
    let first = row.first()?.at();
    let distance = match at.revision - first.revision {
        0 => i64::from(at.sub) - i64::from(first.sub),
        revisions => revisions,
    };
    let guess = usize::try_from(distance).unwrap_or(usize::MAX);
    if row.get(guess).is_some_and(|record| record.at() == at) {
        return Some(guess);
    }
    row.binary_search_by_key(&at, |record| record.at()).ok()
}

fn without_lowest_bit(number: u32) -> u32 {
    number & number.wrapping_sub(1)
}
