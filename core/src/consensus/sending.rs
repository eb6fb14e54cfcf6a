//! Encodes raft-rs's outgoing messages as frames, and restores the data of their entries.

use std::ops::Range;

use raft::ProgressState;
use raft::eraftpb::{self, MessageType};

use super::{Consensus, Outgoing, convert, wire};
use crate::peer;
use crate::types::{LogIndex, NodeId, Term};

/// The size above which the cache of encoded entries is trimmed before the next message.
const KEPT_BYTES_MAX: usize = 256 << 10;

/// A cache of consecutive encoded entries. A leader sends the same entries to every follower, and resends them after
/// messages arrive out of order.
#[derive(Default)]
pub(super) struct EncodedEntries {
    /// The index of the first cached entry.
    first: u64,
    kept: Vec<Kept>,
    bytes: Vec<u8>,
}

/// The location of an encoded entry in the cache.
#[derive(Clone, Copy)]
struct Kept {
    /// The entry's term, which identifies it together with its index.
    term: u64,
    /// The size of its data.
    data_bytes: u64,
    /// The offset at which its encoding ends.
    end: usize,
}

impl EncodedEntries {
    /// Prepares the cache for a message that starts at the entry `index`, and returns that entry's byte offset. An
    /// oversized cache keeps only the entries from `index` on, because the same message goes to all followers, however
    /// large it is.
    fn begin(&mut self, index: u64) -> usize {
        assert_eq!(self.start_of(self.kept.len()), self.bytes.len(), "the cache ends with its last entry");
        match self.offset(index) {
            Some(offset) if self.bytes.len() <= KEPT_BYTES_MAX => self.start_of(offset),
            Some(offset) if offset < self.kept.len() => {
                let start = self.start_of(offset);
                self.bytes.drain(..start);
                self.kept.drain(..offset);
                self.kept.iter_mut().for_each(|kept| kept.end -= start);
                self.first = index;
                0
            }
            Some(_) | None => {
                self.kept.clear();
                self.bytes.clear();
                self.first = index;
                0
            }
        }
    }

    /// Returns the location of `entry` if it is cached.
    fn kept(&self, entry: &eraftpb::Entry) -> Option<Kept> {
        let kept = self.kept.get(self.offset(entry.index)?)?;
        (kept.term == entry.term).then_some(*kept)
    }

    /// Encodes `entry` with `data` into the cache. The message's earlier entries must be cached already.
    fn put(&mut self, entry: &eraftpb::Entry, data: &[u8]) -> Kept {
        let offset = self.offset(entry.index).expect("the entries of a message have one index after the other");
        // This entry replaces any cached entries from its index on.
        self.bytes.truncate(self.start_of(offset));
        self.kept.truncate(offset);
        wire::encode_entry(entry, data, &mut self.bytes);
        let kept = Kept { term: entry.term, data_bytes: data.len() as u64, end: self.bytes.len() };
        self.kept.push(kept);
        kept
    }

    /// Returns the position in `kept` of the entry at `index`, if it is cached or would be the next one.
    fn offset(&self, index: u64) -> Option<usize> {
        let offset = usize::try_from(index.checked_sub(self.first)?).ok()?;
        (offset <= self.kept.len()).then_some(offset)
    }

    fn start_of(&self, offset: usize) -> usize {
        offset.checked_sub(1).map_or(0, |before| self.kept[before].end)
    }
}

impl Consensus {
    /// Queues messages for sending, sorted by recipient so that the order does not depend on a hash table in raft-rs.
    pub(super) fn send(&mut self, mut messages: Vec<Outgoing>) {
        messages.sort_by_key(|message| message.to);
        self.outgoing.append(&mut messages);
    }

    /// Encodes raft-rs's messages as frames, including the data of their entries.
    pub(super) fn frames(&mut self, mut messages: Vec<eraftpb::Message>) -> Vec<Outgoing> {
        messages.iter_mut().for_each(|message| self.add_priority(message));
        let mut encoded = std::mem::take(&mut self.encoded);
        let frames = messages.iter().filter_map(|message| self.paced_frame(message, &mut encoded)).collect();
        self.encoded = encoded;
        frames
    }

    /// Lets the next probe of `follower` go out at once, because the last one is known to be lost.
    pub(crate) fn probe_again(&mut self, follower: NodeId) {
        self.probes.forget(follower);
    }

    /// Like [`Consensus::frame`], but also drops a large probe that is repeated too soon.
    fn paced_frame(&mut self, message: &eraftpb::Message, encoded: &mut EncodedEntries) -> Option<Outgoing> {
        let is_probed = || self.raw.raft.prs().get(message.to).is_some_and(|it| it.state == ProgressState::Probe);
        if message.entries.is_empty() || !is_probed() {
            return self.frame(message, encoded);
        }
        if self.probes.is_early(message) {
            return None;
        }
        self.frame(message, encoded).inspect(|outgoing| self.probes.sent(message, outgoing.frame.len()))
    }

    /// Encodes one message. Returns `None`, as if the message were lost, if some of its entries are no longer in the
    /// log.
    fn frame(&self, message: &eraftpb::Message, encoded: &mut EncodedEntries) -> Option<Outgoing> {
        assert!(LogIndex(message.commit) <= self.commit(), "a peer is never told more than is committed");
        if message.msg_type == MessageType::MsgAppend as i32 {
            let first = message.entries.first();
            assert!(first.is_none_or(|first| first.index == message.index + 1), "entries follow the previous index");
        }
        let entries = self.encode_entries(&message.entries, encoded)?;
        let to = NodeId(message.to);
        let (head, tail) = wire::encode_around(message);
        let recipient = (to, self.directories.recipient(message));
        Some(Outgoing {
            to,
            kind: convert::kind_name(message.msg_type),
            is_empty: message.entries.is_empty(),
            frame: peer::encode_raft(&self.speaker, recipient, &[head.bytes(), &encoded.bytes[entries], &tail]),
            snapshot: (message.msg_type == MessageType::MsgSnapshot as i32)
                .then(|| Box::new(convert::meta_from_raft(message.get_snapshot().get_metadata()))),
        })
    }

    /// Encodes the uncached `entries`, up to the message size limit, and returns the message's byte range in the cache.
    fn encode_entries(&self, entries: &[eraftpb::Entry], encoded: &mut EncodedEntries) -> Option<Range<usize>> {
        let Some(first) = entries.first() else { return Some(0..0) };
        let start = encoded.begin(first.index);
        let (mut bytes, mut end) = (0, start);
        for entry in entries {
            let kept = match encoded.kept(entry) {
                Some(kept) => kept,
                None => encoded.put(entry, self.data(entry)?),
            };
            bytes += kept.data_bytes;
            // raft-rs could not measure the entries that were not in the log cache yet when it built the message. Those
            // that do not fit are sent after the follower has responded.
            if bytes > self.message_bytes_max && end > start {
                break;
            }
            end = kept.end;
        }
        assert!(start < end, "the size limit leaves at least one entry in a message");
        Some(start..end)
    }

    /// Returns the data of a raft-rs entry. A stub's data is looked up in the log.
    fn data<'a>(&'a self, entry: &'a eraftpb::Entry) -> Option<&'a [u8]> {
        if wire::is_stub(entry) {
            let whole = self.raw.store().entry(LogIndex(entry.index), Term(entry.term))?;
            Some(&whole.data)
        } else {
            Some(&entry.data)
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn alone(entry: &eraftpb::Entry, data: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::new();
        wire::encode_entry(entry, data, &mut bytes);
        bytes
    }

    fn end_of(encoded: &mut EncodedEntries, entry: &eraftpb::Entry, data: &[u8]) -> usize {
        encoded.kept(entry).unwrap_or_else(|| encoded.put(entry, data)).end
    }

    /// As many bytes as are kept in four entries, for one follower after the other, and what follows.
    #[test]
    fn a_long_message_is_encoded_once_and_releases_the_entries_before_it() {
        let mut encoded = EncodedEntries::default();
        let data = vec![7; KEPT_BYTES_MAX / 3];
        let entry = |index| wire::stub(Term(2), LogIndex(index));
        let mut message = |first: u64| {
            let start = encoded.begin(first);
            let before = encoded.kept.len();
            let ends: Vec<usize> = (first..first + 4).map(|index| end_of(&mut encoded, &entry(index), &data)).collect();
            assert!(encoded.bytes[start..ends[0]] == alone(&entry(first), &data));
            (encoded.kept.len() - before, encoded.kept.len())
        };
        assert_eq!(message(5), (4, 4), "all are encoded");
        assert_eq!(message(5), (0, 4), "for the next follower none is");
        assert_eq!(message(7), (2, 4), "and of a later message two are");
        assert_eq!(message(11), (4, 4));
        assert_eq!(message(3), (4, 4), "an earlier one begins anew");
    }

    proptest! {
        #[test]
        fn cached_entries_equal_freshly_encoded_ones(
            messages in prop::collection::vec((1u64..12, 1u64..8, 1u64..4), 1..30),
            long in any::<bool>(),
        ) {
            let mut encoded = EncodedEntries::default();
            for (first, count, term) in messages {
                let start = encoded.begin(first);
                let (mut end, mut expected) = (start, Vec::new());
                for index in first..first + count {
                    let entry = wire::stub(Term(term), LogIndex(index));
                    let data = [index as u8, term as u8].repeat(if long { KEPT_BYTES_MAX / 8 } else { 3 });
                    end = end_of(&mut encoded, &entry, &data);
                    expected.extend(alone(&entry, &data));
                }
                prop_assert!(encoded.bytes[start..end] == expected);
            }
        }
    }
}
