//! Scenarios: TOML files that describe the cluster, the workload and the faults from which each seed draws one run.
//! Unknown fields are rejected. See [`Scenario::parse`].

mod archive;
mod bounds;
mod clients;
mod duration;
mod error;
mod fault;
#[doc(hidden)]
pub mod kinds;
mod knobs;
#[doc(hidden)]
pub mod levels;
mod links;
mod names;
mod only;
mod operator;
mod overload;
mod place;
mod quantity;
mod read;
mod regions;
mod releases;
mod section;
#[doc(hidden)]
pub mod sequence;
mod server;
mod span;
pub(crate) mod steps;
mod warnings;

pub use crate::variant::Variant;
pub use archive::ArchiveSpec;
pub(crate) use clients::HELD_TTL_S;
pub use clients::{Balancing, Preset};
pub use duration::parse_duration_us;
pub use error::ScenarioError;
pub use fault::{FaultSpec, When};
pub use kinds::FaultKind;
#[cfg(test)]
pub(crate) use knobs::CHUNK_BYTES_MIN;
pub use knobs::KnobSpec;
pub(crate) use knobs::has_alarms;
pub use links::LinkSpec;
#[doc(hidden)]
pub use names::{closest, is_same_field, nearest, sections};
pub use only::Only;
#[doc(hidden)]
pub use operator::Layout;
pub use operator::{Mistake, OperatorSpec, Procedure};
pub use overload::{Load, OverloadSpec};
pub use place::{After, Count, Cue, FaultTarget, Group};
pub(crate) use quantity::parse_bytes;
pub use releases::ReleaseSpec;
pub use section::Field;
pub use server::{ProgramSpec, ServerSpec};
pub use span::Span;
pub use steps::Step;
#[doc(hidden)]
pub use steps::{Fill, Speller, spell_duration};

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use bounds::{DAY_MS, HOUR_MS, MINUTE_US};
use links::BANDWIDTH_KBIT_MAX;
use section::section;

/// The former name of [`FaultTarget`].
pub type Place = FaultTarget;

/// The maximum number of members of a simulated cluster.
pub const NODES_MAX: u64 = 7;

/// The maximum number of members that join in a run.
const JOINS_MAX: u64 = 12;

/// A parsed scenario file.
///
/// An omitted section has a benign default. With `swarm = true` it is instead drawn at random for every seed. A number
/// is either one value or an inclusive range `{ min = A, max = B }`, from which each seed draws a value.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Scenario {
    /// The name of the scenario: lowercase words joined by hyphens.
    pub name: String,
    /// One sentence that states which guarantee the scenario tests. It is optional. Alias: `description`.
    #[serde(default, alias = "description")]
    pub why: String,
    /// The initial number of members, 1 to 7.
    pub nodes: Span,
    /// Enables swarm testing: every omitted section is drawn from the seed.
    #[serde(default)]
    pub swarm: bool,
    /// Runs the drills with every seed: exact tests of limits, schedules and damaged files, on clusters of their own.
    /// It excludes `swarm` and `faults`, so that no run with faults fails for a cause outside it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drills: bool,
    /// Requests, faults and waits that take place in this order, beside the workload and the drawn faults.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<Step>,
    /// The durations of the phases of a run.
    #[serde(default)]
    pub phases: Phases,
    /// Selects the server level, and sets what only it has.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server: Option<ServerSpec>,
    /// Selects the server level for a test of a user's program.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub program: Option<ProgramSpec>,
    /// What only `detcd-sim real` reads.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub real: Option<RealSpec>,
    /// Upgrades and rollbacks between the previous release and this one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub releases: Option<ReleaseSpec>,
    /// Membership changes during the run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub members: Option<MemberSpec>,
    /// Authentication: users and roles.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub users: Option<UserSpec>,
    /// Continuous backup to an object store.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub archive: Option<ArchiveSpec>,
    /// The network between members, and between clients and members.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub network: Option<NetworkSpec>,
    /// The links that differ from the rest of the network.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub links: Vec<LinkSpec>,
    /// The disks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk: Option<DiskSpec>,
    /// The clocks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub clock: Option<ClockSpec>,
    /// The configuration of the members.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub knobs: Option<KnobSpec>,
    /// The client workload.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub workload: Option<WorkloadSpec>,
    /// Named groups of machines, for faults, links and the placement of clients. Alias: `regions`.
    #[serde(default, alias = "regions", skip_serializing_if = "BTreeMap::is_empty")]
    pub racks: BTreeMap<String, Vec<String>>,
    /// The templates of the faults to inject.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub faults: Option<Vec<FaultSpec>>,
    /// The minimum activity and coverage that a run must reach, and the maximum impact of its faults.
    #[serde(default)]
    pub expect: Expect,
    /// Restricts the run to some of the operations and faults of one seed. The shrinker writes this section.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub only: Option<Only>,
}

section! {
    /// The `[phases]` section: the durations of the phases of a run, in virtual time.
    pub struct Phases {
        /// The duration of the warm-up, before the first fault. The load begins halfway through it.
        warmup_ms: Span = Span::fixed(2_000), 0..=HOUR_MS;
        /// The duration of the phase with faults and client load.
        faults_ms: Span = Span::fixed(30_000), 1..=DAY_MS;
        /// How long the connected majority may take to converge after the last fault has ended.
        converge_within_ms: u64 = 60_000, 1..=HOUR_MS;
        /// Out of 1,000 runs, how many leave a minority of the members partitioned or down after the faults have ended.
        minority_left_behind_permille: u32 = 0, 0..=1_000;
        /// Out of 1,000 runs of a swarm, how many have a shorter fault phase or a lighter load, and few members and
        /// watchers. `expect.ops` and `expect.sim_ms` shrink in proportion. No run is short if the scenario has steps,
        /// upper bounds, faults, `[workload]`, `[members]` or `[disk]`.
        short_runs_permille: u32 = 0, 0..=1_000;
        /// Whether a fault with `at_ms` or `after` has its plain variant, waits for a leader if it names one, avoids
        /// members that are down or removed, and always cuts a link if it is a partition. True by default, except for a
        /// swarm's faults and with `[only]`.
        exact_faults: Option<bool> = None;
        /// Whether faults are scheduled and reported, but do nothing. Such a control run must be inconclusive.
        inert_faults: Option<bool> = None;
        /// Whether the fault phase ends with the last of the `steps`. True by default if `faults_ms` is omitted, and
        /// nothing but the workload is drawn.
        ends_with_steps: Option<bool> = None;
    }
}

section! {
    /// The `[real]` section: settings of real servers that simulated members do not have.
    pub struct RealSpec {
        /// Flags for every member, such as `--backend-batch-interval=2ms`. A flag that the server knows only with the
        /// prefix `experimental-` gets it, and a flag that it does not know is left out.
        flags: Vec<String> = Vec::new();
    }
}

section! {
    /// The `[members]` section: membership changes, concurrent with the workload and the faults. Each member that joins
    /// gets a new machine.
    pub struct MemberSpec {
        /// The average number of membership changes that clients request per minute.
        changes_per_minute: Span = Span::fixed(20), 0..=600;
        /// The maximum number of members that join during a run.
        joins: Span = Span::fixed(6), 0..=JOINS_MAX;
        /// The target size of the cluster, which is drawn again for each change.
        size: Span = Span::new(1, 7), 1..=NODES_MAX;
        /// Out of 1,000 members that join, how many are added as learners.
        learners_permille: u32 = 500, 0..=1_000;
        /// Out of 1,000 learners, how many request their own promotion. Alias: `auto_promote_permille`.
        seeking_permille or "auto_promote_permille": u32 = 300, 0..=1_000;
        /// How long a member must have been connected for the leader to consider it healthy when it checks a membership
        /// change.
        healthy_after_ms: Span = Span::new(0, 5_000), 0..=HOUR_MS;
        /// How long after the others the last initial member starts. If the faults have ended by then, it is the member
        /// that is left behind.
        late_start_ms: Span = Span::fixed(0), 0..=DAY_MS;
        /// How many of the initial members, counted from the last, emulate an older release until they are upgraded.
        old_members: Span = Span::fixed(0), 0..=NODES_MAX;
        /// The newest cluster version that the older release supports.
        old_version: Span = Span::new(2, 5), 2..=5;
        /// The time from which a member of the older release is upgraded when it restarts. One that halts because it is
        /// too old is upgraded at once.
        upgrade_after_ms: Span = Span::fixed(0), 0..=DAY_MS;
        /// Out of 1,000 runs, in how many the upgraded members hold the cluster version until a client finalizes it.
        hold_permille: u32 = 0, 0..=1_000;
    }
}

section! {
    /// The `[users]` section. Users and roles are created and authentication is enabled at the start of the run. They
    /// are then edited concurrently with the workload.
    pub struct UserSpec {
        /// The number of users other than root.
        users: Span = Span::new(1, 3), 1..=20;
        /// The number of roles other than root.
        roles: Span = Span::new(1, 3), 1..=20;
        /// The average number of changes to users and roles that clients request per minute.
        edits_per_minute: Span = Span::new(60, 400), 0..=6_000;
        /// The average number of logins per minute.
        logins_per_minute: Span = Span::new(30, 200), 0..=6_000;
        /// Out of 1,000 operations, how many are not sent as root. They carry a token or certificate that is valid,
        /// stale or forged, or no credentials. Alias: `non_root_permille`.
        guests_permille or "non_root_permille": Span = Span::new(200, 700), 0..=1_000;
        /// How long an unused simple token stays valid.
        token_ttl_ms: Span = Span::new(1_000, 12_000), 1..=DAY_MS;
    }
}

section! {
    /// The `[network]` section: the links between members, and between clients and members.
    pub struct NetworkSpec {
        /// The minimum latency of a message.
        delay_min_us: Span = Span::fixed(200), 0..=MINUTE_US;
        /// The maximum random latency that is added to every message.
        delay_spread_us: Span = Span::fixed(800), 0..=MINUTE_US;
        /// Out of 1,000 messages, how many have tail latency.
        tail_permille: Span = Span::fixed(5), 0..=1_000;
        /// The maximum additional latency of a message that has tail latency.
        tail_us: Span = Span::fixed(10_000), 0..=MINUTE_US;
        /// Out of 1,000 messages between members, how many are lost.
        loss_permille: Span = Span::fixed(0), 0..=1_000;
        /// Out of 1,000 messages between members, how many arrive twice.
        duplicate_permille: Span = Span::fixed(0), 0..=1_000;
        /// The bandwidth between each two members, in kbit/s for each direction. Unlimited if omitted. A message that
        /// would queue for more than ten seconds is dropped.
        bandwidth_kbit: Option<Span> = None, 1..=BANDWIDTH_KBIT_MAX;
        /// Each byte of a snapshot takes the bandwidth of this many, so that a small store transfers like a large one.
        /// Divide `knobs.checkpoint_chunk_bytes` by the same number to keep the size of a chunk.
        snapshot_scale: Option<Span> = None, 1..=1 << 20;
        /// Out of 1,000 links that a partition cuts, how many are reported as down to their receiver, as when a proxy
        /// resets the connections. The others fall silent.
        reset_permille: Option<Span> = None, 0..=1_000;
        /// Out of 1,000 peers of a member whose process ends, how many do not learn that their link is down.
        lost_reports_permille: Option<Span> = None, 0..=1_000;
        /// How often the links of one member are reported as down for up to three seconds, although they work.
        false_reports_per_minute: Option<Span> = None, 0..=6_000;
    }
}

section! {
    /// The `[disk]` section: the latency and crash behaviour of the members' disks.
    pub struct DiskSpec {
        /// The maximum normal latency of a read or write.
        access_us: Span = Span::fixed(100), 0..=MINUTE_US;
        /// The maximum normal latency of an fsync. Alias: `latency_us`.
        sync_us: Span = Span::fixed(1_000), 0..=MINUTE_US;
        /// Out of 1,000 disk operations, how many have tail latency.
        tail_permille: Span = Span::fixed(5), 0..=1_000;
        /// The maximum additional latency of an operation that has tail latency.
        tail_us: Span = Span::fixed(20_000), 0..=MINUTE_US;
        /// Out of 1,000 unsynced writes, how many survive a crash completely.
        crash_keeps_permille: Span = Span::fixed(400), 0..=1_000;
        /// Out of 1,000 unsynced writes that do not survive a crash completely, how many are torn and survive in part.
        crash_tears_permille: Span = Span::fixed(300), 0..=1_000;
        /// Out of 1,000 runs, how many tear writes at 4 KiB pages instead of 512-byte sectors.
        pages_permille: u32 = 250, 0..=1_000;
        /// The maximum number of members whose disks `rot`, `rot-tail` and `misdirected-write` may corrupt in one run.
        /// The default is the largest minority of the initial members, and at least 1 if members can join. A swarm that
        /// draws this section allows any number in some runs.
        damaged_members_max: Option<Span> = None, 0..=NODES_MAX;
        /// Until this time of the run, a disk is corrupted only if the voters with intact disks remain a quorum.
        intact_quorum_until_ms: Option<Span> = None, 0..=DAY_MS;
    }
}

section! {
    /// The `[clock]` section: the clocks of the members.
    pub struct ClockSpec {
        /// The maximum drift of a clock, fast or slow, in parts per million.
        skew_ppm: Span = Span::fixed(100), 0..=500_000;
    }
}

section! {
    /// The `[workload]` section: the clients and their operations.
    pub struct WorkloadSpec {
        /// `kubernetes` or `leases`: the load of such a program, as values for the fields that are omitted.
        preset: Option<Preset> = None;
        /// The number of clients.
        clients: Span = Span::fixed(10), 1..=1_000;
        /// The regions over which the clients are spread evenly. Their latency to a member is that of `[[links]]`.
        regions: Vec<String> = Vec::new();
        /// Whether partitions also cut clients: they then reach only the members that a member of their region reaches.
        /// False by default.
        cut_with_region: Option<bool> = None;
        /// Whether a client sends each request when it is due, however many are in flight. By default it waits for the
        /// previous one.
        open_loop: bool = false;
        /// `nearest` or `round-robin`, which is the default of an open loop. Without one, a client stays with any
        /// member until that fails it, and sometimes changes at random.
        balancer: Option<Balancing> = None;
        /// Whether `put`, `get`, `range`, `serializable`, `delete`, `compare_and_swap` and `watch` are those of an
        /// ordinary program: valid, without rare options, and with watchers that read at once.
        plain_requests: bool = false;
        /// The average number of operations that all clients together start per second.
        ops_per_second: Span = Span::fixed(60), 0..=1_000_000;
        /// The number of hot keys, which most operations use.
        keys: Span = Span::fixed(6), 1..=1_000;
        /// The minimum size of a value. Its first bytes identify the operation that wrote it.
        value_bytes: Span = Span::fixed(16), 0..=1 << 20;
        /// Out of 1,000 values, how many are several sectors longer, so that a crash can tear their WAL records.
        long_values_permille: u32 = 40, 0..=1_000;
        /// Out of 1,000 values, how many look like those of real programs: JSON, protobuf, random bytes, or a sparse
        /// bitmap. A third of them have a size next to a limit or a chunk size of the members.
        realistic_values_permille: u32 = 0, 0..=1_000;
        /// Operations start in bursts of this many, at the same average rate.
        burst: Span = Span::fixed(1), 1..=1_000;
        /// How long a client waits for a response, up to the members' own timeout: 5 s and two election timeouts.
        timeout_ms: Span = Span::fixed(3_000), 1..=HOUR_MS;
        /// Out of 1,000 KV calls, how many reach their member with only a fraction of that time left.
        short_deadlines_permille: u32 = 0, 0..=1_000;
        /// Out of 1,000 stages of a member's startup, in how many it gets a local read before it is ready.
        startup_probes_permille: u32 = 0, 0..=1_000;
        /// The TTL of the leases that `lease` operations grant. The default is 1 to 10, and mostly 5 or less. It is
        /// also that of `held_leases`, where the default is 10.
        lease_ttl_s: Option<Span> = None, 1..=86_400;
        /// How many keys each `multi_txn` writes, with reads in between. The default is two or three.
        txn_writes: Option<Span> = None, 1..=1_000;
        /// How long a watch client takes to consume one batch of responses; it then receives one batch at a time. By
        /// default half of the clients are fast, and the others take up to 100 or 3000 ms.
        watch_read_ms: Option<Span> = None, 0..=HOUR_MS;
        /// How many watches of the mix are open at once; a further one ends the oldest. The default is 16, and no limit
        /// with `[only]`.
        open_watches_max: Option<u64> = None, 1..=u64::MAX;
        /// The number of watches that last for the whole run, in addition to the mix.
        watchers: Span = Span::fixed(0), 0..=1_000;
        /// The number of leases that clients hold for the whole run, in addition to the mix. In each TTL, a holder
        /// sends three keepalives and writes its key once. It grants a lease again that has expired.
        held_leases: Span = Span::fixed(0), 0..=10_000;
        /// The interval at which a client compacts the history, in addition to the mix.
        compaction_interval_ms: Option<Span> = None, 100..=DAY_MS;
        /// The relative weights of the kinds of operations.
        mix: Mix = Mix::default();
        /// Lock workers that run in addition to the clients. There are none by default.
        locks: Option<LockSpec> = None;
    }
}

section! {
    /// The `[workload.locks]` section: workers that acquire locks, either as etcd's client library does or through the
    /// Lock service. Each worker runs one session (a lease that it keeps alive) after another, and acquires one lock at
    /// a time.
    pub struct LockSpec {
        /// The number of lock workers.
        workers: Span = Span::fixed(4), 0..=100;
        /// The number of locks that the workers contend for.
        locks: Span = Span::fixed(2), 1..=100;
        /// How long a session lasts.
        session_ms: Span = Span::new(1_000, 8_000), 1..=HOUR_MS;
        /// The maximum time for which a worker holds a lock.
        hold_ms: Span = Span::fixed(800), 1..=HOUR_MS;
        /// The probability, out of 1,000, that a worker's process pauses while it waits for a lock, and again after it
        /// has acquired one. A pause lasts about as long as the TTL of its lease.
        pause_permille: u32 = 150, 0..=1_000;
        /// Out of 1,000 locks, how many are acquired and released through a member's Lock or Election service. After a
        /// timeout, most of these calls are repeated with the same lease on a random member. A fifth race with two more
        /// calls for that lease, which are abandoned.
        service_permille: u32 = 0, 0..=1_000;
    }
}

section! {
    /// The `[workload.mix]` section: the relative weight of each kind of operation.
    pub struct Mix {
        /// Write one key.
        put: u32 = 24;
        /// Read one key, linearizably.
        get: u32 = 20;
        /// Read several keys, linearizably.
        range: u32 = 8;
        /// Read at an older revision.
        history: u32 = 6;
        /// Read serializably, from the member's local state.
        serializable: u32 = 6;
        /// Delete one key.
        delete: u32 = 8;
        /// Delete several keys.
        delete_range: u32 = 2;
        /// Compare a key's revision and swap its value.
        compare_and_swap: u32 = 10;
        /// Write and read several keys at once.
        multi_txn: u32 = 6;
        /// Read several keys in a transaction with conditions.
        read_txn: u32 = 3;
        /// Run a nested transaction.
        nested_txn: u32 = 2;
        /// Compact the MVCC history.
        compact: u32 = 1;
        /// Request a hash of the keys (`HashKV`).
        hash: u32 = 1;
        /// Activate an alarm and deactivate it again, or list the alarms.
        alarm: u32 = 0;
        /// Grant a lease, attach keys, keep it alive for a while, query its TTL, then revoke it or let it expire.
        /// Occasionally list the leases or the members.
        lease: u32 = 3;
        /// Grant a lease with a fixed ID. Around its deadline, revoke it while another client grants the ID again.
        lease_reuse: u32 = 0;
        /// Send an operator's request: transfer leadership, update a member, defragment, or ask for a status or hash.
        /// On real servers, most are defragmentations, and the others transfer leadership.
        admin: u32 = 0;
        /// Send a small request with a large cost: hundreds of ranges or compares in one transaction, or a burst of
        /// transactions that rewrite large values with `ignore_value`.
        extreme: u32 = 0;
        /// Watch for a while, and resume on another member if the stream breaks. Some clients choose watch IDs, request
        /// progress, and cancel and resume watchers.
        watch: u32 = 3;
        /// The weight of every kind that is omitted, instead of its default weight.
        others: Option<u32> = None;
    }
}

section! {
    /// The `[expect]` section: the minimum activity and coverage that a run must reach to be a meaningful test, and
    /// upper bounds on its counts and its [impact](crate::impact::Impact). A run that exceeds a bound fails.
    pub struct Expect {
        /// The minimum number of acknowledged operations.
        ops: u64 = 0;
        /// The minimum number of faults that had an effect.
        faults: u64 = 0;
        /// The minimum number of different kinds of faults.
        fault_kinds: u64 = 0;
        /// The minimum number of leader changes.
        leader_changes: u64 = 0;
        /// The minimum virtual duration of the run.
        sim_ms: u64 = 0;
        /// Coverage marks that must each be hit at least once.
        marks: Vec<String> = Vec::new();
        /// The upper bound on the time without a successful write.
        write_outage_ms_max: Option<u64> = None;
        /// The upper bound on the time without a successful linearizable read.
        read_outage_ms_max: Option<u64> = None;
        /// The upper bound on the 99th percentile of the latency of writes. It is also exceeded if more than 1 % of
        /// them do not succeed.
        write_p99_ms_max: Option<u64> = None;
        /// The same for linearizable reads.
        read_p99_ms_max: Option<u64> = None;
        /// The upper bound on the 99th percentile of the watch lag.
        watch_lag_p99_ms_max: Option<u64> = None;
        /// The upper bound on the number of failed operations.
        failed_max: Option<u64> = None;
        /// The upper bound on the number of operations with an indeterminate outcome.
        indeterminate_max: Option<u64> = None;
        /// The upper bound on the number of operations that were never sent.
        unsent_max: Option<u64> = None;
        /// The upper bound on the number of lost leases.
        leases_lost_max: Option<u64> = None;
        /// The upper bound on the number of acknowledged operations.
        ops_max: Option<u64> = None;
        /// The upper bound on the number of faults that had an effect.
        faults_max: Option<u64> = None;
        /// The upper bound on the number of different kinds of faults.
        fault_kinds_max: Option<u64> = None;
        /// The upper bound on the number of leader changes.
        leader_changes_max: Option<u64> = None;
        /// The upper bound on the virtual duration of the run.
        sim_ms_max: Option<u64> = None;
    }
}

impl Expect {
    /// Returns the upper bounds alone.
    pub fn upper_bounds(&self) -> Expect {
        Expect { ops: 0, faults: 0, fault_kinds: 0, leader_changes: 0, sim_ms: 0, marks: Vec::new(), ..*self }
    }

    /// Returns whether it bounds the outages, latencies or errors of calls.
    #[doc(hidden)]
    pub fn bounds_calls(&self) -> bool {
        let outages = [self.write_outage_ms_max, self.read_outage_ms_max];
        let latencies = [self.write_p99_ms_max, self.read_p99_ms_max];
        let errors = [self.failed_max, self.indeterminate_max];
        [outages, latencies, errors].as_flattened().iter().any(Option::is_some)
    }
}

#[cfg(test)]
mod tests;
