//! Extracts the intact records from a WAL that fails recovery. Nothing is written.
//!
//! Each record's checksum continues that of its predecessor, so two consecutive records can be validated at any offset.
//! This is how the scan resynchronizes after corruption. Because a value could contain a copy of a WAL, a run of
//! records found by scanning is accepted only if it extends to the end of its segment, which no value does.

use bytes::Bytes;

use crate::encryption::{KeyError, Keyring, Position, ReadKey};
use crate::input::Listing;
use crate::log::{Entry, HardState, SnapshotMeta};
use crate::types::{ClusterId, LogIndex, NodeId, Term};

use super::super::payload::{decode_entry, decode_metadata, decode_snapshot, header_bytes_max};
use super::super::record::{Frame, RecordKind, checksums_after, parse_frame, two_records_at};
use super::super::sealed;
use super::super::segment::{SegmentName, segments_of};
use super::log::{LogBuilder, RecordLocation};
use super::{ReadFile, Recovered};

/// The intact parts of a WAL.
#[derive(Clone, Debug, Default)]
pub struct Salvaged {
    /// The member and cluster IDs, if they could be read.
    pub owner: Option<(NodeId, ClusterId)>,
    /// The runs of valid records between the corrupt areas, in order. Runs are joined if no entry is lost between them.
    pub parts: Vec<LogPart>,
    /// A master key that an intact key record needs, and that was not given.
    pub missing_key: Option<KeyError>,
}

/// A run of valid records in a WAL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogPart {
    /// The index of the first entry, or of the next one if there are none.
    pub first_index: LogIndex,
    /// The entries, with consecutive indexes.
    pub entries: Vec<Entry>,
    /// The newest hard state in this part.
    pub hard_state: HardState,
}

impl LogPart {
    fn entry(&self, index: u64) -> Option<&Entry> {
        self.entries.get(usize::try_from(index.checked_sub(self.first_index.0)?).ok()?)
    }

    /// Returns whether this part has the entry before the first one of `next`, and no lost record can have overwritten
    /// it. That holds if it is committed, or, by Raft's Log Matching property, if the same leader created both.
    fn is_continued_by(&self, next: &LogPart) -> bool {
        let is_linked = self
            .entry(next.first_index.0 - 1)
            .zip(next.entries.first())
            .is_some_and(|(before, first)| first.term == before.term || before.index <= self.hard_state.commit);
        is_linked && !self.is_repeated_by(next)
    }

    /// Returns whether `later` neither extends nor overwrites this part, like the new WAL of an unfinished rebuild.
    fn is_repeated_by(&self, later: &LogPart) -> bool {
        later.entries.last().is_none_or(|last| {
            last.index <= self.hard_state.commit || self.entry(last.index.0).is_some_and(|own| own.term == last.term)
        })
    }

    /// Returns whether a snapshot record that was written after this part may have replaced its entries.
    fn may_yield_to(&self, &SnapshotMeta { index, term, .. }: &SnapshotMeta) -> bool {
        match index.0.checked_sub(self.first_index.0) {
            Some(at) => self.entries.get(at as usize).is_some_and(|entry| entry.term != term),
            None => index.next() == self.first_index && may_be_replaced(&self.entries, self.hard_state, index, term),
        }
    }

    fn append(&mut self, next: LogPart) {
        self.entries.truncate((next.first_index.0 - self.first_index.0) as usize);
        self.entries.extend(next.entries);
        if next.hard_state != HardState::default() {
            self.hard_state = next.hard_state;
        }
    }
}

impl From<Recovered> for Salvaged {
    /// Converts a fully recovered WAL into a single part.
    fn from(log: Recovered) -> Salvaged {
        let Recovered { node_id, cluster_id, first_index, entries, hard_state, fresh, .. } = log;
        let parts = if fresh { Vec::new() } else { vec![LogPart { first_index, entries, hard_state }] };
        Salvaged { owner: (!fresh).then_some((node_id, cluster_id)), parts, missing_key: None }
    }
}

impl Salvaged {
    /// Returns the longest run of entries that continues from the given index and term. Entries not known to be
    /// committed are taken only from the part at which the log ends, because elsewhere the corruption may hide records
    /// that overwrote them.
    pub fn entries_after(&self, index: LogIndex, term: Term) -> &[Entry] {
        let follow = |(at, part): (usize, &'_ LogPart)| {
            let skipped = usize::try_from((index.0 + 1).checked_sub(part.first_index.0)?).ok()?;
            let last = skipped.checked_sub(1).and_then(|at| part.entries.get(at));
            // Terms never decrease along a log, so an entry of an earlier term is one that a snapshot has replaced.
            let is_stale = part.entries.get(skipped).is_some_and(|next| next.term < term);
            let is_unproven = skipped == 0 && may_be_replaced(&part.entries, part.hard_state, index, term);
            let is_same = last.is_none_or(|entry| entry.term == term) && !is_stale && !is_unproven;
            let is_end = self.parts[at + 1..].iter().all(|later| part.is_repeated_by(later));
            let known = part.hard_state.commit.0.saturating_sub(index.0);
            let count = part.entries.len().checked_sub(skipped)?;
            let count = if is_end { count } else { count.min(usize::try_from(known).unwrap_or(usize::MAX)) };
            is_same.then(|| (at, skipped, skipped + count))
        };
        let longest = self.parts.iter().enumerate().filter_map(follow).max_by_key(|(_, start, end)| end - start);
        longest.map_or(&[], |(at, start, end)| &self.parts[at].entries[start..end])
    }
}

/// Returns whether `entries`, which start right after a snapshot at `index`, may belong to a log that it replaces. They
/// do not if the leader of `term` created the first of them, or if their log was committed up to `index`.
fn may_be_replaced(entries: &[Entry], hard_state: HardState, index: LogIndex, term: Term) -> bool {
    hard_state.commit < index && entries.first().is_some_and(|first| first.term != term)
}

/// Reads every record that can be validated, from all segments in the listing.
pub fn salvage(listing: &Listing, keyring: &Keyring, read: ReadFile<'_>) -> Salvaged {
    let mut search = Search { keyring: keyring.clone(), ..Search::default() };
    search.found.owner = commonest_owner(listing, read);
    for (name, size_bytes) in segments_of(listing) {
        // Treat an unreadable segment as entirely corrupt.
        let bytes = read(&name.file(), 0, size_bytes).unwrap_or_default();
        search.find_keys(&bytes);
        search.segment(name, &bytes);
    }
    search.end_part();
    search.found
}

/// Returns the IDs that most segments have. In a tie, the older segment decides.
fn commonest_owner(listing: &Listing, read: ReadFile<'_>) -> Option<(NodeId, ClusterId)> {
    let header = |(name, _): (SegmentName, u64)| read(&name.file(), 0, header_bytes_max()).ok();
    let owners: Vec<_> = segments_of(listing).into_iter().filter_map(|segment| owner_of(&header(segment)?)).collect();
    owners.iter().rev().max_by_key(|owner| owners.iter().filter(|other| other == owner).count()).copied()
}

/// Returns the member and cluster IDs from a segment's metadata record.
pub(super) fn owner_of(segment: &Bytes) -> Option<(NodeId, ClusterId)> {
    let Frame::Record { frame_bytes, .. } = parse_frame(segment) else { return None };
    match parse_frame(&segment[frame_bytes..]) {
        Frame::Record { kind: RecordKind::Metadata, data, .. } if two_records_at(segment) => {
            decode_metadata(segment.slice(frame_bytes + data.start..frame_bytes + data.end))
        }
        _ => None,
    }
}

/// Returns the offset of the first record after the one at `corrupt` that can be validated, and the running checksum
/// there. `before` is the running checksum at `corrupt`, if it is known.
fn resynchronize(bytes: &[u8], corrupt: usize, before: Option<u32>) -> Option<(usize, u32)> {
    let candidates = checksums_after(&bytes[corrupt..], before);
    // A well-formed frame states its length twice, so what it encloses is data, even if it looks like records.
    let end = match parse_frame(&bytes[corrupt..]) {
        Frame::Record { frame_bytes, .. } => corrupt + frame_bytes,
        _ => corrupt + 8,
    };
    std::iter::once(corrupt).chain((end..bytes.len()).step_by(8)).find_map(|at| {
        let rest = &bytes[at..];
        let Frame::Record { crc, data, frame_bytes, .. } = parse_frame(rest) else { return None };
        let is_continued = |before: &&u32| at > corrupt && crc32c::crc32c_append(**before, &rest[data.clone()]) == crc;
        match candidates.iter().find(is_continued) {
            Some(before) => Some((at, *before)),
            None => two_records_at(rest).then_some((at + frame_bytes, crc)),
        }
    })
}

#[derive(Default)]
struct Search {
    keyring: Keyring,
    found: Salvaged,
    part: LogBuilder,
    /// The committed entries that snapshots have discarded from `part`. They count if such a snapshot's file is lost.
    discarded: Vec<LogPart>,
    /// The running checksum, while it is known.
    crc: Option<u32>,
    /// Whether the current part was found by searching, and so may be record-like bytes inside a stored value.
    is_doubtful: bool,
    /// The data keys in the current segment, the most recently used one first.
    keys: Vec<ReadKey>,
    /// The offset of the first of their records. Plaintext is accepted only before it.
    encrypted_from: Option<u64>,
}

impl Search {
    /// Collects all intact key records of a segment. A damaged one may have a copy further on.
    fn find_keys(&mut self, bytes: &[u8]) {
        (self.keys, self.encrypted_from) = (Vec::new(), None);
        for at in (0..bytes.len()).step_by(8) {
            if let Frame::Record { kind: RecordKind::Key, data, .. } = parse_frame(&bytes[at..])
                && let Ok(key) = sealed::unwrap_key(&self.keyring, &bytes[at..][data])
            {
                self.keys.push(key);
                self.encrypted_from.get_or_insert(at as u64);
            }
        }
    }

    /// Returns a record's payload, decrypted with whichever key authenticates it.
    fn open(&mut self, kind: RecordKind, at: Position, data: Bytes) -> Option<Bytes> {
        for (position, key) in self.keys.iter().enumerate() {
            let mut copy = data.to_vec();
            if let Ok(length) = sealed::open(key, at, &mut copy) {
                self.keys.swap(0, position);
                return Some(Bytes::from(copy).slice(..length));
            }
        }
        let may_be_plain = !self.keyring.rejects_plaintext || matches!(kind, RecordKind::Crc | RecordKind::Metadata);
        (may_be_plain && self.encrypted_from.is_none_or(|from| at.offset < from)).then_some(data)
    }

    fn segment(&mut self, name: SegmentName, bytes: &Bytes) {
        let (file, owner) = (name.file(), owner_of(bytes));
        if let Some(owner) = owner
            && *self.found.owner.get_or_insert(owner) != owner
        {
            // This segment belongs to another member.
            return self.end_part();
        }
        match parse_frame(bytes) {
            Frame::Record { kind: RecordKind::Crc, crc, .. } if self.crc == Some(crc) => {}
            Frame::Record { kind: RecordKind::Crc, crc, .. } => {
                self.end_part();
                self.crc = Some(crc);
            }
            _ => self.end_part(),
        }
        let mut at = 0;
        loop {
            let mut boundary = None;
            if let Frame::Record { kind, crc, data, frame_bytes } = parse_frame(&bytes[at..]) {
                let data = bytes.slice(at + data.start..at + data.end);
                if self.takes(kind, crc, data, RecordLocation { file: &file, offset: at as u64 }) {
                    at += frame_bytes;
                    continue;
                }
                // Only the contents of this record are corrupt, so what starts at its end is outside any value.
                boundary = (!self.is_doubtful).then_some(at + frame_bytes);
            }
            let Some((next, crc)) = resynchronize(bytes, at, self.crc) else { break };
            self.end_part();
            (at, self.crc, self.is_doubtful) = (next, Some(crc), boundary != Some(next));
        }
        if self.is_doubtful && bytes[at..].iter().any(|byte| *byte != 0) {
            self.end_part();
        }
        self.is_doubtful = false;
    }

    /// Adds a record if its checksum is valid and it is consistent with the preceding ones, and returns whether it did.
    fn takes(&mut self, kind: RecordKind, crc: u32, data: Bytes, location: RecordLocation<'_>) -> bool {
        let Some(before) = self.crc else { return false };
        if crc32c::crc32c_append(before, &data) != crc {
            return false;
        }
        if kind == RecordKind::Key
            && let Err(missing @ KeyError::Missing { .. }) = sealed::unwrap_key(&self.keyring, &data)
        {
            self.found.missing_key = Some(missing);
        }
        let Some(data) = self.open(kind, Position { offset: location.offset, crc: before }, data) else { return false };
        if kind == RecordKind::Entry && self.part.entries.is_empty() {
            // After a gap, only its first entry shows at which index the part begins.
            let Some(entry) = decode_entry(data.clone()) else { return false };
            self.part.first_index = entry.index.max(LogIndex(1));
        }
        if kind == RecordKind::Snapshot
            && let Some(snapshot) = decode_snapshot(data.clone())
        {
            self.discard_for(&snapshot);
        }
        let is_taken = self.part.take(kind, data, location).is_ok();
        if is_taken {
            self.crc = Some(crc);
        }
        is_taken
    }

    /// Drops the entries that `snapshot` may replace, and sets the committed ones aside.
    fn discard_for(&mut self, snapshot @ &SnapshotMeta { index, term, .. }: &SnapshotMeta) {
        let LogBuilder { first_index, hard_state, .. } = self.part;
        if self.part.is_replaced_by(snapshot) {
            let entries = self.part.entries.drain(..).take_while(|entry| entry.index <= hard_state.commit).collect();
            self.discarded.push(LogPart { first_index, entries, hard_state });
        } else if index.next() == first_index && may_be_replaced(&self.part.entries, hard_state, index, term) {
            // Only the term of the lost entry at `index` could show that these entries are still valid.
            self.part.entries.clear();
        }
    }

    /// Ends the current run of records, and keeps it unless it may be a copy inside a value.
    fn end_part(&mut self) {
        let LogBuilder { hard_state, first_index, entries, snapshots, .. } = std::mem::take(&mut self.part);
        let ended = self.discarded.drain(..).chain([LogPart { first_index, entries, hard_state }]);
        for part in ended.filter(|part| !part.entries.is_empty() && !self.is_doubtful) {
            // A commit index that follows a leader's snapshot says nothing about the entries that it has replaced.
            let earlier = || snapshots.iter().filter(|snapshot| snapshot.index < part.first_index);
            let is_replaced = |before: &LogPart| earlier().any(|snapshot| before.may_yield_to(snapshot));
            let parts = &mut self.found.parts;
            match parts.iter().rposition(|before| before.is_continued_by(&part) && !is_replaced(before)) {
                Some(at) => {
                    let mut joined = parts.remove(at);
                    joined.append(part);
                    parts.push(joined);
                }
                None => parts.push(part),
            }
        }
        (self.crc, self.is_doubtful) = (None, false);
    }
}
