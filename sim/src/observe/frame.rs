//! Decodes the parts of a peer frame that checkers need. It shares no code with the core's decoder, and skips the data
//! of entries, so that its cost does not depend on their size.

use std::ops::Range;

use detcd_core::proto::detcdpeer::{Refused, refused::Reason};
use detcd_core::types::{LogIndex, Term};
use prost::Message as _;
use raft::eraftpb::MessageType;

/// A peer frame that is relevant to safety.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerFrame<'a> {
    /// A Raft message.
    Raft(RaftHeader<'a>),
    /// A request that a follower forwards to the leader.
    Forward {
        /// The follower's boot count and the request's sequence number.
        id: (u64, u64),
        /// Whether it asks for a read index or a lease operation. Otherwise it carries proposals.
        is_read: bool,
    },
    /// The leader's reply to a forwarded request.
    ForwardReply {
        /// The ID of the request.
        id: (u64, u64),
        /// The reason, if the leader refused the request.
        refusal: Option<Reason>,
    },
}

/// A Raft message, whose entries and snapshot are not decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RaftHeader<'a> {
    /// The type of the message.
    pub kind: MessageType,
    /// The term in which it was created.
    pub term: Term,
    /// In an append, the index before its entries. In an append response, the acknowledged index.
    pub index: LogIndex,
    /// In an append, the term of the entry at `index`.
    pub log_term: Term,
    /// The index and term of its last entry.
    pub last_entry: Option<(LogIndex, Term)>,
    /// Whether it is a negative response.
    pub reject: bool,
    /// In a heartbeat and its response, the ID of a ReadIndex round.
    pub context: &'a [u8],
    /// The ID of the sender's data directory, or 0 if the frame has none.
    pub directory: u64,
    /// The commit index that it carries, or 0.
    pub commit: LogIndex,
    /// The whole message.
    pub encoded: &'a [u8],
}

/// An entry in an append.
pub(crate) struct SentEntry<'a> {
    pub index: LogIndex,
    /// Whether it is a membership change.
    pub is_change: bool,
    pub data: &'a [u8],
}

/// The value of a protobuf field. Peer frames use no other wire types.
enum Value<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

/// The fields of a protobuf message with their tags, up to the first malformed one.
struct Fields<'a>(&'a [u8]);

impl Fields<'_> {
    /// prost's decoder is a call for each number, and took most of the time.
    #[inline(always)]
    fn varint(&mut self) -> Option<u64> {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let byte = *self.0.split_off_first()?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(number);
            }
        }
        None
    }
}

impl<'a> Iterator for Fields<'a> {
    type Item = (u64, Value<'a>);

    #[inline(always)]
    fn next(&mut self) -> Option<(u64, Value<'a>)> {
        let key = self.varint()?;
        let number = self.varint()?;
        let value = match key & 7 {
            0 => Value::Number(number),
            2 => Value::Bytes(self.0.split_off(..usize::try_from(number).ok()?)?),
            _ => return None,
        };
        Some((key >> 3, value))
    }
}

/// Returns the values of two numeric fields, and the contents of the last message field that is one of `choices`.
fn summarize<'a>(message: &'a [u8], tags: (u64, u64), choices: &[u64]) -> ((u64, u64), Option<&'a [u8]>) {
    let (mut numbers, mut choice) = ((0, 0), None);
    for field in Fields(message) {
        match field {
            (tag, Value::Number(number)) if tag == tags.0 => numbers.0 = number,
            (tag, Value::Number(number)) if tag == tags.1 => numbers.1 = number,
            (tag, Value::Bytes(bytes)) if choices.contains(&tag) => choice = Some(bytes),
            _ => {}
        }
    }
    (numbers, choice)
}

impl<'a> PeerFrame<'a> {
    /// Decodes a `detcdpeer.Frame`. Returns `None` for other bodies, such as snapshot chunks.
    pub fn decode(frame: &'a [u8]) -> Option<PeerFrame<'a>> {
        let mut rest = Fields(frame);
        match rest.find(|(tag, _)| (4..=6).contains(tag))? {
            (4, Value::Bytes(body)) => {
                let directory = number(rest.0, 12).unwrap_or(0);
                Some(PeerFrame::Raft(RaftHeader { directory, ..RaftHeader::decode(body)? }))
            }
            (5, Value::Bytes(body)) => {
                let (id, read) = summarize(body, (2, 3), &[5, 6, 7]);
                Some(PeerFrame::Forward { id, is_read: read.is_some() })
            }
            (6, Value::Bytes(body)) => {
                let (id, refused) = summarize(body, (1, 2), &[3]);
                let refusal = refused.map(|refused| Refused::decode(refused).unwrap_or_default().reason());
                Some(PeerFrame::ForwardReply { id, refusal })
            }
            _ => None,
        }
    }
}

/// Returns the value of a numeric field.
fn number(message: &[u8], wanted: u64) -> Option<u64> {
    match Fields(message).find(|(tag, _)| *tag == wanted)? {
        (_, Value::Number(number)) => Some(number),
        (_, Value::Bytes(_)) => None,
    }
}

/// Returns the contents of a message field.
fn nested(message: &[u8], wanted: u64) -> Option<&[u8]> {
    match Fields(message).find(|(tag, _)| *tag == wanted)? {
        (_, Value::Bytes(bytes)) => Some(bytes),
        (_, Value::Number(_)) => None,
    }
}

/// Returns whether `frame` forwards a request for a read index.
pub(crate) fn asks_for_read_index(frame: &[u8]) -> bool {
    nested(frame, 5).and_then(|request| nested(request, 5)).is_some()
}

/// Returns the read index in a leader's reply to a forwarded request, if it has one.
pub(crate) fn read_index_of(frame: &[u8]) -> Option<LogIndex> {
    number(nested(frame, 6)?, 4).map(LogIndex)
}

/// A [`PeerFrame`] that has positions in place of its slices, so that it can be stored beside its bytes.
#[derive(Clone, Debug)]
pub(crate) struct DecodedFrame {
    frame: PeerFrame<'static>,
    context: Range<usize>,
    encoded: Range<usize>,
}

impl DecodedFrame {
    pub fn new(bytes: &[u8]) -> Option<DecodedFrame> {
        let range_of = |part: &[u8]| {
            let start = part.first().and_then(|first| bytes.element_offset(first)).unwrap_or(0);
            start..start + part.len()
        };
        let frame = match PeerFrame::decode(bytes)? {
            PeerFrame::Raft(header) => {
                let frame = PeerFrame::Raft(RaftHeader { context: &[], encoded: &[], ..header });
                let context = range_of(header.context);
                return Some(DecodedFrame { frame, context, encoded: range_of(header.encoded) });
            }
            PeerFrame::Forward { id, is_read } => PeerFrame::Forward { id, is_read },
            PeerFrame::ForwardReply { id, refusal } => PeerFrame::ForwardReply { id, refusal },
        };
        Some(DecodedFrame { frame, context: 0..0, encoded: 0..0 })
    }

    /// Returns the frame, given the bytes from which it was decoded.
    pub fn of<'a>(&self, bytes: &'a [u8]) -> PeerFrame<'a> {
        let mut frame = self.frame;
        if let PeerFrame::Raft(header) = &mut frame {
            header.context = &bytes[self.context.clone()];
            header.encoded = &bytes[self.encoded.clone()];
        }
        frame
    }
}

impl<'a> RaftHeader<'a> {
    /// Returns a message of this type and term whose other fields are empty.
    pub fn new(kind: MessageType, term: Term) -> RaftHeader<'a> {
        let (index, log_term, commit) = (LogIndex(0), Term(0), LogIndex(0));
        let (last_entry, context, encoded) = (None, &[][..], &[][..]);
        RaftHeader { kind, term, index, log_term, last_entry, reject: false, context, directory: 0, commit, encoded }
    }

    /// Decodes the entries of an append.
    pub(crate) fn entries(&self) -> impl Iterator<Item = SentEntry<'a>> {
        Fields(self.encoded).filter_map(|field| {
            let (7, Value::Bytes(entry)) = field else { return None };
            let ((index, kind), data) = summarize(entry, (3, 1), &[4]);
            Some(SentEntry { index: LogIndex(index), is_change: kind != 0, data: data.unwrap_or_default() })
        })
    }

    fn decode(message: &'a [u8]) -> Option<RaftHeader<'a>> {
        let (mut header, mut last_entry) = (RaftHeader::new(MessageType::MsgHup, Term(0)), None);
        for field in Fields(message) {
            match field {
                #[expect(deprecated, reason = "the published raft-proto, which library users get, has no `TryFrom`")]
                (1, Value::Number(kind)) => header.kind = MessageType::from_i32(i32::try_from(kind).ok()?)?,
                (4, Value::Number(term)) => header.term = Term(term),
                (5, Value::Number(term)) => header.log_term = Term(term),
                (6, Value::Number(index)) => header.index = LogIndex(index),
                (7, Value::Bytes(entry)) => last_entry = Some(entry),
                (8, Value::Number(commit)) => header.commit = LogIndex(commit),
                (10, Value::Number(reject)) => header.reject = reject != 0,
                (12, Value::Bytes(context)) => header.context = context,
                _ => {}
            }
        }
        let position = last_entry.map(|entry| summarize(entry, (3, 2), &[]).0);
        let last_entry = position.map(|(index, term)| (LogIndex(index), Term(term)));
        Some(RaftHeader { last_entry, encoded: message, ..header })
    }
}

#[cfg(test)]
mod tests {
    use detcd_core::proto::detcdpeer::{self as pb, forward_reply, forward_request, frame::Body};

    use super::*;

    fn encode(body: Body) -> Vec<u8> {
        pb::Frame { cluster_id: 9, from: 1, to: 2, body: Some(body), ..Default::default() }.encode_to_vec()
    }

    #[test]
    fn an_append_is_decoded_up_to_its_last_entry() {
        let entry = |index| raft::eraftpb::Entry { index, term: 3, data: vec![7; 200], ..Default::default() };
        let entries = vec![entry(6), entry(7)];
        let mut message = raft::eraftpb::Message { term: 4, index: 5, log_term: 2, entries, ..Default::default() };
        message.set_msg_type(MessageType::MsgAppend);
        message.commit = 3;
        let encoded = &message.encode_to_vec();
        let frame = encode(Body::Raft(encoded.clone().into()));
        let expected = RaftHeader {
            commit: LogIndex(3),
            encoded,
            index: LogIndex(5),
            log_term: Term(2),
            last_entry: Some((LogIndex(7), Term(3))),
            ..RaftHeader::new(MessageType::MsgAppend, Term(4))
        };
        assert_eq!(PeerFrame::decode(&frame), Some(PeerFrame::Raft(expected)));
        assert_eq!(DecodedFrame::new(&frame).map(|it| it.of(&frame)), Some(PeerFrame::Raft(expected)));
        assert!(expected.entries().map(|entry| (entry.index.0, entry.data.len())).eq([(6, 200), (7, 200)]));
    }

    #[test]
    fn a_forwarded_read_and_its_reply_have_the_same_id() {
        let what = Some(forward_request::What::ReadIndex(pb::ReadIndex {}));
        let request = encode(Body::Forward(pb::ForwardRequest { term: 1, boot: 2, sequence: 3, caller: None, what }));
        assert_eq!(PeerFrame::decode(&request), Some(PeerFrame::Forward { id: (2, 3), is_read: true }));
        let what = Some(forward_reply::What::ReadIndex(8));
        let reply = encode(Body::ForwardReply(pb::ForwardReply { boot: 2, sequence: 3, what }));
        assert_eq!(PeerFrame::decode(&reply), Some(PeerFrame::ForwardReply { id: (2, 3), refusal: None }));
        assert!(asks_for_read_index(&request) && !asks_for_read_index(&reply));
        assert_eq!((read_index_of(&request), read_index_of(&reply)), (None, Some(LogIndex(8))));
    }
}
