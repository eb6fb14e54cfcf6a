//! The plan of a run: the cluster size, configurations, faults and operations that the seed decides before the run
//! starts.

mod archive;
mod operator_steps;
mod regimes;
mod rollout;
mod script;
mod short_runs;
mod swarm;

pub(crate) use rollout::USERS_SINCE;

use std::collections::BTreeMap;
use std::time::Duration;

use detcd_core::api::quota;
use detcd_core::types::{ClusterId, NodeId};
use detcd_core::{Member, NodeConfig};

use crate::disk::{CrashOdds, PAGE_BYTES, SECTOR_BYTES};
use crate::faults::{self, Episode, Schedule};
use crate::history::MS;
use crate::machine::{MachineId, PerMachine};
use crate::network::Topology;
use crate::options::RunOptions;
use crate::prng::{Choice, Domain, Prng, below, nth, permille};
use crate::scenario::{
    ClockSpec, Count, DiskSpec, FaultSpec, KnobSpec, MemberSpec, Only, Scenario, Span, WorkloadSpec,
};
use crate::workload::users::Users;
use crate::workload::{self, OpKind, PlannedOp, Workload, locks, standing};
use crate::zero::Zero;
#[doc(hidden)]
pub use archive::ArchivePlan;
pub use rollout::Rollout;
pub use script::{Script, Throttle};

/// Below this many operations a second, there may be nothing to commit, so the `progress` checker requires none.
pub(crate) const STEADY_OPS_PER_SECOND: u64 = 20;

/// The latency distribution and the crash behaviour of the disks in a run.
#[derive(Clone, Copy, Debug)]
pub struct DiskOdds {
    /// The maximum normal latency of a read or write.
    pub access_ns: u64,
    /// The maximum normal latency of an fsync.
    pub sync_ns: u64,
    /// Out of 1,000 disk operations, how many have tail latency.
    pub tail_permille: u64,
    /// The maximum additional latency of an operation that has tail latency.
    pub tail_ns: u64,
    /// What a crash does to unsynced writes.
    pub crash: CrashOdds,
    /// The maximum number of members whose disks may be corrupted.
    pub damaged_members_max: u64,
}

/// Everything that a seed decides before the run starts.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The configuration of each node: first the initial members, then those that may join later.
    pub nodes: PerMachine<NodeConfig>,
    /// The number of initial members.
    pub founders: usize,
    /// The parameters of membership changes, if the run has any.
    pub members: Option<MemberSpec>,
    /// The late start and the upgrades of the initial members.
    pub rollout: Rollout,
    /// The users and roles, if the run uses authentication.
    pub users: Option<Users>,
    /// The archivers and their store, if the run has them.
    #[doc(hidden)]
    pub archive: Option<ArchivePlan>,
    /// The rate of each node's clock, in parts per million. An exact clock has 1,000,000.
    pub clock_ppm: PerMachine<u64>,
    /// The links between members, and between clients and members.
    pub topology: Topology,
    /// The disks.
    pub disk: DiskOdds,
    /// The time until which corruption leaves a quorum of intact disks.
    #[doc(hidden)]
    pub intact_quorum_until: u64,
    /// The scheduled faults, sorted by start time.
    pub faults: Vec<Episode>,
    /// The templates from which the faults were drawn.
    pub templates: Vec<FaultSpec>,
    /// The value of `phases.exact_faults`.
    #[doc(hidden)]
    pub has_exact_faults: bool,
    /// The value of `phases.inert_faults`.
    #[doc(hidden)]
    pub has_inert_faults: bool,
    /// The names of the machines in each rack.
    pub racks: BTreeMap<String, Vec<String>>,
    /// The client operations, sorted by start time.
    pub ops: Vec<PlannedOp>,
    /// The steps.
    pub script: Script,
    /// The parameters of the clients.
    pub workload: Workload,
    /// The time by which all faults have ended and all operations are due.
    pub heal_at: u64,
    /// How long the connected majority may take to converge after `heal_at`.
    pub converge_within_ns: u64,
    /// Whether each member belongs to the connected majority, which must converge. The others stay partitioned.
    pub core: PerMachine<bool>,
    /// Whether the drills take place at the end of the run.
    pub has_drills: bool,
}

impl Plan {
    /// Returns the drawn faults and those of the steps.
    pub(crate) fn all_faults(&self) -> impl Iterator<Item = &Episode> {
        self.faults.iter().chain(&self.script.faults)
    }

    /// Returns whether only the workload happens to the members.
    pub(crate) fn is_undisturbed(&self) -> bool {
        let has_true_reports = self.topology.link_reports.false_per_minute == 0;
        self.faults.is_empty() && self.script.steps.is_empty() && self.members.is_none() && has_true_reports
    }

    /// Returns the members' configurations and those that steps give them.
    pub(crate) fn all_configs(&self) -> impl Iterator<Item = &NodeConfig> {
        self.nodes.iter().chain(&self.script.configs)
    }

    /// Returns whether a client may activate an alarm.
    pub fn raises_alarms(&self) -> bool {
        self.workload.mix.alarm > 0 || self.script.raises_alarms
    }

    /// Returns whether any member has a storage quota small enough to be reached in a run.
    pub fn has_quota(&self) -> bool {
        self.all_configs().any(|config| (0..quota::DEFAULT_BYTES).contains(&config.quota_bytes))
    }

    /// Returns whether a member may be low on memory. Before cluster version 5, it then raises NOSPACE.
    pub fn has_low_memory(&self) -> bool {
        use crate::scenario::FaultKind::{LowMemory, MemoryLimit};
        self.all_faults().any(|fault| matches!(fault.kind, LowMemory | MemoryLimit))
    }

    /// Returns whether members have encryption keys. They keep them if the shrinker removes all key changes.
    pub fn has_encryption(&self) -> bool {
        let mut kinds = self.templates.iter().map(|it| it.kind).chain(self.script.faults.iter().map(|it| it.kind));
        kinds.any(|kind| kind == crate::scenario::FaultKind::KeyChange)
    }

    /// Returns an upper bound on the number of keys that exist at the same time.
    pub(crate) fn keys_max(&self) -> u64 {
        let Workload { keys, txn_writes, locks, .. } = &self.workload;
        let of_locks = locks.locks * (1 + 10 * u64::from(locks.workers));
        // The successor of each hot key, and the ends of two prefixes.
        let of_permissions = if self.users.is_some() { keys + 4 } else { 0 };
        workload::OTHER_KEYS
            + keys
            + txn_writes.map_or(0, |span| span.max)
            + of_locks
            + of_permissions
            + self.script.keys
    }

    /// Returns the schedule that starts and ends the faults of this plan.
    #[doc(hidden)]
    pub fn fault_schedule(&self) -> Schedule {
        let mut schedule = Schedule::new(self.templates.clone(), self.faults.clone(), self.racks.clone(), self.heal_at);
        schedule.has_exact_faults = self.has_exact_faults;
        schedule
    }

    /// Returns the maximum number of members that `fault` can affect.
    pub fn targets_max(&self, fault: &Episode) -> u64 {
        let is_single = match self.script.owns(fault) {
            true => !self.script.group_faults.contains(&fault.id),
            false => self.templates[fault.template()].place.count == Count::One,
        };
        if is_single { 1 } else { self.nodes.count() as u64 }
    }

    /// Returns the zero of the scenario's clock.
    pub fn zero(&self) -> Zero {
        Zero(self.script.begins_at)
    }

    /// Returns the zero of the run that `seed` draws.
    pub fn zero_of(scenario: &Scenario, seed: u64) -> Zero {
        Plan::draw(scenario, seed, &RunOptions::default()).zero()
    }

    /// Returns the knobs that differ from their defaults, each with the range of the initial members' values.
    pub fn knobs(&self) -> BTreeMap<String, Span> {
        let fields = |config: &NodeConfig| KnobSpec::of(config.clone()).fields();
        let usual = fields(&NodeConfig::with_etcd_defaults(ClusterId(1), NodeId(1), Vec::new(), 0));
        let mut knobs = BTreeMap::new();
        for field in self.nodes.iter().take(self.founders).flat_map(fields) {
            let Some(value) = field.span else { continue };
            let span = knobs.entry(field.name.to_string()).or_insert(value);
            *span = Span::new(span.min.min(value.min), span.max.max(value.max));
        }
        knobs.retain(|name, span| !usual.iter().any(|field| field.name == name && field.span == Some(*span)));
        knobs
    }

    /// Draws the plan of a seed.
    pub fn draw(scenario: &Scenario, seed: u64, options: &RunOptions) -> Plan {
        let prng = Prng::new(scenario.only.as_ref().map_or(seed, |only| only.seed));
        let settled = scenario.settled(seed);
        let Scenario { nodes, network, disk, clock, knobs, workload: load, faults: specs, members, users, .. } =
            settled.clone();
        let network = network.unwrap_or_default();
        let disk = disk.unwrap_or_default();
        let clock = clock.unwrap_or_default();
        let knobs = knobs.unwrap_or_default();
        let load = &load.unwrap_or_default();
        let specs = specs.unwrap_or_default();
        let pick = |choice: Choice, span: Span| span.pick(prng.choose(choice, []));
        let nodes = nodes.min;
        let begin = pick(Choice::Warmup, scenario.phases.warmup_ms) * MS;
        let heal_at = begin + pick(Choice::FaultTime, settled.phases.faults_ms) * MS;
        let joins = members.as_ref().map_or(0, |spec| spec.joins.pick(prng.choose(Choice::Changes, [2])));
        let joins = joins.max(scenario.last_added_machine().saturating_sub(nodes));

        let mut configs = node_configs(prng, Prng::new(seed), nodes, &knobs, members.as_ref(), joins);
        configs.iter_mut().for_each(|config| scenario.fit_timing_to_level(config));
        let users = users.map(|spec| Users::draw(prng, &spec));
        let clock_ppm: PerMachine<u64> = (0..nodes + joins).map(|node| clock_rate(prng, &clock, node)).collect();
        let skew_ppm = clock_ppm.iter().map(|rate_ppm| rate_ppm.abs_diff(1_000_000)).max().unwrap_or(0);
        let mut workload = Workload::draw(prng, load, &configs[MachineId::at(0)], skew_ppm);
        let script = Script::draw(prng, &settled, begin, &configs[MachineId::at(0)], workload.ops_per_second);
        workload.quota_bytes = small_quota_bytes(configs.iter().chain(&script.configs));
        workload.ops_per_second = script.rate_max();
        let mut faults = faults::draw(prng, &specs, begin, heal_at);
        faults.retain(|fault| !options.removed_faults.contains(&fault.id));
        let mut ops = draw_load(prng, load, &workload, begin / 2, heal_at);
        if let Some(spec) = &members {
            ops.extend(workload::draw_changes(prng, spec, workload.clients, begin, heal_at));
        }
        if let Some(users) = &users {
            configs.iter_mut().for_each(|config| config.token_ttl = users.token_ttl);
            ops.extend(users.draw_ops(prng, workload.clients, begin / 2, heal_at));
        }
        ops.sort_by_key(|op| (op.at, op.id));
        ops.retain(|op| !options.removed_ops.contains(&op.id));
        let heal_at = scenario.only.as_ref().map_or(heal_at, |only| narrow(only, &mut ops, &mut faults, heal_at));
        ops.shrink_to_fit();
        let founders = usize::try_from(nodes).expect("few nodes");
        let rollout = members.as_ref().map(|spec| Rollout::draw(prng, spec, (founders, heal_at), &mut configs));
        let rollout = rollout.unwrap_or_default();
        let rollout = scenario.releases.as_ref().map_or(rollout, |it| rollout.with_releases(prng, it, users.is_some()));
        let racks = scenario.placed_racks(configs.count());
        let mut topology = Topology::draw(prng, (&network, &scenario.links), (&racks, &load.regions), configs.count());
        if load.cut_with_region == Some(true) {
            topology.cut_clients_with(&racks, &load.regions, founders);
        }
        Plan {
            clock_ppm,
            core: match rollout.late_start {
                Some((late, at)) if at == heal_at => PerMachine::new(configs.count(), |machine| machine != late),
                _ => connected_quorum(prng, nodes, joins, scenario.phases.minority_left_behind_permille),
            },
            founders,
            rollout,
            members,
            users,
            archive: settled.archive.map(|spec| ArchivePlan::draw(prng, &spec)),
            topology,
            disk: disk_odds(prng, &disk, if joins > 0 { nodes.max(3) } else { nodes }),
            intact_quorum_until: intact_quorum_until(prng, &disk, scenario.only.as_ref()),
            converge_within_ns: scenario.phases.converge_within_ms * MS,
            nodes: configs,
            faults,
            templates: specs,
            has_exact_faults: settled.phases.exact_faults == Some(true),
            has_inert_faults: settled.phases.inert_faults == Some(true),
            racks,
            ops,
            script,
            workload,
            heal_at,
            has_drills: scenario.drills,
        }
    }
}

/// Draws the operations of `[workload]`, in no particular order.
fn draw_load(prng: Prng, spec: &WorkloadSpec, workload: &Workload, from: u64, until: u64) -> Vec<PlannedOp> {
    let mut ops = workload::draw_ops(prng, workload, from, until);
    if let Some(limit) = spec.open_watches_max {
        workload::limit_watches(&mut ops, limit);
    }
    ops.extend(standing::draw(prng, spec, workload, from, until));
    if let Some(spec) = &spec.locks {
        ops.extend(locks::draw_sessions(prng, spec, &workload.locks, from, until));
    }
    ops
}

/// Returns the largest quota of any member, if all quotas are small enough to be reached in a run.
fn small_quota_bytes<'a>(configs: impl Iterator<Item = &'a NodeConfig>) -> Option<u64> {
    let small = |config: &NodeConfig| u64::try_from(config.quota_bytes).ok().filter(|bytes| *bytes <= 16 << 20);
    configs.map(small).try_fold(0, |largest, bytes| Some(bytes?.max(largest)))
}

/// Keeps the operations and faults that `only` selects, and moves them into its time window. Returns the new `heal_at`.
fn narrow(only: &Only, ops: &mut Vec<PlannedOp>, faults: &mut Vec<Episode>, heal_at: u64) -> u64 {
    let end = heal_at.min(only.until_ms * MS);
    let moved = |at: u64| if at == u64::MAX { at } else { at.min(end).saturating_sub(only.from_ms * MS) };
    ops.retain(|op| op.at < end && only.operations.contains(&op.id));
    for op in ops {
        op.at = moved(op.at);
        if let OpKind::Watch { until } | OpKind::LockSession { until } = &mut op.kind {
            *until = moved(*until);
        }
    }
    faults.retain(|fault| fault.start < end && only.faults.contains(&fault.id));
    for fault in faults {
        fault.start = moved(fault.start);
        fault.end = moved(fault.end);
    }
    moved(end)
}

fn intact_quorum_until(prng: Prng, spec: &DiskSpec, only: Option<&Only>) -> u64 {
    let until_ms = spec.intact_quorum_until_ms.map_or(0, |span| span.pick(prng.choose(Choice::Disks, [8])));
    until_ms.saturating_sub(only.map_or(0, |only| only.from_ms)) * MS
}

fn disk_odds(prng: Prng, spec: &DiskSpec, nodes: u64) -> DiskOdds {
    let pick = |number: u64, span: Span| span.pick(prng.choose(Choice::Disks, [number]));
    DiskOdds {
        access_ns: pick(0, spec.access_us).max(1) * 1_000,
        sync_ns: pick(1, spec.sync_us).max(1) * 1_000,
        tail_permille: pick(2, spec.tail_permille),
        tail_ns: pick(3, spec.tail_us) * 1_000,
        damaged_members_max: spec.damaged_members_max.map_or((nodes - 1) / 2, |span| pick(7, span)),
        crash: CrashOdds {
            keeps_permille: pick(4, spec.crash_keeps_permille),
            tears_permille: pick(5, spec.crash_tears_permille),
            grain_bytes: if permille(pick(6, Span::new(0, u64::MAX)), spec.pages_permille.into()) {
                PAGE_BYTES
            } else {
                SECTOR_BYTES
            },
        },
    }
}

fn clock_rate(prng: Prng, spec: &ClockSpec, node: u64) -> u64 {
    let draw = prng.choose(Choice::ClockRate, [node]);
    let skew_max = spec.skew_ppm.pick(nth(draw, 1));
    let skew = below(nth(draw, 0), skew_max + 1);
    let is_fast = permille(nth(draw, 2), 500);
    if is_fast { 1_000_000 + skew } else { 1_000_000 - skew }
}

/// Draws the members that stay connected after the faults: all of them, or at least a quorum.
fn connected_quorum(prng: Prng, nodes: u64, joins: u64, left_behind_permille: u32) -> PerMachine<bool> {
    let draw = prng.choose(Choice::LeftBehind, []);
    let machines = usize::try_from(nodes).expect("few nodes");
    let mut is_connected: PerMachine<bool> = (0..nodes + joins).map(|_| true).collect();
    if permille(draw, u64::from(left_behind_permille)) {
        let spare = nodes - (nodes / 2 + 1);
        for n in 0..spare {
            is_connected[MachineId::drawn(nth(draw, n), machines)] = false;
        }
    }
    is_connected
}

/// Draws the configurations. The nodes' own seeds come from `run_prng`, which differs from the plan's `prng` if the
/// scenario has an `[only]` section.
fn node_configs(
    prng: Prng,
    run_prng: Prng,
    nodes: u64,
    knobs: &KnobSpec,
    spec: Option<&MemberSpec>,
    joins: u64,
) -> PerMachine<NodeConfig> {
    let member =
        |n: u64| Member { id: NodeId(n), name: format!("m{n}"), peer_urls: vec![format!("http://m{n}.sim:2380")] };
    let members: Vec<Member> = (1..=nodes).map(member).collect();
    let cluster = ClusterId(0x00de_7cd0);
    let healthy_after = spec.map(|spec| spec.healthy_after_ms.pick(prng.choose(Choice::Changes, [3])));
    (1..=nodes + joins)
        .map(|n| {
            let seed = run_prng.draw(Domain::Node, &[n]);
            let mut config = NodeConfig::with_etcd_defaults(cluster, NodeId(n), members.clone(), seed);
            config.client_urls = vec![format!("http://m{n}.sim:2379")];
            knobs.apply(prng, n, &mut config);
            // As in the server, which has no flag for it.
            if let (None, Some(budget_bytes)) = (knobs.value_file_bytes, config.value_budget_bytes) {
                config.value_file_bytes = (budget_bytes / 16).clamp(1 << 20, config.value_file_bytes);
            }
            if let Some((spec, healthy_after_ms)) = spec.zip(healthy_after) {
                config.healthy_after = Duration::from_millis(healthy_after_ms);
                let draw = prng.choose(Choice::Changes, [4, n]);
                config.seeks_promotion = permille(draw, spec.seeking_permille.into());
            }
            // A member that joins gets its real member list when it is added.
            config.joins = n > nodes;
            config.may_found = n <= nodes;
            config
        })
        .collect()
}

#[cfg(test)]
mod tests;
