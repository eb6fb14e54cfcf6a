//! A member's client connections: pending calls, watch streams, and Lock and Election calls.

use std::collections::BTreeMap;

use detcd_core::in_order::InOrder;
use detcd_core::types::{CallId, StreamId};

use crate::world::locks::server_state::Conversations;

/// The client that waits for the response to a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::world) struct Caller {
    pub client: u32,
    /// The number of the client's attempt.
    pub attempt: u64,
    /// When the call arrived.
    pub arrived_at: u64,
}

/// The client connections of a member's current incarnation.
#[derive(Debug, Default)]
pub(in crate::world) struct Service {
    /// Those that it has not answered yet.
    pub calls: InOrder<Caller, CallId>,
    calls_made: u64,
    /// For each stream, the session whose it is, and the generation of that.
    pub streams: BTreeMap<StreamId, (usize, u64)>,
    streams_made: u64,
    /// What it holds for clients of its lock service, and whose calls and watches are for that.
    pub conversations: Conversations,
    /// How many faults keep clients away from it.
    cuts: u32,
}

impl Service {
    /// Whether clients and the machine can hear each other.
    pub fn is_reachable(&self) -> bool {
        self.cuts == 0
    }

    /// One fault more keeps clients away.
    pub fn cut(&mut self) {
        self.cuts += 1;
    }

    /// One fault less does.
    pub fn mend(&mut self) {
        self.cuts -= 1;
    }

    /// A name for a call that it has not had before.
    pub fn new_call(&mut self) -> CallId {
        self.calls_made += 1;
        CallId(self.calls_made)
    }

    /// A name for a stream that it has not had before.
    pub fn new_stream(&mut self) -> StreamId {
        self.streams_made += 1;
        StreamId(self.streams_made)
    }

    /// Forgets what a dead process forgets.
    pub fn end(&mut self) {
        self.calls.clear();
        self.streams.clear();
        self.conversations = Conversations::default();
    }
}
