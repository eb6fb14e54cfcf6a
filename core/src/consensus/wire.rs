//! Encodes and decodes Raft messages in raft-rs's protobuf format, while keeping entry data out of raft-rs.
//!
//! raft-rs copies an entry's data about five times on each member. So it is given *stubs*: entries without their data,
//! which [`is_stub`] recognizes. The log cache holds the data, which is inserted into outgoing messages and extracted
//! from incoming ones.

use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb;

use super::convert;
use crate::fields::{BYTES, Head, Malformed, NUMBER, Tag, bytes_if_next, delimited, key, number_if_next, put_bytes};
use crate::fields::{put_length, skip, varint};
use crate::log::{Entry, EntryKind};
use crate::types::{LogIndex, Term};

/// The field numbers of a message's length-delimited fields.
const ENTRIES_TAG: Tag = 7;
const SNAPSHOT_TAG: Tag = 9;
const CONTEXT_TAG: Tag = 12;

/// The field numbers of an entry.
const KIND_TAG: Tag = 1;
const TERM_TAG: Tag = 2;
const INDEX_TAG: Tag = 3;
const DATA_TAG: Tag = 4;
const SYNC_TAG: Tag = 5;
const ENTRY_CONTEXT_TAG: Tag = 6;

/// The maximum number of entries for which memory is reserved in advance. Few messages have more.
pub(super) const ENTRIES_AT_ONCE: usize = 256;

/// The number of varint fields in a message.
const NUMBERS: usize = 13;

/// Returns a stub: a raft-rs entry whose data is held by the log cache.
pub(super) fn stub(term: Term, index: LogIndex) -> eraftpb::Entry {
    // `sync_log` flags the stub. raft-rs no longer reads or sets that field.
    eraftpb::Entry { term: term.0, index: index.0, sync_log: true, ..Default::default() }
}

/// Returns whether a raft-rs entry is a stub, whose data is held by the log cache.
pub(super) fn is_stub(entry: &eraftpb::Entry) -> bool {
    entry.sync_log
}

// ---- writing ----

/// A buffer for the fields that are encoded before a message's entries.
pub(super) type MessageHead = Head<{ NUMBERS * 12 }>;

/// Encodes all of `message` except its entries. Returns the bytes that go before them and those that go after them.
pub(super) fn encode_around(message: &eraftpb::Message) -> (MessageHead, Vec<u8>) {
    let (mut head, mut tail) = (Head::new(), Vec::new());
    put_numbers(message, &mut head);
    if let Some(snapshot) = &message.snapshot {
        let snapshot = convert::write(snapshot);
        put_length(SNAPSHOT_TAG, snapshot.len(), &mut tail);
        tail.extend_from_slice(&snapshot);
    }
    put_bytes(CONTEXT_TAG, &message.context, &mut tail);
    (head, tail)
}

/// Appends the encoding of one entry, with `data` as its data, to `out`.
pub(super) fn encode_entry(entry: &eraftpb::Entry, data: &[u8], out: &mut Vec<u8>) {
    let (mut head, mut tail) = (Head::<{ 4 * 11 }>::new(), Vec::new());
    head.number(KIND_TAG, kind_number(entry));
    head.number(TERM_TAG, entry.term);
    head.number(INDEX_TAG, entry.index);
    if !data.is_empty() {
        head.length(DATA_TAG, data.len());
    }
    // Most entries have no context.
    put_bytes(ENTRY_CONTEXT_TAG, &entry.context, &mut tail);
    let head = head.bytes();
    put_length(ENTRIES_TAG, head.len() + data.len() + tail.len(), out);
    out.extend_from_slice(head);
    out.extend_from_slice(data);
    if !tail.is_empty() {
        out.extend_from_slice(&tail);
    }
}

/// Encodes a message's varint fields, omitting those that are 0.
fn put_numbers(message: &eraftpb::Message, head: &mut MessageHead) {
    head.number(1, i64::from(message.msg_type) as u64);
    head.number(2, message.to);
    head.number(3, message.from);
    head.number(4, message.term);
    head.number(5, message.log_term);
    head.number(6, message.index);
    head.number(8, message.commit);
    head.number(10, u64::from(message.reject));
    head.number(11, message.reject_hint);
    head.number(13, message.request_snapshot);
    head.number(14, message.deprecated_priority);
    head.number(15, message.commit_term);
    head.number(16, message.priority as u64);
}

fn kind_number(entry: &eraftpb::Entry) -> u64 {
    i64::from(entry.entry_type) as u64
}

// ---- reading ----

/// A decoded message, with the entry data split off.
#[derive(Debug)]
pub(super) struct Received<'a> {
    /// The message for raft-rs. Entries whose data is in `payloads` are stubs.
    pub(super) message: eraftpb::Message,
    /// The data of the stubs, in order.
    pub(super) payloads: Vec<Payload<'a>>,
}

/// An entry's data, borrowed from the encoded message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Payload<'a> {
    /// The entry's term.
    pub(super) term: Term,
    /// The entry's index.
    pub(super) index: LogIndex,
    /// Its data; never empty.
    pub(super) data: &'a [u8],
}

impl Received<'_> {
    /// Returns the message's entries in the core's type, with their data.
    pub(super) fn into_entries(self) -> Vec<Entry> {
        let mut payloads = self.payloads.into_iter();
        let entries = self.message.entries.into_iter();
        entries
            .map(|entry| {
                if is_stub(&entry) {
                    let Payload { term, index, data } = payloads.next().expect("one for each entry that is marked");
                    Entry { term, index, kind: EntryKind::Normal, data: Bytes::copy_from_slice(data) }
                } else {
                    convert::entry_from_raft(entry)
                }
            })
            .collect()
    }
}

/// Decodes a Raft message. Accepts any valid protobuf encoding, and skips unknown fields.
///
/// # Errors
/// Fails if `bytes` is not a valid encoding of a Raft message.
pub(super) fn decode(bytes: &[u8]) -> Result<Received<'_>, Malformed> {
    let mut received = Received { message: eraftpb::Message::default(), payloads: Vec::new() };
    let message = &mut received.message;
    let mut rest = bytes;
    while !rest.is_empty() {
        match key(&mut rest)? {
            (1, NUMBER) => message.msg_type = varint(&mut rest)? as i32,
            (2, NUMBER) => message.to = varint(&mut rest)?,
            (3, NUMBER) => message.from = varint(&mut rest)?,
            (4, NUMBER) => message.term = varint(&mut rest)?,
            (5, NUMBER) => message.log_term = varint(&mut rest)?,
            (6, NUMBER) => message.index = varint(&mut rest)?,
            (ENTRIES_TAG, BYTES) => {
                let entry = delimited(&mut rest)?;
                if message.entries.is_empty() {
                    let count = expected_count(entry, rest);
                    message.entries.reserve(count);
                    received.payloads.reserve(count);
                }
                decode_entry(entry, &mut message.entries, &mut received.payloads)?;
            }
            (8, NUMBER) => message.commit = varint(&mut rest)?,
            (SNAPSHOT_TAG, BYTES) => {
                let snapshot = message.snapshot.get_or_insert_default();
                snapshot.merge_from_bytes(delimited(&mut rest)?).map_err(|_| Malformed)?;
            }
            (10, NUMBER) => message.reject = varint(&mut rest)? != 0,
            (11, NUMBER) => message.reject_hint = varint(&mut rest)?,
            (CONTEXT_TAG, BYTES) => message.context = delimited(&mut rest)?.to_vec(),
            (13, NUMBER) => message.request_snapshot = varint(&mut rest)?,
            (14, NUMBER) => message.deprecated_priority = varint(&mut rest)?,
            (15, NUMBER) => message.commit_term = varint(&mut rest)?,
            (16, NUMBER) => message.priority = varint(&mut rest)? as i64,
            key => skip(key, 16, &mut rest)?,
        }
    }
    Ok(received)
}

/// Decodes an entry and appends it to `entries`. A normal entry becomes a stub, and its data goes to `payloads`.
#[inline]
fn decode_entry<'a>(
    mut rest: &'a [u8],
    entries: &mut Vec<eraftpb::Entry>,
    payloads: &mut Vec<Payload<'a>>,
) -> Result<(), Malformed> {
    // Fast path: most entries have only these fields, in this order.
    let mut kind = number_if_next(KIND_TAG, &mut rest)?.unwrap_or(0) as i32;
    let mut term = number_if_next(TERM_TAG, &mut rest)?.unwrap_or(0);
    let mut index = number_if_next(INDEX_TAG, &mut rest)?.unwrap_or(0);
    let mut data = bytes_if_next(DATA_TAG, &mut rest)?.unwrap_or_default();
    let mut context = Vec::new();
    while !rest.is_empty() {
        match key(&mut rest)? {
            (KIND_TAG, NUMBER) => kind = varint(&mut rest)? as i32,
            (TERM_TAG, NUMBER) => term = varint(&mut rest)?,
            (INDEX_TAG, NUMBER) => index = varint(&mut rest)?,
            (DATA_TAG, BYTES) => data = delimited(&mut rest)?,
            // Ignored: this field flags a stub, and only the local member may set it.
            (SYNC_TAG, NUMBER) => drop(varint(&mut rest)?),
            (ENTRY_CONTEXT_TAG, BYTES) => context = delimited(&mut rest)?.to_vec(),
            key => skip(key, ENTRY_CONTEXT_TAG, &mut rest)?,
        }
    }
    if kind != 0 || data.is_empty() {
        let data = data.to_vec();
        entries.push(eraftpb::Entry { entry_type: kind, term, index, data, context, sync_log: false });
    } else {
        let (term, index) = (Term(term), LogIndex(index));
        payloads.push(Payload { term, index, data });
        entries.push(eraftpb::Entry { context, ..stub(term, index) });
    }
    Ok(())
}

/// Estimates the number of entries in a message, assuming that the others are not much shorter than the first.
fn expected_count(entry: &[u8], rest: &[u8]) -> usize {
    let count = 1 + rest.len() / entry.len().max(1);
    (count + count / 8).min(ENTRIES_AT_ONCE)
}

#[cfg(test)]
#[path = "wire_tests.rs"]
mod tests;
