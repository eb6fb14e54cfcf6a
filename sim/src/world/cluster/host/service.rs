//! A member's client connections: pending calls, watch streams, and Lock and Election calls.

use std::cell::Cell;

use detcd_core::in_order::InOrder;
use detcd_core::types::{CallId, StreamId};

use crate::sorted::SortedMap;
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
    /// The pending calls.
    pub calls: InOrder<Caller, CallId>,
    calls_made: u64,
    /// For each stream, its session and that session's stream number.
    pub streams: SortedMap<StreamId, (usize, u64)>,
    streams_made: u64,
    /// The Lock and Election calls that it serves.
    pub conversations: Conversations,
    /// The number of faults that cut it off from clients.
    cuts: u32,
    /// How many packets of clients have met such a cut.
    pub blocked: Cell<u64>,
    /// The number of faults that keep the whole host silent.
    pub silences: u32,
}

impl Service {
    /// Returns whether clients can reach the machine.
    pub fn is_reachable(&self) -> bool {
        self.cuts == 0 && self.silences == 0
    }

    /// Like [`Service::is_reachable`], for a packet that is on its way.
    pub fn lets_pass(&self) -> bool {
        self.blocked.update(|count| count + u64::from(self.cuts > 0));
        self.is_reachable()
    }

    /// Adds a fault that cuts the machine off from clients.
    pub fn cut(&mut self) {
        self.cuts += 1;
    }

    /// Removes such a fault.
    pub fn mend(&mut self) {
        self.cuts -= 1;
    }

    /// Returns an unused call ID.
    pub fn new_call(&mut self) -> CallId {
        self.calls_made += 1;
        CallId(self.calls_made)
    }

    /// Returns an unused stream ID.
    pub fn new_stream(&mut self) -> StreamId {
        self.streams_made += 1;
        StreamId(self.streams_made)
    }

    /// Drops the connections of a process that has ended.
    pub fn end(&mut self) {
        self.calls.clear();
        self.streams.clear();
        self.conversations = Conversations::default();
    }
}
