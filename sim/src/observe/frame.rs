//! Decodes the parts of a peer frame that checkers need. It shares no code with the core's decoder, and skips the data
//! of entries, so that its cost does not depend on their size.

use detcd_core::proto::detcdpeer::{Refused, refused::Reason};
use detcd_core::types::{LogIndex, Term};
use prost::Message as _;
use prost::encoding::decode_varint;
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

/// Returns the fields of a protobuf message with their tags, up to the first malformed one.
fn fields(mut rest: &[u8]) -> impl Iterator<Item = (u64, Value<'_>)> {
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let (key, number) = (decode_varint(&mut rest).ok()?, decode_varint(&mut rest).ok()?);
        let value = match key & 7 {
            0 => Value::Number(number),
            2 => Value::Bytes(rest.split_off(..usize::try_from(number).ok()?)?),
            _ => return None,
        };
        Some((key >> 3, value))
    })
}

/// Returns the values of two numeric fields, and the contents of the last message field that is one of `choices`.
fn summarize<'a>(message: &'a [u8], tags: (u64, u64), choices: &[u64]) -> ((u64, u64), Option<&'a [u8]>) {
    let (mut numbers, mut choice) = ((0, 0), None);
    for field in fields(message) {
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
        fields(frame).find_map(|field| match field {
            (4, Value::Bytes(body)) => {
                let ((directory, _), _) = summarize(frame, (12, 0), &[]);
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
        })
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
        fields(self.encoded).filter_map(|field| {
            let (7, Value::Bytes(entry)) = field else { return None };
            let ((index, kind), data) = summarize(entry, (3, 1), &[4]);
            Some(SentEntry { index: LogIndex(index), is_change: kind != 0, data: data.unwrap_or_default() })
        })
    }

    fn decode(message: &'a [u8]) -> Option<RaftHeader<'a>> {
        let (mut header, mut last_entry) = (RaftHeader::new(MessageType::MsgHup, Term(0)), None);
        for field in fields(message) {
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
    }
}
