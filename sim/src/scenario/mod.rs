//! A scenario: what kind of world a seed is drawn for. Strict TOML; see [`Scenario::parse`].

mod bounds;
mod error;
mod fault;
mod knobs;
mod only;
mod place;
mod section;
mod span;

pub use error::ScenarioError;
pub use fault::{FaultKind, FaultSpec};
#[cfg(test)]
pub(crate) use knobs::CHUNK_BYTES_MIN;
pub use knobs::KnobSpec;
pub(crate) use knobs::has_alarms;
pub use only::Only;
pub use place::{After, Count, Cue, Group, Place};
pub use section::Field;
pub use span::Span;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use bounds::{DAY_MS, HOUR_MS, MINUTE_US};
use section::section;

/// How many members a simulated cluster may have.
pub const NODES_MAX: u64 = 7;

/// How many members may join in a run.
const JOINS_MAX: u64 = 12;

/// A scenario as its file gives it.
///
/// A section that the file leaves out has its calm default, or, with `swarm = true`, is drawn anew for every seed.
/// Every number may be given as one value or as `{ min = A, max = B }`, from which each seed draws (both included).
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Scenario {
    /// Its name: lower case, words joined by hyphens.
    pub name: String,
    /// Which promise it puts to the test, in a sentence.
    pub why: String,
    /// How many members the cluster has, 1 to 7.
    pub nodes: Span,
    /// Whether every section that is left out is drawn from the seed.
    #[serde(default)]
    pub swarm: bool,
    /// How long the parts of a run take.
    #[serde(default)]
    pub phases: Phases,
    /// Members that come and go.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub members: Option<MemberSpec>,
    /// Users and roles.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub users: Option<UserSpec>,
    /// The network between members, and between clients and members.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub network: Option<NetworkSpec>,
    /// The disks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk: Option<DiskSpec>,
    /// The clocks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub clock: Option<ClockSpec>,
    /// The configuration of the nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub knobs: Option<KnobSpec>,
    /// What clients do.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub workload: Option<WorkloadSpec>,
    /// Machines that belong together, by a name for faults.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub racks: BTreeMap<String, Vec<String>>,
    /// What goes wrong.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub faults: Option<Vec<FaultSpec>>,
    /// What a run must have reached to count.
    #[serde(default)]
    pub expect: Expect,
    /// Only a part of what one seed plans.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub only: Option<Only>,
}

section! {
    /// How long the parts of a run take, in virtual time.
    pub struct Phases {
        /// Before the first fault.
        warmup_ms: Span = Span::fixed(2_000), 0..=HOUR_MS;
        /// With faults and load.
        faults_ms: Span = Span::fixed(30_000), 1..=DAY_MS;
        /// How long the healed core may take to converge.
        converge_within_ms: u64 = 60_000, 1..=HOUR_MS;
        /// Out of 1,000 runs, in how many some members beyond a quorum stay cut off or down for good.
        minority_left_behind_permille: u32 = 0, 0..=1_000;
    }
}

section! {
    /// Members that come and go, while clients work and things go wrong. Each that joins has a machine of its own.
    pub struct MemberSpec {
        /// How many changes clients ask for in a minute, on average.
        changes_per_minute: Span = Span::fixed(20), 0..=600;
        /// How many members may join in a run.
        joins: Span = Span::fixed(6), 0..=JOINS_MAX;
        /// How many members the cluster is to have, drawn anew for each change.
        size: Span = Span::new(1, 7), 1..=NODES_MAX;
        /// Out of 1,000 members that join, how many begin as learners.
        learners_permille: u32 = 500, 0..=1_000;
        /// Out of 1,000 of these, how many ask for their promotion themselves.
        seeking_permille: u32 = 300, 0..=1_000;
        /// How long members have to be connected to count when a change is judged.
        healthy_after_ms: Span = Span::new(0, 5_000), 0..=HOUR_MS;
    }
}

section! {
    /// Users and roles, which are set up and switched on first, and edited while clients work.
    pub struct UserSpec {
        /// How many users there are beside root.
        users: Span = Span::new(1, 3), 1..=20;
        /// How many roles there are beside root.
        roles: Span = Span::new(1, 3), 1..=20;
        /// How many edits of users and roles clients ask for in a minute, on average.
        edits_per_minute: Span = Span::new(60, 400), 0..=6_000;
        /// How many logins.
        logins_per_minute: Span = Span::new(30, 200), 0..=6_000;
        /// Out of 1,000 operations, how many are not root's: they come with a token or a certificate that may be good,
        /// stale or forged, or with nothing.
        guests_permille: Span = Span::new(200, 700), 0..=1_000;
        /// How long a simple token counts without being used.
        token_ttl_ms: Span = Span::new(1_000, 12_000), 1..=DAY_MS;
    }
}

section! {
    /// The links between members and between clients and members.
    pub struct NetworkSpec {
        /// The shortest delay of a message.
        delay_min_us: Span = Span::fixed(200), 0..=MINUTE_US;
        /// How much longer most messages take, at most.
        delay_spread_us: Span = Span::fixed(800), 0..=MINUTE_US;
        /// Out of 1,000 messages, how many are much slower.
        tail_permille: Span = Span::fixed(5), 0..=1_000;
        /// How much slower those are, at most.
        tail_us: Span = Span::fixed(10_000), 0..=MINUTE_US;
        /// Out of 1,000 messages between members, how many are lost.
        loss_permille: Span = Span::fixed(0), 0..=1_000;
        /// Out of 1,000 messages between members, how many arrive twice.
        duplicate_permille: Span = Span::fixed(0), 0..=1_000;
    }
}

section! {
    /// The disks of the members.
    pub struct DiskSpec {
        /// How long a write or a read takes, at most.
        access_us: Span = Span::fixed(100), 0..=MINUTE_US;
        /// How long a sync takes, at most.
        sync_us: Span = Span::fixed(1_000), 0..=MINUTE_US;
        /// Out of 1,000 operations, how many are much slower.
        tail_permille: Span = Span::fixed(5), 0..=1_000;
        /// How much slower those are, at most.
        tail_us: Span = Span::fixed(20_000), 0..=MINUTE_US;
        /// When a member crashes: out of 1,000 writes that were not synced, how many are there nevertheless.
        crash_keeps_permille: Span = Span::fixed(400), 0..=1_000;
        /// When a member crashes: out of 1,000 writes that were not synced, how many are there in part.
        crash_tears_permille: Span = Span::fixed(300), 0..=1_000;
        /// Out of 1,000 runs, in how many a crash keeps or loses whole pages of 4 KiB, and not sectors of 512 bytes.
        pages_permille: u32 = 250, 0..=1_000;
        /// How many members' disks may be damaged in a run, by `rot`, `rot-tail` and `misdirected-write`. Left out, as
        /// many as can be missing from a quorum; a swarm that draws its disks has any number in some runs.
        damaged_members_max: Option<Span> = None, 0..=NODES_MAX;
    }
}

section! {
    /// The clocks of the members.
    pub struct ClockSpec {
        /// How far a clock's rate may be from the true rate, in parts per million, fast or slow.
        skew_ppm: Span = Span::fixed(100), 0..=500_000;
    }
}

section! {
    /// What clients do.
    pub struct WorkloadSpec {
        /// How many clients there are.
        clients: Span = Span::fixed(10), 1..=1_000;
        /// How many operations all of them together start in a second, on average.
        ops_per_second: Span = Span::fixed(60), 0..=1_000_000;
        /// How many hot keys there are.
        keys: Span = Span::fixed(6), 1..=1_000;
        /// How long a value is, at least; a few bytes name its operation.
        value_bytes: Span = Span::fixed(16), 0..=1 << 20;
        /// Out of 1,000 values, how many are some sectors longer than that, so that a crash can tear their records.
        long_values_permille: u32 = 40, 0..=1_000;
        /// How long a client waits for an answer.
        timeout_ms: Span = Span::fixed(3_000), 1..=HOUR_MS;
        /// How long each lease of the mix lives. Left out, 1 to 10, and mostly the shorter half.
        lease_ttl_s: Option<Span> = None, 1..=86_400;
        /// How many keys each `multi_txn` writes, with reads between them. Left out, two or three.
        txn_writes: Option<Span> = None, 1..=1_000;
        /// How long the reader of each watch stream takes for a batch, which it gets one at a time. Left out, half of
        /// them are quick, and the others take up to 100 or 3000.
        watch_read_ms: Option<Span> = None, 0..=HOUR_MS;
        /// How often each kind of operation occurs, relative to the others.
        mix: Mix = Mix::default();
        /// Workers that take locks, beside the clients; left out, there are none.
        locks: Option<LockSpec> = None;
    }
}

section! {
    /// Workers that take locks, as etcd's own client library does or by the lock service: each has one session after
    /// the other, a lease that is kept alive, and in it one lock after the other.
    pub struct LockSpec {
        /// How many workers there are.
        workers: Span = Span::fixed(4), 0..=100;
        /// How many locks they take turns at.
        locks: Span = Span::fixed(2), 1..=100;
        /// How long a session lasts.
        session_ms: Span = Span::new(1_000, 8_000), 1..=HOUR_MS;
        /// How long an owner keeps a lock, at most.
        hold_ms: Span = Span::fixed(800), 1..=HOUR_MS;
        /// How often, out of 1,000, a worker's process pauses while it waits for a lock, and again after it got one.
        /// It pauses for about as long as its lease lives.
        pause_permille: u32 = 150, 0..=1_000;
        /// Out of 1,000 locks, how many are asked of a member's lock service, and given back there.
        service_permille: u32 = 0, 0..=1_000;
    }
}

section! {
    /// How often each kind of operation occurs, relative to the others.
    pub struct Mix {
        /// Write one key.
        put: u32 = 24;
        /// Read one key, linearizably.
        get: u32 = 20;
        /// Read several keys, linearizably.
        range: u32 = 8;
        /// Read at an older revision.
        history: u32 = 6;
        /// Read whatever the member has.
        serializable: u32 = 6;
        /// Delete one key.
        delete: u32 = 8;
        /// Delete several keys.
        delete_range: u32 = 2;
        /// Compare a key's revision and swap its value.
        compare_and_swap: u32 = 10;
        /// Write and read several keys at once.
        multi_txn: u32 = 6;
        /// Read several keys at once, if conditions hold.
        read_txn: u32 = 3;
        /// A transaction in a transaction.
        nested_txn: u32 = 2;
        /// Compact the history.
        compact: u32 = 1;
        /// Ask for a hash of the keys.
        hash: u32 = 1;
        /// Put an alarm on and off again, or list the alarms.
        alarm: u32 = 0;
        /// Grant a lease, attach keys, keep it alive for a while, ask about it, then revoke it or let it end; now and
        /// then list leases or members.
        lease: u32 = 3;
        /// Open a watch for a while, resuming elsewhere when it breaks.
        watch: u32 = 3;
        /// Each kind that is left out, in the place of its default.
        others: Option<u32> = None;
    }
}

section! {
    /// What a run must have reached to count.
    pub struct Expect {
        /// Acknowledged operations, at least.
        ops: u64 = 0;
        /// Faults, at least.
        faults: u64 = 0;
        /// Kinds of faults, at least.
        fault_kinds: u64 = 0;
        /// Changes of leader, at least.
        leader_changes: u64 = 0;
        /// Virtual time, at least.
        sim_ms: u64 = 0;
        /// Marks, each at least once.
        marks: Vec<String> = Vec::new();
    }
}

impl Scenario {
    /// Reads a scenario from the text of the file `file_name`.
    ///
    /// # Errors
    /// The first thing that is wrong, with its line and what is allowed there.
    pub fn parse(file_name: &str, text: &str) -> Result<Scenario, ScenarioError> {
        let mut scenario: Scenario =
            toml::from_str(text).map_err(|error| ScenarioError::of_toml(file_name, text, &error))?;
        scenario.check().map_err(|(field, what)| ScenarioError::of_field(file_name, text, field, what))?;
        if let Some(WorkloadSpec { mix, .. }) = &mut scenario.workload
            && let Some((others, named)) = mix.others.take().zip(mix_in(text))
        {
            let weight = |name: &str| (name.to_string(), named.get(name).cloned().unwrap_or(others.into()));
            let all: toml::Table = mix.fields().iter().map(|field| weight(field.name)).collect();
            *mix = Mix { others: None, ..all.try_into().expect("these numbers were read before") };
        }
        Ok(scenario)
    }
}

impl Mix {
    /// What the mix in a scenario's text has without saying so, such as `get = 20`.
    pub fn added_to(text: &str) -> Vec<String> {
        let Some(named) = mix_in(text).filter(|named| !named.contains_key("others")) else { return Vec::new() };
        let unnamed = Mix::default().fields().into_iter().filter(|field| !named.contains_key(field.name));
        unnamed
            .filter_map(|field| Some(format!("{} = {}", field.name, field.span.filter(|it| it.min > 0)?.min)))
            .collect()
    }
}

fn mix_in(text: &str) -> Option<toml::Table> {
    text.parse::<toml::Table>().ok()?.get("workload")?.get("mix")?.as_table().cloned()
}

#[cfg(test)]
mod tests;
