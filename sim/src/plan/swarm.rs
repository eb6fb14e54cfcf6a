//! Swarm testing: draws the sections that a scenario omits, separately for each seed.
//!
//! The draws favour three or four members and a light, bursty load, because those reach the most rare branches per CPU
//! second. Five members cost more than twice as much.

use super::regimes::{Regime, concentrate_on_value_files};
use super::short_runs::ShortRun;
use crate::faults::swarm::{self as swarm_faults, one_of};
use crate::prng::{Choice, Prng, below, nth, permille};
use crate::scenario::{
    ClockSpec, DiskSpec, FaultKind, FaultSpec, KnobSpec, LockSpec, MemberSpec, NODES_MAX, NetworkSpec, Scenario, Span,
    UserSpec, WorkloadSpec, has_alarms,
};

/// The default of `workload.open_watches_max`.
const OPEN_WATCHES_MAX: u64 = 16;
/// The default of `knobs.wal_segment_bytes` beside a `no-space` fault. A segment of the usual size outlasts any run.
const FULL_DISK_SEGMENT_BYTES: u64 = 1_024;

impl Scenario {
    /// Returns a scenario that gives the same run for `seed`, but has a fixed cluster size and all sections that the
    /// swarm would draw filled in.
    pub fn settled(&self, seed: u64) -> Scenario {
        let prng = Prng::new(self.only.as_ref().map_or(seed, |only| only.seed));
        let draw = prng.choose(Choice::Members, []);
        let is_core_swarm = self.swarm && self.server.is_none();
        let short_run = ShortRun::draw(prng, self);
        let sizes = short_run.map_or(self.nodes, |short_run| short_run.nodes(self.nodes));
        let nodes = if is_core_swarm { swarm_nodes(sizes, draw) } else { self.nodes.pick(draw) };
        let mut settled = Scenario { nodes: Span::fixed(nodes), swarm: false, ..self.clone() };
        settled.phases.short_runs_permille = 0;
        if self.swarm && self.server.is_some() {
            settled.draw_server_sections(prng, nodes);
        } else if self.swarm {
            let focus = Focus::draw(prng, nodes);
            settled.network.get_or_insert_with(|| focus.network(swarm_network(prng)));
            // A run ends soon after it has lost its quorum, so in most that happens only when the other faults are
            // done.
            let late_ms = (self.phases.warmup_ms.min + self.phases.faults_ms.min).saturating_sub(3_000);
            let keeps_quorum = permille(prng.choose(Choice::SwarmDisks, [1]), 850);
            let intact_quorum_until_ms = keeps_quorum.then_some(Span::fixed(late_ms));
            settled.disk.get_or_insert_with(|| DiskSpec { intact_quorum_until_ms, ..swarm_disk(prng) });
            settled.clock.get_or_insert_with(|| swarm_clock(prng));
            let workload = settled.workload.get_or_insert_with(|| focus.workload(swarm_workload(prng), nodes));
            settled.knobs.get_or_insert_with(|| focus.knobs(swarm_knobs(prng, workload)));
            settled.faults.get_or_insert_with(|| {
                let draw = prng.choose(Choice::SwarmAlarms, [1]);
                // The `progress` checker judges full disks and partitions only while there is no other fault.
                let is_low = has_alarms(prng)
                    && !matches!(focus, Focus::FullDisks | Focus::LongPartition)
                    && permille(draw, 600);
                let mut faults = focus.faults(prng, nodes);
                if keeps_quorum && (nodes < 3 || matches!(focus, Focus::Reconfiguration | Focus::QuorumFlips)) {
                    swarm_faults::corrupt_last(&mut faults, self.phases.faults_ms.min, nth(draw, 4));
                }
                faults.extend(is_low.then(|| swarm_faults::low_memory(nth(draw, 0))));
                faults.extend(focus.memory_limit(nth(draw, 5)));
                let is_encrypted = self.releases.is_none() && permille(nth(draw, 1), 330);
                faults.extend(is_encrypted.then(|| swarm_faults::key_changes(nth(draw, 2))));
                faults
            });
            settled.members = settled.members.or_else(|| focus.members(prng));
            settled.users = settled.users.or_else(|| swarm_users(prng));
            if self.releases.is_some() {
                settled.fit_releases(prng, self);
            } else {
                settled.archive = settled.archive.or_else(|| super::archive::of_swarm(prng));
            }
            if let Some(short_run) = short_run {
                settled.shorten(short_run, Regime::draw(prng, focus), focus, self);
            }
            if self.faults.is_none() && !matches!(focus, Focus::FullDisks | Focus::LongPartition) {
                settled.add_value_faults(prng.choose(Choice::SwarmDisks, [2]), self);
            }
        }
        if let Some(operator) = settled.server.as_mut().and_then(|server| server.operator.as_mut())
            && !operator.layouts.is_empty()
        {
            let layouts = std::mem::take(&mut operator.layouts);
            settled.steps = super::operator_steps::draw(nth(draw, 1), &layouts, nodes as usize);
        }
        settled.translate_sequence(|_| None);
        if !settled.steps.is_empty() {
            settled.workload.get_or_insert_with(WorkloadSpec::beside_steps);
        }
        if self.only.is_none() {
            settled.state_defaults(self);
        }
        settled
    }

    /// Adds faults in value files to most runs that have such files, and lets some of those concentrate on them.
    fn add_value_faults(&mut self, draw: u64, written: &Scenario) {
        let has_budget = self.knobs.as_ref().is_some_and(|knobs| knobs.value_budget_bytes.is_some());
        if !has_budget || self.releases.is_some() || !permille(draw, 700) {
            return;
        }
        let is_drawn = written.knobs.is_none() && written.workload.is_none();
        let concentrates = is_drawn && self.members.is_none() && permille(nth(draw, 1), 600);
        if concentrates {
            concentrate_on_value_files(self);
        }
        let faults = self.faults.get_or_insert_default();
        let keeps_copies = self.members.is_none() && faults.iter().all(|fault| fault.kind.damage().is_none());
        let rot_per_minute = if concentrates { Span::new(300, 900) } else { Span::new(10, 120) };
        faults.extend(swarm_faults::of_value_files(nth(draw, 0), keeps_copies.then_some(rot_per_minute)));
    }

    /// Turns the run that the swarm has drawn for `written` into a short one.
    fn shorten(&mut self, short_run: ShortRun, regime: Regime, focus: Focus, written: &Scenario) {
        let keeps_length = focus.waits_for_timeouts() || regime.keeps_length() || written.releases.is_some();
        let short_run = if keeps_length { short_run.at_full_length() } else { short_run };
        short_run.apply(self);
        regime.apply(self, written);
        if let (Focus::LongPartition | Focus::FullDisks, Some(load)) = (focus, &mut self.workload) {
            load.ops_per_second = Span::fixed(super::STEADY_OPS_PER_SECOND);
        }
    }

    /// Writes out the defaults of `written` that `[only]` would change. With that section they are those of 0.4.0, so
    /// that its shrunk scenarios keep their plans.
    fn state_defaults(&mut self, written: &Scenario) {
        if written.faults.is_some() || !written.steps.is_empty() {
            self.phases.exact_faults.get_or_insert(true);
        }
        if written.written_kinds().contains(&FaultKind::NoSpace) {
            let knobs = self.knobs.get_or_insert_default();
            knobs.wal_segment_bytes.get_or_insert(Span::fixed(FULL_DISK_SEGMENT_BYTES));
        }
        let has_own_load = self.server.as_ref().is_some_and(|it| it.operator.is_some() || it.overload.is_some());
        if has_own_load || self.workload.as_ref().is_some_and(|load| load.mix.watch == 0) {
            return;
        }
        let load = self.workload.get_or_insert_default();
        let mut limit = OPEN_WATCHES_MAX;
        if written.swarm && written.workload.is_none() {
            // All watches of half a minute. A run of that length has fewer than half of them open at once.
            let weights: u64 = load.mix.fields().iter().filter_map(|field| field.span).map(|span| span.max).sum();
            limit += 30 * load.ops_per_second.max * u64::from(load.mix.watch) / weights;
        }
        load.open_watches_max.get_or_insert(limit);
    }

    /// Adapts the sections that the swarm has drawn for `written` to its `[releases]`: members restart often,
    /// operators make requests, and no member emulates an older release.
    fn fit_releases(&mut self, prng: Prng, written: &Scenario) {
        if let (None, Some(faults)) = (&written.faults, &mut self.faults) {
            faults.push(swarm_faults::rolling_restarts(prng.choose(Choice::Releases, [1])));
        }
        if let (None, Some(workload)) = (&written.workload, &mut self.workload) {
            workload.mix.admin = workload.mix.admin.max(2);
        }
        if let (None, Some(members)) = (&written.members, &mut self.members) {
            let MemberSpec { old_members, old_version, upgrade_after_ms, hold_permille, .. } = MemberSpec::default();
            *members = MemberSpec { old_members, old_version, upgrade_after_ms, hold_permille, ..members.clone() };
        }
    }

    /// Draws the omitted sections of a server-level run. TCP turns loss into delay for everything behind it, so the
    /// network is milder and the timeouts are longer than at the core level.
    fn draw_server_sections(&mut self, prng: Prng, nodes: u64) {
        self.network.get_or_insert_with(|| NetworkSpec {
            delay_spread_us: Span::new(50, 4_000),
            tail_us: Span::new(1_000, 50_000),
            loss_permille: Span::new(0, 10),
            duplicate_permille: Span::fixed(0),
            reset_permille: None,
            lost_reports_permille: None,
            false_reports_per_minute: None,
            ..swarm_network(prng)
        });
        self.disk.get_or_insert_with(|| DiskSpec { damaged_members_max: None, ..swarm_disk(prng) });
        self.clock.get_or_insert_with(|| swarm_clock(prng));
        let workload = self.workload.get_or_insert_with(|| {
            let mut drawn = swarm_workload(prng);
            (drawn.short_deadlines_permille, drawn.startup_probes_permille, drawn.mix.admin) = (0, 0, 5);
            (drawn.ops_per_second, drawn.burst) = (Span::new(50, 90), Span::fixed(1));
            drawn.locks = drawn.locks.map(|locks| LockSpec { pause_permille: 0, service_permille: 0, ..locks });
            drawn
        });
        self.knobs.get_or_insert_with(|| {
            let drawn = swarm_knobs(prng, workload);
            KnobSpec {
                heartbeat_interval_ms: Some(Span::new(50, 100)),
                election_timeout_ms: Some(Span::new(500, 1_000)),
                wal_segment_bytes: drawn.wal_segment_bytes.or(Some(Span::fixed(1 << 20))),
                // These would rule out the drills.
                request_bytes_max: None,
                strict_reconfig_check: None,
                ..drawn
            }
        });
        self.faults.get_or_insert_with(|| swarm_faults::of_server_level(prng.choose(Choice::SwarmFaults, []), nodes));
        self.members = self.members.take().or_else(|| {
            swarm_members(prng).map(|drawn| MemberSpec { joins: Span::new(1, 4), size: Span::new(1, 5), ..drawn })
        });
        let users = UserSpec { edits_per_minute: Span::new(5, 40), ..UserSpec::default() };
        self.users = self.users.take().or(permille(prng.choose(Choice::SwarmUsers, []), 300).then_some(users));
    }
}

/// What a swarm run concentrates on. Some features meet too rarely if every section is drawn independently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Focus {
    /// All sections are independent.
    Nothing,
    /// A small cluster, in which every voter counts, changes its members often under a light load. Faults aim at the
    /// changes.
    Reconfiguration,
    /// The same with two or three voters, and with faults that replace one quorum by another.
    QuorumFlips,
    /// A single member grows into a cluster, whose quorums need not include it. Faults are of any kind.
    Growth,
    /// Two members replace each other through learners, so that voters are removed while a learner is present.
    Replacement,
    /// Followers lose their data directories, and come back with new ones.
    NewDirectories,
    /// A partition outlasts the timeout of the `progress` checker.
    LongPartition,
    /// Several disks stay full for long enough that the WAL runs out of space.
    FullDisks,
    /// Members keep hardly any log in memory, so that snapshots are frequent. Faults aim at them.
    Snapshots,
    /// The initial members run an older release, and are upgraded by a rolling restart.
    Upgrade,
    /// One initial member starts late, and may run an older release.
    LateStart,
    /// One initial member is absent until the faults have ended.
    AbsentMember,
}

impl Focus {
    fn draw(prng: Prng, nodes: u64) -> Focus {
        match below(prng.choose(Choice::SwarmFocus, []), 14) {
            10 if nodes >= 3 => Focus::NewDirectories,
            12 if nodes >= 3 => Focus::LongPartition,
            13 if nodes >= 3 => Focus::LateStart,
            2 | 11 if nodes >= 3 => Focus::Snapshots,
            10..=13 => Focus::Reconfiguration,
            0..=1 if nodes <= 4 => Focus::Reconfiguration,
            3..=6 | 9 if nodes == 1 => Focus::Growth,
            7 | 8 if nodes == 2 => Focus::Replacement,
            3..=4 if nodes <= 4 => Focus::QuorumFlips,
            8 if nodes >= 3 => Focus::Snapshots,
            9 if nodes >= 2 => Focus::FullDisks,
            _ if swarm_members(prng).is_some() || swarm_users(prng).is_some() => Focus::Nothing,
            _ => match below(prng.choose(Choice::SwarmFocus, [2]), 8) {
                0..=2 => Focus::Upgrade,
                3..=4 if nodes >= 4 => Focus::AbsentMember,
                _ => Focus::Nothing,
            },
        }
    }

    /// Returns whether the faults must outlast timeouts of the members or the checkers.
    fn waits_for_timeouts(self) -> bool {
        matches!(self, Focus::LongPartition | Focus::FullDisks | Focus::Snapshots | Focus::NewDirectories)
    }

    fn network(self, drawn: NetworkSpec) -> NetworkSpec {
        match self {
            // Any lost message excuses a missing answer.
            Focus::NewDirectories => NetworkSpec { loss_permille: Span::fixed(0), ..drawn },
            _ => drawn,
        }
    }

    fn knobs(self, drawn: KnobSpec) -> KnobSpec {
        match self {
            Focus::FullDisks => KnobSpec { wal_segment_bytes: Some(Span::new(16 << 10, 64 << 10)), ..drawn },
            Focus::Snapshots => KnobSpec {
                log_bytes_max: drawn.log_bytes_max.or(Some(Span::new(1 << 10, 8 << 10))),
                catchup_entries: Some(Span::new(0, 1)),
                checkpoint_entries: Some(Span::new(1, 3)),
                checkpoint_growth_percent: Some(Span::new(30, 100)),
                ..drawn
            },
            _ => drawn,
        }
    }

    fn workload(self, mut drawn: WorkloadSpec, nodes: u64) -> WorkloadSpec {
        // An operation costs each member about the same, and large clusters are drawn for their quorums.
        if nodes >= 5 {
            drawn.ops_per_second = Span::new(35, 60);
        }
        match self {
            Focus::Snapshots => {
                drawn.ops_per_second = Span::new(40, 60);
                // The writes of a deposed leader should still be pending when it gets its snapshot.
                drawn.timeout_ms = Span::new(2_000, 6_000);
            }
            Focus::Nothing | Focus::Upgrade | Focus::LateStart | Focus::AbsentMember => {}
            // The `answers` checker judges only the requests whose clients wait long enough.
            Focus::NewDirectories => drawn.timeout_ms = Span::new(3_000, 6_000),
            Focus::LongPartition => drawn.timeout_ms = Span::new(500, 1_000),
            Focus::Reconfiguration | Focus::QuorumFlips | Focus::Growth | Focus::Replacement => {
                drawn.ops_per_second = Span::new(35, 50)
            }
            Focus::FullDisks => (drawn.timeout_ms, drawn.mix.delete) = (Span::new(500, 1_000), drawn.mix.delete.max(4)),
        }
        // Alarms refuse about half of the writes.
        if drawn.mix.alarm > 0 {
            drawn.ops_per_second = Span::new(drawn.ops_per_second.min + 25, drawn.ops_per_second.max + 25);
        }
        drawn
    }

    fn faults(self, prng: Prng, nodes: u64) -> Vec<FaultSpec> {
        let draw = prng.choose(Choice::SwarmFaults, []);
        match self {
            Focus::Nothing | Focus::LateStart | Focus::AbsentMember | Focus::Growth | Focus::Replacement => {
                swarm_faults::mixed(draw, nodes)
            }
            Focus::Upgrade => [swarm_faults::mixed(draw, nodes), vec![swarm_faults::rolling_restart(draw)]].concat(),
            Focus::Reconfiguration => swarm_faults::around_changes(draw),
            Focus::QuorumFlips => swarm_faults::flips_at_changes(draw),
            Focus::NewDirectories => swarm_faults::wipes(draw),
            Focus::LongPartition => swarm_faults::held_partition(draw, nodes),
            Focus::FullDisks => swarm_faults::held_full_disks(draw),
            Focus::Snapshots => {
                let timeout_ms = KnobSpec::of_swarm(prng).election_timeout_ms.map_or(1_000, |span| span.max);
                swarm_faults::around_snapshots(draw, timeout_ms)
            }
        }
    }

    /// Draws a shortage of memory for some of the runs that have many snapshots or learners.
    fn memory_limit(self, draw: u64) -> Option<FaultSpec> {
        match self {
            Focus::Snapshots if permille(draw, 300) => Some(swarm_faults::tight_memory(nth(draw, 0))),
            Focus::Snapshots if permille(nth(draw, 1), 700) => Some(swarm_faults::low_leader()),
            Focus::Nothing if permille(draw, 100) => Some(swarm_faults::tight_memory(nth(draw, 0))),
            Focus::Reconfiguration | Focus::Growth | Focus::Replacement if permille(draw, 350) => {
                Some(swarm_faults::small_followers(nth(draw, 0)))
            }
            _ => None,
        }
    }

    fn members(self, prng: Prng) -> Option<MemberSpec> {
        let draw = prng.choose(Choice::SwarmFocus, [1]);
        let busy = |(min, max), learners_permille| MemberSpec {
            changes_per_minute: Span::new(30, 90),
            joins: Span::new(6, 12),
            size: Span::new(min, max),
            learners_permille,
            healthy_after_ms: Span::new(0, 1_000),
            ..MemberSpec::default()
        };
        let few = MemberSpec { joins: Span::fixed(2), size: Span::new(3, 7), ..MemberSpec::default() };
        match self {
            Focus::Nothing => swarm_members(prng),
            Focus::Upgrade => Some(MemberSpec {
                old_members: Span::fixed(NODES_MAX),
                upgrade_after_ms: Span::new(2_000, 8_000),
                hold_permille: 600,
                ..few
            }),
            Focus::LateStart => Some(MemberSpec {
                late_start_ms: Span::new(500, 20_000),
                old_members: Span::fixed(u64::from(permille(nth(draw, 0), 250))),
                upgrade_after_ms: Span::fixed(20_000),
                ..few
            }),
            Focus::AbsentMember => Some(MemberSpec {
                late_start_ms: Span::fixed(3_600_000),
                changes_per_minute: Span::fixed(0),
                joins: Span::fixed(0),
                ..few
            }),
            Focus::Reconfiguration => {
                let size = one_of(nth(draw, 0), &[(1, 2), (1, 3), (2, 3), (2, 4)]);
                Some(busy(size, one_of(nth(draw, 1), &[0, 400, 800])))
            }
            // Before cluster version 6, other rules protect the quorum.
            Focus::QuorumFlips if permille(nth(draw, 2), 500) => Some(MemberSpec {
                old_members: Span::fixed(NODES_MAX),
                old_version: Span::fixed(5),
                upgrade_after_ms: Span::fixed(25_000),
                ..busy((2, 3), 0)
            }),
            Focus::QuorumFlips => Some(busy((2, 3), one_of(nth(draw, 1), &[0, 300]))),
            Focus::Growth => Some(busy((3, 4), 0)),
            Focus::Replacement => Some(busy((2, 3), 1_000)),
            Focus::FullDisks | Focus::Snapshots | Focus::NewDirectories | Focus::LongPartition => None,
        }
    }
}

/// Draws the size of a cluster from `span`. Five members cost more than twice the CPU time of three, and reach rare
/// branches only half as often again, so large clusters are rare.
fn swarm_nodes(span: Span, draw: u64) -> u64 {
    const WEIGHTS: [usize; 6] = [0, 3, 3, 8, 4, 3];
    let copies = |nodes: u64| std::iter::repeat_n(nodes, WEIGHTS.get(nodes as usize).copied().unwrap_or(1));
    one_of(draw, &Vec::from_iter((span.min..=span.max).flat_map(copies)))
}

/// Draws membership changes for a third of the runs.
fn swarm_members(prng: Prng) -> Option<MemberSpec> {
    let draw = prng.choose(Choice::SwarmMembers, []);
    let spec = MemberSpec {
        changes_per_minute: Span::fixed(4 + below(nth(draw, 1), 60)),
        joins: Span::new(2, 10),
        learners_permille: one_of(nth(draw, 2), &[0, 500, 1_000]),
        ..MemberSpec::default()
    };
    permille(nth(draw, 0), 333).then_some(spec)
}

/// Draws users for three runs in ten.
fn swarm_users(prng: Prng) -> Option<UserSpec> {
    permille(prng.choose(Choice::SwarmUsers, []), 300).then(UserSpec::default)
}

fn swarm_network(prng: Prng) -> NetworkSpec {
    let draw = prng.choose(Choice::SwarmNetwork, []);
    let lossy = permille(nth(draw, 0), 400);
    NetworkSpec {
        delay_min_us: Span::new(20, 2_000),
        delay_spread_us: Span::new(50, 10_000),
        tail_permille: Span::new(0, 50),
        tail_us: Span::new(1_000, 200_000),
        loss_permille: if lossy { Span::new(1, 80) } else { Span::fixed(0) },
        duplicate_permille: if permille(nth(draw, 1), 500) { Span::new(1, 100) } else { Span::fixed(0) },
        reset_permille: permille(nth(draw, 2), 400).then(|| Span::new(300, 1_000)),
        lost_reports_permille: permille(nth(draw, 3), 300).then(|| Span::new(100, 1_000)),
        false_reports_per_minute: permille(nth(draw, 4), 300).then(|| Span::new(5, 120)),
        ..NetworkSpec::default()
    }
}

fn swarm_disk(prng: Prng) -> DiskSpec {
    let draw = prng.choose(Choice::SwarmDisks, []);
    let slow = permille(nth(draw, 0), 250);
    DiskSpec {
        access_us: Span::new(10, if slow { 5_000 } else { 300 }),
        sync_us: Span::new(100, if slow { 50_000 } else { 5_000 }),
        tail_permille: Span::new(0, 30),
        tail_us: Span::new(1_000, 300_000),
        crash_keeps_permille: Span::new(0, 900),
        crash_tears_permille: Span::new(200, 900),
        pages_permille: 400,
        // With more than a minority corrupted, a cluster may rightly get stuck. The checkers decide whether it may.
        damaged_members_max: permille(nth(draw, 1), 200).then(|| Span::new(0, NODES_MAX)),
        intact_quorum_until_ms: None,
    }
}

fn swarm_clock(prng: Prng) -> ClockSpec {
    let wild = permille(prng.choose(Choice::SwarmClocks, []), 300);
    ClockSpec { skew_ppm: if wild { Span::new(1_000, 100_000) } else { Span::new(0, 500) } }
}

fn swarm_workload(prng: Prng) -> WorkloadSpec {
    let draw = prng.choose(Choice::SwarmClients, []);
    let mut spec = WorkloadSpec {
        clients: Span::new(4, 24),
        ops_per_second: if permille(nth(draw, 71), 200) { Span::new(80, 160) } else { Span::new(40, 80) },
        // Bursts give a light load the concurrency of a heavy one.
        burst: one_of(nth(draw, 72), &[Span::fixed(1), Span::new(2, 4), Span::new(2, 12)]),
        realistic_values_permille: one_of(nth(draw, 73), &[0, 100, 300, 800]),
        keys: Span::new(3, 10),
        value_bytes: Span::new(8, 200),
        timeout_ms: Span::new(500, 4_000),
        short_deadlines_permille: one_of(nth(draw, 70), &[0, 10, 40]),
        startup_probes_permille: 800,
        ..WorkloadSpec::default()
    };
    let mix = &mut spec.mix;
    let weights = [
        &mut mix.put,
        &mut mix.get,
        &mut mix.range,
        &mut mix.history,
        &mut mix.serializable,
        &mut mix.delete,
        &mut mix.delete_range,
        &mut mix.compare_and_swap,
        &mut mix.multi_txn,
        &mut mix.nested_txn,
        &mut mix.read_txn,
        &mut mix.compact,
        &mut mix.lease,
        &mut mix.watch,
    ];
    for (n, weight) in (0u64..).zip(weights) {
        // Each weight is 0 to 3 times its default. Puts get a minimum below.
        let factor = below(nth(draw, n), 4);
        *weight *= u32::try_from(factor).expect("below four");
    }
    spec.mix.put = spec.mix.put.max(8);
    spec.mix.hash = u32::try_from(below(nth(draw, 50), 3)).expect("below three");
    spec.mix.lease_reuse = u32::from(spec.mix.lease > 0 && permille(nth(draw, 51), 500));
    spec.mix.admin = u32::from(permille(nth(draw, 52), 400));
    spec.mix.extreme = u32::from(permille(nth(draw, 53), if has_alarms(prng) { 700 } else { 100 }));
    if has_alarms(prng) {
        spec.mix.alarm = 2;
        // Without compactions, a store that has reached its quota would stay there.
        spec.mix.compact = spec.mix.compact.max(2);
    } else if permille(nth(draw, 100), 600) {
        spec.locks = Some(LockSpec {
            workers: Span::new(2, 5),
            locks: Span::new(1, 2),
            session_ms: Span::new(1_000, 9_000),
            hold_ms: Span::new(300, 3_000),
            pause_permille: one_of(nth(draw, 102), &[150, 400, 600]),
            service_permille: one_of(nth(draw, 101), &[0, 500, 800, 1_000, 1_000]),
        });
    }
    spec
}

/// Draws the knobs for a workload. A simulated slice of work takes up to 5 ms whatever its size, so tiny slices would
/// stretch an extreme transaction to minutes.
fn swarm_knobs(prng: Prng, workload: &WorkloadSpec) -> KnobSpec {
    let drawn = KnobSpec::of_swarm(prng);
    let scale = if workload.mix.extreme > 0 { 500 } else { 1 };
    let apply_slice_keys = drawn.apply_slice_keys.map(|span| Span::new(span.min * scale, span.max * scale));
    // The network reorders a burst of appends, and the leader resends all that follow the first gap. With hundreds of
    // small ones in flight, a run is several times as expensive, so few have that.
    let is_bounded = drawn.append_bytes_max.is_some() && permille(prng.choose(Choice::SwarmKnobs, [1]), 920);
    let appends_in_flight_max = drawn.appends_in_flight_max.or(is_bounded.then(|| Span::new(8, 32)));
    KnobSpec { apply_slice_keys, appends_in_flight_max, ..drawn }
}
