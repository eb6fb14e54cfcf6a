//! Decodes a peer frame into structured data for traces and reports.

use detcd_core::proto::detcdpeer::{Frame, forward_request::What, frame::Body};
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
