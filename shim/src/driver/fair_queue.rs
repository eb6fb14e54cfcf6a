//! Makes clients take turns under overload (contract, section 1, "Overload").
//!
//! Only a [`Window`] of requests is in the node at a time, because every queue behind it is first in, first out. The
//! others wait here, in one queue for each client, and are admitted by start-time fair queueing: a request's cost
//! delays its client's next turn, so clients get equal shares of cost, and a client with little to do goes first. Half
//! of the cost goes to the oldest requests instead, because one client may be a proxy for many. A client's requests
//! keep their order. This module does no I/O and reads no clock.

mod window;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use detcd_core::api::{Request, validate};
use detcd_core::proto::etcdserverpb::{RequestOp, TxnRequest, request_op};
use detcd_core::types::CallId;
use detcd_core::{Instant, MemoryUse};
use prost::Message;

use self::window::Window;

/// Waiting requests never take the use of memory beyond this share of the limit, except within their own budget.
const SPARE_BELOW_PERCENT: u64 = 70;
/// More would hardly be written within a request's timeout.
const SPARE_BYTES_MAX: usize = 1 << 30;
/// The cost of a call, in a unit that is about the CPU time of one operation of a transaction, or of a KiB.
const CALL_COST: u64 = 2;
/// What a waiting request takes beside its message.
const REQUEST_BYTES: usize = 1 << 10;
/// What a decoded compare or operation takes beside its keys and values.
const TXN_PART_BYTES: usize = 256;
/// A request is unlikely to finish in the last of this many parts of its timeout, if the member is at its capacity.
const TIMEOUT_PARTS: u32 = 4;

/// The limits of a [`FairQueue`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct QueueLimits {
    /// The smallest window.
    pub window_min: u64,
    /// A node that completes less cost is not busy.
    pub busy_cost_per_s: u64,
    /// The memory for waiting requests.
    pub bytes_max: usize,
    /// The most that they may take while memory is free, if that is more.
    pub spare_bytes_max: usize,
}

impl Default for QueueLimits {
    /// The window holds 85 small puts, or 256 KiB.
    fn default() -> QueueLimits {
        QueueLimits {
            window_min: 256,
            busy_cost_per_s: 20_000,
            bytes_max: usize::MAX,
            spare_bytes_max: SPARE_BYTES_MAX,
        }
    }
}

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
        let cost = CALL_COST + (operations + bytes / 1024) as u64;
        let parts = if let Request::Txn(txn) = request { parts_of(txn) } else { 0 };
        Some(Demand { origin, class, cost, bytes: REQUEST_BYTES + parts * TXN_PART_BYTES + bytes })
    }
}

/// Returns the number of a transaction's compares and of the operations of both branches, at all levels.
fn parts_of(txn: &TxnRequest) -> usize {
    let of_operation = |operation: &RequestOp| match &operation.request {
        Some(request_op::Request::RequestTxn(nested)) => 1 + parts_of(nested),
        _ => 1,
    };
    txn.compare.len() + txn.success.iter().chain(&txn.failure).map(of_operation).sum::<usize>()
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
    /// It cannot finish in time, or its memory is needed.
    Refused,
}

/// The share of the window that an admitted request occupies.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ticket {
    pub class: Class,
    cost: u64,
    admitted_at: Instant,
    /// The time from its arrival to the server's deadline.
    timeout: Duration,
}

/// A client's waiting requests. An empty backlog stays until its turn, so that its last request is paid for.
#[derive(Debug, Default)]
struct Backlog {
    calls: BTreeSet<CallId>,
    bytes: usize,
}

#[derive(Debug)]
struct Entry<T> {
    queued: Queued<T>,
    /// Its key in `due`.
    due: Instant,
    /// [`Window::saturated`] at its arrival.
    saturated: Duration,
}

/// The waiting and the admitted requests of one [`Class`].
#[derive(Debug)]
pub(crate) struct FairQueue<T> {
    window: Window,
    calls: BTreeMap<CallId, Entry<T>>,
    due: BTreeSet<(Instant, CallId)>,
    backlogs: BTreeMap<Client, Backlog>,
    /// The clients by the size of their backlogs.
    holders: BTreeSet<(usize, Client)>,
    /// The virtual time of each backlog's next turn, and a call that breaks ties.
    turns: BTreeMap<(u64, CallId), Client>,
    /// The virtual time of the last turn.
    round: u64,
    /// The cost that was admitted by turns, less that admitted by age.
    turns_lead: i64,
    bytes: usize,
    bytes_max: usize,
    /// The limit that free memory allows, which may be higher.
    spare_bytes: usize,
    spare_bytes_max: usize,
}

impl<T> FairQueue<T> {
    pub fn new(limits: QueueLimits) -> FairQueue<T> {
        FairQueue {
            window: Window::new(limits),
            calls: BTreeMap::new(),
            due: BTreeSet::new(),
            backlogs: BTreeMap::new(),
            holders: BTreeSet::new(),
            turns: BTreeMap::new(),
            round: 0,
            turns_lead: 0,
            bytes: 0,
            bytes_max: limits.bytes_max,
            spare_bytes: 0,
            spare_bytes_max: limits.spare_bytes_max,
        }
    }

    /// Counts time that the node has spent working.
    pub fn add_work(&mut self, time: Duration) {
        self.window.round.worked += time;
    }

    /// Counts the entries that the node has applied, from any member, and the number of their puts and KiB.
    pub fn add_applied(&mut self, entries: u64, put_cost: u64) {
        self.window.round.applied_cost += entries * CALL_COST + put_cost;
    }

    /// Returns whether a new request can be admitted at once.
    pub fn is_open(&self) -> bool {
        self.calls.is_empty() && self.window.has_space()
    }

    /// Counts a request as admitted, until [`FairQueue::finish`].
    pub fn admit(&mut self, demand: &Demand, timeout: Duration, now: Instant) -> Ticket {
        self.window.take(demand.cost);
        Ticket { class: demand.class, cost: demand.cost, admitted_at: now, timeout }
    }

    /// Ends an admitted request.
    pub fn finish(&mut self, ticket: Ticket, is_success: bool, now: Instant) {
        self.window.release(&ticket, is_success, !self.calls.is_empty(), now);
    }

    /// Queues a request. Call [`FairQueue::evict`] next.
    pub fn push(&mut self, queued: Queued<T>) {
        let Queued { call, demand, arrived_at, deadline, .. } = queued;
        let backlog = self.backlogs.entry(queued.client.clone()).or_insert_with(|| {
            // Not in this round, or a stream of new connections would keep it from ending.
            self.turns.insert((self.round + CALL_COST, call), queued.client.clone());
            Backlog::default()
        });
        backlog.calls.insert(call);
        self.resize(&queued.client, |bytes| bytes + demand.bytes);
        let timeout = demand.origin.timeout.unwrap_or(Duration::MAX).min(deadline.since(arrived_at));
        let due = arrived_at + (timeout - timeout / TIMEOUT_PARTS);
        self.due.insert((due, call));
        self.calls.insert(call, Entry { queued, due, saturated: self.window.saturated });
    }

    /// Lets a burst wait in half of the memory that is free below [`SPARE_BELOW_PERCENT`].
    pub fn set_memory(&mut self, memory: MemoryUse) {
        let others = memory.used_bytes.saturating_sub(self.bytes as u64);
        let free = memory.share_bytes(SPARE_BELOW_PERCENT).saturating_sub(others);
        self.spare_bytes = (free / 2).min(self.spare_bytes_max as u64) as usize;
    }

    /// Opens the window fully while puts wait in the node for the quota. They take no CPU, and deletions must pass.
    pub fn set_at_quota(&mut self, is_at_quota: bool) {
        self.window.is_at_quota = is_at_quota;
    }

    /// Returns the number of waiting requests.
    pub fn waiting(&self) -> usize {
        self.calls.len()
    }

    /// Removes the newest request of the client that holds most, if the memory or the pending requests have run out.
    pub fn evict(&mut self, lacks_places: bool) -> Option<Queued<T>> {
        let (_, largest) =
            self.holders.last().filter(|_| lacks_places || self.bytes > self.bytes_max.max(self.spare_bytes))?;
        self.remove(*self.backlogs[largest].calls.last()?)
    }

    /// Removes a request, if it is waiting. Its client keeps its turn.
    pub fn remove(&mut self, call: CallId) -> Option<Queued<T>> {
        let Entry { queued, due, .. } = self.calls.remove(&call)?;
        self.due.remove(&(due, call));
        self.resize(&queued.client, |bytes| bytes - queued.demand.bytes).calls.remove(&call);
        if self.calls.is_empty() {
            self.backlogs.clear();
            self.turns.clear();
            self.turns_lead = 0;
        }
        Some(queued)
    }

    fn resize(&mut self, client: &Client, change: impl Fn(usize) -> usize) -> &mut Backlog {
        let backlog = self.backlogs.get_mut(client).expect("a waiting request has a client");
        self.holders.remove(&(backlog.bytes, client.clone()));
        backlog.bytes = change(backlog.bytes);
        self.holders.extend((backlog.bytes > 0).then(|| (backlog.bytes, client.clone())));
        self.bytes = change(self.bytes);
        backlog
    }

    /// Removes the next request that cannot finish in time, or whose turn it is.
    pub fn pop(&mut self, now: Instant) -> Option<(Queued<T>, Outcome)> {
        while let Some(&(_, call)) = self.due.first().filter(|(due, _)| *due <= now) {
            let Entry { queued, due, saturated } = self.calls.get_mut(&call).expect("a due request is waiting");
            if queued.deadline <= now {
                return Some((self.remove(call)?, Outcome::Admitted));
            }
            if 3 * (self.window.saturated - *saturated) >= now - queued.arrived_at {
                return Some((self.remove(call)?, Outcome::Refused));
            }
            // An election or a slow disk has held it up, and may end at any time.
            self.due.pop_first();
            *due = queued.deadline;
            self.due.insert((*due, call));
        }
        let oldest = *self.calls.keys().next().filter(|_| self.window.has_space())?;
        let (call, sign) = if self.turns_lead > 0 { (oldest, -1) } else { (self.take_turn()?, 1) };
        self.turns_lead += sign * self.calls[&call].queued.demand.cost as i64;
        Some((self.remove(call)?, Outcome::Admitted))
    }

    /// Returns the oldest request of the client whose turn it is, and schedules that client's next turn.
    fn take_turn(&mut self) -> Option<CallId> {
        loop {
            let ((round, _), client) = self.turns.pop_first()?;
            self.round = round;
            if let Some(&call) = self.backlogs[&client].calls.first() {
                self.turns.insert((round + self.calls[&call].queued.demand.cost, call), client);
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

#[cfg(test)]
mod tests;
