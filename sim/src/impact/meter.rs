//! Measures the impact of faults from a client history.

use std::collections::VecDeque;

use detcd_core::api::{Code, Request, Response, Status};
use detcd_core::proto::etcdserverpb::{TxnRequest, request_op::Request as Op};
use detcd_core::types::Revision;

use super::{FaultImpact, Impact, Percentiles};
use crate::history::{HistoryEvent, MS, Nanos, OpId, Outcome, PROBES, WatcherId};
use crate::machine::MachineId;
use crate::scenario::FaultKind;
use crate::sorted::SortedMap;

const WRITES: usize = 0;
const READS: usize = 1;

/// Clients that pause for this long after a failure have stopped trying, unless a fault lasts throughout.
const BACKOFF_MAX: Nanos = 1_000 * MS;

/// Accumulates the [`Impact`] of a run. It ignores the first election: all that precedes the first success or fault.
#[derive(Clone, Debug, Default)]
pub struct Meter {
    started_at: Option<Nanos>,
    open: SortedMap<OpId, (Nanos, Call)>,
    classes: [Class; 2],
    failed: u64,
    indeterminate: u64,
    committed_at: SortedMap<Revision, Nanos>,
    watchers: SortedMap<WatcherId, Nanos>,
    watch_lags_us: Vec<u64>,
    leases: SortedMap<i64, Lease>,
    leases_lost: u64,
    faults: SortedMap<usize, Fault>,
}

#[derive(Clone, Copy, Debug)]
enum Call {
    /// A write or a linearizable read, with its index in [`Meter::classes`].
    Measured(usize),
    /// The same as a probe. It is pinned to one member, which may lag although the cluster is available. So only its
    /// success counts, as the end of an outage.
    Probe(usize),
    KeepAlive(i64),
    Other,
}

/// Writes, or linearizable reads.
#[derive(Clone, Debug, Default)]
struct Class {
    /// When each operation began that is in flight, and that no later one has overtaken; in order.
    pending: VecDeque<Nanos>,
    /// Since when clients have been waiting for a success.
    wanted_since: Option<Nanos>,
    /// When an operation last failed, if one has failed since `wanted_since`.
    failed_at: Option<Nanos>,
    /// The end of the time after `failed_at` in which nobody tried, if there was such a pause.
    resumed_at: Option<Nanos>,
    /// The start and end of each wait, in order.
    outages: Vec<(Nanos, Nanos)>,
    latencies_us: Vec<u64>,
}

impl Class {
    /// Ends the current wait at `until`. Measurement began at `started_at`.
    fn end_wait(&mut self, until: Nanos, started_at: Nanos) {
        self.outages.extend(self.wanted_since.take().map(|since| (since.max(started_at).min(until), until)));
        self.failed_at = None;
        self.resumed_at = None;
    }

    /// Notes the success at `at` of an operation that began at `invoked_at`.
    fn succeed(&mut self, invoked_at: Nanos, at: Nanos, started_at: Nanos) {
        // The cluster may have recovered at any time in a pause, unless the next attempt had to wait, too.
        let resumed_at = self.resumed_at.or(self.pending.is_empty().then_some(at));
        if let Some((failed_at, resumed_at)) = self.failed_at.zip(resumed_at)
            && resumed_at.saturating_sub(failed_at) >= at.saturating_sub(resumed_at).min(BACKOFF_MAX)
        {
            self.end_wait(failed_at, started_at);
            self.wanted_since = Some(resumed_at);
        }
        self.end_wait(at, started_at);
        // What is still in flight from before was lost or is stuck, although the cluster is available.
        self.pending.drain(..self.pending.partition_point(|since| *since < invoked_at));
        self.wanted_since = (!self.pending.is_empty()).then_some(at);
    }

    /// Takes an operation out of `pending`, and notes at `failed_at` that it has failed.
    fn remove(&mut self, invoked_at: Nanos, failed_at: Option<Nanos>) {
        let Ok(index) = self.pending.binary_search(&invoked_at) else { return };
        self.pending.remove(index);
        if failed_at.is_some() {
            self.failed_at = failed_at;
            self.resumed_at = None;
        } else if self.pending.is_empty() {
            self.resumed_at = None;
            self.wanted_since = self.wanted_since.filter(|_| self.failed_at.is_some());
        }
    }
}

#[derive(Clone, Debug)]
struct Lease {
    /// The earliest time at which the lease may expire.
    valid_until: Nanos,
    /// Whether its owner sent a keepalive before `valid_until`.
    is_wanted: bool,
}

#[derive(Clone, Debug)]
struct Fault {
    kind: FaultKind,
    machine: Option<MachineId>,
    start: Nanos,
    end: Option<Nanos>,
}

fn writes(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).flat_map(|op| &op.request).any(|op| match op {
        Op::RequestRange(_) => false,
        Op::RequestTxn(nested) => writes(nested),
        Op::RequestPut(_) | Op::RequestDeleteRange(_) => true,
    })
}

fn class_of(request: &Request) -> Option<usize> {
    match request {
        Request::Put(_) | Request::DeleteRange(_) => Some(WRITES),
        Request::Txn(txn) if writes(txn) => Some(WRITES),
        Request::Range(range) if !range.serializable => Some(READS),
        _ => None,
    }
}

impl Meter {
    /// Adds the next event of the history.
    pub fn history(&mut self, at: Nanos, event: &HistoryEvent) {
        match event {
            HistoryEvent::Invoke { op, request, .. } if PROBES.contains(&op.0) => {
                self.open.extend(class_of(request).map(|class| (*op, (at, Call::Probe(class)))));
            }
            HistoryEvent::Invoke { op, request, .. } => {
                let call = self.invoke((at, at), request);
                self.open.insert(*op, (at, call));
            }
            HistoryEvent::Return { op, outcome } => {
                if let Some((invoked_at, call)) = self.open.remove(op) {
                    self.follow_lease(invoked_at, call, outcome);
                    self.complete(invoked_at, at, call, outcome);
                }
            }
            HistoryEvent::Revision { revision, .. } => _ = self.committed_at.insert(*revision, at),
            HistoryEvent::WatchOpen { watcher, .. } => _ = self.watchers.insert(*watcher, at),
            HistoryEvent::WatchEnd { watcher } => _ = self.watchers.remove(watcher),
            HistoryEvent::WatchReceive { watcher, response } => {
                let oldest = response.events.first().and_then(|event| event.kv.as_ref());
                // In a recorded history, this watcher may get the event before the reference watcher does.
                let committed_at = oldest.map(|kv| self.committed_at.get(&kv.mod_revision).copied().unwrap_or(at));
                let due_at = committed_at.zip(self.watchers.get(watcher)).map(|(it, opened_at)| it.max(*opened_at));
                let is_measurable = self.started_at.is_some() && !self.committed_at.is_empty();
                self.watch_lags_us.extend(due_at.filter(|_| is_measurable).map(|due_at| (at - due_at) / 1_000));
            }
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
        if is_active {
            self.started_at.get_or_insert(at);
            self.faults.entry(number).or_insert(Fault { kind, machine, start: at, end: None });
        }
        if let Some(fault) = self.faults.get_mut(&number) {
            fault.end = (!is_active || kind.is_instant()).then_some(at);
        }
    }

    /// Adds an operation that is in no history, because its client tried in vain to connect from `since` until `at`.
    pub fn unsent(&mut self, (since, at): (Nanos, Nanos), request: &Request) {
        let call = self.invoke((since, at), request);
        self.complete(since, at, call, &Outcome::Failed(Status::Stopped));
    }

    /// Notes at `at` an operation that its client has tried to send from `since` on.
    fn invoke(&mut self, (since, at): (Nanos, Nanos), request: &Request) -> Call {
        match request {
            _ if let Some(class) = class_of(request) => {
                self.note_attempt(class, since);
                Call::Measured(class)
            }
            Request::LeaseKeepAlive(request) => {
                self.leases.entry(request.id).and_modify(|lease| lease.is_wanted |= at < lease.valid_until);
                Call::KeepAlive(request.id)
            }
            Request::LeaseRevoke(request) => {
                self.leases.remove(&request.id);
                Call::Other
            }
            _ => Call::Other,
        }
    }

    fn note_attempt(&mut self, class: usize, at: Nanos) {
        let class = &mut self.classes[class];
        if let Some(failed_at) = class.failed_at.filter(|_| class.pending.is_empty()) {
            class.resumed_at = Some(at);
            let lasts = |fault: &Fault| fault.start <= failed_at && fault.end.is_none_or(|end| end >= at);
            if at >= failed_at + BACKOFF_MAX && !self.faults.values().any(lasts) {
                class.end_wait(failed_at, self.started_at.unwrap_or(failed_at));
            }
        }
        class.pending.insert(class.pending.partition_point(|since| *since <= at), at);
        let since = at.max(class.outages.last().map_or(0, |(_, until)| *until));
        class.wanted_since = Some(class.wanted_since.map_or(since, |earlier| earlier.min(since)));
    }

    fn follow_lease(&mut self, invoked_at: Nanos, call: Call, outcome: &Outcome) {
        let (id, ttl_s) = match (call, outcome) {
            (_, Outcome::Ok(Response::LeaseGrant(granted))) => (granted.id, granted.ttl),
            (Call::KeepAlive(id), Outcome::Ok(Response::LeaseKeepAlive(it))) if self.leases.contains_key(&id) => {
                (id, it.ttl)
            }
            _ => return,
        };
        if ttl_s > 0 {
            let valid_until = invoked_at.saturating_add(ttl_s.unsigned_abs().saturating_mul(1_000 * MS));
            self.leases.insert(id, Lease { valid_until, is_wanted: false });
        } else {
            self.leases_lost += u64::from(self.leases.remove(&id).is_some_and(|lease| lease.is_wanted));
        }
    }

    fn complete(&mut self, invoked_at: Nanos, at: Nanos, call: Call, outcome: &Outcome) {
        use Code::{Cancelled, DataLoss, DeadlineExceeded, Internal, ResourceExhausted, Unavailable};
        let is_ok = matches!(outcome, Outcome::Ok(_));
        if let Call::Probe(class) = call {
            if is_ok {
                self.classes[class].succeed(invoked_at, at, self.started_at.unwrap_or(at));
            }
            return;
        }
        let is_unknown = matches!(outcome, Outcome::Unknown);
        // Other errors, such as "lease not found", are the correct answer to their request.
        let failures = [Cancelled, DataLoss, DeadlineExceeded, Internal, ResourceExhausted, Unavailable];
        let is_failure = matches!(outcome, Outcome::Failed(status) if failures.contains(&status.code()));
        let counts = self.started_at.is_some_and(|started_at| invoked_at >= started_at);
        self.failed += u64::from(counts && is_failure);
        self.indeterminate += u64::from(counts && is_unknown);
        let Call::Measured(class) = call else { return };
        let class = &mut self.classes[class];
        if is_ok {
            class.succeed(invoked_at, at, *self.started_at.get_or_insert(at));
            class.latencies_us.extend(counts.then_some((at - invoked_at) / 1_000));
        }
        class.remove(invoked_at, (is_failure || is_unknown).then_some(at));
    }

    /// Returns the impact of a run that ends at `now`.
    pub fn finish(mut self, now: Nanos) -> Impact {
        for class in &mut self.classes {
            // Nothing is known about the time after the last attempt.
            let until = class.failed_at.filter(|_| class.pending.is_empty()).unwrap_or(now);
            class.end_wait(until, self.started_at.unwrap_or(0));
        }
        let longest_ms = |class: usize, from: Nanos, to: Nanos| {
            let outages = &self.classes[class].outages;
            let overlapping = outages[outages.partition_point(|it| it.1 < from)..].iter().take_while(|it| it.0 <= to);
            overlapping.map(|(since, until)| (until - since) / MS).max().unwrap_or(0)
        };
        let mut faults: Vec<&Fault> = self.faults.values().collect();
        faults.sort_by_key(|fault| fault.start);
        let of_fault = |fault: &&Fault| {
            let next = faults.get(faults.partition_point(|other| other.start <= fault.start));
            let end = fault.end.unwrap_or(now);
            let until = end.max(next.map_or(now, |next| next.start - 1));
            // An outage that begins after this fault has ended and lasts into the next fault counts for that one.
            let window_end = |class: usize| {
                let outages = &self.classes[class].outages;
                let last = outages.get(outages.partition_point(|it| it.1 <= until));
                last.filter(|(since, _)| next.is_some() && *since > end)
                    .map_or(until, |(since, _)| until.min(since - 1))
            };
            let [write_outage_ms, read_outage_ms] =
                [WRITES, READS].map(|class| longest_ms(class, fault.start, window_end(class)));
            FaultImpact {
                kind: fault.kind.name().into(),
                machine: fault.machine.map(|machine| machine.to_string()),
                start_ms: fault.start / MS,
                duration_ms: (end - fault.start) / MS,
                write_outage_ms,
                read_outage_ms,
            }
        };
        let faults = faults.iter().map(of_fault).collect();
        let [write_outage_ms, read_outage_ms] = [WRITES, READS].map(|class| longest_ms(class, 0, now));
        let [write_latency_us, read_latency_us] = self.classes.map(|class| Percentiles::of(class.latencies_us));
        Impact {
            write_outage_ms,
            read_outage_ms,
            write_latency_us,
            read_latency_us,
            watch_lag_us: Percentiles::of(self.watch_lags_us),
            failed: self.failed,
            indeterminate: self.indeterminate,
            leases_lost: self.leases_lost,
            faults,
        }
    }
}

#[cfg(test)]
mod tests;
