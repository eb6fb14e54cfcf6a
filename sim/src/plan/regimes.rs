//! The regimes of a swarm's short runs: how the load is spread over time, which feature gets most of it, and what
//! further faults aim at.
//!
//! Independent rates make every run a little of everything. A bug that needs a silent cluster, or three rare events of
//! one feature at once, is then left to chance. So the focus of a run biases its theme, and both
//! bias the aim.

use super::swarm::Focus;
use crate::faults::swarm::{self as swarm_faults, Aim, one_of};
use crate::prng::{Choice, Prng, nth, permille};
use crate::scenario::{DiskSpec, FaultKind, KnobSpec, LockSpec, MemberSpec, Scenario, Span, UserSpec, WorkloadSpec};

/// How the operations are spread over time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tempo {
    Steady,
    /// Dozens of operations start at once, between silences of seconds.
    Bursts,
    /// Most terms pass without a write, and most heartbeats without an entry.
    Idle,
}

/// The feature that gets most of the load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Theme {
    Leases,
    Locks,
    Users,
    /// Many keys are written, compressed, read at older revisions and compacted.
    History,
    /// Operators transfer the leadership, update members and ask for hashes.
    Maintenance,
    /// Operators add and promote learners, while followers crash or run short of memory.
    Learners,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Regime {
    tempo: Tempo,
    theme: Option<Theme>,
    aim: Option<Aim>,
    draw: u64,
}

impl Regime {
    pub fn draw(prng: Prng, focus: Focus) -> Regime {
        use Tempo::{Bursts, Idle, Steady};
        use Theme::{History, Learners, Leases, Locks, Maintenance, Users};
        let draw = prng.choose(Choice::SwarmFocus, [4]);
        let changes_members =
            matches!(focus, Focus::Reconfiguration | Focus::QuorumFlips | Focus::Growth | Focus::Replacement);
        let themes: &[_] = match focus {
            // A snapshot replaces all users and all history at once.
            Focus::Snapshots => &[None, Some(Users), Some(Users), Some(History), Some(History)],
            Focus::Reconfiguration | Focus::Replacement => {
                &[None, None, None, None, Some(Learners), Some(Learners), Some(Leases), Some(Users), Some(Maintenance)]
            }
            _ if changes_members => &[None, None, None, None, None, None, Some(Leases), Some(Users), Some(Maintenance)],
            _ => &[
                None,
                None,
                Some(Leases),
                Some(Locks),
                Some(Locks),
                Some(Users),
                Some(History),
                Some(History),
                Some(Maintenance),
            ],
        };
        let theme = one_of(nth(draw, 1), themes);
        let any_aim = [None, None, Some(Aim::Leader), Some(Aim::Write), Some(Aim::Request), Some(Aim::RareState)];
        let likely_aim = match theme {
            Some(Locks | Maintenance) => Some(Aim::Request),
            Some(Leases | Users) => Some(Aim::Leader),
            Some(History) => Some(Aim::Write),
            Some(Learners) => None,
            None if changes_members => Some(one_of(nth(draw, 4), &[Aim::Leader, Aim::RareState])),
            None => None,
        };
        let aim = if permille(nth(draw, 5), 400) { likely_aim } else { one_of(nth(draw, 2), &any_aim) };
        // A feature needs a load.
        let tempos: &[_] =
            if theme.is_some() { &[Steady, Steady, Steady, Bursts] } else { &[Steady, Steady, Bursts, Idle, Idle] };
        let tempo = one_of(nth(draw, 0), tempos);
        let drawn = Regime { tempo, theme, aim, draw: nth(draw, 3) };
        match focus {
            // The `progress` checker needs a steady load, and no other fault.
            Focus::LongPartition | Focus::FullDisks => Regime { tempo: Steady, theme: None, aim: None, ..drawn },
            Focus::Snapshots if theme == Some(Users) => Regime { tempo: Steady, aim: Some(Aim::Follower), ..drawn },
            // These need entries, and have many faults of their own.
            Focus::Snapshots | Focus::NewDirectories => Regime { tempo: Steady, aim: None, ..drawn },
            // Without faults, nothing would happen.
            _ if drawn.tempo == Idle && drawn.aim.is_none() => Regime { aim: Some(Aim::Leader), ..drawn },
            _ => drawn,
        }
    }

    /// Returns whether the run keeps its whole duration, because it costs little or its members need time to join.
    pub fn keeps_length(self) -> bool {
        self.tempo == Tempo::Idle || self.theme == Some(Theme::Learners)
    }

    /// Changes a short run, whose sections the swarm has drawn for `written`.
    pub fn apply(self, scenario: &mut Scenario, written: &Scenario) {
        let load = scenario.workload.as_mut().expect("the swarm has drawn it");
        match self.theme {
            None => {}
            Some(Theme::Leases) => {
                load.mix.lease = 60;
                load.mix.lease_reuse = 40;
            }
            // No lock can be acquired under an alarm.
            Some(Theme::Locks) if load.mix.alarm > 0 => {}
            Some(Theme::Locks) => contend_for_one_lock(load),
            Some(Theme::Users) => {
                load.mix.watch = 40;
                load.open_watches_max = Some(8);
                scenario.users = written.users.clone().or(Some(busy_users()));
            }
            Some(Theme::History) => {
                keep_history(load);
                load.mix.compact = one_of(nth(self.draw, 20), &[4, 25]);
                if written.knobs.is_none() {
                    scenario.knobs = scenario.knobs.take().map(compress_and_split);
                }
            }
            Some(Theme::Maintenance) => {
                load.mix.admin = 60;
                load.mix.hash = 10;
            }
            Some(Theme::Learners) => {
                scenario.members = scenario.members.take().map(promote_often);
                scenario.faults.get_or_insert_default().extend(swarm_faults::around_promotions());
            }
        }
        match self.tempo {
            Tempo::Steady => {}
            Tempo::Bursts => {
                load.burst = Span::new(15, 50);
                load.clients = Span::new(16, 32);
            }
            Tempo::Idle => {
                load.ops_per_second = Span::new(1, 3);
                load.locks = None;
            }
        }
        if let Some(aim) = self.aim {
            let timeout_ms = scenario.knobs.as_ref().and_then(|knobs| knobs.election_timeout_ms);
            let faults = swarm_faults::aimed(aim, self.draw, timeout_ms.map_or(1_000, |span| span.max));
            scenario.faults.get_or_insert_default().extend(faults);
            if aim == Aim::Write {
                load.long_values_permille = 300;
                scenario.disk = scenario.disk.take().map(slow_and_tearing);
            }
        }
        // Such a cluster may be down for most of the run.
        if self.aim.is_some() || self.tempo != Tempo::Steady {
            scenario.expect.ops = scenario.expect.ops.min(1);
        }
    }
}

/// Moves every value to disk at once, where many transactions need it. Values may rot, because no other fault takes a
/// member's data.
pub(super) fn concentrate_on_value_files(scenario: &mut Scenario) {
    let knobs = scenario.knobs.get_or_insert_default();
    knobs.value_budget_bytes = Some(Span::fixed(0));
    knobs.value_file_value_bytes_min = Some(Span::fixed(1));
    knobs.value_file_bytes = Some(Span::new(128, 1 << 10));
    let load = scenario.workload.get_or_insert_default();
    load.keys = Span::new(10, 40);
    load.value_bytes = Span::new(30, 300);
    load.mix.multi_txn = 30;
    load.mix.nested_txn = 30;
    let damaging: Vec<FaultKind> = FaultKind::ALL.iter().copied().filter(|kind| kind.damage().is_some()).collect();
    scenario.leave_out_faults(&damaging);
}

fn contend_for_one_lock(load: &mut WorkloadSpec) {
    load.ops_per_second = Span::new(load.ops_per_second.min.div_ceil(2), load.ops_per_second.max.div_ceil(2));
    load.locks = Some(LockSpec {
        workers: Span::new(3, 6),
        locks: Span::new(1, 2),
        session_ms: Span::new(2_000, 9_000),
        hold_ms: Span::new(300, 2_000),
        pause_permille: 200,
        service_permille: 900,
    });
}

fn promote_often(members: MemberSpec) -> MemberSpec {
    MemberSpec {
        changes_per_minute: Span::new(60, 150),
        size: Span::new(1, 3),
        learners_permille: 1_000,
        seeking_permille: 0,
        ..members
    }
}

fn busy_users() -> UserSpec {
    UserSpec {
        users: Span::new(1, 2),
        roles: Span::new(1, 2),
        edits_per_minute: Span::new(400, 900),
        logins_per_minute: Span::new(100, 300),
        guests_permille: Span::new(600, 900),
        ..UserSpec::default()
    }
}

fn keep_history(load: &mut WorkloadSpec) {
    load.keys = Span::new(4, 80);
    load.value_bytes = Span::new(100, 200);
    load.mix.put = 80;
    load.mix.delete = 15;
    load.mix.history = 60;
}

fn compress_and_split(knobs: KnobSpec) -> KnobSpec {
    KnobSpec {
        index_width: Some(Span::fixed(4)),
        compress_hot_bytes: Some(Span::new(0, 1 << 10)),
        compress_value_bytes_min: Some(Span::new(0, 100)),
        ..knobs
    }
}

/// Such a disk is nearly always in an fsync, and a crash rarely leaves that write whole.
fn slow_and_tearing(disk: DiskSpec) -> DiskSpec {
    DiskSpec {
        sync_us: Span::new(10_000, 50_000),
        crash_keeps_permille: Span::new(0, 300),
        crash_tears_permille: Span::new(700, 1_000),
        ..disk
    }
}
