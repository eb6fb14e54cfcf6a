//! Measures the impact of faults from a client history and, if there is one, the plan of its operations.
//!
//! A runner only says which planned operation a call or a watcher belongs to. The meter finds the others in the plan,
//! so no runner can drop an operation unnoticed.

use std::collections::BTreeSet;

use detcd_core::api::{Code, Request, Response, Status};
use detcd_core::proto::etcdserverpb::{TxnRequest, WatchResponse, request_op::Request as Op};
use detcd_core::types::Revision;

use super::outages::{Background, Fault};
use super::overview::{Attempt, Collector, Kind, Outage, Sample};
use super::recovery::Recoveries;
use super::sampling::DueTimes;
use super::tally::{Class, End, Tally};
use super::{Impact, StepResult};
use crate::facts::Facts;
use crate::history::{HistoryEvent, MS, Nanos, OpId, Outcome, PROBES, WatcherId};
use crate::machine::MachineId;
use crate::plan::Plan;
use crate::scenario::{FaultKind, FaultSpec};
use crate::sorted::{SortedMap, SortedSet};
use crate::workload::{OpKind, PlannedOp};
use crate::zero::Zero;

/// How many outages of each class an overview explains.
const EXPLAINED_MAX: usize = 64;

/// Accumulates the [`Impact`] of a run. It leaves out the first election: the time until a member is ready, an
/// operation succeeds or a fault starts.
#[derive(Clone, Debug, Default)]
pub struct Meter {
    background: Background,
    tallies: Tallies,
    /// The calls that have been assigned, but not yet sent.
    assigned: SortedMap<OpId, Due>,
    open: SortedMap<OpId, Call>,
    /// The IDs of the planned calls that were sent, and of the planned watches that got a response.
    accounted: SortedSet<u64>,
    /// When a planned call last ended.
    last_end: Nanos,
    /// By class.
    recoveries: [Recoveries; 2],
    /// When the runner has ended the remaining faults. A later success does not show that the cluster survives them.
    healed_at: Option<Nanos>,
    /// The kind of each entry whose times the author has chosen, and whether it repeats.
    timed_kinds: Vec<(FaultKind, bool)>,
    due_times: DueTimes,
    committed_at: SortedMap<Revision, Nanos>,
    watchers: SortedMap<WatcherId, Due>,
    leases: SortedMap<i64, Lease>,
    collector: Option<Box<Collector>>,
}

/// When an operation was due, and whose it is.
#[derive(Clone, Copy, Debug)]
#[doc(hidden)]
pub struct Due {
    /// The time.
    pub at: Nanos,
    /// The ID and the client in the plan, if it is planned.
    pub planned: Option<(u64, u32)>,
}

impl From<&PlannedOp> for Due {
    fn from(op: &PlannedOp) -> Due {
        Due { at: op.at, planned: Some((op.id, op.client)) }
    }
}

#[derive(Clone, Debug, Default)]
struct Tallies {
    all: Tally,
    /// The regions over which the clients are spread. A name may be repeated.
    names: Vec<String>,
    regions: SortedMap<String, Tally>,
}

impl Tallies {
    /// Returns the index of the region of an operation. Equal names have one index.
    fn region_of(&self, due: Due) -> Option<usize> {
        let name = &self.names[(due.planned?.1 as usize).checked_rem(self.names.len())?];
        self.names.iter().position(|other| other == name)
    }

    /// Returns the tallies in which an operation counts.
    fn of(&mut self, due: Due) -> impl Iterator<Item = &mut Tally> {
        let index = self.region_of(due);
        [&mut self.all].into_iter().chain(index.and_then(|index| self.regions.get_mut(&self.names[index])))
    }
}

#[derive(Clone, Copy, Debug)]
struct Call {
    due: Due,
    sent_at: Nanos,
    class: Option<Class>,
    /// Whether it is a serializable read or about a lease, and so has a usual latency although it has no class.
    is_routine: bool,
    /// The lease, if the call is a keepalive.
    renews: Option<i64>,
}

impl Call {
    fn new(due: Due, sent_at: Nanos, request: &Request) -> Call {
        use Request::{LeaseGrant, LeaseKeepAlive, LeaseRevoke, LeaseTimeToLive, Range, Txn};
        let is_routine = matches!(
            request,
            Range(_) | Txn(_) | LeaseGrant(_) | LeaseRevoke(_) | LeaseKeepAlive(_) | LeaseTimeToLive(_)
        );
        Call { due, sent_at, class: class_of(request), is_routine, renews: None }
    }

    /// Returns the call of a watch, or of an operation that was not sent.
    fn without_request(due: Due, class: Option<Class>) -> Call {
        Call { due, sent_at: due.at, class, is_routine: false, renews: None }
    }

    fn kind(&self) -> Kind {
        match self.class {
            Some(Class::Write) => Kind::Write,
            Some(Class::Read) => Kind::Read,
            None if self.is_routine => Kind::Other,
            None => Kind::Maintenance,
        }
    }
}

#[derive(Clone, Debug, Default)]
struct Lease {
    /// The earliest time at which the lease may expire.
    valid_until: Nanos,
    /// Whether its owner sent a keepalive before `valid_until`.
    is_wanted: bool,
    /// A keepalive that ended without a response after `valid_until`.
    unanswered: Option<Due>,
    /// Whether a client has asked to revoke it.
    is_revoked: bool,
}

fn writes(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).flat_map(|op| &op.request).any(|op| match op {
        Op::RequestRange(_) => false,
        Op::RequestTxn(nested) => writes(nested),
        Op::RequestPut(_) | Op::RequestDeleteRange(_) => true,
    })
}

fn class_of(request: &Request) -> Option<Class> {
    match request {
        Request::Put(_) | Request::DeleteRange(_) => Some(Class::Write),
        Request::Txn(txn) if writes(txn) => Some(Class::Write),
        Request::Range(range) if !range.serializable => Some(Class::Read),
        _ => None,
    }
}

/// Returns the class that the request of an operation would have had.
fn class_of_kind(kind: OpKind) -> Option<Class> {
    use OpKind::*;
    match kind {
        Put | Delete | DeleteRange | CompareAndSwap | MultiTxn | NestedTxn => Some(Class::Write),
        LeaseAttach { .. } | ManyRanges | LargeValues | KeepValues => Some(Class::Write),
        Get | Range | History => Some(Class::Read),
        _ => None,
    }
}

/// What a runner knows besides the history.
#[doc(hidden)]
impl Meter {
    /// Creates a meter whose impact has an overview. It needs [`Meter::event`].
    pub fn with_overview() -> Meter {
        Meter { collector: Some(Collector::new().into()), ..Meter::default() }
    }

    /// Adds the members' states and the faults in an event to the overview, if there is one.
    pub fn event(&mut self, at: Nanos, machine: Option<MachineId>, facts: &Facts) {
        if let Some(collector) = &mut self.collector {
            collector.event(at, machine, facts);
        }
    }

    /// Likewise adds the status of a real member.
    pub fn sample(&mut self, sample: &Sample) {
        if let Some(collector) = &mut self.collector {
            collector.sample(sample);
        }
    }

    /// Notes that a call waits for this member from now on.
    pub fn attempt(&mut self, at: Nanos, op: OpId, machine: MachineId) {
        if let Some(collector) = &mut self.collector {
            collector.begin_attempt(at, op, machine);
        }
    }

    /// Gives a fault that has started its label.
    pub fn label_fault(&mut self, number: usize, label: &str) {
        self.background.faults.entry(number).and_modify(|fault| fault.label = label.into());
    }

    /// Notes that a fault has had no effect.
    pub fn dismiss_fault(&mut self, number: usize) {
        self.background.faults.entry(number).and_modify(|fault| fault.had_no_effect = true);
    }

    /// Sets the zero of the scenario's clock, for a history that has no plan.
    pub fn set_zero(&mut self, zero: Zero) {
        self.tallies.all.counts.warmup_ms = zero.0 / MS;
    }

    /// Makes a new meter keep figures for each region of `plan`, too.
    pub fn add_regions(&mut self, plan: &Plan) {
        let names = plan.workload.regions.clone();
        let used = names.iter().take(plan.workload.clients as usize);
        let regions = used.map(|name| (name.clone(), Tally::default())).collect();
        self.tallies = Tallies { all: Tally::default(), names, regions };
    }

    /// Adds a step that has ended.
    pub fn add_step(&mut self, step: StepResult) {
        if step.is_disruptive {
            self.background.disruptions.insert(step.start_ms * MS);
            self.recoveries.iter_mut().for_each(|recoveries| recoveries.add_fault(step.start_ms * MS));
        }
        self.tallies.all.counts.steps.push(step);
    }

    /// Starts the measurement, unless it has started.
    pub fn start(&mut self, at: Nanos) {
        self.background.started_at.get_or_insert(at);
    }

    /// Assigns a call that has not been sent yet to a planned operation.
    pub fn assign_call(&mut self, op: OpId, due: Due) {
        self.assigned.insert(op, due);
    }

    /// Assigns a watcher that has not been opened yet to a planned watch, which it may resume.
    pub fn assign_watcher(&mut self, watcher: WatcherId, due: Due) {
        self.watchers.insert(watcher, due);
    }

    /// Adds a call that is in no history, because its client gave up connecting at `at`. It counts as failed.
    pub fn add_unconnected(&mut self, due: Due, at: Nanos, request: &Request) {
        let call = self.invoke(due, at, request);
        self.complete(call, at, &Outcome::Failed(Status::Stopped), None);
    }

    /// Like [`Meter::finish`], but also accounts for each operation of `plan` that was due. `is_assigned` says which of
    /// them the runner would have assigned. The requests of the others, such as lock sessions, count when sent.
    pub fn finish_plan(mut self, now: Nanos, plan: &Plan, is_assigned: impl Fn(&PlannedOp) -> bool) -> Impact {
        self.set_zero(plan.zero());
        let load_end = plan.heal_at.min(now);
        let is_timed = |spec: &&FaultSpec| plan.has_exact_faults && spec.per_minute.is_none() && spec.when.is_none();
        let repeats = |spec: &FaultSpec| spec.at_ms.as_ref().is_some_and(|times| times.len() > 1);
        self.timed_kinds = plan.templates.iter().filter(is_timed).map(|spec| (spec.kind, repeats(spec))).collect();
        // Nothing heals what an operator's steps have done.
        let has_operator_steps = plan.script.has_operator && !plan.script.steps.is_empty();
        self.healed_at = (!plan.ops.is_empty() && !has_operator_steps).then_some(plan.heal_at);
        for op in plan.ops.iter().take_while(|op| op.at <= now).filter(|op| is_assigned(op)) {
            let end = match op.kind {
                _ if self.accounted.contains(&op.id) => continue,
                // Its client closed it before a response was overdue.
                OpKind::Watch { until } if until.min(load_end) < op.at + plan.workload.timeout_ns => End::Rejected,
                OpKind::Watch { .. } => End::Failed,
                // Its client took it up, but got no connection or no token for it.
                _ if self.assigned.contains_key(&OpId(op.id)) => {
                    self.add(Call::without_request(op.into(), class_of_kind(op.kind)), op.at, End::Failed, None);
                    continue;
                }
                _ => End::Unsent,
            };
            self.add(
                Call::without_request(op.into(), class_of_kind(op.kind)),
                self.last_end.max(load_end).max(op.at),
                end,
                None,
            );
        }
        self.finish(now)
    }
}

impl Meter {
    /// Adds the next event of the history.
    pub fn history(&mut self, at: Nanos, event: &HistoryEvent) {
        let unplanned = Due { at, planned: None };
        match event {
            HistoryEvent::Invoke { op, request, .. } if PROBES.contains(&op.0) => {
                self.open.insert(*op, Call::new(unplanned, at, request));
            }
            // A probe is pinned to one member, which may lag although the cluster is available. So only its success
            // counts, as the end of an outage.
            HistoryEvent::Return { op, outcome } if PROBES.contains(&op.0) => {
                self.end_attempts(at, *op);
                if let Some(Call { class: Some(class), sent_at, .. }) = self.open.remove(op)
                    && let Outcome::Ok(_) = outcome
                {
                    self.tallies.all.outages(class).succeed(sent_at, at, self.background.started_at.unwrap_or(at));
                }
            }
            HistoryEvent::Invoke { op, request, .. } => {
                let due = self.assigned.remove(op).unwrap_or(unplanned);
                let call = self.invoke(due, at, request);
                self.open.insert(*op, call);
            }
            HistoryEvent::Return { op, outcome } => {
                let attempt = self.end_attempts(at, *op);
                if let Some(call) = self.open.remove(op) {
                    self.follow_lease(call, at, outcome);
                    self.complete(call, at, outcome, attempt);
                }
            }
            HistoryEvent::Revision { revision, .. } => _ = self.committed_at.insert(*revision, at),
            HistoryEvent::WatchOpen { watcher, .. } => _ = self.watchers.entry(*watcher).or_insert(unplanned),
            HistoryEvent::WatchEnd { watcher } => _ = self.watchers.remove(watcher),
            HistoryEvent::WatchReceive { watcher, response } => self.receive(at, *watcher, response),
            HistoryEvent::Compaction { .. } => {}
        }
    }

    /// Notes that the fault with this number starts or ends. A partition that flaps does both several times.
    pub fn fault(
        &mut self,
        at: Nanos,
        (number, kind, is_active): (usize, FaultKind, bool),
        machine: Option<MachineId>,
    ) {
        if is_active && !self.background.faults.contains_key(&number) {
            self.start(at);
            let label = crate::describe::fault(kind.name(), machine, &[]);
            let fault = Fault { kind, machine, label, had_no_effect: false, start: at, end: None };
            self.background.faults.insert(number, fault);
            self.recoveries.iter_mut().for_each(|recoveries| recoveries.add_fault(at));
        }
        if let Some(fault) = self.background.faults.get_mut(&number) {
            fault.end = (!is_active || kind.is_instant()).then_some(at);
        }
    }

    /// Adds an operation that is in no history, because its client tried in vain to connect from `since` until `at`.
    /// It counts as failed.
    pub fn unsent(&mut self, (since, at): (Nanos, Nanos), request: &Request) {
        self.add_unconnected(Due { at: since, planned: None }, at, request);
    }

    fn invoke(&mut self, due: Due, at: Nanos, request: &Request) -> Call {
        let due = Due { at: due.at.min(at), ..due };
        self.accounted.extend(due.planned.map(|(id, _)| id));
        let mut call = Call::new(due, at, request);
        match request {
            _ if let Some(class) = call.class => {
                self.tallies.of(due).for_each(|tally| tally.outages(class).attempt(due.at, &self.background));
            }
            Request::LeaseKeepAlive(request) => {
                self.leases.entry(request.id).and_modify(|lease| lease.is_wanted |= at < lease.valid_until);
                self.due_times.add_keepalive(due.at);
                call.renews = Some(request.id);
            }
            Request::LeaseRevoke(request) => self.leases.entry(request.id).or_default().is_revoked = true,
            _ => {}
        }
        call
    }

    fn receive(&mut self, at: Nanos, watcher: WatcherId, response: &WatchResponse) {
        let Some(&due) = self.watchers.get(&watcher) else { return };
        if due.planned.is_some_and(|(id, _)| response.events.is_empty() && self.accounted.insert(id)) {
            self.add(Call::without_request(due, None), at, End::Ok { sent_at: due.at }, None);
        }
        let Some(started_at) = self.background.started_at else { return };
        if self.committed_at.is_empty() {
            return;
        }
        // One response can hold all revisions that the watcher has missed. Those from before the watch count once.
        let mut previous = None;
        for kv in response.events.iter().flat_map(|event| &event.kv) {
            // In a recorded history, this watcher may get the event before the reference watcher does.
            let committed_at = self.committed_at.get(&kv.mod_revision).copied().unwrap_or(at);
            let since = committed_at.max(due.at).max(started_at);
            self.due_times.last_event = self.due_times.last_event.max(Some(committed_at));
            if previous.replace(since) != Some(since) {
                self.tallies.of(due).for_each(|tally| tally.watch_lags_us.push(at.saturating_sub(since) / 1_000));
            }
        }
    }

    fn follow_lease(&mut self, call: Call, at: Nanos, outcome: &Outcome) {
        let (id, ttl_s) = match (call.renews, outcome) {
            (_, Outcome::Ok(Response::LeaseGrant(granted))) => (granted.id, granted.ttl),
            (Some(id), _) if self.leases.get(&id).is_some_and(|lease| lease.is_revoked) => return,
            (Some(id), Outcome::Ok(Response::LeaseKeepAlive(renewed))) => (id, renewed.ttl),
            (Some(id), Outcome::Failed(Status::LeaseNotFound)) => (id, 0),
            (Some(id), _) => {
                if let Some(lease) = self.leases.get_mut(&id)
                    && at > lease.valid_until
                {
                    lease.unanswered = Some(call.due);
                }
                return;
            }
            _ => return,
        };
        if call.renews.is_some() {
            // The lease may be new to the meter, if the response to its grant was lost.
            let is_wanted = self.leases.remove(&id).is_some_and(|lease| lease.is_wanted);
            for tally in self.tallies.of(call.due) {
                tally.counts.leases_renewed += u64::from(ttl_s > 0);
                tally.counts.leases_lost += u64::from(ttl_s <= 0 && is_wanted);
            }
        }
        if ttl_s > 0 {
            let valid_until = call.sent_at.saturating_add(ttl_s.unsigned_abs().saturating_mul(1_000 * MS));
            self.leases.insert(id, Lease { valid_until, ..Lease::default() });
        }
    }

    fn end_attempts(&mut self, at: Nanos, op: OpId) -> Option<Attempt> {
        self.collector.as_mut()?.end_attempts(at, op)
    }

    fn complete(&mut self, call: Call, at: Nanos, outcome: &Outcome, attempt: Option<Attempt>) {
        use Code::{Cancelled, DataLoss, DeadlineExceeded, Internal, ResourceExhausted, Unavailable};
        let failures = [Cancelled, DataLoss, DeadlineExceeded, Internal, ResourceExhausted, Unavailable];
        let end = match outcome {
            Outcome::Ok(_) => End::Ok { sent_at: call.sent_at },
            Outcome::Failed(status) if failures.contains(&status.code()) => End::Failed,
            Outcome::Failed(Status::TooManyRequests | Status::NotForLearner) => End::Failed,
            Outcome::Failed(_) => End::Rejected,
            Outcome::Unknown => End::Indeterminate,
        };
        if let (Some(class), End::Ok { .. }) = (call.class, end) {
            self.start(at);
            self.recoveries[class as usize].succeed(call.due.at, at);
        }
        if let Some((collector, class)) = self.collector.as_mut().zip(call.class) {
            collector.response(class, outcome);
        }
        if call.due.planned.is_some() {
            self.last_end = at;
        }
        self.add(call, at, end, attempt);
    }

    fn add(&mut self, call @ Call { due, class, .. }: Call, at: Nanos, end: End, attempt: Option<Attempt>) {
        self.due_times.add(class, due.at);
        if let Some(collector) = &mut self.collector {
            collector.operation(call.kind(), (due.at, at), end, self.tallies.region_of(due), attempt);
        }
        self.tallies.of(due).for_each(|tally| tally.add(class, due.at, at, end, &self.background));
    }

    /// Returns the start of the fault, or of the disruptive step, from which the clients must see a recovery. Faults at
    /// random times often strike just before the end, so one recovery is enough for those.
    fn decisive_start(&self) -> Option<Nanos> {
        let faults = self.background.faults.values().map(|fault| fault.start);
        let starts = faults.chain(self.background.disruptions.iter().copied());
        // The last repetition of `every` may be just before the end, too.
        let decisive_of = |(kind, repeats): &(FaultKind, bool)| {
            let own = self.background.faults.values().filter(|fault| fault.kind == *kind);
            let own = BTreeSet::from_iter(own.map(|fault| fault.start));
            own.iter().nth_back(usize::from(*repeats)).copied()
        };
        if self.tallies.all.counts.steps.is_empty() {
            self.timed_kinds.iter().filter_map(decisive_of).max().or(starts.min())
        } else {
            starts.max()
        }
    }

    fn misses_recovery(&self, class: Class) -> bool {
        let deadline = self.healed_at.unwrap_or(Nanos::MAX);
        self.decisive_start().is_some_and(|start| !self.recoveries[class as usize].has_recovered(start, deadline))
    }

    /// Returns the impact of a run that ends at `now`.
    pub fn finish(mut self, now: Nanos) -> Impact {
        for (op, call) in std::mem::take(&mut self.open).into_iter().filter(|(_, call)| call.due.planned.is_some()) {
            let attempt = self.end_attempts(now, op);
            self.complete(call, now, &Outcome::Unknown, attempt);
        }
        let wanted = self.leases.values().filter(|lease| lease.is_wanted && !lease.is_revoked);
        for due in wanted.filter_map(|lease| lease.unanswered) {
            self.tallies.of(due).for_each(|tally| tally.counts.leases_in_doubt += 1);
        }
        let misses_recovery = [Class::Write, Class::Read].map(|class| self.misses_recovery(class));
        let decisive_start = self.decisive_start();
        let ends_before_recovery = misses_recovery == [true; 2];
        // A step such as `fill` causes an outage without a fault.
        let has_steps = !self.tallies.all.counts.steps.is_empty();
        let is_unrecovered = [Class::Write, Class::Read]
            .map(|class| misses_recovery[class as usize] || has_steps && self.tallies.all.outages(class).is_open());
        for region in self.tallies.regions.values_mut() {
            self.tallies.all.extend_waits(region, now, &self.background);
        }
        let Tallies { all, names, .. } = &mut self.tallies;
        let warmup_ms = all.counts.warmup_ms;
        let overview = self.collector.map(|mut collector| {
            let mut outages = Vec::new();
            for class in [Class::Write, Class::Read] {
                all.outages(class).finish(now, self.background.started_at.unwrap_or(0));
                let is_of_writes = matches!(class, Class::Write);
                for (from, to) in all.outages(class).longest(EXPLAINED_MAX) {
                    outages.push(Outage { is_of_writes, from, to, ..Outage::default() });
                }
            }
            collector.measure_from(self.background.started_at.unwrap_or(Nanos::MAX));
            Box::new(collector.finish((warmup_ms * MS, now), &all.counts.steps, names, outages))
        });
        let of_region = |tally: Tally| Impact { warmup_ms, ..tally.finish(now, &self.background) };
        let regions = self.tallies.regions.into_iter().map(|(name, tally)| (name, of_region(tally))).collect();
        let all = self.tallies.all.finish(now, &self.background);
        let sampling = self.due_times.finish(&self.background, decisive_start, self.healed_at.unwrap_or(now).min(now));
        Impact { regions, overview, ends_before_recovery, is_unrecovered, sampling, ..all }
    }
}

#[cfg(test)]
mod tests;
