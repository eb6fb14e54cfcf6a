//! Explains an outage or an incident: what preceded it, and what its time went on.

use std::cmp::Reverse;

use super::cluster::Cause;
use super::{Bar, Overview, duration};
use crate::history::{MS, Nanos};

/// How long before an outage a fault or step may have ended, to be named.
const RECENT: Nanos = 3_000 * MS;
const NAMED_MAX: usize = 3;

/// A time in which writes, or linearizable reads, were due and none succeeded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outage {
    /// False if it is of reads.
    pub is_of_writes: bool,
    /// When it began.
    pub from: Nanos,
    /// When it ended.
    pub to: Nanos,
    /// What its time went on, in order. Shares below a seventh are omitted.
    pub causes: Vec<(String, Nanos)>,
    /// Whether an incident names it. Otherwise it is short, or a gap between the arrivals of operations.
    pub is_in_incident: bool,
}

impl Outage {
    /// Returns its duration.
    pub fn length(&self) -> Nanos {
        self.to - self.from
    }

    pub(super) fn overlap(&self, from: Nanos, to: Nanos) -> Nanos {
        self.to.min(to).saturating_sub(self.from.max(from))
    }

    /// Returns whether the bound in the message `excess` is about its operations.
    pub(super) fn is_bounded_by(&self, excess: &str) -> bool {
        self.is_of_writes != excess.starts_with("read")
    }

    pub(super) fn noun(&self) -> &'static str {
        if self.is_of_writes { "write" } else { "read" }
    }

    pub(super) fn describe(&self, noun: &str) -> String {
        format!("no {noun} succeeded for {}{}", duration(self.length()), listing(&self.causes))
    }
}

/// Lists causes after a colon. Several have their durations.
fn listing(causes: &[(String, Nanos)]) -> String {
    let timed = |(cause, ns): &(String, Nanos)| format!("{cause} ({})", duration(*ns));
    match causes {
        [] => String::new(),
        [(cause, _)] => format!(": {cause}"),
        all => format!(": {}", Vec::from_iter(all.iter().map(timed)).join(", ")),
    }
}

/// Adds up the parts of `periods` between `from` and `to` by their cause.
pub(super) fn sums(periods: &[(Nanos, Nanos, Cause)], from: Nanos, to: Nanos) -> Vec<(Cause, Nanos)> {
    let mut sums: Vec<(Cause, Nanos)> = Vec::new();
    for &(start, end, cause) in periods.iter().filter(|(start, end, _)| *start < to && *end > from) {
        let ns = end.min(to) - start.max(from);
        match sums.iter_mut().find(|(known, _)| *known == cause) {
            Some((_, sum)) => *sum += ns,
            None => sums.push((cause, ns)),
        }
    }
    sums
}

/// Says what the time between `from` and `to` went on.
pub(super) fn causes(periods: &[(Nanos, Nanos, Cause)], from: Nanos, to: Nanos) -> Vec<(String, Nanos)> {
    let sums = sums(periods, from, to);
    let rest = to - from - sums.iter().map(|(_, ns)| ns).sum::<Nanos>();
    let named = sums.into_iter().map(|(cause, ns)| (cause.to_string(), ns));
    let all = named.chain([("clients waiting or retrying despite a leader".into(), rest)]);
    all.filter(|(_, ns)| ns * 7 > to - from).collect()
}

/// Returns the labels of the first bars. A fault that strikes a member twice is named once.
fn labels(bars: &[&Bar]) -> Vec<String> {
    let plain = |label: &str| label.replace(" (leader)", "");
    let mut labels: Vec<String> = Vec::new();
    for bar in bars {
        match labels.iter_mut().find(|label| plain(label) == plain(&bar.label)) {
            Some(label) if label.len() < bar.label.len() => label.clone_from(&bar.label),
            Some(_) => {}
            None => labels.push(bar.label.clone()),
        }
    }
    let more = (labels.len() > NAMED_MAX).then(|| format!("{} more", labels.len() - NAMED_MAX));
    labels.into_iter().take(NAMED_MAX).chain(more).collect()
}

impl Overview {
    /// Returns the faults, and the steps that can begin an outage.
    pub(super) fn disturbances(&self) -> impl Iterator<Item = &Bar> {
        self.faults.iter().chain(self.steps.iter().filter(|step| step.is_disruptive))
    }

    /// Names the faults that were active at `from` and a later step, or else the fault that has ended last. Then names
    /// the faults that began before `to`.
    pub(super) fn faults_around(&self, from: Nanos, to: Nanos) -> (Vec<String>, Vec<String>) {
        // Trouble begins when the first operation is due that a fault then catches in flight.
        let latest = to.min(from + 3 * self.usual_latency + 100 * MS);
        let is_recent = |bar: &&Bar| bar.from <= latest && bar.to + RECENT >= from;
        let faults = self.faults.iter().rev().filter(is_recent);
        let mut named = Vec::from_iter(faults.clone().filter(|fault| fault.to >= from));
        // A step that follows an alarm has not raised it.
        let raised = self.alarm_start(from).unwrap_or(latest);
        let step = self.steps.iter().filter(is_recent).rfind(|step| step.from <= raised && step.is_disruptive);
        named.extend(step.filter(|step| step.to >= from || named.iter().all(|fault| fault.from < step.from)));
        named.sort_by_key(|bar| Reverse(bar.from));
        let ended = faults.max_by_key(|fault| fault.to).map(|fault| format!("the end of {}", fault.label));
        let after = if named.is_empty() { Vec::from_iter(ended) } else { labels(&named) };
        let then = Vec::from_iter(self.faults.iter().filter(|fault| latest < fault.from && fault.from < to));
        (after, labels(&then))
    }

    /// Returns when the alarm was raised that is active at `at`.
    fn alarm_start(&self, at: Nanos) -> Option<Nanos> {
        self.alarms.iter().find(|(from, to)| (*from..*to).contains(&at)).map(|(from, _)| *from)
    }

    /// Adds an alarm that lasted for most of an outage of writes to its causes, if others came first.
    pub(super) fn add_hidden_alarm(&self, outage: &mut Outage) {
        let first = (outage.from / self.bucket_ns) as usize;
        let buckets = self.buckets.iter().take(outage.to.div_ceil(self.bucket_ns) as usize).skip(first);
        let alarms = Vec::from_iter(buckets.clone().filter_map(|bucket| bucket.alarm));
        let Some(alarm) = alarms.first().map(|alarm| Cause::Alarm(*alarm).to_string()) else { return };
        let is_named = outage.causes.iter().any(|(cause, _)| *cause == alarm);
        if outage.is_of_writes && alarms.len() * 2 > buckets.count() && !is_named {
            let length = outage.length().min(alarms.len() as u64 * self.bucket_ns);
            outage.causes.push((format!("meanwhile also a {alarm}"), length));
        }
    }
}
