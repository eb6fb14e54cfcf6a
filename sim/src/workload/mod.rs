//! Plans the client workload: the ID, client, start time and kind of every operation.

mod boundaries;
mod extreme;
pub mod locks;
mod plain;
mod request;
mod seen;
pub(crate) mod standing;
pub mod users;
mod values;

pub(crate) use boundaries::Boundaries;
pub use request::{probe_alarm, probe_put, request, watch_create};
pub use seen::Seen;
pub use values::padded;

use std::collections::VecDeque;

use detcd_core::NodeConfig;

use crate::history::MS;
use crate::prng::{Choice, Domain, Prng, below, nth, permille};
use crate::scenario::{Balancing, MemberSpec, Mix, Span, WorkloadSpec};

/// The number of IDs reserved for each operation of the mix and its follow-ups, such as the renewals of a lease.
const STEPS: u64 = 64;
/// The number of keys that the workload uses besides the hot keys and those of locks.
pub(crate) const OTHER_KEYS: u64 = request::WIDE_KEYS + extreme::LARGE_KEYS + 1;

/// The kind of a planned operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "named like the weights of `Mix`")]
pub enum OpKind {
    Put,
    Get,
    Range,
    History,
    Serializable,
    Delete,
    DeleteRange,
    CompareAndSwap,
    MultiTxn,
    ReadTxn,
    NestedTxn,
    Compact,
    LeaseGrant {
        lease: i64,
        ttl_s: i64,
    },
    LeaseAttach {
        lease: i64,
    },
    LeaseKeepAlive {
        lease: i64,
    },
    LeaseTimeToLive {
        lease: i64,
    },
    LeaseRevoke {
        lease: i64,
    },
    LeaseLeases,
    MemberList,
    /// Grants a lease whose ID is granted again around its deadline.
    LeaseReuse {
        lease: i64,
        ttl_s: i64,
    },
    /// Sends an operator's request, depending on the membership at that time.
    Admin,
    /// A writing transaction with hundreds of range operations or compares.
    ManyRanges,
    /// Writes large values, which a burst of `KeepValues` then stores again.
    LargeValues,
    /// Puts the keys of the large values with `ignore_value`.
    KeepValues,
    /// Adds, promotes or removes a member, depending on the membership at that time.
    ChangeMembers,
    /// Creates, changes or reads a user or role, depending on those that exist at that time.
    EditUsers,
    /// Requests a simple token for a user whose password has been verified.
    LogIn,
    HashKv,
    /// Activates an alarm, or lists the alarms.
    Alarm {
        /// The ID of the member that the alarm is for.
        member: u64,
    },
    /// Deactivates an alarm.
    AlarmOff {
        /// The ID of the member that the alarm is for.
        member: u64,
    },
    /// A watch that lasts until the given virtual time.
    Watch {
        until: u64,
    },
    /// A session of a lock worker that lasts until the given virtual time; `client` is the worker's number.
    LockSession {
        /// When it ends.
        until: u64,
    },
    /// Sends a keepalive, or grants the lease again if the last keepalive found it expired.
    LeaseHold {
        lease: i64,
        ttl_s: i64,
    },
}

/// One planned client operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedOp {
    /// An ID that is unique within the run.
    pub id: u64,
    /// The index of the client that invokes it.
    pub client: u32,
    /// The planned start, in virtual time. The operation starts later if its client is busy.
    pub at: u64,
    /// A random number from which the details of the request are derived.
    pub draw: u64,
    /// The kind of operation.
    pub kind: OpKind,
}

impl PlannedOp {
    /// Returns which draw from the mix it is, or follows from. `None` if it does not depend on the rate.
    pub(crate) fn number_in_mix(&self) -> Option<u64> {
        (self.id < standing::FIRST_STANDING).then_some(self.id / STEPS)
    }
}

/// The parameters of the clients in a run.
#[derive(Clone, Debug)]
pub struct Workload {
    /// The number of clients.
    pub clients: u32,
    /// The regions over which they are spread in turn.
    pub regions: Vec<String>,
    /// Whether a client sends each request when it is due.
    pub is_open_loop: bool,
    /// How a client chooses its member. An open loop always has one.
    pub balancer: Option<Balancing>,
    /// Whether the common requests and the watches are those of an ordinary program.
    pub is_plain: bool,
    /// The number of operations that all clients together start per second.
    pub ops_per_second: u64,
    /// The number of hot keys.
    pub keys: u64,
    /// The minimum size of a value.
    pub value_bytes: u64,
    /// Out of 1,000 values, how many are several sectors longer.
    pub long_values_permille: u64,
    /// Out of 1,000 values, how many look like those of real programs.
    pub realistic_values_permille: u64,
    /// The sizes in bytes at which a member treats a value differently.
    pub size_boundaries: Vec<u64>,
    /// The number of operations that start together.
    pub burst: u64,
    /// How long a client waits for a response.
    pub timeout_ns: u64,
    /// Out of 1,000 KV calls, how many reach their member with only a fraction of that time left.
    pub short_deadlines_permille: u64,
    /// Out of 1,000 stages of a member's startup, in how many it gets a local read before it is ready.
    pub startup_probes_permille: u64,
    /// The TTL of leases, if the scenario sets it.
    pub lease_ttl_s: Option<Span>,
    /// The number of keys that a multi-key transaction writes, if the scenario sets it.
    pub txn_writes: Option<Span>,
    /// How long a watch client takes to consume a batch, if the scenario sets it.
    pub watch_read_ms: Option<Span>,
    /// The relative weights of the kinds of operations.
    pub mix: Mix,
    /// The number of initial members. Alarm operations choose one of them.
    pub nodes: u64,
    /// The lock workers.
    pub locks: locks::Locks,
    /// The largest quota of any member, if all quotas are small enough to be reached.
    pub quota_bytes: Option<u64>,
}

impl Workload {
    /// Draws the parameters of the clients. `skew_ppm` is the largest drift of any member's clock.
    pub fn draw(prng: Prng, spec: &WorkloadSpec, config: &NodeConfig, skew_ppm: u64) -> Workload {
        let pick = |number: u64, span: Span| span.pick(prng.choose(Choice::Clients, [number]));
        let request_timeout_ns = detcd_core::time::nanos(config.request_timeout());
        Workload {
            clients: u32::try_from(pick(0, spec.clients)).expect("checked: at most 1,000"),
            regions: spec.regions.clone(),
            is_open_loop: spec.open_loop,
            balancer: spec.balancer.or(spec.open_loop.then_some(Balancing::RoundRobin)),
            is_plain: spec.plain_requests,
            ops_per_second: pick(1, spec.ops_per_second),
            keys: pick(2, spec.keys),
            value_bytes: pick(3, spec.value_bytes),
            long_values_permille: spec.long_values_permille.into(),
            realistic_values_permille: spec.realistic_values_permille.into(),
            size_boundaries: values::size_boundaries(config),
            burst: pick(5, spec.burst),
            timeout_ns: (pick(4, spec.timeout_ms) * MS).min(request_timeout_ns),
            short_deadlines_permille: spec.short_deadlines_permille.into(),
            startup_probes_permille: spec.startup_probes_permille.into(),
            lease_ttl_s: spec.lease_ttl_s,
            txn_writes: spec.txn_writes,
            watch_read_ms: spec.watch_read_ms,
            mix: spec.mix.clone(),
            nodes: config.members.len() as u64,
            quota_bytes: None,
            locks: spec.locks.as_ref().map_or_else(Default::default, |spec| locks::Locks::draw(prng, spec, skew_ppm)),
        }
    }
}

/// The operation ID of the first membership change.
const FIRST_CHANGE: u64 = 1 << 38;

/// Draws the membership changes that clients request between `from` and `until`.
pub fn draw_changes(prng: Prng, spec: &MemberSpec, clients: u32, from: u64, until: u64) -> Vec<PlannedOp> {
    let per_minute = spec.changes_per_minute.pick(prng.choose(Choice::Changes, [0]));
    let count = per_minute * (until - from) / 60_000 / MS;
    let change = |n: u64| {
        let draw = prng.choose(Choice::Changes, [1, n]);
        let at = from + below(nth(draw, 0), until - from);
        let client = u32::try_from(below(nth(draw, 1), u64::from(clients))).expect("few clients");
        PlannedOp { id: FIRST_CHANGE + n, client, at, draw: nth(draw, 2), kind: OpKind::ChangeMembers }
    };
    (0..count).map(change).collect()
}

/// Draws the operations that start between `from` and `until`, sorted by start.
pub fn draw_ops(prng: Prng, workload: &Workload, from: u64, until: u64) -> Vec<PlannedOp> {
    let total = u128::from(workload.ops_per_second) * u128::from(until - from) / 1_000_000_000;
    let total = u64::try_from(total).expect("a run has fewer operations");
    let slot = (until - from) / total.max(1);
    let mut ops = Vec::with_capacity(usize::try_from(total).expect("fits into memory"));
    for n in 0..total {
        let draw = prng.draw(Domain::Operation, &[n]);
        // A burst begins in the slot of its first operation, and lasts from microseconds to a whole slot.
        let leading = n - n % workload.burst;
        let burst = prng.draw(Domain::Operation, &[leading]);
        let delay_ns = if n == leading { 0 } else { below(nth(draw, 0), slot >> below(nth(burst, 5), 10)) };
        let at = from + leading * slot + below(nth(burst, 0), slot) + delay_ns;
        let client = u32::try_from(below(nth(draw, 1), u64::from(workload.clients))).expect("few clients");
        let mut kind = kind(&workload.mix, workload.nodes, nth(draw, 2), at, until);
        if let (OpKind::LeaseGrant { ttl_s, .. }, Some(span)) = (&mut kind, workload.lease_ttl_s) {
            *ttl_s = span.pick(nth(draw, 4)).cast_signed();
        }
        let first = PlannedOp { id: n * STEPS, client, at, draw: nth(draw, 3), kind };
        match kind {
            OpKind::LeaseGrant { lease, ttl_s } => lease_steps(&first, lease, ttl_s, until, &mut ops),
            OpKind::LeaseReuse { lease, ttl_s } => {
                reuse_steps(&first, (lease, ttl_s), workload.clients, until, &mut ops)
            }
            OpKind::Alarm { member } => alarm_steps(&first, member, workload.clients, until, &mut ops),
            OpKind::LargeValues => burst_steps(&first, workload.clients, until, &mut ops),
            _ => {}
        }
        ops.push(first);
    }
    ops.sort_by_key(|op| (op.at, op.id));
    ops
}

/// Ends the oldest watch whenever more than `limit` would be open. Each write costs a delivery for each watch, so a
/// run's cost would otherwise grow with the square of its duration and of its rate.
pub(crate) fn limit_watches(ops: &mut [PlannedOp], limit: u64) {
    let mut open: VecDeque<&mut u64> = VecDeque::new();
    for PlannedOp { kind, at, .. } in ops {
        let OpKind::Watch { until } = kind else { continue };
        open.retain(|end| **end > *at);
        open.push_back(until);
        if open.len() as u64 > limit {
            *open.pop_front().expect("one was just added") = *at;
        }
    }
}

fn kind(mix: &Mix, nodes: u64, draw: u64, at: u64, until: u64) -> OpKind {
    let lease = lease_id(nth(draw, 1));
    let kinds = [
        (mix.put, OpKind::Put),
        (mix.get, OpKind::Get),
        (mix.range, OpKind::Range),
        (mix.history, OpKind::History),
        (mix.serializable, OpKind::Serializable),
        (mix.delete, OpKind::Delete),
        (mix.delete_range, OpKind::DeleteRange),
        (mix.compare_and_swap, OpKind::CompareAndSwap),
        (mix.multi_txn, OpKind::MultiTxn),
        (mix.nested_txn, OpKind::NestedTxn),
        (mix.read_txn, OpKind::ReadTxn),
        (mix.compact, OpKind::Compact),
        (mix.hash, OpKind::HashKv),
        (mix.alarm, OpKind::Alarm { member: 1 + below(nth(draw, 4), nodes) }),
        (mix.lease, OpKind::LeaseGrant { lease, ttl_s: lease_ttl_s(nth(draw, 2)) }),
        (mix.watch, OpKind::Watch { until: watch_end(nth(draw, 3), at, until) }),
        (mix.lease_reuse, OpKind::LeaseReuse { lease, ttl_s: 2 + below_i64(nth(draw, 2), 2) }),
        (mix.admin, OpKind::Admin),
        (mix.extreme, if permille(nth(draw, 5), 500) { OpKind::ManyRanges } else { OpKind::LargeValues }),
    ];
    let total: u64 = kinds.iter().map(|(weight, _)| u64::from(*weight)).sum();
    let mut rest = below(nth(draw, 0), total);
    for (weight, kind) in kinds {
        match rest.checked_sub(u64::from(weight)) {
            Some(less) => rest = less,
            None => return kind,
        }
    }
    // All weights of the mix are zero.
    OpKind::Get
}

/// Draws a non-zero lease ID: half of the time a small positive one, and otherwise one from the whole `i64` range.
fn lease_id(draw: u64) -> i64 {
    let any = i64::from_le_bytes(nth(draw, 0).to_le_bytes());
    if draw.is_multiple_of(2) { 1 + (any & 0xffff_ffff) } else { any | 1 }
}

/// Draws a TTL of a few seconds. One in four is long enough for the lease to be checkpointed several times.
fn lease_ttl_s(draw: u64) -> i64 {
    let short = 1 + below_i64(draw, 5);
    if below(nth(draw, 0), 4) == 0 { short + 5 } else { short }
}

/// Draws the time at which a watch ends. A fifth of all watches last to the end of the run.
fn watch_end(draw: u64, at: u64, until: u64) -> u64 {
    if below(draw, 5) == 0 { u64::MAX } else { at + below(nth(draw, 0), until.saturating_sub(at)) }
}

/// Plans the operations that follow the grant of a lease: puts that attach keys, renewals and queries. The lease is
/// then revoked, or left to expire.
fn lease_steps(grant: &PlannedOp, lease: i64, ttl_s: i64, until: u64, ops: &mut Vec<PlannedOp>) {
    let ttl_ms = u64::try_from(ttl_s).expect("a positive TTL") * 1_000;
    let draw = grant.draw;
    let mut step = 0;
    let mut push = |delay_ms: u64, kind: OpKind| {
        step += 1;
        let at = grant.at + delay_ms * MS;
        if at < until {
            ops.push(PlannedOp { id: grant.id + step, client: grant.client, at, draw: nth(draw, 100 + step), kind });
        }
    };
    for n in 0..=below(nth(draw, 0), 4) {
        push(20 + below(nth(draw, 10 + n), ttl_ms >> below(nth(draw, 20 + n), 4)), OpKind::LeaseAttach { lease });
    }
    let renewals = below(nth(draw, 1), 12);
    for n in 0..renewals {
        push((n + 1) * ttl_ms / 3, OpKind::LeaseKeepAlive { lease });
    }
    push(below(nth(draw, 2), ttl_ms * (renewals + 6) / 3), OpKind::LeaseTimeToLive { lease });
    match below(nth(draw, 3), 8) {
        0..=2 => push(below(nth(draw, 4), ttl_ms * (renewals + 3) / 3), OpKind::LeaseRevoke { lease }),
        3 => push(below(nth(draw, 4), 3_000), OpKind::LeaseLeases),
        4 => push(below(nth(draw, 4), 3_000), OpKind::MemberList),
        5 | 6 => {
            // A renewal that comes just too late, while the expiry is in flight.
            let late_ms = below(nth(draw, 4), 2 << below(nth(draw, 5), 6));
            push(renewals * ttl_ms / 3 + ttl_ms + late_ms, OpKind::LeaseKeepAlive { lease });
        }
        _ => {}
    }
}

/// Plans the revocation of a lease at about its deadline, and a grant of the same ID by another client.
fn reuse_steps(grant: &PlannedOp, (lease, ttl_s): (i64, i64), clients: u32, until: u64, ops: &mut Vec<PlannedOp>) {
    // The deadline counts from the commit of the grant, and commits take from under a millisecond to tens of them.
    let spread_ns = MS << below(nth(grant.draw, 0), 6);
    let revoked_at = grant.at + ttl_s.unsigned_abs() * 1_000 * MS + below(nth(grant.draw, 1), spread_ns);
    let granted_at = revoked_at + below(nth(grant.draw, 2), spread_ns);
    let successor = (grant.client + 1) % clients;
    let steps = [
        (grant.client, grant.at + 100 * MS, OpKind::LeaseAttach { lease }),
        (grant.client, revoked_at, OpKind::LeaseRevoke { lease }),
        (successor, granted_at, OpKind::LeaseGrant { lease, ttl_s }),
        (successor, granted_at + 1, OpKind::LeaseAttach { lease }),
        // A history shows an early end of the new lease only by a call that begins after the grant was acknowledged.
        (successor, granted_at + 300 * MS, OpKind::LeaseAttach { lease }),
    ];
    for (step, (client, at, kind)) in (1..).zip(steps).filter(|(_, (_, at, _))| *at < until) {
        ops.push(PlannedOp { id: grant.id + step, client, at, draw: nth(grant.draw, 100 + step), kind });
    }
}

/// Plans that all clients store the large values of `first` again, at the same instant.
fn burst_steps(first: &PlannedOp, clients: u32, until: u64, ops: &mut Vec<PlannedOp>) {
    let at = first.at + 50 * MS;
    for (step, client) in (1..STEPS).zip(0..clients).filter(|_| at < until) {
        let draw = nth(first.draw, 100 + step);
        ops.push(PlannedOp { id: first.id + step, client, at, draw, kind: OpKind::KeepValues });
    }
}

/// Plans the deactivation of an alarm soon after it was raised, because an active alarm blocks writes.
fn alarm_steps(alarm: &PlannedOp, member: u64, clients: u32, until: u64, ops: &mut Vec<PlannedOp>) {
    for step in 1..=2 {
        let draw = nth(alarm.draw, 100 + step);
        let at = alarm.at + below(nth(draw, 0), 600) * MS;
        if at < until {
            let kind = OpKind::AlarmOff { member };
            // Use another client, so that activation and deactivation can be concurrent.
            let client = (alarm.client + 1) % clients;
            ops.push(PlannedOp { id: alarm.id + step, client, at, draw: alarm.draw, kind });
        }
    }
}

fn below_i64(draw: u64, bound: u64) -> i64 {
    i64::try_from(below(draw, bound)).expect("a small bound")
}

#[cfg(test)]
mod tests;
