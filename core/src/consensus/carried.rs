//! Inspects an encoded Raft message before it is processed: what disk space it needs, and its part in an election.

use raft::eraftpb::MessageType;

use super::directories::is_response;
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

/// Returns whether an encoded Raft message asks for a vote or a pre-vote, without processing it.
pub(crate) fn requests_vote(message: &[u8]) -> bool {
    let requests = [MessageType::MsgRequestVote as i32, MessageType::MsgRequestPreVote as i32];
    wire::decode(message).is_ok_and(|received| requests.contains(&received.message.msg_type))
}

/// Returns whether an encoded Raft message grants a vote or a pre-vote, without processing it.
pub(crate) fn grants_vote(message: &[u8]) -> bool {
    let Ok(received) = wire::decode(message) else { return false };
    let replies = [MessageType::MsgRequestVoteResponse as i32, MessageType::MsgRequestPreVoteResponse as i32];
    replies.contains(&received.message.msg_type) && !received.message.reject
}

/// Returns whether an encoded Raft message comes from a leader or a candidate, without processing it.
pub(crate) fn is_request(message: &[u8]) -> bool {
    wire::decode(message).is_ok_and(|received| !is_response(&received.message))
}

/// Returns whether an encoded Raft message is a heartbeat, without processing it.
pub(crate) fn is_heartbeat(message: &[u8]) -> bool {
    wire::decode(message).is_ok_and(|received| received.message.msg_type == MessageType::MsgHeartbeat as i32)
}
