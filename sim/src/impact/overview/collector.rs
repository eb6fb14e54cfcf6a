//! Builds an [`Overview`] from the events and the operations of a run.

use std::cmp::Reverse;

use detcd_core::api::{Code, Status};

use super::cluster::{ActiveFault, Cause, Cluster, Machines};
use super::outage::{self, Outage};
use super::{Bar, Bucket, Overview, Sample, Series};
use crate::facts::Facts;
use crate::history::{MS, Nanos, Outcome};
use crate::impact::StepResult;
use crate::impact::tally::{Class, End};
use crate::machine::MachineId;
use crate::scenario::FaultKind;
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
    regional_periods: Periods,
    /// By its number, the index of each fault in the overview, and what it does. One that flaps starts again.
    faults: SortedMap<usize, (usize, ActiveFault)>,
}

impl Collector {
    pub fn new() -> Collector {
        Collector {
            overview: Overview { bucket_ns: MS, ..Overview::default() },
            cluster: Cluster::default(),
            periods: Default::default(),
            regional_periods: Periods::default(),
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
        let write_cause = self.cluster.cause(Class::Write);
        self.periods[Class::Write as usize].set(now, write_cause);
        self.periods[Class::Read as usize].set(now, self.cluster.cause(Class::Read));
        self.regional_periods.set(now, self.cluster.regional_cause(write_cause));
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
            self.overview.faults.push(Bar {
                from: at,
                to: at,
                label: label(&fault, self.cluster.leader()),
                has_failed: false,
            });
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

    /// Adds an operation that was due at `due_at`, and has ended at `at`.
    pub fn operation(&mut self, class: Option<Class>, due_at: Nanos, at: Nanos, end: End) {
        let group = usize::from(!matches!(class, Some(Class::Write)));
        self.bucket(due_at).offered[group] += 1;
        let us = (at.saturating_sub(due_at) / 1_000).max(1);
        if let Some(class) = class {
            let worst_us = &mut self.bucket(due_at).worst_us[class as usize];
            *worst_us = if matches!(end, End::Ok { .. } | End::Rejected) { us.max(*worst_us) } else { u64::MAX };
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

    /// Ends the run at `now`, and explains `outages`.
    pub fn finish(mut self, origin: Nanos, now: Nanos, steps: &[StepResult], outages: Vec<Outage>) -> Overview {
        self.change_cluster(now, |_| {});
        let mut overview = Overview { origin, ..self.overview };
        overview.faults.iter_mut().for_each(|fault| fault.to = fault.to.min(overview.end));
        // A fault on several members is one bar.
        overview.faults.dedup_by(|next, bar| {
            let is_simultaneous = next.from.abs_diff(bar.from).max(next.to.abs_diff(bar.to)) < MS;
            let same_kind = next.label.split_once(' ').filter(|(kind, _)| bar.label.starts_with(&format!("{kind} ")));
            let Some((_, members)) = same_kind else { return false };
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
        }));
        overview.steps.sort_by_key(|step| step.from);
        for periods in self.periods.iter_mut().chain([&mut self.regional_periods]) {
            periods.set(overview.end, None);
            periods.ended.sort_by_key(|(from, ..)| *from);
        }
        for mut outage in outages {
            let periods = match outage.region {
                Some(_) => &self.regional_periods.ended,
                None => &self.periods[usize::from(!outage.is_of_writes)].ended,
            };
            if self.cluster.is_observed() {
                outage.causes = outage::causes(periods, outage.from, outage.to);
            }
            outage.name_faults(&overview, periods);
            overview.outages.push(outage);
        }
        overview.outages.sort_by_key(|outage| Reverse(outage.length()));
        overview
    }
}

/// Names a fault and its members. Those of a partition are the ones that lose the most links.
fn label(ActiveFault { kind, machine, cut }: &ActiveFault, leader: Option<MachineId>) -> String {
    if *kind == FaultKind::OneWayCut {
        let senders = Machines::from_iter(cut.iter().map(|(from, _)| *from));
        return format!("{} {senders} to {}", kind.name(), Machines::from_iter(cut.iter().map(|(_, to)| *to)));
    }
    let lost = |machine: MachineId| cut.iter().filter(|(from, to)| *from == machine || *to == machine).count();
    let ends = || cut.iter().flat_map(|(from, to)| [*from, *to]);
    let most = ends().map(lost).max();
    let struck =
        if cut.is_empty() { Vec::from_iter(*machine) } else { ends().filter(|it| Some(lost(*it)) == most).collect() };
    let names = Machines::from_iter(struck.iter().copied());
    match names.count() {
        0 => kind.name().into(),
        1 if Some(struck[0]) == leader => format!("{} {names} (leader)", kind.name()),
        _ => format!("{} {names}", kind.name()),
    }
}
