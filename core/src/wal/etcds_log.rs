//! Reads the WAL of a stopped etcd, to get the entries that its database has not applied. Nothing is written.
//!
//! File names, framing and checksums are those of detcd's WAL. However, etcd has no durability watermark, omits fields
//! that detcd always writes, and buffers a new commit index until the next entry. A killed etcd may therefore have
//! acknowledged entries beyond the commit index in its WAL.

use bytes::Bytes;

use crate::effect::{FileName, HaltReason};
use crate::input::Listing;
use crate::log::{Entry, EntryKind};
use crate::proto::raftpb;
use crate::types::{ClusterId, LogIndex, NodeId, Term};

use super::payload::{decode, decode_metadata};
use super::record::{Frame, RecordKind, detect_corruption, parse_frame};
use super::recover::{ReadFile, damaged, read_failed};
use super::segment::segments_of;
use super::{NUMBER_MAX, WAL_DIR};

/// The entries in an etcd's WAL that follow the last one applied to its database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EtcdsLog {
    /// The entries, with consecutive indexes.
    pub(crate) entries: Vec<Entry>,
    /// The term and index of the last entry, or of the last applied one if `entries` is empty. An unknown term is 0.
    pub(crate) last: (Term, LogIndex),
    /// The member that wrote the WAL, and its cluster.
    pub(crate) owner: Option<(NodeId, ClusterId)>,
}

/// The state of a pass over etcd's WAL.
#[derive(Default)]
struct Reader {
    /// The member and cluster IDs.
    owner: Option<(NodeId, ClusterId)>,
    /// The term of the last hard state.
    term: Term,
    /// The index and term of the last entry applied to the database. The term is 0 if it is unknown.
    after: (LogIndex, Term),
    /// The running checksum, once the first segment's CRC record has initialized it.
    crc: Option<u32>,
    entries: Vec<Entry>,
    /// The conf changes, whether the database has applied them or not.
    conf_changes: Vec<Entry>,
    commit: LogIndex,
    /// The index of the last entry in the WAL, even if it is not in `entries`.
    last: LogIndex,
    /// The index of the newest snapshot record.
    snapshot: LogIndex,
    /// The term that the WAL has for the database's last applied entry.
    term_here: Option<Term>,
}

/// Reads the entries that follow `after`, the index and term (0 if unknown) of the last applied entry.
///
/// # Errors
/// Fails if the WAL is corrupt or does not continue from that entry.
pub(crate) fn read_etcds_log(
    listing: &Listing,
    after: (LogIndex, Term),
    read: ReadFile<'_>,
) -> Result<EtcdsLog, HaltReason> {
    read_segments(listing, after.0, after, read)?.finish()
}

/// Reads the conf changes that follow a snapshot with this index and term. `applied` is as `after` above.
///
/// # Errors
/// Fails if the WAL is corrupt or begins later.
pub(crate) fn read_etcds_conf_changes(
    listing: &Listing,
    (index, term): (LogIndex, Term),
    applied: (LogIndex, Term),
    read: ReadFile<'_>,
) -> Result<Vec<Entry>, HaltReason> {
    let mut conf_changes = read_segments(listing, index, applied, read)?.conf_changes;
    // One of an earlier term belongs to a log that a leader's snapshot has replaced.
    conf_changes.retain(|entry| entry.index > index && entry.term >= term);
    Ok(conf_changes)
}

/// Reads the WAL from entry `from`, and keeps the entries that follow `after`.
fn read_segments(
    listing: &Listing,
    from: LogIndex,
    after: (LogIndex, Term),
    read: ReadFile<'_>,
) -> Result<Reader, HaltReason> {
    let segments = segments_of(listing);
    // Start at the segment with that entry, to compare its term. If etcd has purged that segment, start at the next
    // entry.
    let begins_by = |last: LogIndex| segments.iter().rposition(|(name, _)| name.index <= last);
    let Some(first) = begins_by(from).or_else(|| begins_by(from.next())) else {
        let what = match segments.first() {
            Some((name, _)) => {
                format!("the database ends at entry {from}, but the WAL starts at entry {}", name.index)
            }
            None => format!("no WAL found in {WAL_DIR}"),
        };
        return Err(HaltReason::Foreign { what });
    };
    let segments = &segments[first..];
    let (begin, _) = segments[0];
    let mut log = Reader { after, last: LogIndex(begin.index.0.saturating_sub(1)), ..Reader::default() };
    for (at, (name, size_bytes)) in segments.iter().enumerate() {
        let (file, expected) = (name.file(), begin.seq + at as u64);
        if name.seq != expected {
            return Err(damaged(&file, 0, &format!("preceding segment {expected:x} is missing")));
        }
        let bytes = read(&file, 0, *size_bytes).map_err(|error| read_failed(&file, error))?;
        log.segment(&file, &bytes, at + 1 == segments.len())?;
    }
    Ok(log)
}

/// Returns the member ID, the cluster ID and the entries of a WAL as `etcdutl snapshot restore` leaves it: entries of
/// term 1, all committed and covered by a snapshot record. Term 1 has no leader, so such a member has acknowledged
/// nothing. Returns `None` for any other WAL. `bytes` is the start of its only segment.
pub(crate) fn read_restored_log(file: &FileName, bytes: &Bytes) -> Option<(NodeId, ClusterId, Vec<Entry>)> {
    let mut log = Reader::default();
    // A torn record is not tolerated, because it shows that an etcd has written here.
    log.segment(file, bytes, false).ok()?;
    let Reader { owner, term, entries, commit, last, snapshot, .. } = log;
    let is_restored = term == Term(1)
        && !entries.is_empty()
        && entries.iter().all(|entry| entry.term == Term(1) && entry.kind == EntryKind::ConfChange)
        && [commit, last, snapshot] == [LogIndex(entries.len() as u64); 3];
    let (node_id, cluster_id) = owner.filter(|_| is_restored)?;
    Some((node_id, cluster_id, entries))
}

impl Reader {
    /// Reads the records of a segment. Only the last segment may end with a torn record, which etcd also truncates.
    fn segment(&mut self, file: &FileName, bytes: &Bytes, is_last: bool) -> Result<(), HaltReason> {
        let mut at = 0;
        loop {
            let rest = &bytes[at..];
            let what = match parse_frame(rest) {
                Frame::End => return Ok(()),
                Frame::Needs(_) if rest.is_empty() => return Ok(()),
                Frame::Needs(_) => "record extends past the end of the file",
                Frame::Broken(what) => what,
                Frame::Record { kind, crc, data, frame_bytes } => {
                    let data = bytes.slice(at + data.start..at + data.end);
                    if self.continues(kind, crc, &data) {
                        self.take(kind, data).map_err(|what| damaged(file, at as u64, &what))?;
                        at += frame_bytes;
                        continue;
                    }
                    "record checksum mismatch"
                }
            };
            // etcd truncates a segment when it repairs it, so a torn record may run past the end of the file instead of
            // into zeros.
            let is_torn = is_last && detect_corruption(rest, at as u64, u64::MAX).is_none();
            return if is_torn { Ok(()) } else { Err(damaged(file, at as u64, what)) };
        }
    }

    /// Advances the running checksum, and returns whether the record's checksum matches it.
    fn continues(&mut self, kind: RecordKind, crc: u32, data: &[u8]) -> bool {
        let expected = match (kind, self.crc) {
            (RecordKind::Crc, before) => before.unwrap_or(crc),
            (_, before) => crc32c::crc32c_append(before.unwrap_or(0), data),
        };
        let is_right = expected == crc;
        self.crc = Some(expected);
        is_right
    }

    /// Applies a record with a valid checksum, or describes what is wrong with it.
    fn take(&mut self, kind: RecordKind, data: Bytes) -> Result<(), String> {
        let malformed = || "record has a valid checksum but an invalid payload".to_string();
        match kind {
            RecordKind::Crc => {}
            RecordKind::Key => return Err(malformed()),
            RecordKind::Metadata => self.owner = decode_metadata(data),
            RecordKind::Entry => self.take_entry(decode_entry(data).ok_or_else(malformed)?)?,
            RecordKind::HardState => {
                let state = decode::<raftpb::HardState>(data).ok_or_else(malformed)?;
                (self.term, self.commit) = (Term(state.term()), LogIndex(state.commit()));
            }
            RecordKind::Snapshot => {
                let snapshot = decode::<raftpb::SnapshotMark>(data).ok_or_else(malformed)?;
                self.snapshot = LogIndex(snapshot.index());
                self.last = self.last.max(self.snapshot);
                // The database is a snapshot from a leader, which has replaced a conflicting log.
                let term = Term(snapshot.term());
                if self.snapshot == self.after.0 && self.term_here.is_some_and(|here| here != term) {
                    self.entries.clear();
                    (self.last, self.term_here) = (self.snapshot, Some(term));
                }
            }
        }
        Ok(())
    }

    /// Adds an entry. One at an existing index overwrites that entry and all later ones.
    fn take_entry(&mut self, entry: Entry) -> Result<(), String> {
        let (after, _) = self.after;
        self.last = entry.index;
        self.conf_changes.truncate(self.conf_changes.partition_point(|earlier| earlier.index < entry.index));
        if entry.kind == EntryKind::ConfChange {
            // A slice would keep the whole segment in memory.
            self.conf_changes.push(Entry { data: Bytes::copy_from_slice(&entry.data), ..entry.clone() });
        }
        if entry.index <= after {
            self.entries.clear();
            if entry.index == after {
                self.term_here = Some(entry.term);
            }
            return Ok(());
        }
        let next = LogIndex(after.0 + 1 + self.entries.len() as u64);
        if entry.index > next && self.snapshot >= next && entry.index > self.snapshot {
            // The WAL continues from a snapshot that the database lacks. The caller reports that once all is read.
            self.entries.clear();
            self.commit = self.commit.max(self.snapshot);
            return Ok(());
        }
        if entry.index > next {
            return Err(format!("found entry {}, expected entry {next}", entry.index));
        }
        self.entries.truncate((entry.index.0 - after.0 - 1) as usize);
        self.entries.push(entry);
        Ok(())
    }

    fn finish(self) -> Result<EtcdsLog, HaltReason> {
        let Reader { after: (after, term), entries, commit, last, snapshot, term_here, owner, .. } = self;
        let what = if snapshot > after && snapshot <= commit {
            format!("the WAL continues from a snapshot at entry {snapshot}, but the database ends at entry {after}")
        } else if last < after {
            format!("the WAL ends at entry {last}, but the database ends at entry {after}")
        } else if let Some(here) = term_here.filter(|here| term > Term(0) && *here != term) {
            format!("entry {after} has term {here} in the WAL, but term {term} in the database")
        } else if commit > last {
            format!("entry {commit} is committed, but the WAL ends at entry {last}")
        } else {
            let last = entries.last().map_or((term_here.unwrap_or(term), after), |entry| (entry.term, entry.index));
            return Ok(EtcdsLog { entries, last, owner });
        };
        Err(HaltReason::Foreign { what })
    }
}

/// Decodes an etcd entry, which omits zero and empty fields. A conf change without data is rejected, so that a hard
/// state is not mistaken for one; the checksum does not cover the record type.
fn decode_entry(data: Bytes) -> Option<Entry> {
    let message: raftpb::Entry = decode(data)?;
    let kind = match message.r#type() {
        0 => EntryKind::Normal,
        1 if !message.data().is_empty() => EntryKind::ConfChange,
        2 if !message.data().is_empty() => EntryKind::ConfChangeV2,
        _ => return None,
    };
    let index = Some(message.index()).filter(|index| (1..=NUMBER_MAX).contains(index))?;
    Some(Entry { term: Term(message.term()), index: LogIndex(index), kind, data: message.data.unwrap_or_default() })
}
