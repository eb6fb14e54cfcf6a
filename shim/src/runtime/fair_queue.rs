//! Makes clients take turns under overload (contract, section 1, "Overload").
//!
//! Only a [`Window`] of requests is in the node at a time, because every queue behind it is first in, first out. The
//! others wait here, in one queue for each client, and are admitted by start-time fair queueing: a request's cost
//! delays its client's next turn, so clients get equal shares of cost, and a client with little to do goes first. This
//! module does no I/O and reads no clock.

mod window;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use detcd_core::Instant;
use detcd_core::api::{Request, validate};
use detcd_core::proto::etcdserverpb::{RequestOp, TxnRequest, request_op};
use detcd_core::types::CallId;
use prost::Message;

pub(crate) use self::window::WINDOW_MIN;
use self::window::Window;

/// The cost of a call, in a unit that is about the CPU time of one operation of a transaction, or of a KiB.
const CALL_COST: u64 = 2;
/// The size of the requests that may wait. A client may take half of what the others leave.
const WAITING_BYTES_MAX: usize = 128 << 20;
/// A client may have this many times as many requests waiting as there are free places among the pending requests.
const PLACES_FACTOR: usize = 8;
/// A member that completes no request for this long is stalled, for example by an election, and not overloaded.
const STALL: Duration = Duration::from_millis(500);

/// Identifies a client's connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Connection {
    Tcp(SocketAddr),
    Unix(usize),
}

/// Where a request comes from.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Origin {
    pub connection: Connection,
    /// The client's own timeout.
    pub timeout: Option<Duration>,
}

/// The requests that take turns with each other. Each class has its own latency, and so its own queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Class {
    Write,
    LinearizableRead,
}

/// What a request asks of the node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Demand {
    pub origin: Origin,
    pub class: Class,
    cost: u64,
    bytes: usize,
}

impl Demand {
    /// Returns `None` for a request that takes no turn: keepalives, administration, and reads that the node answers in
    /// the step in which they arrive.
    pub fn of(request: &Request, origin: Origin) -> Option<Demand> {
        let (class, operations, bytes) = match request {
            Request::Put(put) => (Class::Write, 1, put.encoded_len()),
            Request::DeleteRange(delete) => (Class::Write, 1, delete.encoded_len()),
            Request::LeaseGrant(_) | Request::LeaseRevoke(_) => (Class::Write, 1, 0),
            Request::Range(range) if !range.serializable => (Class::LinearizableRead, 0, range.encoded_len()),
            Request::Txn(txn) if !validate::is_read_only(txn) => (Class::Write, operations_of(txn), txn.encoded_len()),
            Request::Txn(txn) if !validate::is_serializable(txn) => (Class::LinearizableRead, 0, txn.encoded_len()),
            _ => return None,
        };
        Some(Demand { origin, class, cost: CALL_COST + (operations + bytes / 1024) as u64, bytes })
    }
}

/// Returns the number of a transaction's compares and of the operations of its longer branch, at all levels.
fn operations_of(txn: &TxnRequest) -> usize {
    let of_operation = |operation: &RequestOp| match &operation.request {
        Some(request_op::Request::RequestTxn(nested)) => 1 + operations_of(nested),
        _ => 1,
    };
    let [success, failure] = [&txn.success, &txn.failure].map(|branch| branch.iter().map(of_operation).sum::<usize>());
    txn.compare.len() + success.max(failure)
}

/// Whose turn it is: a user's, or without authentication a connection's.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Client {
    User(Arc<str>),
    Connection(Connection),
}

/// A request in the queue. `T` is what its owner needs to submit it.
#[derive(Debug)]
pub(crate) struct Queued<T> {
    pub call: CallId,
    pub client: Client,
    pub demand: Demand,
    pub arrived_at: Instant,
    pub deadline: Instant,
    pub item: T,
}

/// Why a request leaves the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// It is its turn, or its deadline has passed and the node has to say why.
    Admitted,
    /// It has waited for half of its time while the node served others. Serving it so late would be wasted.
    Refused,
}

/// The share of the window that an admitted request occupies.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ticket {
    pub class: Class,
    cost: u64,
    admitted_at: Instant,
    deadline: Instant,
}

/// A client's waiting requests. An empty backlog stays until its turn, so that its last request is paid for.
#[derive(Debug, Default)]
struct Backlog {
    calls: BTreeSet<CallId>,
    bytes: usize,
}

/// The waiting and the admitted requests of one [`Class`].
#[derive(Debug)]
pub(crate) struct FairQueue<T> {
    window: Window,
    /// Each waiting request, with its key in `due`.
    calls: BTreeMap<CallId, (Queued<T>, Instant)>,
    due: BTreeSet<(Instant, CallId)>,
    backlogs: BTreeMap<Client, Backlog>,
    /// The virtual time of each backlog's next turn, and a call that breaks ties.
    turns: BTreeMap<(u64, CallId), Client>,
    /// The requests that a stall has kept for half of their time. They get only the turns that nobody else wants, or a
    /// member would serve nothing but requests that are about to time out.
    late: BTreeSet<CallId>,
    /// The virtual time of the last turn.
    round: u64,
    bytes: usize,
    /// When a request was last completed in time, and when that last ended a stall.
    completed_at: Instant,
    resumed_at: Instant,
}

impl<T> FairQueue<T> {
    /// Creates a queue whose window is at least `window_min`.
    pub fn new(window_min: u64) -> FairQueue<T> {
        let (calls, due, backlogs, turns, late, round, bytes, completed_at, resumed_at) = Default::default();
        FairQueue {
            window: Window::new(window_min),
            calls,
            due,
            backlogs,
            turns,
            late,
            round,
            bytes,
            completed_at,
            resumed_at,
        }
    }

    /// Counts time that the node has spent working.
    pub fn add_work(&mut self, time: Duration) {
        self.window.worked += time;
    }

    /// Counts the entries that the node has applied, from any member, and their puts.
    pub fn add_applied(&mut self, entries: u64, puts: u64) {
        self.window.applied_cost += entries * CALL_COST + puts;
    }

    /// Returns whether a new request can be admitted at once.
    pub fn is_open(&self) -> bool {
        self.calls.is_empty() && self.window.has_space()
    }

    /// Counts a request as admitted, until [`FairQueue::finish`].
    pub fn admit(&mut self, demand: &Demand, deadline: Instant, now: Instant) -> Ticket {
        self.window.take(demand.cost);
        Ticket { class: demand.class, cost: demand.cost, admitted_at: now, deadline }
    }

    /// Ends an admitted request. `is_success` is `None` if it was canceled.
    pub fn finish(&mut self, ticket: Ticket, is_success: Option<bool>, now: Instant) {
        self.window.release(ticket.cost);
        if is_success.is_some() && now < ticket.deadline {
            if now - self.completed_at.max(ticket.admitted_at) >= STALL {
                self.resumed_at = now;
            }
            self.completed_at = now;
        }
        // A refusal takes no fsync and no round trip.
        if is_success == Some(true) {
            self.window.adapt(ticket.admitted_at, now, !self.calls.is_empty());
        }
    }

    /// Queues a request, or returns it if its client has too much of what is left for waiting requests. `free_places`
    /// is the number of further requests that may be pending.
    pub fn push(&mut self, queued: Queued<T>, free_places: usize) -> Option<Queued<T>> {
        let Queued { call, demand, arrived_at, deadline, .. } = queued;
        let (calls, bytes) = self.backlogs.get(&queued.client).map_or((0, 0), |it| (it.calls.len(), it.bytes));
        if calls > free_places * PLACES_FACTOR
            || calls > 0 && bytes + demand.bytes + self.bytes > WAITING_BYTES_MAX
            || self.bytes > WAITING_BYTES_MAX
        {
            return Some(queued);
        }
        let backlog = self.backlogs.entry(queued.client.clone()).or_insert_with(|| {
            // Not in this round, or a stream of new connections would keep it from ending.
            self.turns.insert((self.round + CALL_COST, call), queued.client.clone());
            Backlog::default()
        });
        backlog.calls.insert(call);
        backlog.bytes += demand.bytes;
        self.bytes += demand.bytes;
        let due = arrived_at + demand.origin.timeout.unwrap_or(Duration::MAX).min(deadline - arrived_at) / 2;
        self.due.insert((due, call));
        self.calls.insert(call, (queued, due));
        None
    }

    /// Removes a request, if it is waiting. Its client keeps its turn.
    pub fn remove(&mut self, call: CallId) -> Option<Queued<T>> {
        let (queued, due) = self.calls.remove(&call)?;
        self.due.remove(&(due, call));
        self.bytes -= queued.demand.bytes;
        if !self.late.remove(&call) {
            leave_backlog(&mut self.backlogs, &queued);
        }
        if self.calls.is_empty() {
            self.backlogs.clear();
            self.turns.clear();
        }
        Some(queued)
    }

    /// Removes the next request that has waited long enough, or whose turn it is.
    pub fn pop(&mut self, now: Instant) -> Option<(Queued<T>, Outcome)> {
        while let Some(&(_, call)) = self.due.first().filter(|(due, _)| *due <= now) {
            let (queued, due) = self.calls.get_mut(&call).expect("a due request is waiting");
            if queued.deadline <= now {
                return Some((self.remove(call)?, Outcome::Admitted));
            }
            let (is_late, time_left) = (self.late.contains(&call), queued.deadline - now);
            let has_served_others = match is_late {
                true => now - self.completed_at < time_left,
                false => self.resumed_at <= queued.arrived_at && now - self.completed_at < STALL,
            };
            if has_served_others && queued.arrived_at < self.completed_at {
                return Some((self.remove(call)?, Outcome::Refused));
            }
            self.due.pop_first();
            *due = if is_late { queued.deadline } else { now + time_left / 2 };
            self.due.insert((*due, call));
            if self.late.insert(call) {
                leave_backlog(&mut self.backlogs, queued);
            }
        }
        if !self.window.has_space() {
            return None;
        }
        let call = self.take_turn().or_else(|| self.late.last().copied())?;
        Some((self.remove(call)?, Outcome::Admitted))
    }

    /// Returns the oldest request of the client whose turn it is, and schedules that client's next turn.
    fn take_turn(&mut self) -> Option<CallId> {
        loop {
            let ((round, _), client) = self.turns.pop_first()?;
            self.round = round;
            if let Some(&call) = self.backlogs[&client].calls.first() {
                self.turns.insert((round + self.calls[&call].0.demand.cost, call), client);
                return Some(call);
            }
            self.backlogs.remove(&client);
        }
    }

    /// Returns when [`FairQueue::pop`] must be called next, unless a request ends before.
    pub fn next_due(&self) -> Instant {
        self.due.first().map_or(Instant::NEVER, |(due, _)| *due)
    }
}

fn leave_backlog<T>(backlogs: &mut BTreeMap<Client, Backlog>, queued: &Queued<T>) {
    let backlog = backlogs.get_mut(&queued.client).expect("a waiting request has a client");
    backlog.calls.remove(&queued.call);
    backlog.bytes -= queued.demand.bytes;
}

#[cfg(test)]
mod tests;
