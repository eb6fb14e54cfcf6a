//! Finds the incidents of a run: the intervals in which operations had errors, or were far slower than in its calm
//! part. A gap between two successes is none, as long as each operation is served in its usual time.

use std::ops::Range;

use serde::Serialize;

use super::cluster::Obstacle;
use super::explanation::LONG_OUTAGE;
use super::{Bar, Outage, Overview};
use crate::history::{MS, Nanos};
use crate::machine::MachineId;
use crate::sorted::SortedMap;

/// An operation is slow if it takes this many times the 90th percentile of its calm peers, and the margin.
const SLOW_FACTOR: u64 = 3;
const SLOW_MARGIN: Nanos = 50 * MS;
/// How long after a fault a run is not yet calm.
const AFTERMATH: Nanos = 3_000 * MS;
/// With fewer calm operations, the faster half of all operations takes their place, unless it is slower than they are.
const CALM_MIN: usize = 20;
/// This many operations are evidence: of trouble if they were slow, and of its end if they were not.
const EVIDENCE_MIN: usize = 3;
/// Without an error, a shorter interval is no incident. Nor is one in which less than this percentage were slow.
pub(super) const LENGTH_MIN: Nanos = 100 * MS;
const SLOW_PERCENT_MIN: u64 = 10;
/// A single operation that takes this many times its limit is an incident, too.
const LONE_FACTOR: u64 = 8;
/// The longest lull within an incident, and the longest while one fault lasts.
const LULL_MAX: Nanos = 1_000 * MS;
const LULL_MAX_IN_FAULT: Nanos = 5_000 * MS;

/// An interval in which operations had errors or were slow. The JSON field names are stable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Incident {
    /// When the first of those operations was due or met a fault, from the start of the run.
    pub start_ms: u64,
    /// The time until operations were served as usual again.
    pub duration_ms: u64,
    /// The operations that were due in the interval.
    pub operations: u64,
    /// Those that failed, are indeterminate or were never sent.
    pub errors: u64,
    /// Those that succeeded, but were slow.
    pub slow: u64,
    /// The highest latency of those.
    pub slowest_ms: u64,
    /// The members whose clients suffered, if those of the others did not.
    pub members: Vec<String>,
    /// Likewise the regions.
    pub regions: Vec<String>,
    /// Who suffered and why, in sentences.
    pub causes: Vec<String>,
    /// The faults or the step that preceded it, the latest first.
    pub after: Vec<String>,
    /// The faults that began during it.
    pub then: Vec<String>,
}

impl Incident {
    /// Returns its start and its end.
    pub fn interval(&self) -> (Nanos, Nanos) {
        (self.start_ms * MS, (self.start_ms + self.duration_ms) * MS)
    }

    /// Extends it to include this interval.
    pub(super) fn cover(&mut self, from: Nanos, to: Nanos) {
        let end_ms = to.div_ceil(MS).max(self.start_ms + self.duration_ms);
        self.start_ms = self.start_ms.min(from / MS);
        self.duration_ms = end_ms - self.start_ms;
    }

    /// Counts the operations that were due in it, if it has been extended. They are ordered by `due`.
    pub(super) fn recount(&mut self, operations: &[Operation]) {
        let (from, to) = self.interval();
        let due_before = |at: Nanos| operations.partition_point(|operation| operation.due < at);
        self.operations = self.operations.max((due_before(to) - due_before(from)) as u64);
    }

    /// Returns the number of operations that had errors or were slow.
    pub fn suffered(&self) -> u64 {
        self.errors + self.slow
    }
}

/// Operations of one kind have similar latencies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::impact) enum Kind {
    Write,
    Read,
    /// A serializable read, or a request about a lease.
    Other,
    /// A compaction, the creation of a watch or the like. It may take any time, and so can only have errors.
    Maintenance,
}

/// The attempt of an operation that took longest.
#[derive(Clone, Copy, Debug)]
pub(in crate::impact) struct Attempt {
    pub(super) machine: MachineId,
    pub(super) waited: Nanos,
    /// What was wrong with the member when the attempt began.
    pub(super) obstacle: Option<Obstacle>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Operation {
    pub due: Nanos,
    /// When its client was free to send it.
    pub sent: Nanos,
    pub end: Nanos,
    pub kind: Kind,
    pub is_error: bool,
    /// The index of its client's region.
    pub region: Option<usize>,
    pub attempt: Option<Attempt>,
    /// The latency above which it is slow.
    pub limit: Nanos,
}

impl Operation {
    fn latency(&self) -> Nanos {
        self.end - self.due
    }

    pub fn has_suffered(&self) -> bool {
        self.is_error || self.latency() > self.limit
    }
}

/// Sets the limit of each operation, by the others of its kind and region. `operations` are ordered by `due`.
pub(super) fn set_limits(operations: &mut [Operation], overview: &Overview, outages: &[Outage]) {
    let mut disturbances = Vec::from_iter(overview.disturbances().map(|bar| (bar.from, bar.to + AFTERMATH)));
    disturbances.sort_unstable();
    let mut disturbances = disturbances.into_iter().peekable();
    let long_outages = Vec::from_iter(outages.iter().filter(|outage| outage.length() >= LONG_OUTAGE));
    let mut latencies = SortedMap::<_, [Vec<Nanos>; 3]>::new();
    for operation in operations.iter().filter(|operation| !operation.is_error) {
        while disturbances.next_if(|(_, to)| *to < operation.due).is_some() {}
        let [calm, outside_outages, all] = latencies.entry((operation.kind, operation.region)).or_default();
        all.push(operation.latency());
        if long_outages.iter().all(|outage| outage.overlap(operation.due, operation.end) == 0) {
            outside_outages.push(operation.latency());
        }
        if disturbances.peek().is_none_or(|(from, _)| operation.end < *from) {
            calm.push(operation.latency());
        }
    }
    let limit = |[mut calm, outside_outages, mut all]: [Vec<Nanos>; 3]| {
        if calm.len() < CALM_MIN {
            if outside_outages.len() >= EVIDENCE_MIN {
                all = outside_outages;
            }
            all.sort_unstable();
            all.truncate(all.len().div_ceil(2));
            if calm.len() < EVIDENCE_MIN || all.last() <= calm.iter().max() {
                calm = all;
            }
        }
        SLOW_FACTOR * crate::impact::Percentiles::of(calm).p90 + SLOW_MARGIN
    };
    let first_fault = overview.faults.iter().map(|bar| bar.from).min().unwrap_or(Nanos::MAX);
    let limits = SortedMap::from_iter(latencies.into_iter().map(|(group, latencies)| (group, limit(latencies))));
    for operation in operations {
        let of_kind = |kind| limits.get(&(kind, operation.region)).copied();
        // Most of the others may be local reads, but a lease grant takes as long as a write.
        let of_writes = if operation.kind == Kind::Other { of_kind(Kind::Write) } else { None };
        let own = if operation.kind == Kind::Maintenance { None } else { of_kind(operation.kind) };
        operation.limit = own.max(of_writes).unwrap_or(Nanos::MAX);
        // The first steps may still have to move the leader to where it belongs.
        if operation.due < overview.origin && operation.end < first_fault {
            operation.limit = Nanos::MAX;
        }
    }
}

/// An incident whose causes are still to be filled in, and the indexes of its operations.
pub(super) type Found = (Incident, Range<usize>);

/// Returns the incidents in order.
pub(super) fn find(operations: &[Operation], overview: &Overview) -> Vec<Found> {
    let suffering = Vec::from_iter((0..operations.len()).filter(|index| operations[*index].has_suffered()));
    // The trouble of an operation lasts until it ends, or until a later one is served as usual.
    let end_of = |index: usize| {
        let next = operations.get(index + 1).map_or(Nanos::MAX, |next| next.due);
        operations[index].end.min(next)
    };
    let disturbances = Vec::from_iter(overview.disturbances());
    let is_continued = |earlier: &usize, later: &usize| {
        is_one_incident(end_of(*earlier), operations[*later].due, later - earlier - 1, &disturbances)
    };
    let mut incidents = Vec::new();
    for indexes in suffering.chunk_by(is_continued) {
        let last = indexes[indexes.len() - 1];
        let own = &operations[indexes[0]..=last];
        let mut incident = count(own, start_of(&own[0], &disturbances), end_of(last));
        if is_significant(&incident, own) {
            incident.cover(Nanos::MAX, recovered_at(&operations[last..]));
            incidents.push((incident, indexes[0]..last + 1));
        }
    }
    incidents
}

/// Joins the incidents that are parts of one outage. `reach` returns the interval of one with its outages.
pub(super) fn join(
    found: Vec<Found>,
    operations: &[Operation],
    reach: impl Fn(&Found) -> (Nanos, Nanos),
) -> Vec<Found> {
    let mostly_overlap = |(from, to): (Nanos, Nanos), (start, end): (Nanos, Nanos)| {
        2 * to.min(end).saturating_sub(from.max(start)) > (to - from).min(end - start)
    };
    let mut joined: Vec<(Found, (Nanos, Nanos))> = Vec::new();
    for mut later in found {
        let mut interval = reach(&later);
        while let Some(((earlier, indexes), _)) = joined.pop_if(|(_, other)| mostly_overlap(*other, interval)) {
            let (from, to) = earlier.interval();
            let indexes = indexes.start..later.1.end;
            later = (count(&operations[indexes.clone()], from, to.max(later.0.interval().1)), indexes);
            interval = reach(&later);
        }
        joined.push((later, interval));
    }
    joined.into_iter().map(|(found, _)| found).collect()
}

/// Returns when the first of `operations` ended, or an equal one was served as usual. Those of other clients may have
/// been served all along.
fn recovered_at(operations: &[Operation]) -> Nanos {
    let class = |it: &Operation| (it.kind, it.region, it.attempt.map(|attempt| attempt.machine));
    let last = &operations[0];
    let later = operations[1..].iter().take_while(|other| other.due < last.end);
    later.filter(|other| class(other) == class(last)).map(|other| other.end).fold(last.end, Nanos::min)
}

/// Returns whether the trouble that begins at `to` continues the one that ended at `from`, with `served` operations
/// between them.
fn is_one_incident(from: Nanos, to: Nanos, served: usize, disturbances: &[&Bar]) -> bool {
    let lull = to.saturating_sub(from);
    if lull < LENGTH_MIN {
        return true;
    }
    if disturbances.iter().any(|bar| (from..=to).contains(&bar.from)) {
        return false;
    }
    let is_in_fault = disturbances.iter().any(|bar| bar.from <= from && to <= bar.to);
    lull <= LULL_MAX || is_in_fault && (lull <= LULL_MAX_IN_FAULT || served < EVIDENCE_MIN)
}

/// Returns when an operation was due, or the start of the fault that caught it in flight.
fn start_of(operation: &Operation, disturbances: &[&Bar]) -> Nanos {
    let in_flight = operation.due..operation.end.min(operation.sent.saturating_add(operation.limit));
    disturbances.iter().map(|bar| bar.from).filter(|from| in_flight.contains(from)).min().unwrap_or(operation.due)
}

fn count(operations: &[Operation], start: Nanos, end: Nanos) -> Incident {
    let slow = operations.iter().filter(|operation| !operation.is_error && operation.has_suffered());
    let start_ms = start.min(end) / MS;
    Incident {
        start_ms,
        duration_ms: end.div_ceil(MS) - start_ms,
        operations: operations.len() as u64,
        errors: operations.iter().filter(|operation| operation.is_error).count() as u64,
        slow: slow.clone().count() as u64,
        slowest_ms: slow.map(|operation| operation.latency().div_ceil(MS)).max().unwrap_or(0),
        ..Incident::default()
    }
}

/// Tells an incident from the tail of the usual latencies, and from the queue of a client that waits for maintenance.
fn is_significant(incident: &Incident, operations: &[Operation]) -> bool {
    let exceeding = |factor: u64| operations.iter().filter(|it| (it.end - it.sent) / factor > it.limit).count();
    let is_sustained = exceeding(1) >= EVIDENCE_MIN
        && incident.duration_ms * MS >= LENGTH_MIN
        && incident.slow * 100 >= incident.operations * SLOW_PERCENT_MIN;
    incident.errors > 0 || is_sustained || exceeding(LONE_FACTOR) > 0
}
