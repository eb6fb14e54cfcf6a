//! Builds an [`Overview`] from the events and the operations of a run.

use std::cmp::Reverse;

use detcd_core::api::{Code, Status};

use super::cluster::{ActiveFault, Cause, Cluster};
use super::explanation::Context;
use super::incident::{self, Attempt, Found, Kind, Operation};
use super::outage::{self, Outage};
use super::{Bar, Bucket, Overview, Sample, Series};
use crate::describe;
use crate::facts::Facts;
use crate::history::{MS, Nanos, OpId, Outcome};
use crate::impact::tally::{Class, End};
use crate::impact::{Percentiles, StepResult};
use crate::machine::MachineId;
use crate::sorted::SortedMap;

/// When a class has twice as many periods, the shorter half is dropped.
const PERIODS_KEPT: usize = 4_096;

/// The periods in which something has kept a class of operations from succeeding.
#[derive(Clone, Debug, Default)]
struct Periods {
    current: Option<(Nanos, Cause)>,
    ended: Vec<(Nanos, Nanos, Cause)>,
}

impl Periods {
    fn set(&mut self, at: Nanos, cause: Option<Cause>) {
        if self.current.map(|(_, current)| current) == cause {
            return;
        }
        self.ended.extend(self.current.map(|(from, cause)| (from, at, cause)));
        self.current = cause.map(|cause| (at, cause));
        if self.ended.len() == 2 * PERIODS_KEPT {
            self.ended.sort_by_key(|(from, to, _)| Reverse(to - from));
            self.ended.truncate(PERIODS_KEPT);
        }
    }
}

#[derive(Clone, Debug)]
pub(in crate::impact) struct Collector {
    /// Its `end` is the time of the last event.
    overview: Overview,
    cluster: Cluster,
    periods: [Periods; 2],
    operations: Vec<Operation>,
    /// The start of the current attempt of each open call, that attempt, and the longest before it.
    attempts: SortedMap<OpId, (Nanos, Attempt, Option<Attempt>)>,
    /// By its number, the index of each fault in the overview, and what it does. One that flaps starts again.
    faults: SortedMap<usize, (usize, ActiveFault)>,
}

impl Collector {
    pub fn new() -> Collector {
        Collector {
            overview: Overview { bucket_ns: MS, ..Overview::default() },
            cluster: Cluster::default(),
            periods: Default::default(),
            operations: Vec::new(),
            attempts: SortedMap::new(),
            faults: SortedMap::new(),
        }
    }

    /// Returns the index of the bucket for the time `at`. New buckets begin with the current state of the cluster.
    fn index_of(&mut self, at: Nanos) -> usize {
        while at / self.overview.bucket_ns >= Overview::BUCKETS_MAX as u64 {
            self.overview.buckets = self.overview.coarser(2);
            self.overview.bucket_ns *= 2;
        }
        let index = (at / self.overview.bucket_ns) as usize;
        while self.overview.buckets.len() <= index {
            let mut bucket = Bucket::default();
            self.cluster.add_to(&mut bucket);
            self.overview.buckets.push(bucket);
        }
        index
    }

    fn bucket(&mut self, at: Nanos) -> &mut Bucket {
        let index = self.index_of(at);
        &mut self.overview.buckets[index]
    }

    fn change_cluster(&mut self, at: Nanos, change: impl FnOnce(&mut Collector)) {
        self.overview.end = self.overview.end.max(at);
        let index = self.index_of(self.overview.end);
        change(self);
        self.cluster.add_to(&mut self.overview.buckets[index]);
        let now = self.overview.end;
        for class in [Class::Write, Class::Read] {
            self.periods[class as usize].set(now, self.cluster.cause(class));
        }
    }

    pub fn event(&mut self, at: Nanos, machine: Option<MachineId>, facts: &Facts) {
        self.change_cluster(at, |collector| {
            collector.fault(at, machine, facts);
            collector.cluster.observe(machine, facts);
        });
    }

    pub fn sample(&mut self, sample: &Sample) {
        self.change_cluster(sample.at, |collector| collector.cluster.sample(sample));
    }

    fn fault(&mut self, at: Nanos, machine: Option<MachineId>, facts: &Facts) {
        let Some((number, kind, is_active)) = facts.fault else { return };
        if is_active && !self.faults.contains_key(&number) {
            let fault = ActiveFault { kind, machine, cut: facts.cut.clone() };
            let label = facts.fault_label.clone().unwrap_or_else(|| describe::fault(kind.name(), machine, &facts.cut));
            let label = with_leader(&label, self.cluster.leader());
            self.overview.faults.push(Bar { from: at, to: at, label, ..Bar::default() });
            self.faults.insert(number, (self.overview.faults.len() - 1, fault));
        }
        let Some((index, fault)) = self.faults.get(&number) else { return };
        if is_active && !kind.is_instant() {
            self.cluster.faults.insert(number, fault.clone());
            self.overview.faults[*index].to = Nanos::MAX;
        } else if self.cluster.faults.remove(&number).is_some() {
            self.overview.faults[*index].to = at;
        }
    }

    /// Notes whether the cluster refuses operations of this class.
    pub fn response(&mut self, class: Class, outcome: &Outcome) {
        let refusal = &mut self.cluster.refusals[class as usize];
        match outcome {
            Outcome::Ok(_) => *refusal = None,
            Outcome::Failed(it) if it.code() == Code::ResourceExhausted || *it == Status::TooManyRequests => {
                *refusal = Some(*it);
            }
            _ => {}
        }
    }

    /// Notes that a call waits for this member from now on.
    pub fn begin_attempt(&mut self, at: Nanos, op: OpId, machine: MachineId) {
        let longest = self.end_attempts(at, op);
        let attempt = Attempt { machine, waited: 0, obstacle: self.cluster.obstacle_at(machine) };
        self.attempts.insert(op, (at, attempt, longest));
    }

    /// Returns the longest attempt of a call that has ended.
    pub fn end_attempts(&mut self, at: Nanos, op: OpId) -> Option<Attempt> {
        let (since, last, longest) = self.attempts.remove(&op)?;
        // A fault may have caught it in flight.
        let obstacle = last.obstacle.or_else(|| self.cluster.obstacle_at(last.machine));
        let last = Attempt { waited: at.saturating_sub(since), obstacle, ..last };
        longest.into_iter().chain([last]).max_by_key(|attempt| attempt.waited)
    }

    /// Adds an operation that was due at `due_at`, and has ended at `at`.
    pub fn operation(
        &mut self,
        kind: Kind,
        (due_at, at): (Nanos, Nanos),
        end: End,
        region: Option<usize>,
        attempt: Option<Attempt>,
    ) {
        let class = match kind {
            Kind::Write => Some(Class::Write),
            Kind::Read => Some(Class::Read),
            Kind::Other | Kind::Maintenance => None,
        };
        let is_error = !matches!(end, End::Ok { .. } | End::Rejected);
        let at = at.max(due_at);
        let sent = match end {
            End::Ok { sent_at } => sent_at.max(due_at),
            _ => attempt.map_or(at, |attempt| at.saturating_sub(attempt.waited)),
        };
        self.operations.push(Operation { due: due_at, sent, end: at, kind, is_error, region, attempt, limit: 0 });
        let group = usize::from(kind != Kind::Write);
        self.bucket(due_at).offered[group] += 1;
        let us = (at.saturating_sub(due_at) / 1_000).max(1);
        if let Some(class) = class {
            let worst_us = &mut self.bucket(due_at).worst_us[class as usize];
            *worst_us = if is_error { u64::MAX } else { us.max(*worst_us) };
        }
        let series = match end {
            End::Ok { .. } | End::Rejected => {
                self.bucket(at).completed[group] += 1;
                [Series::Write, Series::Other][group]
            }
            End::Failed => Series::Failed,
            End::Indeterminate => Series::Indeterminate,
            End::Unsent => return,
        };
        let dropped_bits = us.ilog2().saturating_sub(3);
        *self.bucket(due_at).latencies.entry((series, us >> dropped_bits << dropped_bits)).or_default() += 1;
    }

    /// Leaves out the operations that were due before the measurement, and counts the errors of the others.
    pub fn measure_from(&mut self, started_at: Nanos) {
        self.operations.retain(|operation| operation.due >= started_at);
        self.operations.sort_by_key(|operation| operation.due);
        for Operation { due, attempt, .. } in Vec::from_iter(self.operations.iter().copied().filter(|it| it.is_error)) {
            if let Some(attempt) = attempt {
                *self.bucket(due).errors.entry(attempt.machine).or_default() += 1;
            }
        }
    }

    /// Ends the run at `now`, and explains its incidents and `outages`.
    pub fn finish(
        mut self,
        (origin, now): (Nanos, Nanos),
        steps: &[StepResult],
        regions: &[String],
        mut outages: Vec<Outage>,
    ) -> Overview {
        self.change_cluster(now, |_| {});
        let served = self.operations.iter().filter(|operation| !operation.is_error);
        let usual_latency = Percentiles::of(served.map(|operation| operation.end - operation.due).collect()).p50;
        let mut overview = Overview { origin, usual_latency, ..self.overview };
        overview.faults.iter_mut().for_each(|fault| fault.to = fault.to.min(overview.end));
        // A fault on several members is one bar.
        overview.faults.dedup_by(|next, bar| {
            let is_simultaneous = next.from.abs_diff(bar.from).max(next.to.abs_diff(bar.to)) < MS;
            let same_kind = next.label.split_once(' ').filter(|(kind, _)| bar.label.starts_with(&format!("{kind} ")));
            let is_partition = [" from ", " to "].iter().any(|word| next.label.contains(word));
            let Some((_, members)) = same_kind else { return false };
            let is_simultaneous = is_simultaneous && !is_partition;
            if is_simultaneous {
                bar.label += &format!(", {members}");
            }
            is_simultaneous
        });
        overview.steps.extend(steps.iter().map(|step| Bar {
            from: step.start_ms * MS,
            to: (step.start_ms + step.duration_ms) * MS,
            label: format!("{} (line {})", step.step, step.line),
            has_failed: step.is_unexpected_error || step.has_failed,
            is_disruptive: step.is_disruptive,
        }));
        overview.steps.sort_by_key(|step| step.from);
        for periods in &mut self.periods {
            periods.set(overview.end, None);
            periods.ended.sort_by_key(|(from, ..)| *from);
        }
        let context = Context { periods: self.periods.each_ref().map(|periods| &periods.ended[..]), regions };
        let alarms = context.periods[0].iter().filter(|(.., cause)| matches!(cause, Cause::Alarm(_)));
        overview.alarms = alarms.map(|(from, to, _)| (*from, *to)).collect();
        if self.cluster.is_observed() {
            for outage in &mut outages {
                let periods = context.periods[usize::from(!outage.is_of_writes)];
                outage.causes = outage::causes(periods, outage.from, outage.to);
                overview.add_hidden_alarm(outage);
            }
        }
        outages.sort_by_key(|outage| Reverse(outage.length()));
        incident::set_limits(&mut self.operations, &overview, &outages);
        let reach = |(incident, indexes): &Found| {
            let mut explained = incident.clone();
            context.explain(&mut explained, &self.operations[indexes.clone()], &mut outages.clone());
            explained.interval()
        };
        let found = incident::join(incident::find(&self.operations, &overview), &self.operations, reach);
        for (mut incident, indexes) in found {
            let (from, to) = incident.interval();
            (incident.after, incident.then) = overview.faults_around(from, to);
            context.explain(&mut incident, &self.operations[indexes], &mut outages);
            incident.recount(&self.operations);
            overview.incidents.push(incident);
        }
        Overview { outages, ..overview }
    }
}

/// Marks the leader in the label of a fault.
fn with_leader(label: &str, leader: Option<MachineId>) -> String {
    let leader = leader.map(|leader| leader.to_string());
    let marked = |word: &str| match leader.as_deref() {
        Some(name) if word.trim_end_matches(',') == name => word.replace(name, &format!("{name} (leader)")),
        _ => word.to_string(),
    };
    Vec::from_iter(label.split(' ').map(marked)).join(" ")
}
