//! Inspects an encoded Raft message to find out how much disk space it would need.

use raft::eraftpb::MessageType;

use super::wire;
use crate::log::Entry;

/// The contents of a Raft message that need disk space.
#[derive(Debug)]
pub(crate) enum Carried {
    /// Nothing. This includes undecodable messages, which are rejected elsewhere.
    Nothing,
    /// Entries to append to the log.
    Entries(Vec<Entry>),
    /// A snapshot announcement.
    Snapshot,
}

/// Returns the entries or snapshot announcement in an encoded Raft message, without processing it.
pub(crate) fn carried(message: &[u8]) -> Carried {
    let Ok(received) = wire::decode(message) else { return Carried::Nothing };
    if received.message.msg_type == MessageType::MsgSnapshot as i32 {
        Carried::Snapshot
    } else if received.message.entries.is_empty() {
        Carried::Nothing
    } else {
        Carried::Entries(received.into_entries())
    }
}
