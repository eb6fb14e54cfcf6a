//! The impact of a run's faults on its clients: outages, latencies, failed operations, watch lag and lost leases. It is
//! measured from the plan and the client history alone, so it means the same at every level.

mod bounds;
mod meter;
mod outages;
#[doc(hidden)]
pub mod overview;
mod recovery;
mod sampling;
mod tally;
mod text;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize, Serializer};

pub(crate) use self::bounds::first_excess;
#[doc(hidden)]
pub use self::meter::Due;
pub use self::meter::Meter;
use self::overview::Overview;
#[doc(hidden)]
pub use self::sampling::Sampling;
#[doc(hidden)]
pub use self::text::thousandths;
use crate::history::MS;
use crate::zero::Zero;

/// What the clients of a run experienced.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default = "Impact::default")]
pub struct Impact {
    /// The longest time in which clients wanted to write and no write succeeded.
    pub write_outage_ms: u64,
    /// The same for linearizable reads.
    pub read_outage_ms: u64,
    /// The latency of writes, from when they were due. An unserved write counts as at least as slow as any that
    /// succeeded, and as lasting until the end of the outage in which it was given up.
    pub write_latency_us: Percentiles,
    /// The same for linearizable reads.
    pub read_latency_us: Percentiles,
    /// The time from a commit, or from the later start of a watch, until its client has the event.
    pub watch_lag_us: Percentiles,
    /// The operations that failed without effect, because the cluster was unavailable, overloaded or full.
    pub failed: u64,
    /// The operations whose outcome the client never learned.
    pub indeterminate: u64,
    /// The leases that a keepalive found expired, although their owner had sent one in time.
    pub leases_lost: u64,
    /// The outages for each fault, in the order of their starts.
    pub faults: Vec<FaultImpact>,
    /// All operations that were due: the sum of `before_ready`, `succeeded`, `failed`, `indeterminate` and `unsent`.
    pub planned: u64,
    /// The operations that were due during the first election. No other figure includes them.
    pub before_ready: u64,
    /// The operations that got their response, which may be an error such as "lease not found".
    pub succeeded: u64,
    /// The operations that were never sent, because their clients were busy until the run ended.
    pub unsent: u64,
    /// The number of writes in `write_latency_us`.
    pub writes: u64,
    /// Those of them that failed, are indeterminate or were never sent.
    pub writes_unserved: u64,
    /// The number of reads in `read_latency_us`.
    pub reads: u64,
    /// Those of them that failed, are indeterminate or were never sent.
    pub reads_unserved: u64,
    /// The latency of successful writes, from when they were first sent.
    pub write_latency_from_send_us: Percentiles,
    /// The same for linearizable reads.
    pub read_latency_from_send_us: Percentiles,
    /// The keepalives that renewed a lease.
    pub leases_renewed: u64,
    /// The leases whose keepalives got no response for more than their TTL, and until the end.
    pub leases_in_doubt: u64,
    /// The same figures for the clients of each region.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub regions: BTreeMap<String, Impact>,
    /// The steps of the scenario, in the order in which they ended.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<StepResult>,
    /// The length of the warm-up. The times of a scenario file count from its end, and all others from its start.
    pub warmup_ms: u64,
    /// The run over time, if that was requested. JSON has its incidents.
    #[doc(hidden)]
    #[serde(rename = "incidents", serialize_with = "incidents")]
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    pub overview: Option<Box<Overview>>,
    /// Whether no read or write succeeded that was due after the last fault had begun, or the first random one.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub ends_before_recovery: bool,
    /// The same for writes alone, and for linearizable reads. With steps, it is also set if their last outage is open.
    #[doc(hidden)]
    #[serde(skip)]
    pub is_unrecovered: [bool; 2],
    /// Whether operations were due during the faults.
    #[doc(hidden)]
    #[serde(skip)]
    pub sampling: Sampling,
}

/// What a step of the scenario has done.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepResult {
    /// Its line in the scenario.
    pub line: u64,
    /// Its command or condition.
    pub step: String,
    /// When it began.
    pub start_ms: u64,
    /// How long it took.
    pub duration_ms: u64,
    /// The machines that it asked, struck or started.
    pub machines: Vec<String>,
    /// The start of the text that `expect` is matched against.
    pub result: String,
    /// Whether it was waited for and has failed, but has no `expect`.
    pub is_unexpected_error: bool,
    /// Whether it has failed the run.
    pub has_failed: bool,
    /// Whether it is no fault, but can begin an outage.
    #[serde(skip)]
    pub is_disruptive: bool,
}

/// A summary of a distribution. All fields are 0 if there was no sample.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Percentiles {
    /// The median.
    pub p50: u64,
    /// The 90th percentile.
    pub p90: u64,
    /// The 99th percentile.
    pub p99: u64,
    /// The maximum.
    pub max: u64,
}

/// A fault, and the longest outages between its start and its end or, if that is later, the start of the next fault.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultImpact {
    /// The kind of fault.
    pub kind: String,
    /// The machine that it struck, or `None` if it affected all.
    pub machine: Option<String>,
    /// The scenario's word for it, and its members or links, such as `stop m2` or `isolate m1 from m3`.
    #[serde(default)]
    pub label: String,
    /// Whether nothing has met it. Such a fault is not among the `faults` of the run.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub had_no_effect: bool,
    /// When it started.
    pub start_ms: u64,
    /// How long it lasted.
    pub duration_ms: u64,
    /// The longest time without a successful write.
    pub write_outage_ms: u64,
    /// The longest time without a successful linearizable read.
    pub read_outage_ms: u64,
}

impl Percentiles {
    /// Summarizes `samples` by the nearest-rank method.
    pub fn of(mut samples: Vec<u64>) -> Percentiles {
        samples.sort_unstable();
        let rank = |percent: usize| (samples.len() * percent).div_ceil(100).checked_sub(1);
        let [p50, p90, p99, max] = [50, 90, 99, 100].map(|percent| rank(percent).map_or(0, |rank| samples[rank]));
        Percentiles { p50, p90, p99, max }
    }
}

impl Impact {
    /// Returns the number of operations that failed, are indeterminate or were never sent.
    pub fn errors(&self) -> u64 {
        self.failed + self.indeterminate + self.unsent
    }

    /// Returns the zero of the scenario's clock.
    #[doc(hidden)]
    pub fn zero(&self) -> Zero {
        Zero(self.warmup_ms * MS)
    }
}

fn incidents<S: Serializer>(overview: &Option<Box<Overview>>, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(overview.iter().flat_map(|overview| &overview.incidents))
}
