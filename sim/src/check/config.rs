//! What the checkers know about a run before it starts.

use std::time::Duration;

use detcd_core::config::AutoCompaction;
use detcd_core::time::nanos;

use super::dialect::Dialect;
use crate::history::Nanos;
use crate::machine::{MachineId, PerMachine};
use crate::members::Members;
use crate::plan::Plan;
use crate::scenario::FaultKind;

/// The documented limit on the duration of a request is this plus two election timeouts.
pub(super) const REQUEST_TIMEOUT_BASE: Duration = Duration::from_secs(5);

/// Once the cluster has converged, what must happen for a client must happen within this time.
const SETTLE_WITHIN_NS: u64 = 2_500_000_000;

/// The parameters of a run that the checkers need in advance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckConfig {
    /// The members of the cluster. In a simulation these are all potential members, and the checkers learn the actual
    /// configuration from the members' notes.
    pub members: Members,
    /// The maximum drift of a member's clock, fast or slow, in parts per million.
    pub clock_skew_ppm_max: u64,
    /// The maximum sum of all forward jumps of the members' clocks during the run.
    pub clock_steps: Nanos,
    /// Whether a member's storage quota can be reached, so that it may raise a NOSPACE alarm by itself.
    pub has_quota: bool,
    /// Whether a member's disk may be full.
    pub has_full_disks: bool,
    /// Whether a member may be low on memory, so that it raises and clears a NOMEMORY alarm by itself.
    pub has_low_memory: bool,
    /// Whether members may have encryption keys.
    pub has_encryption: bool,
    /// Whether the scenario asks for the [drills](super::drills).
    pub has_drills: bool,
    /// How long an unused simple token stays valid, or `None` if the run has no users.
    pub token_ttl: Option<Nanos>,
    /// The auto-compaction mode of each member, or `None` if it is unknown.
    pub auto_compactions: Option<PerMachine<AutoCompaction>>,
    /// The smallest `--max-txn-ops` of the members.
    pub txn_ops_max: usize,
    /// The deadline of the liveness checks: how long something that must happen may take, counted from the end of the
    /// faults or from the last event that restarts the wait.
    pub settle: Nanos,
    /// The longest time that a peer message or its duplicate can be in flight.
    pub message_life: Nanos,
    /// The source of the `Revision` events in the history.
    pub witness: RevisionSource,
    /// The release of the members, if it is known.
    #[doc(hidden)]
    pub dialect: Dialect,
    /// The parameters of the checkers that only apply to a simulation.
    #[doc(hidden)]
    pub simulation: SimulationConfig,
}

/// The parameters of the checkers that only apply to a simulation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SimulationConfig {
    /// How much the slowest clock lags, in parts per million, if that is known.
    pub(super) clock_lag_ppm_max: Option<u64>,
    /// An upper bound on the number of keys that exist at the same time.
    pub(super) keys_max: u64,
    /// The largest quota of any member, if the workload sets one.
    pub(super) quota_bytes: Option<u64>,
    /// The smallest quota of any member, if a member may raise NOSPACE.
    pub(super) quota_bytes_min: Option<i64>,
    /// See [`CheckConfig::is_simulated`].
    pub(super) is_core_level: bool,
    /// Whether the run has no faults, steps or membership changes, and no knob makes few requests queue.
    pub(super) is_unhindered: bool,
    /// The longest time that a write and its fsync take on a disk without faults.
    pub(super) durable_within: Nanos,
    /// The longest usual latency of a peer message on a link without faults, and the longest tail latency.
    pub(super) delivered_within: Nanos,
    pub(super) tail_latency: Nanos,
    /// The election timeout.
    pub(super) election_timeout: Nanos,
    /// How long a client waits for a response.
    pub(super) client_timeout: Nanos,
    /// The rate of client operations.
    pub(super) ops_per_second: u64,
    /// The weight of puts in the workload's mix.
    pub(super) put_weight: u64,
    /// Whether clients delete keys.
    pub(super) has_deletions: bool,
    /// Whether some members may run the previous release, whose reads are not executed by the kernel.
    pub(super) has_previous_release: bool,
    /// When all faults have ended.
    pub(super) heal_at: Nanos,
    /// How long the cluster may take to converge after that.
    pub(super) converge_within: Nanos,
    /// The initial member that starts late, if there is one.
    pub(super) late_starter: Option<MachineId>,
    /// Whether upgraded members hold the cluster version.
    pub(super) holds_version: bool,
    /// The settings of the archivers, if the members have them.
    pub(super) archive: Option<crate::plan::ArchivePlan>,
}

impl SimulationConfig {
    /// Returns the documented limit on the duration of a request.
    pub(super) fn request_timeout(&self) -> Nanos {
        nanos(REQUEST_TIMEOUT_BASE) + 2 * self.election_timeout
    }
}

impl CheckConfig {
    /// Returns the configuration for a simulated cluster of `machines` members, with etcd's limits, exact clocks and a
    /// liveness deadline of 30 s.
    pub fn new(machines: usize) -> CheckConfig {
        CheckConfig {
            members: Members::simulated(machines),
            clock_skew_ppm_max: 0,
            clock_steps: 0,
            has_quota: false,
            has_full_disks: false,
            has_low_memory: false,
            has_encryption: false,
            has_drills: false,
            token_ttl: None,
            auto_compactions: Some(PerMachine::new(machines, |_| AutoCompaction::Off)),
            txn_ops_max: 128,
            settle: 30_000_000_000,
            message_life: 0,
            witness: RevisionSource::Live,
            dialect: Dialect::default(),
            simulation: SimulationConfig::default(),
        }
    }

    /// Returns whether the run is simulated at the core level, where the checkers see every step of every member.
    pub(super) fn is_simulated(&self) -> bool {
        self.simulation.is_core_level
    }
}

/// The kind of reference watcher: the trusted source that reports each revision in a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RevisionSource {
    /// The first replica to apply a revision reports it immediately, so no client can see the revision earlier.
    Live,
    /// A watcher on a real cluster reports the revisions, possibly after a client has already seen them.
    Recorded,
}

/// The former name of [`RevisionSource`]. History files still call it `witness`.
pub type Witness = RevisionSource;

/// Returns the configuration of the checkers for a simulation of `plan`.
pub fn check_config(plan: &Plan) -> CheckConfig {
    let drift = plan.clock_ppm.iter().map(|rate_ppm| rate_ppm.abs_diff(1_000_000)).max().unwrap_or(0);
    let lag = plan.clock_ppm.iter().map(|rate_ppm| 1_000_000u64.saturating_sub(*rate_ppm)).max().unwrap_or(0);
    let skews = plan.all_faults().filter(|fault| fault.kind == FaultKind::ClockSkew);
    let skew = skews.map(|fault| fault.strength * 1_000).max().unwrap_or(0);
    let delays = plan.all_faults().filter(|fault| fault.kind == FaultKind::Delay);
    let delay_ns = delays.map(|fault| fault.strength * 1_000_000).sum();
    let steps = plan.all_faults().filter(|fault| fault.kind == FaultKind::ClockStep);
    let election_timeouts = plan.script.configs.iter().map(|config| config.election_timeout);
    let quotas = plan.all_configs().map(|config| config.quota_bytes).filter(|bytes| *bytes >= 0);
    let is_full = plan.all_faults().any(|fault| fault.kind == FaultKind::NoSpace);
    CheckConfig {
        has_quota: plan.has_quota() || plan.has_low_memory(),
        has_encryption: plan.has_encryption(),
        has_drills: plan.has_drills,
        has_low_memory: plan.has_low_memory(),
        has_full_disks: is_full,
        token_ttl: plan.users.as_ref().map(|users| nanos(users.token_ttl)),
        auto_compactions: Some(plan.nodes.iter().map(|config| config.auto_compaction).collect()),
        message_life: plan.topology.message_life_ns(delay_ns),
        clock_skew_ppm_max: drift.max(skew),
        clock_steps: steps.map(|fault| fault.strength * 1_000_000 * plan.targets_max(fault)).sum(),
        txn_ops_max: plan.nodes.iter().map(|config| config.txn_ops_max).min().unwrap_or(0),
        settle: SETTLE_WITHIN_NS,
        simulation: SimulationConfig {
            clock_lag_ppm_max: Some(lag.max(skew)),
            keys_max: plan.keys_max(),
            quota_bytes: plan.workload.quota_bytes,
            quota_bytes_min: quotas.min().filter(|_| plan.has_quota() || plan.has_low_memory()),
            is_core_level: true,
            is_unhindered: plan.is_undisturbed() && plan.nodes.iter().all(super::latency::has_wide_windows),
            durable_within: plan.disk.access_ns + plan.disk.sync_ns + plan.disk.tail_ns,
            delivered_within: plan.topology.max_between(|odds| odds.delay_min_ns + odds.delay_spread_ns),
            tail_latency: plan.topology.max_between(|odds| odds.tail_ns),
            election_timeout: nanos(election_timeouts.fold(plan.nodes[MachineId::at(0)].election_timeout, Ord::max)),
            client_timeout: plan.workload.timeout_ns,
            ops_per_second: plan.script.rates.iter().copied().fold(plan.workload.ops_per_second, u64::min),
            put_weight: plan.workload.mix.put.into(),
            has_deletions: plan.workload.mix.delete > 0,
            has_previous_release: plan.rollout.releases.is_some(),
            heal_at: plan.heal_at,
            converge_within: plan.converge_within_ns,
            late_starter: plan.rollout.late_start.map(|(machine, _)| machine),
            holds_version: plan.rollout.holds_version,
            archive: plan.archive,
        },
        ..CheckConfig::new(plan.nodes.count())
    }
}
