//! Decodes a peer frame into structured data for traces and reports.

use detcd_core::digest::Digest;
use detcd_core::proto::detcdpeer::{Frame, forward_reply, forward_request::What, frame::Body};
use prost::Message as _;
use raft::eraftpb;
use serde::Serialize;

use crate::describe;

/// The decoded contents of a peer frame. The fields are those of a Raft message, and are 0 where the message type does
/// not use them.
#[derive(Debug, Default, Serialize)]
pub struct Contents {
    kind: String,
    term: u64,
    index: u64,
    log_term: u64,
    commit: u64,
    reject: bool,
    entries: Vec<Entry>,
}

/// A log entry in a frame. A forwarded proposal has no index or term yet, so both are 0.
#[derive(Debug, Default, Serialize)]
struct Entry {
    index: u64,
    term: u64,
    asks: String,
}

/// The data that a peer frame carries or acknowledges.
#[derive(Debug)]
pub enum Payload {
    /// Forwarded proposals, by their sequence numbers and the digests of their data.
    Proposals(Vec<(u64, Digest)>),
    /// A forwarded request with this sequence number. It is about the given lease, or for a read index if `None`.
    Request(u64, Option<i64>),
    /// The leader's reply to the request or proposal with this sequence number.
    Reply(u64, Option<forward_reply::What>),
    /// Entries, by index and term.
    Entries(Vec<(u64, u64)>),
    /// The acknowledgement of the log up to this index.
    Acknowledged(u64),
}

impl Payload {
    /// Decodes `frame`. Returns `None` for other frames, such as heartbeats and votes.
    pub fn of(frame: &bytes::Bytes) -> Option<Payload> {
        match Frame::decode(frame.clone()).ok()?.body? {
            Body::Raft(bytes) => {
                let mut message = eraftpb::Message::default();
                protobuf::Message::merge_from_bytes(&mut message, &bytes).ok()?;
                if message.msg_type() == eraftpb::MessageType::MsgAppendResponse && !message.reject {
                    return Some(Payload::Acknowledged(message.index));
                }
                let entries = message.entries.iter().map(|it| (it.index, it.term));
                (!message.entries.is_empty()).then(|| Payload::Entries(entries.collect()))
            }
            Body::Forward(request) => Some(match request.what? {
                What::Propose(batch) => {
                    Payload::Proposals(batch.proposals.iter().map(|it| (it.sequence, Digest::of(&it.data))).collect())
                }
                What::ReadIndex(_) => Payload::Request(request.sequence, None),
                What::LeaseKeepAlive(lease) => Payload::Request(request.sequence, Some(lease.id)),
                What::LeaseTimeToLive(lease) => Payload::Request(request.sequence, Some(lease.id)),
            }),
            Body::ForwardReply(reply) => Some(Payload::Reply(reply.sequence, reply.what)),
            _ => None,
        }
    }
}

impl Contents {
    /// Decodes `frame`. Returns `None` if it is not a valid peer frame.
    pub fn of(frame: &[u8]) -> Option<Contents> {
        Some(match Frame::decode(frame).ok()?.body? {
            Body::Raft(bytes) => {
                let mut message = eraftpb::Message::default();
                protobuf::Message::merge_from_bytes(&mut message, &bytes).ok()?;
                let eraftpb::Message { term, index, log_term, commit, reject, .. } = message;
                let entry =
                    |it: &eraftpb::Entry| Entry { index: it.index, term: it.term, asks: describe::entry_of_raft(it) };
                let (kind, entries) =
                    (format!("{:?}", message.msg_type()), message.entries.iter().map(entry).collect());
                Contents { kind, term, index, log_term, commit, reject, entries }
            }
            Body::Forward(ref asked) if let Some(What::Propose(batch)) = &asked.what => {
                let entries =
                    batch.proposals.iter().map(|it| Entry { asks: describe::entry(&it.data), ..Entry::default() });
                Contents { kind: "Forward".into(), term: asked.term, entries: entries.collect(), ..Contents::default() }
            }
            other => Contents { kind: format!("{other:?}").split('(').take(1).collect(), ..Contents::default() },
        })
    }
}
