//! The client requests that the event loop has taken and not answered yet: those in the node, and those that wait for
//! their turn in a [`FairQueue`].

use std::collections::BTreeMap;
use std::time::Duration;

use detcd_core::activity::{Activity, CallProgress};
use detcd_core::api::{Caller, Request, Status};
use detcd_core::types::{CallId, NodeId};
use detcd_core::{Input, Instant, MemoryUse, NodeStatus};

use super::Published;
use super::fair_queue::{Class, Client, FairQueue, Outcome, QueueLimits, Queued, Ticket};
use super::inbox::{Answer, Waiting};
use super::stages::{Commits, Stage};

/// Waiting requests leave one of this many parts of the pending requests to others.
const RESERVED_PARTS: usize = 9;

/// A request as the node takes it.
pub(super) struct Call {
    pub call: CallId,
    pub caller: Caller,
    pub deadline: Instant,
    pub request: Request,
}

impl From<Call> for Input {
    fn from(Call { call, caller, deadline, request }: Call) -> Input {
        Input::CallBy { caller, call, deadline, request }
    }
}

pub(super) struct Pending {
    /// Ordered: when the node exits, the channels must close in a deterministic order for the simulator.
    calls: BTreeMap<CallId, (Waiting, Option<Ticket>)>,
    calls_max: usize,
    /// One queue for each class of requests.
    queues: [FairQueue<Box<Call>>; 2],
    commits: Commits,
    lacks_leader: bool,
    /// A stranded node refuses requests at once, so they need no turn. Its forwarded writes may hold all turns.
    is_stranded: bool,
}

impl Pending {
    pub fn new(calls_max: usize, limits: QueueLimits) -> Pending {
        let queues = [limits; 2].map(FairQueue::new);
        Pending {
            calls: BTreeMap::new(),
            calls_max,
            queues,
            commits: Commits::default(),
            lacks_leader: false,
            is_stranded: false,
        }
    }

    pub fn set_memory(&mut self, memory: MemoryUse) {
        self.queues.iter_mut().for_each(|queue| queue.set_memory(memory));
    }

    pub fn set_at_quota(&mut self, is_at_quota: bool) {
        self.queues[Class::Write as usize].set_at_quota(is_at_quota);
    }

    /// Returns the most requests that may be pending.
    pub fn calls_max(&self) -> usize {
        self.calls_max
    }

    /// Takes a new request, and returns it if the node may have it now. `user` authenticates it, if it has to wait.
    pub fn begin(
        &mut self,
        item: Call,
        waiting: Waiting,
        user: impl FnOnce(&Caller) -> Option<Client>,
        published: &Published,
        now: Instant,
    ) -> Option<Input> {
        let Call { call, deadline, .. } = item;
        let demand = if self.is_stranded { None } else { waiting.demand };
        let has_turn = demand.filter(|demand| self.queues[demand.class as usize].is_open());
        let ticket = has_turn.map(|demand| self.queues[demand.class as usize].admit(&demand, deadline.since(now), now));
        if self.lacks_leader
            && let Some(stages) = &waiting.stages
        {
            stages.set_lacks_leader(true, now);
        }
        let before = self.calls.insert(call, (waiting, ticket));
        assert!(before.is_none(), "call {call} is used twice");
        let Some(demand) = demand.filter(|_| ticket.is_none()) else { return Some(item.into()) };
        let client = user(&item.caller).unwrap_or(Client::Connection(demand.origin.connection));
        let queued = Queued { call, client, demand, arrived_at: now, deadline, item: Box::new(item) };
        self.queues[demand.class as usize].push(queued);
        let lacks_places = self.calls.len() + self.calls_max.div_ceil(RESERVED_PARTS) > self.calls_max;
        let longest = self.queues.iter_mut().max_by_key(|queue| queue.waiting());
        let mut displaced = longest.and_then(|queue| queue.evict(lacks_places));
        while let Some(queued) = displaced.take().or_else(|| self.queues[demand.class as usize].evict(false)) {
            self.leave_queue(queued, Outcome::Refused, published, now);
        }
        None
    }

    /// Returns the next waiting request that the node may have now, and refuses those that have waited too long.
    pub fn next(&mut self, published: &Published, now: Instant) -> Option<Input> {
        if self.is_stranded {
            return self.queues.iter_mut().find_map(|queue| queue.evict(true)).map(|queued| (*queued.item).into());
        }
        loop {
            let (queued, outcome) = self.queues.iter_mut().find_map(|queue| queue.pop(now))?;
            if let Some(input) = self.leave_queue(queued, outcome, published, now) {
                return Some(input);
            }
        }
    }

    fn leave_queue(
        &mut self,
        Queued { call, client, demand, arrived_at, deadline, item }: Queued<Box<Call>>,
        outcome: Outcome,
        published: &Published,
        now: Instant,
    ) -> Option<Input> {
        published.slowed.record(&client, demand.origin.connection, now - arrived_at, outcome == Outcome::Refused, now);
        if outcome == Outcome::Refused {
            self.finish(call, false, now)?.answer(Answer::Reply(Err(Status::TooManyRequests)));
            return None;
        }
        let (_, ticket) = self.calls.get_mut(&call).expect("a waiting request is pending");
        *ticket = Some(self.queues[demand.class as usize].admit(&demand, deadline.since(arrived_at), now));
        Some((*item).into())
    }

    /// Counts time that the node has spent working.
    pub fn add_work(&mut self, time: Duration) {
        self.queues.iter_mut().for_each(|queue| queue.add_work(time));
    }

    /// Counts what a step has applied.
    pub fn add_applied(&mut self, activity: &Activity) {
        let entries = activity.applied.iter().map(|kind| u64::from(kind.count)).sum();
        let put_cost = activity.operations.puts + activity.operations.put_bytes / 1024;
        self.queues.iter_mut().for_each(|queue| queue.add_applied(entries, put_cost));
    }

    /// Records the status after, and the stages that requests have entered in, the step at `now`.
    pub fn record_progress(&mut self, activity: &Activity, status: &NodeStatus, now: Instant) {
        self.is_stranded = status.is_stranded;
        let lacks_leader = status.leader == NodeId(0);
        if std::mem::replace(&mut self.lacks_leader, lacks_leader) != lacks_leader {
            for stages in self.calls.values().flat_map(|(waiting, _)| &waiting.stages) {
                stages.set_lacks_leader(lacks_leader, now);
            }
        }
        self.commits.add(status, now);
        for (call, progress) in &activity.progress {
            let Some((Waiting { stages: Some(stages), .. }, _)) = self.calls.get(call) else { continue };
            match *progress {
                CallProgress::Proposed => stages.enter(Stage::Replication, now),
                CallProgress::AwaitsReadIndex => stages.enter(Stage::ReadIndex, now),
                CallProgress::Applied(index) => {
                    if let Some(at) = self.commits.ready_at(index) {
                        stages.enter(Stage::Apply, at);
                    }
                }
                _ => stages.enter(Stage::Queue, now),
            }
        }
        self.commits.applied(status.applied);
    }

    /// Returns whether any request waits for its turn.
    pub fn has_queued(&self) -> bool {
        self.queues.iter().any(|queue| queue.next_due() != Instant::NEVER)
    }

    /// Returns how long the event loop may sleep before it must call [`Pending::next`].
    pub fn due_in(&self, now: Instant) -> Duration {
        self.queues[0].next_due().min(self.queues[1].next_due()).since(now)
    }

    /// Drops a request whose client has gone. Returns whether the node may know of it.
    pub fn cancel(&mut self, call: CallId, now: Instant) -> bool {
        self.finish(call, false, now);
        self.queues.iter_mut().all(|queue| queue.remove(call).is_none())
    }

    /// Ends a request, and returns its reply channel, unless it was canceled.
    pub fn finish(&mut self, call: CallId, is_success: bool, now: Instant) -> Option<Waiting> {
        let (waiting, ticket) = self.calls.remove(&call)?;
        if let Some(ticket) = ticket {
            self.queues[ticket.class as usize].finish(ticket, is_success, now);
        }
        Some(waiting)
    }
}
