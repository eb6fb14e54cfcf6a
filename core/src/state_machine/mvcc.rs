//! The MVCC store: all versions of all keys, in persistent (copy-on-write) maps.
//!
//! The history holds every record in write order. The index holds the newest record of each key. Older versions are
//! found from there through skip pointers (the record's lineage), which takes few hops however many versions there are.
//!
//! The sweep looks up each record's predecessor instead of clearing the history row by row. The state digest fixes
//! which records an entry must remove, and those are scattered over the rows.

mod invariants;

use std::borrow::Cow;

use bytes::Bytes;

use super::history::History;
use super::index::{Index, Scan, Width};
use super::record::{Contents, Position, Prepared, Record};
use crate::contract::Status;
use crate::digest::Digest;
use crate::key_range::KeyRange;
use crate::types::Revision;

/// The number of compacted records that an entry without puts sweeps. Before cluster version 6, every entry does.
pub(super) const SWEEP_RECORDS_PER_ENTRY: u32 = 16;

/// The number that an entry sweeps for each of its puts. A put causes at most two records, its own and a tombstone, so
/// the sweep outpaces any load, at the expense of the writers.
const SWEEP_RECORDS_PER_PUT: u32 = 3;

/// The logical size of the removed records after which an entry stops sweeping, because each one is hashed.
const SWEEP_BYTES_PER_ENTRY: i64 = 16 << 20;

/// The maximum number of records that one entry may sweep (physically remove after a compaction).
pub const SWEEP_RECORDS_MAX: u32 = 10_000;

/// The value of [`Mvcc::compacted`] before the first compaction, as in etcd. It lets a transaction read at −1.
const NEVER_COMPACTED: Revision = -1;

/// The revision at which to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadAt {
    /// The newest state, including the writes of the transaction in progress.
    Latest,
    /// As of this revision.
    Revision(Revision),
}

impl ReadAt {
    fn revision(self) -> Revision {
        if let ReadAt::Revision(revision) = self { revision } else { Revision::MAX }
    }
}

/// The versions of all keys.
#[derive(Clone, Debug)]
pub(crate) struct Mvcc {
    pub(super) index: Index,
    pub(super) index_width: Width,
    pub(crate) history: History,
    /// The current revision. It is stored and never inferred from the records, because compaction may remove the newest
    /// ones (`scenarios/bugs/compaction-rev-regress`).
    revision: Revision,
    /// How many records the transaction in progress has written.
    written: u32,
    /// How many puts the entry in progress has executed.
    entry_puts: u32,
    compacted: Revision,
    /// The first position that the sweep has not examined.
    sweep_next: Position,
    /// The logical size of the tombstones before `dead_until`. They are compacted, but those at the compacted revision
    /// stay until a later compaction. Only this member's quota uses these two; they are not replicated state.
    dead_bytes: i64,
    dead_until: Position,
    /// The logical size of the current versions of all keys.
    live_bytes: i64,
    /// The total length of the keys that currently exist.
    live_key_bytes: u64,
    /// The number of records removed since the store was loaded. Only metrics use it; it is not replicated state.
    pub(super) swept_records: u64,
    /// The memory that their removal, and moving values to disk, has freed. It only paces this member's steps.
    pub(super) swept_bytes: u64,
    /// Whether the records were dropped, and only the numbers above are left.
    is_unloaded: bool,
}

impl Default for Mvcc {
    fn default() -> Mvcc {
        Mvcc {
            index: Index::default(),
            index_width: Width::default(),
            history: History::default(),
            revision: 1,
            written: 0,
            entry_puts: 0,
            compacted: NEVER_COMPACTED,
            sweep_next: Position::default(),
            dead_bytes: 0,
            dead_until: Position::default(),
            live_bytes: 0,
            live_key_bytes: 0,
            swept_records: 0,
            swept_bytes: 0,
            is_unloaded: false,
        }
    }
}

// Writing.
impl Mvcc {
    /// Writes a new version of `key`, and returns the previous version and its lease. If `value` or `lease` is `None`,
    /// the previous one is kept. Callers check that the key exists in that case; if it does not, every member uses an
    /// empty value and no lease.
    pub(crate) fn put(&mut self, key: &[u8], value: Option<&[u8]>, lease: Option<i64>) -> Option<(Record, i64)> {
        let at = self.next_position();
        self.entry_puts += 1;
        let mut lease_before = None;
        let replaced = self.index.update(key, self.index_width, |newest| {
            let before = newest.map(Record::visible_numbers).filter(|before| before.version > 0);
            lease_before = before.map(|before| before.lease);
            let contents = Contents {
                key,
                value: &value.map(Cow::Borrowed).or_else(|| newest.map(Record::value)).unwrap_or_default(),
                at,
                create_revision: before.map_or(at.revision, |before| before.create_revision),
                version: before.map_or(0, |before| before.version) + 1,
                lease: lease.or(lease_before).unwrap_or(0),
            };
            let record = self.history.append(&contents, None, newest);
            self.live_bytes += record.logical_bytes() - before.and(newest).map_or(0, Record::logical_bytes);
            self.live_key_bytes += before.map_or(key.len() as u64, |_| 0);
            Some(record)
        });
        replaced.zip(lease_before)
    }

    /// Deletes all keys in `range`, in byte order, and returns their last versions.
    pub(crate) fn delete_range(&mut self, range: &KeyRange) -> Vec<Record> {
        let mut deleted = Vec::new();
        self.visit(range, ReadAt::Latest, |record| {
            deleted.push(record.clone());
            true
        });
        for record in &deleted {
            self.delete(record);
        }
        deleted
    }

    /// Deletes one key and returns its last version, if it exists.
    pub(crate) fn delete_key(&mut self, key: &Bytes) -> Option<Record> {
        let record = self.get(key, ReadAt::Latest)?.clone();
        self.delete(&record);
        Some(record)
    }

    fn delete(&mut self, record: &Record) {
        let at = self.next_position();
        self.append(&Contents::tombstone(record.key(), at), None);
    }

    /// Adds a record after all others. Returns the previous record of its key.
    pub(crate) fn append(&mut self, contents: &Contents<'_>, prepared: Option<Prepared>) -> Option<Record> {
        self.index.update(contents.key, self.index_width, |newest| {
            let record = self.history.append(contents, prepared, newest);
            if contents.at < self.dead_until && record.is_tombstone() {
                self.dead_bytes += record.logical_bytes();
            }
            self.live_bytes += live_bytes(&record) - newest.map_or(0, live_bytes);
            self.live_key_bytes = self.live_key_bytes + live_key_bytes(&record) - newest.map_or(0, live_key_bytes);
            Some(record)
        })
    }

    /// Replaces a record by another form of it. It must not be a base.
    pub(crate) fn replace(&mut self, record: &Record) {
        self.history.replace(record);
        self.reindex(record);
    }

    /// Replaces a record by a form with another base.
    pub(super) fn rebase(&mut self, record: &Record) {
        self.history.change_form(record);
        self.reindex(record);
    }

    /// Replaces a record by one whose value is on disk, unless it has been swept or has become a base.
    pub(crate) fn move_to_disk(&mut self, record: &Record) {
        let at = record.at();
        if self.history.get(at).is_none() {
            return;
        }
        if self.history.bases.is_needed(at) {
            return self.pass(at);
        }
        let bytes_before = self.history.resident_bytes();
        self.replace(record);
        self.swept_bytes += bytes_before.saturating_sub(self.history.resident_bytes());
    }

    /// Notes that the record at `at` stays in memory for now, if it is still there.
    pub(crate) fn pass(&mut self, at: Position) {
        if at < self.history.place_next && self.history.get(at).is_some_and(|record| !record.is_on_disk()) {
            self.history.passed.insert(at);
        }
    }

    /// Replaces a record by a copy, and also the bases that only it depends on. Returns the copy.
    pub(super) fn reallocate(&mut self, record: &Record) -> Record {
        let is_stored = |base: &Record| self.history.base_at(base.at()).is_some_and(|stored| stored.is_same(base));
        let own_base = record.base().filter(|base| self.history.bases.dependents(base.at()) == 1 && is_stored(base));
        let copy = record.deep_copy(own_base.map(|base| self.reallocate(base)));
        if let Some(retained) = self.history.bases.retained_mut(copy.at()) {
            *retained = copy.clone();
        } else {
            self.history.set(&copy);
            self.reindex(&copy);
        }
        copy
    }

    fn reindex(&mut self, record: &Record) {
        if self.index.get(record.key()).is_some_and(|newest| newest.at() == record.at()) {
            self.index.update(record.key(), self.index_width, |_| Some(record.clone()));
        }
    }

    fn next_position(&mut self) -> Position {
        let at = Position { revision: self.revision + 1, sub: self.written };
        self.written += 1;
        at
    }

    /// Commits the transaction in progress, which increments the revision if it wrote anything.
    pub(crate) fn commit(&mut self) {
        if self.written > 0 {
            self.revision += 1;
            self.written = 0;
        }
    }
}

// Compaction.
impl Mvcc {
    /// Makes the revisions before `revision` unreadable immediately. The sweep removes their records later.
    ///
    /// Fails with `Compacted` if the store is already compacted that far, and with `FutureRevision` if the revision
    /// does not exist yet (contract, section 1.1).
    pub(crate) fn compact(&mut self, revision: Revision) -> Result<(), Status> {
        assert_eq!(self.written, 0, "compaction is never part of a transaction");
        if revision <= self.compacted {
            return Err(Status::Compacted);
        }
        if revision > self.revision {
            return Err(Status::FutureRevision);
        }
        // The previous compaction kept the records exactly at its revision, so the sweep must examine those again.
        self.sweep_next = self.sweep_next.min(Position::first_of(self.compacted.max(0)));
        self.compacted = revision;
        Ok(())
    }

    /// Adds `bump` to the revision, which must be positive, and compacts all earlier ones. Records of the skipped
    /// revisions may have been appended before.
    pub(crate) fn bump_and_compact(&mut self, bump: Revision) {
        self.revision += bump;
        self.compact(self.revision).expect("the new revision is not compacted yet");
    }

    /// Does an entry's share of the sweep, which depends on its puts if `is_proportional` is set.
    #[inline]
    pub(super) fn sweep_for_entry(&mut self, is_proportional: bool) {
        let puts = std::mem::take(&mut self.entry_puts);
        let mut records =
            if is_proportional && puts > 0 { puts * SWEEP_RECORDS_PER_PUT } else { SWEEP_RECORDS_PER_ENTRY };
        let bytes_min = self.history.logical_bytes() - SWEEP_BYTES_PER_ENTRY;
        while records > 0 && self.is_sweeping() && self.history.logical_bytes() > bytes_min {
            self.sweep(records.min(SWEEP_RECORDS_PER_ENTRY));
            records = records.saturating_sub(SWEEP_RECORDS_PER_ENTRY);
        }
    }

    /// Examines up to `records` records (at most [`SWEEP_RECORDS_MAX`]), and removes those that compaction has made
    /// unreachable for readers and watchers.
    #[inline]
    pub(crate) fn sweep(&mut self, records: u32) {
        // This runs for every entry, and usually there is nothing to sweep.
        if self.is_sweeping() {
            let before = self.history.len();
            let bytes_before = self.history.resident_bytes();
            self.sweep_some(records);
            self.swept_records += (before - self.history.len()) as u64;
            self.swept_bytes += bytes_before.saturating_sub(self.history.resident_bytes());
        }
    }

    fn sweep_some(&mut self, records: u32) {
        let records = records.min(SWEEP_RECORDS_MAX) as usize;
        // Sweeping a record removes no later one, so one lookup finds them all.
        let end = Position::first_of(self.compacted + 1);
        let batch: Vec<Record> = self.history.range(self.sweep_next..end).take(records).cloned().collect();
        for record in &batch {
            self.sweep_record(record);
            self.sweep_next = record.at().next();
        }
        if batch.len() < records {
            self.sweep_next = end;
        }
    }

    /// Returns how many records, up to `records_max`, the sweep can examine before it has removed `bytes_max`.
    pub(crate) fn sweep_batch(&self, records_max: u32, bytes_max: usize) -> u32 {
        let mut bytes = 0;
        let mut batch = (1..records_max.min(SWEEP_RECORDS_MAX)).zip(self.history.range(self.sweep_next..));
        let last = batch.find(|(_, record)| {
            bytes += self.history.get(record.lineage().previous).map_or(0, Record::encoded_len);
            bytes >= bytes_max
        });
        last.map_or(records_max, |(records, _)| records)
    }

    /// Returns whether compacted records are still waiting to be removed.
    pub(crate) fn is_sweeping(&self) -> bool {
        self.sweep_next.revision <= self.compacted
    }

    /// Removes the predecessor of `record`, and `record` itself if it is a compacted tombstone. Removing each record
    /// via its successor makes compaction cost proportional to what was written, not to what is stored. Records exactly
    /// at the compacted revision, including tombstones, stay watchable (`scenarios/bugs/compact-eats-tombstone`,
    /// `compact-batch-crash`).
    fn sweep_record(&mut self, record: &Record) {
        let previous = record.lineage().previous;
        if previous.revision < self.compacted {
            self.dead_bytes -= self.history.forget(previous).unwrap_or(0);
        }
        if record.is_tombstone() && record.at() >= self.dead_until {
            (self.dead_bytes, self.dead_until) = (self.dead_bytes + record.logical_bytes(), record.at().next());
        }
        if record.is_tombstone() && record.at().revision < self.compacted {
            self.dead_bytes -= self.history.forget(record.at()).unwrap_or(0);
            if self.index.get(record.key()).is_some_and(|newest| newest.at() == record.at()) {
                self.index.update(record.key(), self.index_width, |_| None);
            }
        }
    }
}

// Reading.
impl Mvcc {
    /// Returns the logical size of all records and that of the live ones, in bytes.
    pub(crate) fn logical_bytes(&self) -> (i64, i64) {
        (self.history.logical_bytes(), self.live_bytes)
    }

    /// Returns the logical size without the compacted tombstones that the sweep has found. Removing those takes another
    /// revision, which a full store cannot create.
    pub(crate) fn charged_bytes(&self) -> i64 {
        self.history.logical_bytes() - self.dead_bytes
    }

    /// The current revision, without the transaction in progress.
    pub(crate) fn revision(&self) -> Revision {
        self.revision
    }

    /// The current revision, counting the transaction in progress if it has written.
    pub(crate) fn newest_revision(&self) -> Revision {
        self.revision + i64::from(self.written > 0)
    }

    /// The compacted revision, or −1.
    pub(crate) fn compacted(&self) -> Revision {
        self.compacted
    }

    /// Returns the first position that the sweep has not examined yet.
    pub(crate) fn sweep_next(&self) -> Position {
        self.sweep_next
    }

    /// Returns the key's record at a revision, or `None` if the key does not exist at that revision.
    pub(crate) fn get(&self, key: &[u8], at: ReadAt) -> Option<&Record> {
        self.as_of(self.newest(key)?, at.revision())
    }

    /// Returns the newest records of up to `keys_max` keys in `range`, including tombstones.
    pub(super) fn newest_in(&self, range: &KeyRange, keys_max: usize) -> Vec<&Record> {
        let mut found = Vec::new();
        self.index.visit_from(range.start(), &mut |record| {
            let is_wanted = found.len() < keys_max && range.contains(record.key());
            found.extend(is_wanted.then_some(record));
            is_wanted
        });
        found
    }

    /// Returns the version of a key at `revision`, starting from its newest record. The revision must not be compacted.
    fn as_of<'a>(&'a self, newest: &'a Record, revision: Revision) -> Option<&'a Record> {
        assert!(revision >= self.compacted, "what is compacted is not asked for: checked before");
        let mut record = newest;
        while record.revision() > revision {
            record = self.history.hop(record, revision)?;
        }
        (!record.is_tombstone()).then_some(record)
    }

    /// Calls `each` for every key in `range` that exists at a revision, in byte order, until it returns false.
    pub(crate) fn visit<'a>(&'a self, range: &KeyRange, at: ReadAt, each: impl FnMut(&'a Record) -> bool) {
        self.visit_in_order(range, at, false, each);
    }

    /// Like [`Mvcc::visit`], in descending order.
    pub(crate) fn visit_reverse<'a>(&'a self, range: &KeyRange, at: ReadAt, each: impl FnMut(&'a Record) -> bool) {
        self.visit_in_order(range, at, true, each);
    }

    fn visit_in_order<'a>(
        &'a self,
        range: &KeyRange,
        at: ReadAt,
        is_reverse: bool,
        mut each: impl FnMut(&'a Record) -> bool,
    ) {
        match range {
            _ if range.is_empty() => true,
            KeyRange::One(key) => self.get(key, at).is_none_or(each),
            KeyRange::Span(start, end) => {
                self.scan(at).visit(&self.index, (Some(start), Some(end)), is_reverse, &mut each)
            }
            KeyRange::From(start) => self.scan(at).visit(&self.index, (Some(start), None), is_reverse, &mut each),
        };
    }

    /// Returns the newest record of a key, which may be a tombstone.
    pub(crate) fn newest(&self, key: &[u8]) -> Option<&Record> {
        self.index.get(key)
    }

    /// Returns the number of keys in `range` at a revision, in logarithmic time. The first count at an older revision
    /// also pays for the keys of the range that were created or deleted since.
    pub(crate) fn count(&self, range: &KeyRange, at: ReadAt) -> usize {
        match range {
            _ if range.is_empty() => 0,
            KeyRange::One(key) => usize::from(self.get(key, at).is_some()),
            KeyRange::Span(start, end) => self.scan(at).count(&self.index, (Some(start), Some(end))),
            KeyRange::From(start) => self.scan(at).count(&self.index, (Some(start), None)),
        }
    }

    /// Returns how many keys [`Mvcc::count`] pays for at an older revision, or some number above `keys_max`.
    pub(crate) fn count_cost(&self, range: &KeyRange, at: ReadAt, keys_max: usize) -> usize {
        match range {
            KeyRange::Span(start, end) if start < end => {
                self.scan(at).count_cost(&self.index, (Some(start), Some(end)), keys_max)
            }
            KeyRange::From(start) => self.scan(at).count_cost(&self.index, (Some(start), None), keys_max),
            KeyRange::Span(..) | KeyRange::One(_) => 0,
        }
    }

    fn scan<'a>(&'a self, at: ReadAt) -> Scan<impl Fn(&'a Record) -> Option<&'a Record>> {
        let revision = at.revision();
        Scan { revision, as_of: move |newest| self.as_of(newest, revision) }
    }

    /// Returns the records of the revisions `first..=last` in order, omitting those before the compacted revision.
    pub(crate) fn events(&self, first: Revision, last: Revision) -> impl Iterator<Item = &Record> {
        let first = Position::first_of(first.max(self.compacted));
        let last = Position::last_of(last.min(self.revision));
        let none = last < first;
        self.history.range(first..=last.max(first)).filter(move |_| !none)
    }
}

// Contents, for snapshots and digests.
impl Mvcc {
    /// Returns the digest of the MVCC store, which is maintained incrementally.
    pub(crate) fn digest(&self) -> Digest {
        self.history.digest().with(self.scalars_digest())
    }

    /// Recomputes the digest from the contents, and asserts that the indexes and sizes are consistent.
    pub(crate) fn recompute_digest(&self) -> Digest {
        self.verify_totals();
        self.history.recompute_digest().with(self.scalars_digest())
    }

    fn scalars_digest(&self) -> Digest {
        assert_eq!(self.written, 0, "no digest in the middle of a transaction");
        let mut bytes = [0u8; 32];
        bytes[0..4].copy_from_slice(b"mvc1");
        bytes[4..12].copy_from_slice(&self.revision.to_le_bytes());
        bytes[12..20].copy_from_slice(&self.compacted.to_le_bytes());
        bytes[20..28].copy_from_slice(&self.sweep_next.revision.to_le_bytes());
        bytes[28..32].copy_from_slice(&self.sweep_next.sub.to_le_bytes());
        Digest::of(&bytes)
    }

    /// The records after `after`, in order.
    pub(crate) fn records_after(&self, after: Option<Position>) -> impl Iterator<Item = &Record> {
        use std::ops::Bound;
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.history.range((start, Bound::Unbounded))
    }

    /// Returns the number of keys that currently exist.
    pub(crate) fn live_keys(&self) -> u64 {
        self.index.live() as u64
    }

    /// Returns the total length of the keys that currently exist.
    pub(crate) fn live_key_bytes(&self) -> u64 {
        self.live_key_bytes
    }

    /// Returns the number of records.
    pub(crate) fn len(&self) -> usize {
        self.history.len()
    }

    /// Creates an empty store with these revisions and sweep position, to load a snapshot into.
    pub(crate) fn with_scalars(revision: Revision, compacted: Revision, sweep_next: Position) -> Mvcc {
        let dead_until = Position::last_of(compacted.max(0));
        Mvcc { revision, compacted, sweep_next, dead_until, ..Mvcc::default() }
    }

    /// Returns this store without its records.
    pub(super) fn unloaded(&self) -> Mvcc {
        let history = self.history.unloaded();
        Mvcc { index: Index::default(), history, live_key_bytes: 0, is_unloaded: true, ..*self }
    }

    pub(super) fn is_unloaded(&self) -> bool {
        self.is_unloaded
    }

    /// Sets the revisions and the sweep position of a restored store.
    pub(crate) fn set_scalars(&mut self, revision: Revision, compacted: Revision, sweep_next: Position) {
        (self.revision, self.compacted, self.sweep_next) = (revision, compacted, sweep_next);
        self.dead_until = Position::last_of(compacted.max(0));
        self.dead_bytes = self.count_dead_bytes();
    }

    fn count_dead_bytes(&self) -> i64 {
        self.history.range(..self.dead_until).filter(|record| record.is_tombstone()).map(Record::logical_bytes).sum()
    }
}

/// Returns what the newest record of a key adds to the live size.
fn live_bytes(record: &Record) -> i64 {
    if record.is_tombstone() { 0 } else { record.logical_bytes() }
}

fn live_key_bytes(record: &Record) -> u64 {
    if record.is_tombstone() { 0 } else { record.key().len() as u64 }
}
