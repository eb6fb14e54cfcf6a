//! Explains an outage: what preceded it, and what its time went on.

use std::cmp::Reverse;

use super::cluster::Cause;
use super::{Bar, Bucket, Overview, Series, State, duration};
use crate::history::{MS, Nanos};

/// A wait that is shorter than this, or than three usual operations, is only listed if it exceeds a bound.
const NOTABLE_MIN: Nanos = 100 * MS;
/// How long before an outage a fault or step may have ended, to be named.
const RECENT: Nanos = 3_000 * MS;
const NAMED_MAX: usize = 3;
const LISTED_MAX: usize = 5;

/// The commands of steps that are no faults, but can begin an outage.
const DISRUPTIVE: [&str; 10] = [
    "alarm raise",
    "compact",
    "defrag",
    "fill",
    "member add",
    "member promote",
    "member remove",
    "move-leader",
    "rate",
    "start",
];

/// A time in which writes, or linearizable reads, were due and none succeeded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outage {
    /// False if it is of reads.
    pub is_of_writes: bool,
    /// The region, if only its clients are counted.
    pub region: Option<String>,
    /// When it began.
    pub from: Nanos,
    /// When it ended.
    pub to: Nanos,
    /// The faults or the step that preceded it, the latest first.
    pub after: Vec<String>,
    /// The faults that began during it.
    pub then: Vec<String>,
    /// What its time went on, in order. Shares below 5 % are omitted.
    pub causes: Vec<(String, Nanos)>,
}

impl Outage {
    /// Returns its duration.
    pub fn length(&self) -> Nanos {
        self.to - self.from
    }

    fn overlap(&self, from: Nanos, to: Nanos) -> Nanos {
        self.to.min(to).saturating_sub(self.from.max(from))
    }
}

/// Adds up the parts of `periods` between `from` and `to` by their cause.
pub(super) fn causes(periods: &[(Nanos, Nanos, Cause)], from: Nanos, to: Nanos) -> Vec<(String, Nanos)> {
    let mut sums: Vec<(Cause, Nanos)> = Vec::new();
    for &(start, end, cause) in periods.iter().filter(|(start, end, _)| *start < to && *end > from) {
        let ns = end.min(to) - start.max(from);
        match sums.iter_mut().find(|(known, _)| *known == cause) {
            Some((_, sum)) => *sum += ns,
            None => sums.push((cause, ns)),
        }
    }
    let rest = to - from - sums.iter().map(|(_, ns)| ns).sum::<Nanos>();
    let named = sums.into_iter().map(|(cause, ns)| (cause.to_string(), ns));
    let all = named.chain([("clients waiting or retrying despite a leader".into(), rest)]);
    all.filter(|(_, ns)| ns * 20 > to - from).collect()
}

/// Returns whether a step is no fault, but can begin an outage.
pub(in crate::impact) fn is_disruptive(step: &str) -> bool {
    DISRUPTIVE.iter().any(|command| step.trim_start_matches("until ").starts_with(command))
}

fn labels(bars: &[&Bar]) -> Vec<String> {
    let more = (bars.len() > NAMED_MAX).then(|| format!("{} more", bars.len() - NAMED_MAX));
    bars.iter().take(NAMED_MAX).map(|bar| bar.label.clone()).chain(more).collect()
}

impl Outage {
    /// Names the faults that were active at its start and a later step, or else the fault that has ended last.
    pub(super) fn name_faults(&mut self, overview: &Overview, periods: &[(Nanos, Nanos, Cause)]) {
        // It begins when the first operation is due that a fault then catches in flight.
        let latest = self.to.min(self.from + 3 * overview.usual_latency() + 20 * MS);
        let is_recent = |bar: &&Bar| bar.from <= latest && bar.to + RECENT >= self.from;
        let faults = overview.faults.iter().rev().filter(is_recent);
        let mut named = Vec::from_iter(faults.clone().filter(|fault| fault.to >= self.from));
        // A step that follows an alarm has not raised it.
        let mut alarms = periods.iter().filter(|(.., cause)| matches!(cause, Cause::Alarm(_)));
        let raised = alarms.find(|(from, to, _)| (*from..*to).contains(&self.from)).map_or(latest, |(from, ..)| *from);
        let step =
            overview.steps.iter().filter(is_recent).rfind(|step| step.from <= raised && is_disruptive(&step.label));
        named.extend(step.filter(|step| step.to >= self.from || named.iter().all(|fault| fault.from < step.from)));
        named.sort_by_key(|bar| Reverse(bar.from));
        let ended = faults.max_by_key(|fault| fault.to).map(|fault| format!("the end of {}", fault.label));
        self.after = if named.is_empty() { Vec::from_iter(ended) } else { labels(&named) };
        self.then = labels(&Vec::from_iter(overview.faults.iter().filter(|it| latest < it.from && it.from < self.to)));
    }
}

impl Overview {
    /// Returns the outages that a reader should see. `excess` is the message of an exceeded bound, or empty. The outage
    /// that is nearest to that comes first, and then the longest ones.
    pub fn notable_outages(&self, excess: &str) -> Vec<&Outage> {
        let shortest = NOTABLE_MIN.max(self.outages.first().map_or(0, |longest| longest.length() / 20));
        let shortest = shortest.max(3 * self.usual_latency());
        // An outage of reads or of one region says nothing new, if nobody could write either.
        let is_general = |it: &Outage| it.is_of_writes && it.region.is_none();
        let is_covered = |it: &Outage| {
            self.outages.iter().any(|other| is_general(other) && other.overlap(it.from, it.to) * 2 > it.length())
        };
        let focus = self.excess_interval(excess);
        let is_focus = |it: &Outage| focus == Some((it.from, it.to)) && is_bounded(it, excess);
        let is_notable = |it: &&Outage| is_focus(it) || it.length() >= shortest && (is_general(it) || !is_covered(it));
        let mut notable = Vec::from_iter(self.outages.iter().filter(is_notable));
        notable.sort_by_key(|it| !is_focus(it));
        notable.truncate(LISTED_MAX);
        notable
    }

    /// Returns the interval that has contributed most to an exceeded bound, given its message.
    pub fn excess_interval(&self, excess: &str) -> Option<(Nanos, Nanos)> {
        let mut outages = self.outages.iter().filter(|it| is_bounded(it, excess));
        let leader = |bucket: &Bucket| bucket.members.iter().find(|(_, it)| it.state == State::Leader).map(|it| *it.0);
        let first_leader = self.buckets.iter().find_map(leader);
        let count = |bucket: &Bucket, wanted: Series| -> u64 {
            bucket.latencies.iter().filter(|((series, _), _)| *series == wanted).map(|(_, count)| count).sum()
        };
        let weight: &dyn Fn(&Bucket) -> u64 = match excess.split(' ').next()? {
            "" => return None,
            "write_p99_ms" => &|bucket| bucket.worst_us[0],
            "read_p99_ms" => &|bucket| bucket.worst_us[1],
            "leader_changes" => &|bucket| u64::from(leader(bucket) != first_leader),
            "failed" => &|bucket| count(bucket, Series::Failed),
            "indeterminate" => &|bucket| count(bucket, Series::Indeterminate),
            "unsent" => &|bucket| bucket.offered.iter().sum::<u64>() - bucket.latencies.values().sum::<u64>(),
            "watch_lag_p99_ms" => &|bucket| bucket.members.values().map(|member| member.lag).max().unwrap_or(0),
            _ => return outages.next().map(|longest| (longest.from, longest.to)),
        };
        // The first election counts in no figure, nor does the bucket in which it ends.
        let is_served = |bucket: &Bucket| bucket.completed != [0, 0] && leader(bucket).is_some();
        let measured = (0..).zip(&self.buckets).skip_while(|(_, bucket)| !is_served(bucket));
        let (index, worst) = measured.min_by_key(|(_, bucket)| Reverse(weight(bucket)))?;
        let from = index * self.bucket_ns;
        let to = from + self.bucket_ns + worst.slowest_us() * 1_000;
        let outage = outages.find(|it| it.length() >= NOTABLE_MIN && it.overlap(from, to) > 0);
        Some(outage.map_or((from, to), |it| (it.from, it.to)))
    }

    /// Says when an outage began and after what, and then what its time went on.
    pub fn explain(&self, outage: &Outage) -> [String; 2] {
        let class = if outage.is_of_writes { "write" } else { "read" };
        let region = outage.region.as_ref().map(|name| format!(" in {name}")).unwrap_or_default();
        let mut when = format!("No {class}{region} for {} from {}", duration(outage.length()), self.time(outage.from));
        for (word, labels) in [("after", &outage.after), ("then", &outage.then)] {
            if !labels.is_empty() {
                when += &format!(", {word} {}", labels.join(" and "));
            }
        }
        let causes = outage.causes.iter().map(|(cause, ns)| format!("{cause} for {}", duration(*ns)));
        [when, Vec::from_iter(causes.chain(self.hidden_alarm(outage))).join("; ")]
    }

    /// Names an alarm that lasted for most of an outage of writes, if other causes came first.
    fn hidden_alarm(&self, outage: &Outage) -> Option<String> {
        let first = (outage.from / self.bucket_ns) as usize;
        let buckets = self.buckets.iter().take(outage.to.div_ceil(self.bucket_ns) as usize).skip(first);
        let mut alarms = buckets.clone().filter_map(|bucket| bucket.alarm);
        let is_lasting = alarms.clone().count() * 2 > buckets.count();
        let alarm = Cause::Alarm(alarms.next()?).to_string();
        let is_named = outage.causes.iter().any(|(cause, _)| *cause == alarm);
        (outage.is_of_writes && is_lasting && !is_named).then(|| format!("meanwhile also a {alarm}"))
    }
}

/// Returns whether the bound in the message `excess` is about the clients and the operations of an outage.
fn is_bounded(outage: &Outage, excess: &str) -> bool {
    outage.region.is_none() && outage.is_of_writes != excess.starts_with("read")
}
