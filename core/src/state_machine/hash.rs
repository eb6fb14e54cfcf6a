//! The hashes that members compare in order to detect corruption (contract, section 1.5).

mod crc;

use bytes::Bytes;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};

use super::mvcc::{Mvcc, ReadAt};
use super::record::{Position, Record};
use super::store::Store;
use super::value_file::Unreadable;
use crate::contract::Status;
use crate::key_range::KeyRange;
use crate::proto::mvccpb;
use crate::types::Revision;

/// The name of etcd's bucket of keys, which is the first input of its hash.
const KEYS: &[u8] = b"key";

/// The field number of `KeyValue::value`. Only the lease follows it.
const VALUE_FIELD: u32 = 5;

/// Computes etcd's `HashKV`: the CRC-32C of all records up to `revision` (0 for the current one), in order and in
/// etcd's storage format. Compacted records are excluded even if they are not swept yet. Returns the hash and the
/// revision used. Takes time linear in the compressed size of the history.
///
/// # Errors
/// Fails if the revision is compacted or does not exist yet.
pub(crate) fn hash_kv(mvcc: &Mvcc, revision: Revision) -> Result<(u32, Revision), Status> {
    if revision > 0 && revision < mvcc.compacted() {
        return Err(Status::Compacted);
    }
    if revision > mvcc.revision() {
        return Err(Status::FutureRevision);
    }
    // A negative revision is accepted, and covers no records.
    let revision = if revision == 0 { mvcc.revision() } else { revision };
    Ok((hash_up_to(mvcc, revision), revision))
}

/// Computes the `HashKV` hash up to `revision`, which must be readable.
pub(crate) fn hash_up_to(mvcc: &Mvcc, revision: Revision) -> u32 {
    partial_hashes(mvcc, revision).last().expect("it starts with the hash of no records")
}

/// Yields the state of [`hash_up_to`] at its start, and after each record that it visits.
pub(crate) fn partial_hashes(mvcc: &Mvcc, revision: Revision) -> impl Iterator<Item = u32> {
    let mut crc = crc32c::crc32c(KEYS);
    let mut stored = Vec::new();
    let records = mvcc.records_after(None).take_while(move |record| record.at().revision <= revision);
    std::iter::once(crc).chain(records.map(move |record| {
        if counts(mvcc, record, revision) {
            stored.clear();
            crc = append_record(crc, record, &mut stored);
        }
        crc
    }))
}

/// Computes the `HashKV` at `revision` of an etcd whose database has exactly these records, and the ascending `markers`
/// of revision bumps. etcd takes the markers for versions of the empty key, so the last one outlasts every compaction.
pub(crate) fn hash_with_markers(mvcc: &Mvcc, revision: Revision, markers: &[Revision]) -> u32 {
    // Without any key, etcd hashes whatever its compaction has left, except for that revision's tombstones.
    let is_empty = markers.is_empty() && !has_keys(mvcc, revision);
    let is_counted = |record: &Record| match is_empty {
        true => !record.is_tombstone() || record.at().revision != mvcc.compacted(),
        false => counts(mvcc, record, revision),
    };
    let counted_markers =
        markers.iter().filter(|marker| **marker > mvcc.compacted() || Some(*marker) == markers.last());
    let records = mvcc.records_after(None).take_while(|record| record.at().revision <= revision);
    let mut records = records.filter(|record| is_counted(record)).peekable();
    let mut crc = crc32c::crc32c(KEYS);
    let mut stored = Vec::new();
    for marker in counted_markers.map(Some).chain([None]) {
        while let Some(record) = records.next_if(|record| marker.is_none_or(|marker| record.at().revision < *marker)) {
            crc = append_record(crc, record, &mut stored);
            stored.clear();
        }
        if let Some(marker) = marker {
            store_position(Position::first_of(*marker), &mut stored);
            crc = crc32c::crc32c_append(crc, &stored);
            stored.clear();
        }
    }
    crc
}

/// Returns whether any key exists at `revision`, which must be readable.
pub(crate) fn has_keys(mvcc: &Mvcc, revision: Revision) -> bool {
    let zero = Bytes::from_static(b"\0");
    mvcc.count(&KeyRange::new(&zero, &zero), ReadAt::Revision(revision)) > 0
}

/// Extends `crc` by what [`store_record`] writes, without decompressing the value. `buffer` must be empty.
fn append_record(mut crc: u32, record: &Record, buffer: &mut Vec<u8>) -> u32 {
    if let Some(value_crc) = record.value_crc() {
        store_position(record.at(), buffer);
        mvccpb::KeyValue { lease: 0, ..record.to_key_only() }.encode(buffer).expect("a `Vec` grows");
        encode_key(VALUE_FIELD, WireType::LengthDelimited, buffer);
        encode_varint(record.value_len() as u64, buffer);
        crc = crc::combine(crc32c::crc32c_append(crc, buffer), value_crc, record.value_len());
        buffer.clear();
        mvccpb::KeyValue { lease: record.lease(), ..Default::default() }.encode(buffer).expect("a `Vec` grows");
    } else {
        store_record(record, buffer);
    }
    crc32c::crc32c_append(crc, buffer)
}

/// Returns whether a record is included in the hash. Records after the compacted revision are; an older one is only if
/// it is still its key's current version at `revision`. This matches etcd, except when no older record qualifies: etcd
/// then hashes whatever its compaction has left, which detcd does not reproduce.
fn counts(mvcc: &Mvcc, record: &Record, revision: Revision) -> bool {
    record.at().revision > mvcc.compacted()
        || mvcc.get(record.key(), ReadAt::Revision(revision)).is_some_and(|newest| newest.at() == record.at())
}

/// Appends a record's key and value in etcd's database format, and returns the length of the key.
pub(crate) fn store_record(record: &Record, out: &mut Vec<u8>) -> usize {
    let start = out.len();
    store_position(record.at(), out);
    let is_tombstone = record.is_tombstone();
    if is_tombstone {
        out.push(b't');
    }
    let key_bytes = out.len() - start;
    let stored = if is_tombstone {
        mvccpb::KeyValue { key: Bytes::copy_from_slice(record.key()), ..Default::default() }
    } else {
        record.to_key_value()
    };
    stored.encode(out).expect("a `Vec` grows");
    key_bytes
}

/// Like [`store_record`], for a value that may be on disk.
pub(crate) fn try_store_record(record: &Record, out: &mut Vec<u8>) -> Result<usize, Box<Unreadable>> {
    let _held = record.load()?;
    Ok(store_record(record, out))
}

pub(crate) fn store_position(Position { revision, sub }: Position, out: &mut Vec<u8>) {
    out.extend_from_slice(&revision.to_be_bytes());
    out.push(b'_');
    out.extend_from_slice(&i64::from(sub).to_be_bytes());
}

/// Returns a hash of the keys, leases and alarms, in O(1). It excludes the members and the applied index, which no-op
/// entries advance, so a restart does not change it.
pub(crate) fn hash(store: &Store) -> u32 {
    let contents = store.mvcc.digest().with(store.leases.digest()).with(store.alarms.digest());
    crc32c::crc32c(&contents.0.to_le_bytes())
}
