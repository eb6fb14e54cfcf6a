//! A whole run over time, in bounded buckets: latencies, load, the members' roles, lag and errors, alarms and faults.
//! It also has the incidents and the longest outages, with their causes.
//!
//! Unlike the figures of an [`Impact`](super::Impact), it uses what members say about themselves. No verdict depends
//! on it.

mod cluster;
mod collector;
mod explanation;
mod headline;
mod incident;
mod outage;
mod victims;

use detcd_core::proto::etcdserverpb::AlarmType;

pub use self::cluster::Sample;
pub(super) use self::collector::Collector;
pub use self::headline::Headline;
pub use self::incident::Incident;
pub(super) use self::incident::{Attempt, Kind};
pub use self::outage::Outage;
use crate::history::{MS, Nanos};
use crate::machine::MachineId;
use crate::sorted::SortedMap;
use crate::zero::Zero;

/// The overview of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Overview {
    /// The end of the warm-up, from which the times of a scenario file count.
    pub origin: Nanos,
    /// The end of the run.
    pub end: Nanos,
    /// The width of each bucket. The first begins at 0.
    pub bucket_ns: Nanos,
    /// At most [`Overview::BUCKETS_MAX`] buckets, which cover the run.
    pub buckets: Vec<Bucket>,
    /// The faults, in the order of their starts.
    pub faults: Vec<Bar>,
    /// The steps, likewise.
    pub steps: Vec<Bar>,
    /// The longest outages of writes and of reads, the longest first.
    pub outages: Vec<Outage>,
    /// The incidents, in the order of their starts.
    pub incidents: Vec<Incident>,
    /// When each alarm began and ceased to be the obstacle of writes.
    alarms: Vec<(Nanos, Nanos)>,
    /// The median latency of the successful operations.
    usual_latency: Nanos,
}

/// What has happened in one interval.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Bucket {
    /// The writes and the other operations that were due.
    pub offered: [u64; 2],
    /// Those that got their response in this interval.
    pub completed: [u64; 2],
    /// How many of those that were due had each outcome and latency, in microseconds rounded to four bits.
    pub latencies: SortedMap<(Series, u64), u64>,
    /// The highest latency of those that were writes, and linearizable reads. It is infinite if one was unserved.
    pub worst_us: [u64; 2],
    /// The members that had started.
    pub members: SortedMap<MachineId, MemberSummary>,
    /// By the member that they waited for, those that were due and had errors.
    pub errors: SortedMap<MachineId, u64>,
    /// An alarm that was active.
    pub alarm: Option<AlarmType>,
}

/// The outcome of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Series {
    /// An operation other than a write has succeeded.
    Other,
    /// A write has succeeded.
    Write,
    /// The client never learned the outcome.
    Indeterminate,
    /// It has failed.
    Failed,
}

/// The most notable state of a member in an interval.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemberSummary {
    /// The greatest of its states.
    pub state: State,
    /// The most entries that another member had applied, and this one had not.
    pub lag: u64,
}

/// What a member does. The more notable states are the greater ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum State {
    /// It knows a leader.
    #[default]
    Follower,
    /// It considers itself the leader.
    Leader,
    /// It campaigns, or knows no leader.
    Leaderless,
    /// Its process is paused.
    Paused,
    /// Its process has exited, or is starting.
    Down,
}

/// A fault or a step.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Bar {
    /// When it began.
    pub from: Nanos,
    /// When it ended.
    pub to: Nanos,
    /// What it is.
    pub label: String,
    /// Whether it is a step that has failed.
    pub has_failed: bool,
    /// Whether it is a step that can begin an outage.
    pub is_disruptive: bool,
}

impl Bucket {
    /// Adds what has happened in another interval.
    pub fn merge(&mut self, other: &Bucket) {
        for group in 0..2 {
            self.offered[group] += other.offered[group];
            self.completed[group] += other.completed[group];
            self.worst_us[group] = self.worst_us[group].max(other.worst_us[group]);
        }
        other.latencies.iter().for_each(|(key, count)| *self.latencies.entry(*key).or_default() += count);
        other.members.iter().for_each(|(machine, member)| self.add_member(*machine, *member));
        other.errors.iter().for_each(|(machine, count)| *self.errors.entry(*machine).or_default() += count);
        self.alarm = self.alarm.or(other.alarm);
    }

    fn add_member(&mut self, machine: MachineId, member: MemberSummary) {
        let known = self.members.entry(machine).or_default();
        known.state = known.state.max(member.state);
        known.lag = known.lag.max(member.lag);
    }

    /// Returns the highest latency in microseconds, or 0.
    pub fn slowest_us(&self) -> u64 {
        self.latencies.keys().map(|(_, us)| *us).max().unwrap_or(0)
    }
}

impl Overview {
    /// When a run outgrows this many buckets, each pair of them is merged.
    pub const BUCKETS_MAX: usize = 600;

    /// Returns the buckets, with each `count` of them merged into one.
    pub fn coarser(&self, count: usize) -> Vec<Bucket> {
        let merged = |chunk: &[Bucket]| {
            let mut sum = Bucket::default();
            chunk.iter().for_each(|bucket| sum.merge(bucket));
            sum
        };
        self.buckets.chunks(count).map(merged).collect()
    }

    /// Returns the zero of the scenario's clock.
    pub fn zero(&self) -> Zero {
        Zero(self.origin)
    }
}

/// Formats a duration with two or three digits.
pub fn duration(ns: Nanos) -> String {
    let tenths = (ns + 50 * MS) / (100 * MS);
    match ns / MS {
        0 => format!("{} µs", ns / 1_000),
        ms @ 1..1_000 => format!("{ms} ms"),
        _ if tenths.is_multiple_of(10) => format!("{} s", tenths / 10),
        _ => format!("{}.{} s", tenths / 10, tenths % 10),
    }
}
