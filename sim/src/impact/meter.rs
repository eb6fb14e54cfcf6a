//! Measures the impact of faults from a client history.

use std::collections::BTreeMap;

use detcd_core::api::{Code, Request, Response, Status};
use detcd_core::proto::etcdserverpb::{TxnRequest, request_op::Request as Op};
use detcd_core::types::Revision;

use super::{FaultImpact, Impact, Percentiles};
use crate::history::{HistoryEvent, MS, Nanos, OpId, Outcome, PROBES, WatcherId};
use crate::machine::MachineId;
use crate::scenario::FaultKind;

const WRITES: usize = 0;
const READS: usize = 1;

/// Accumulates the [`Impact`] of a run. It ignores the first election: all that precedes the first success or fault.
#[derive(Clone, Debug, Default)]
pub struct Meter {
    started_at: Option<Nanos>,
    open: BTreeMap<OpId, (Nanos, Call)>,
    classes: [Class; 2],
    failed: u64,
    indeterminate: u64,
    committed_at: BTreeMap<Revision, Nanos>,
    watchers: BTreeMap<WatcherId, Nanos>,
    watch_lags_us: Vec<u64>,
    leases: BTreeMap<i64, Lease>,
    leases_lost: u64,
    faults: BTreeMap<usize, Fault>,
}

#[derive(Clone, Copy, Debug)]
enum Call {
    /// A write or a linearizable read, with its index in [`Meter::classes`].
    Measured(usize),
    KeepAlive(i64),
    Other,
}

/// Writes, or linearizable reads.
#[derive(Clone, Debug, Default)]
struct Class {
    pending: u64,
    /// Since when clients have been waiting for a success.
    wanted_since: Option<Nanos>,
    /// When an operation last failed, if one has failed since `wanted_since`.
    failed_at: Option<Nanos>,
    /// The start and end of each wait, in order.
    outages: Vec<(Nanos, Nanos)>,
    latencies_us: Vec<u64>,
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

impl Meter {
    /// Adds the next event of the history.
    pub fn history(&mut self, at: Nanos, event: &HistoryEvent) {
        match event {
            // A probe is pinned to one member, which may lag although the cluster is available.
            HistoryEvent::Invoke { op, .. } if PROBES.contains(&op.0) => {}
            HistoryEvent::Invoke { op, request, .. } => {
                let call = self.invoke(at, request);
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
        let call = self.invoke(at, request);
        if let Call::Measured(class) = call {
            let class = &mut self.classes[class];
            let since = since.max(class.outages.last().map_or(0, |(_, succeeded_at)| *succeeded_at));
            class.wanted_since = class.wanted_since.min(Some(since));
        }
        self.complete(since, at, call, &Outcome::Failed(Status::Stopped));
    }

    fn invoke(&mut self, at: Nanos, request: &Request) -> Call {
        let call = match request {
            Request::Put(_) | Request::DeleteRange(_) => Call::Measured(WRITES),
            Request::Txn(txn) if writes(txn) => Call::Measured(WRITES),
            Request::Range(range) if !range.serializable => Call::Measured(READS),
            Request::LeaseKeepAlive(request) => {
                self.leases.entry(request.id).and_modify(|lease| lease.is_wanted |= at < lease.valid_until);
                Call::KeepAlive(request.id)
            }
            Request::LeaseRevoke(request) => {
                self.leases.remove(&request.id);
                Call::Other
            }
            _ => Call::Other,
        };
        if let Call::Measured(class) = call {
            self.classes[class].pending += 1;
            self.classes[class].wanted_since.get_or_insert(at);
        }
        call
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
        let (is_ok, is_unknown) = (matches!(outcome, Outcome::Ok(_)), matches!(outcome, Outcome::Unknown));
        // Other errors, such as "lease not found", are the correct answer to their request.
        let failures = [Cancelled, DataLoss, DeadlineExceeded, Internal, ResourceExhausted, Unavailable];
        let is_failure = matches!(outcome, Outcome::Failed(status) if failures.contains(&status.code()));
        let counts = self.started_at.is_some_and(|started_at| invoked_at >= started_at);
        self.failed += u64::from(counts && is_failure);
        self.indeterminate += u64::from(counts && is_unknown);
        let Call::Measured(class) = call else { return };
        let class = &mut self.classes[class];
        class.pending -= 1;
        class.failed_at = (is_failure || is_unknown).then_some(at).or(class.failed_at);
        if is_ok {
            let started_at = *self.started_at.get_or_insert(at);
            class.outages.extend(class.wanted_since.map(|since| (since.max(started_at), at)));
            class.latencies_us.extend(counts.then_some((at - invoked_at) / 1_000));
            (class.wanted_since, class.failed_at) = ((class.pending > 0).then_some(at), None);
        } else if class.pending == 0 && class.failed_at.is_none() {
            class.wanted_since = None;
        }
    }

    /// Returns the impact of a run that ends at `now`.
    pub fn finish(mut self, now: Nanos) -> Impact {
        for class in &mut self.classes {
            // Nothing is known about the time after the last attempt.
            let until = class.failed_at.filter(|_| class.pending == 0).unwrap_or(now);
            let since = class.wanted_since.map(|since| since.max(self.started_at.unwrap_or(0)));
            class.outages.extend(since.map(|since| (since.min(until), until)));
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
