//! Knobs: the member settings that a scenario can override. One table defines the meaning of each knob, its valid
//! range, and how swarm testing randomizes it.

use std::time::Duration;

use detcd_core::NodeConfig;
use detcd_core::config::{AutoCompaction, REVISIONS_EVERY};
use serde::{Deserialize, Serialize};

use super::Span;
use super::bounds::{DAY_MS, GIB, HOUR_MS, MINUTE_MS};
use super::section::{Field, section};
use crate::prng::{Choice, Prng, below, nth, permille};

/// Defines [`KnobSpec`] from the table of knobs. A line has the knob's name in scenarios, its field in `NodeConfig` if
/// that has another name, its valid range, its [`Scope`], and its distribution in swarm runs.
macro_rules! knobs {
    ($(
        $(#[doc = $means:literal])+
        $knob:ident $(in $field:ident $(as $Part:ident)?)?: $takes:expr, $Scope:ident($number:literal), $swarm:expr;
    )+) => {
        section! {
            /// The `[knobs]` section: the configuration of the members. Each member draws its own values, except for
            /// the heartbeat interval and the election timeout, which the cluster shares. An omitted knob has etcd's
            /// default.
            pub struct KnobSpec {
                $($(#[doc = $means])+ $knob: Option<Span> = None, $takes;)+
            }
        }

        const _: () = assert!(all_differ(&[$(Some($number)),+]), "two knobs have one number");
        const _: () = assert!(all_differ(&[$($swarm.number()),+]), "two knobs of the swarm have one number");

        impl KnobSpec {
            /// Draws the knobs of a swarm run.
            pub(crate) fn of_swarm(prng: Prng) -> KnobSpec {
                KnobSpec { $($knob: $swarm.draw(prng),)+ }
            }

            /// Applies the knobs to the configuration of `member`, which is counted from 1.
            pub(crate) fn apply(&self, prng: Prng, member: u64, config: &mut NodeConfig) {
                $(if let Some(span) = self.$knob {
                    let number = span.pick(Scope::$Scope($number).draw(prng, member));
                    knobs!(@setting config $knob $($field $($Part)?)?).set(number);
                })+
            }

            /// Copies the knobs that have flags, and that a step can therefore change.
            pub(crate) fn copy_flags(from: &NodeConfig, to: &mut NodeConfig) {
                let all = KnobSpec::of(from.clone());
                let has_flag = |name| super::levels::knob_flags().any(|(knob, ..)| knob == name);
                let knobs = KnobSpec { $($knob: if has_flag(stringify!($knob)) { all.$knob } else { None },)+ };
                knobs.apply(Prng::new(0), 0, to);
            }

            /// Returns the knob values of `config`. Features that are disabled are `None`.
            pub fn of(mut config: NodeConfig) -> KnobSpec {
                KnobSpec { $($knob: knobs!(@setting config $knob $($field $($Part)?)?).get().map(Span::fixed),)+ }
            }
        }
    };
    (@setting $config:ident $knob:ident) => { $config.$knob };
    (@setting $config:ident $knob:ident $field:ident) => { $config.$field };
    (@setting $config:ident $knob:ident $field:ident $Part:ident) => { $Part(&mut $config.$field) };
}

knobs! {
    /// The interval between a leader's heartbeats, which is also the length of a Raft tick.
    heartbeat_interval_ms in heartbeat_interval: 1..=MINUTE_MS, Cluster(0), By(HEARTBEAT, heartbeat);
    /// The election timeout. A follower waits between one and two times this long for a leader before it campaigns.
    election_timeout_ms in election_timeout: 2..=10 * MINUTE_MS, Cluster(1), By(1, election_timeout);
    /// A leader transfers its leadership to a healthy voter with a higher priority.
    leader_priority: 0..=u32::MAX as u64, Member(68), Sometimes(68, 250, [0, 2]);
    /// The size of a WAL segment.
    wal_segment_bytes: 1_024..=GIB, Member(2), Small(2, [1_024, 8 << 10], [1_024, 64 << 10]);
    /// The maximum number of WAL writes in flight.
    wal_writes_in_flight_max: 1..=64, Member(3), Always([1, 4]);
    /// The approximate maximum size of one WAL write.
    wal_write_bytes_max: 1..=GIB, Member(4), Small(3, [256, 2 << 10], [256, 64 << 10]);
    /// How many bytes a member appends to the WAL before it updates the durability watermark.
    wal_mark_interval_bytes: 1..=u64::MAX, Member(20), Small(20, [64, 1 << 10], [256, 64 << 10]);
    /// How far ahead of the current term a durability watermark sets its bound on terms.
    wal_terms_ahead: 0..=1_000, Member(32), Sometimes(37, 400, [0, 1]);
    /// The size of the in-memory Raft log above which applied entries are evicted.
    log_bytes_max: 1..=u64::MAX, Member(21), Small(21, [1 << 10, 8 << 10], [4 << 10, 256 << 10]);
    /// The number of entries after which a checkpoint is due, provided that the WAL has also grown enough.
    checkpoint_entries: 1..=u64::MAX, Member(5), Small(4, [3, 50], [3, 400]);
    /// How much the WAL must grow before a checkpoint is due, in percent of the size of the state.
    checkpoint_growth_percent: 0..=10_000, Member(12), Always([0, 100]);
    /// Members wait for up to this percentage more of that growth, so that their checkpoints do not coincide.
    checkpoint_stagger_percent: 0..=100, Cluster(66), Sometimes(66, 300, [0, 100]);
    /// The size of the chunks in which a checkpoint is written and a snapshot is sent; a slow link gets smaller ones.
    checkpoint_chunk_bytes: 1..=GIB, Member(6), Small(5, [CHUNK_BYTES_MIN, 1 << 10], [CHUNK_BYTES_MIN, 16 << 10]);
    /// How many applied entries stay in memory for followers that lag behind.
    catchup_entries: 0..=u64::MAX, Member(7), Small(6, [0, 20], [0, 100]);
    /// The size of the newest records, which are not compressed. Apply waits for compression at about twice this.
    compress_hot_bytes: 0..=u64::MAX, Member(60), Sometimes(60, 400, [0, 4 << 10]);
    /// Shorter values are not compressed.
    compress_value_bytes_min: 0..=GIB, Member(61), Among(60, 370, [0, 100]);
    /// The approximate size of the records that one step compresses.
    compress_step_bytes: 1..=GIB, Member(62), Among(60, 400, [64, 2 << 10]);
    /// If 0, a member compresses nothing, and decompresses the snapshots that it receives.
    compress_values in compresses_values: 0..=1, Member(63), Among(60, 110, [0, 1]);
    /// Once the store takes more memory than this, large values move to value files. Disabled if omitted.
    value_budget_bytes: 0..=u64::MAX, Member(69), By(VALUE_FILES, value_budget);
    /// Shorter values stay in memory.
    value_file_value_bytes_min: 1..=GIB, Member(70), Among(VALUE_FILES, VALUE_FILES_PERMILLE, [1, 24]);
    /// The approximate size of a value file. With a budget, the default is a sixteenth of it, from 1 to 32 MiB.
    value_file_bytes: 1..=GIB, Member(71), Among(VALUE_FILES, VALUE_FILES_PERMILLE, [128, 4 << 10]);
    /// How long a sole member keeps a value file that it no longer needs.
    value_file_grace_ms: 0..=u64::MAX, Member(79), Among(VALUE_FILES, VALUE_FILES_PERMILLE, [0, 3_000]);
    /// A member begins to erase compacted values within this time, and after a start within a hundredth of it.
    erasure_delay_ms: 0..=GIB, Member(80), Sometimes(80, 300, [0, 20_000]);
    /// The rate at which the scrub reads value files. It reads at most one in each heartbeat interval.
    value_scrub_bytes_per_s: 1..=u64::MAX, Member(72), Among(VALUE_FILES, VALUE_FILES_PERMILLE / 2, [1, 8 << 10]);
    /// If not 0, background jobs compress values, and encode and verify checkpoints. With 0, three server-level
    /// runs in four still have 1.
    background_threads: 0..=64, Member(64), Sometimes(64, 500, [1, 2]);
    /// If 1, the calls that arrive before a member's next wakeup form one batch, as they always do in the server.
    batch_calls in batches_calls: 0..=1, Member(65), Sometimes(65, 300, [1, 1]);
    /// The approximate maximum size of one append message to a follower.
    append_bytes_max: 1..=GIB, Member(8), Small(7, [64, 1 << 10], [64, 16 << 10]);
    /// The maximum number of unacknowledged append messages to one follower.
    appends_in_flight_max: 1..=1_000_000, Member(9), Small(8, [1, 2], [1, 8]);
    /// The maximum number of unanswered messages with forwarded proposals. Beyond it, a follower batches new proposals.
    forwards_in_flight_max: 1..=1_000_000, Member(13), Small(11, [1, 2], [1, 8]);
    /// The maximum number of pending requests on a member. Further requests fail with "too many requests".
    calls_waiting_max: 1..=1_000_000, Member(25), Small(16, [3, 5], [3, 50]);
    /// The number of committed but unapplied entries above which proposals are rejected.
    apply_lag_max: 1..=u64::MAX, Member(26), Small(17, [3, 20], [3, 200]);
    /// The size of uncommitted proposals above which further proposals are rejected.
    uncommitted_bytes_max: 1..=u64::MAX, Member(27), Small(18, [128, 2 << 10], [128, 64 << 10]);
    /// How many keys the compares of one transaction may scan, and after how many a step stops applying entries.
    scan_keys_max: 1_300..=u64::MAX, Cluster(31), Sometimes(36, 700, [1_300, 2_000]);
    /// How many keys one step deletes or compares. An entry that costs more is applied in slices of this size.
    apply_slice_keys: 1..=u64::MAX, Member(50), Small(50, [1, 3], [1, 32]);
    /// The number of items at which a node of the key index splits. With 4, a hundred keys make a tree of five levels.
    index_width: 4..=16, Member(51), Sometimes(51, 600, [4, 6]);
    /// The approximate size of the entries that one step applies. Each entry counts 256 bytes more than it has.
    apply_step_bytes: 1..=GIB, Member(54), Sometimes(54, 400, [1, 4 << 10]);
    /// The size of each read from a checkpoint file at startup.
    checkpoint_read_bytes: 1..=GIB, Member(55), Sometimes(55, 400, [2 << 10, 16 << 10]);
    /// How many leases one step loads or frees after a leader change.
    leases_per_step: 1..=1_000_000, Member(56), Sometimes(56, 400, [1, 8]);
    /// How many waiting requests one step releases once a starting member is ready.
    released_per_step: 1..=1_000_000, Member(57), Sometimes(57, 400, [1, 3]);
    /// The approximate size of the events that are read from the history at once, and shared among watchers.
    watch_window_bytes: 1..=GIB, Member(58), Sometimes(58, 400, [1, 2 << 10]);
    /// The maximum size of a write, encoded as a log entry.
    request_bytes_max: 1_024..=GIB, Cluster(59), Sometimes(59, 100, [1_024, 4 << 10]);
    /// The maximum number of compares, and of operations in a branch, of a transaction.
    txn_ops_max: 2..=128, Cluster(52), Sometimes(52, 80, [3, 8]);
    /// 1 if the membership changes that the member receives get the checks of `--strict-reconfig-check`.
    strict_reconfig_check in strict_reconfiguration: 0..=1, Member(67), Sometimes(67, 250, [0, 1]);
    /// The maximum number of learners.
    learners_max: 1..=1_000, Cluster(53), Sometimes(53, 300, [2, 3]);
    /// The interval at which the remaining TTL of a lease that is not renewed is checkpointed.
    // The workload's leases are too short for etcd's default interval.
    lease_checkpoint_interval_ms in lease_checkpoint_interval: 1..=DAY_MS, Member(24), By(32, lease_checkpoints);
    /// How many MVCC records a leader proposes to delete in one batch after a compaction.
    sweep_records: 1..=u32::MAX as u64, Member(14), Small(12, [1, 4], [1, 64]);
    /// The storage quota. When the store exceeds it, writes are rejected and the NOSPACE alarm is raised.
    quota_bytes: 0..=u64::MAX, Member(16), By(30, quota);
    /// The minimum interval between two batches of `sweep_records`.
    sweep_interval_ms in sweep_interval: 1..=HOUR_MS, Member(15), Small(13, [1, 5], [1, 1_000]);
    /// Enables periodic auto-compaction with this retention. With `auto_compaction_revisions`, it is instead the
    /// interval between compactions.
    auto_compaction_ms in auto_compaction: 1..=DAY_MS, Member(22), Sometimes(31, 400, [500, 10_000]);
    /// Enables auto-compaction by revision, and sets how many revisions are retained. Requires `auto_compaction_ms`.
    auto_compaction_revisions in auto_compaction as Kept: 0..=u64::MAX, Member(23), Among(31, 200, [1, 300]);
    /// If 1, a starting member compares its data with that of its peers before it serves clients.
    initial_corrupt_check in compares_itself: 0..=1, Member(30), Sometimes(35, 300, [0, 1]);
    /// The interval at which the leader compares the KV hashes of all members. Disabled if omitted.
    corrupt_check_ms in history_check_interval: 1..=DAY_MS, Member(28), Sometimes(33, 700, [200, 5_000]);
    /// The interval at which the leader compares the members' hashes of the last compaction. Disabled if omitted.
    compact_hash_check_ms in compaction_check_interval: 1..=DAY_MS, Member(29), Sometimes(34, 700, [200, 5_000]);
    /// The approximate maximum size of one batch of responses on a watch stream.
    watch_batch_bytes: 1..=GIB, Member(10), Small(9, [16, 300], [16, 2 << 10]);
    /// The approximate maximum size of one response to a watcher that allows fragments.
    watch_fragment_bytes: 1..=GIB, Member(17), Small(14, [32, 400], [32, 4 << 10]);
    /// How many events and watchers a member processes before it yields to other work.
    watch_slice_events: 1..=1_000_000, Member(18), Small(15, [1, 4], [1, 64]);
    /// The interval between progress notifications to an idle watcher that requested them.
    watch_progress_interval_ms in watch_progress_interval: 1..=DAY_MS, Member(11), Small(10, [100, 500], [100, 5_000]);
}

/// The smallest snapshot chunk of a swarm run. Each chunk takes a round trip, so with smaller ones, a transfer over a
/// slow and lossy network could outlast the time that a correct cluster has to converge.
pub(crate) const CHUNK_BYTES_MIN: u64 = 512;

/// Whether the cluster or each member draws a knob, and its PRNG key. Changing a key changes the run of every seed.
enum Scope {
    /// One value for the whole cluster.
    Cluster(u64),
    /// One value for each member.
    Member(u64),
}

impl Scope {
    fn draw(self, prng: Prng, member: u64) -> u64 {
        match self {
            Scope::Cluster(number) => prng.choose(Choice::ClusterKnob, [number]),
            Scope::Member(number) => prng.choose(Choice::OwnKnob, [number, member]),
        }
    }
}

/// A range of numbers, both ends included.
type Range = [u64; 2];

/// The distribution of a knob in swarm runs, which favours small values: large defaults hide most bugs. The first
/// number of a variant is its PRNG key.
enum Swarm {
    /// Every run draws from this range.
    Always(Range),
    /// A quarter of the runs draw from the first range, a quarter from the second, and the others keep the default.
    Small(u64, Range, Range),
    /// This many of 1,000 runs draw from the range, and the others keep the default.
    Sometimes(u64, u64, Range),
    /// Like `Sometimes`, but with the PRNG key of another knob, so that these runs are a subset of that knob's runs.
    Among(u64, u64, Range),
    /// This function draws the range.
    By(u64, fn(Prng, u64) -> Option<Span>),
}

use Swarm::{Always, Among, By, Small, Sometimes};

impl Swarm {
    /// Returns the PRNG key, or `None` if the knob has none of its own.
    const fn number(&self) -> Option<u64> {
        match self {
            Always(_) | Among(..) => None,
            Small(number, ..) | Sometimes(number, ..) | By(number, _) => Some(*number),
        }
    }

    fn draw(&self, prng: Prng) -> Option<Span> {
        let draw = |number| swarm_draw(prng, number);
        let span = |[min, max]: Range| Some(Span::new(min, max));
        match *self {
            Always(range) => span(range),
            Small(number, tiny, small) => match below(draw(number), 4) {
                0 => span(tiny),
                1 => span(small),
                _ => None,
            },
            Sometimes(number, runs, range) | Among(number, runs, range) => {
                span(range).filter(|_| permille(draw(number), runs))
            }
            By(number, span) => span(prng, draw(number)),
        }
    }
}

fn swarm_draw(prng: Prng, number: u64) -> u64 {
    nth(prng.choose(Choice::SwarmKnobs, []), number)
}

const fn all_differ(numbers: &[Option<u64>]) -> bool {
    let mut at = 0;
    while at < numbers.len() {
        let mut other = at + 1;
        while other < numbers.len() {
            if let (Some(one), Some(other)) = (numbers[at], numbers[other])
                && one == other
            {
                return false;
            }
            other += 1;
        }
        at += 1;
    }
    true
}

/// The swarm's PRNG key for the heartbeat interval.
const HEARTBEAT: u64 = 0;

fn heartbeat(_: Prng, draw: u64) -> Option<Span> {
    Some(Span::fixed(20 + below(draw, 100)))
}

/// Five to ten heartbeats.
fn election_timeout(prng: Prng, draw: u64) -> Option<Span> {
    let heartbeat = heartbeat(prng, swarm_draw(prng, HEARTBEAT))?;
    Some(Span::fixed(heartbeat.min * (5 + below(draw, 6))))
}

/// Half of the runs have lease checkpoints. Clients renew after a third of the TTL, which is often one or two seconds,
/// so with an interval of exactly one second their keepalives race with checkpoints.
fn lease_checkpoints(_: Prng, draw: u64) -> Option<Span> {
    let max = if permille(nth(draw, 0), 400) { 1_000 } else { 3_000 };
    permille(draw, 500).then(|| Span::new(1_000, max))
}

/// The swarm's PRNG key for value files, and how many of 1,000 runs have them.
const VALUE_FILES: u64 = 69;
const VALUE_FILES_PERMILLE: u64 = 250;

/// In half of the runs with value files, every large value goes there at once.
fn value_budget(_: Prng, draw: u64) -> Option<Span> {
    let max = if permille(nth(draw, 0), 500) { 0 } else { 16 << 10 };
    permille(draw, VALUE_FILES_PERMILLE).then(|| Span::new(0, max))
}

/// Some runs with alarms have no quota, because the checkers can then say more exactly which writes must be rejected.
fn quota(prng: Prng, draw: u64) -> Option<Span> {
    (has_alarms(prng) && permille(draw, 700)).then(|| Span::new(40_000, 400_000))
}

/// Returns whether a swarm run has alarms and quotas. Such runs have no lock workers, because no lock can be acquired
/// while the quota is exceeded.
pub(crate) fn has_alarms(prng: Prng) -> bool {
    permille(prng.choose(Choice::SwarmAlarms, []), 200)
}

/// A field of `NodeConfig` that a knob sets.
trait Setting {
    fn set(&mut self, number: u64);
    /// Returns `None` if the feature is disabled.
    fn get(&self) -> Option<u64>;
}

/// Implements [`Setting`] for integers. A value that does not fit saturates.
macro_rules! number {
    ($($Number:ty)+) => {
        $(impl Setting for $Number {
            fn set(&mut self, number: u64) {
                *self = number.try_into().unwrap_or(<$Number>::MAX);
            }

            fn get(&self) -> Option<u64> {
                (*self).try_into().ok()
            }
        })+
    };
}

number!(u32 u64 usize i64);

impl Setting for Duration {
    fn set(&mut self, number: u64) {
        *self = Duration::from_millis(number);
    }

    fn get(&self) -> Option<u64> {
        self.as_millis().try_into().ok()
    }
}

impl Setting for bool {
    fn set(&mut self, number: u64) {
        *self = number > 0;
    }

    fn get(&self) -> Option<u64> {
        Some(u64::from(*self))
    }
}

/// A limit, or `None` if the feature is disabled.
impl Setting for Option<u64> {
    fn set(&mut self, number: u64) {
        *self = Some(number);
    }

    fn get(&self) -> Option<u64> {
        *self
    }
}

/// An interval, or `None` for never.
impl Setting for Option<Duration> {
    fn set(&mut self, number: u64) {
        *self = Some(Duration::from_millis(number));
    }

    fn get(&self) -> Option<u64> {
        self.as_ref()?.get()
    }
}

impl Setting for AutoCompaction {
    fn set(&mut self, number: u64) {
        *self = AutoCompaction::Periodic(Duration::from_millis(number));
    }

    fn get(&self) -> Option<u64> {
        match self {
            AutoCompaction::Off => None,
            AutoCompaction::Periodic(every) | AutoCompaction::Revisions { every, .. } => every.get(),
        }
    }
}

/// The number of revisions that auto-compaction keeps. Its interval is the one that `auto_compaction_ms` has set.
struct Kept<'a>(&'a mut AutoCompaction);

impl Setting for Kept<'_> {
    fn set(&mut self, number: u64) {
        let every = self.0.get().map_or(REVISIONS_EVERY, Duration::from_millis);
        *self.0 = AutoCompaction::Revisions { kept: number.try_into().unwrap_or(i64::MAX), every };
    }

    fn get(&self) -> Option<u64> {
        match *self.0 {
            AutoCompaction::Revisions { kept, .. } => u64::try_from(kept).ok(),
            AutoCompaction::Off | AutoCompaction::Periodic(_) => None,
        }
    }
}
