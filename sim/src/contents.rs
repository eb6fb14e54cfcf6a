//! What a frame between members says, as data.

use detcd_core::proto::detcdpeer::{Frame, forward_request::What, frame::Body};
use prost::Message as _;
use raft::eraftpb;
use serde::Serialize;

use crate::describe;

/// The fields are Raft's, and 0 where a kind of message has none.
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

/// One that is only proposed has no place yet.
#[derive(Debug, Default, Serialize)]
struct Entry {
    index: u64,
    term: u64,
    asks: String,
}

impl Contents {
    /// Those of a frame, if it is one.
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
