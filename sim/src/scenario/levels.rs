//! What each level supports: the kinds of faults by their [`Reach`], and all else by [`TABLE`]. `enforce` rejects or
//! leaves out the rest, and `docs/reference/levels.md` is generated from both.

mod enforce;

pub use enforce::LeftOut;

use super::FaultKind;
use super::kinds::{Reach, Victim};
use Features::{KnobsWithFlags, OtherKnobs, Settings, WaitingFaults};
use Support::{Ignored as IGN, LeftOut as OUT, Rejected as NO, Supported as YES};

/// A way to run a scenario. The levels are the columns of [`TABLE`], in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    /// Simulated cores. This is the level of a scenario without `[server]`, `[program]` and `[releases]`.
    Core,
    /// Simulated cores of two releases: `[releases]`.
    Mixed,
    /// Whole servers in simulation: `[server]`.
    Server,
    /// What a scenario with `[program]` may contain. It then runs under [`Level::Serve`] or [`Level::RustTest`].
    Program,
    /// A user's program under `detcd-sim serve`, with any scenario.
    Serve,
    /// A user's program in a Rust test, with any scenario.
    RustTest,
    /// Real processes of any etcd: `detcd-sim real`.
    Real,
}

/// What a level does with a feature of a scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Support {
    /// The feature works.
    Supported,
    /// A scenario that uses the feature is an error.
    Rejected,
    /// The scenario runs without the feature, and the run says so.
    LeftOut,
    /// The feature has no effect, because its whole section is left out or replaced.
    Ignored,
}

/// The features of one row of [`TABLE`].
#[derive(Clone, Copy, Debug)]
pub enum Features {
    /// Faults that wait for an event in the cluster: those with `when`.
    WaitingFaults,
    /// These sections, in brackets, and fields. A field counts unless it is 0 or a default of an optional section.
    Settings(&'static [&'static str]),
    /// The knobs in [`KNOB_FLAGS`].
    KnobsWithFlags,
    /// All other knobs.
    OtherKnobs,
}

/// The setting of a workload whose clients are in more than one region.
pub const SEVERAL_REGIONS: &str = "workload.regions";
/// The setting of a scenario without `[program]` that has upper bounds, which are meant for its own workload.
pub const EXPECT_BOUNDS: &str = "[expect] bounds";

const OF_SWARM: &str = "They script the core level's own members and clients.";
const OF_DETCD: &str = "A real server may be any etcd.";

/// What each [`Level`] supports, and why the three main levels differ. A section or field that is not listed is
/// supported wherever its section is.
#[rustfmt::skip]
pub const TABLE: &[(Features, [Support; 7], &str)] = &[
    //                                                       Core Mix  Srv  Prog Serve Test Real
    (WaitingFaults,                                         [YES, YES, NO,  NO,  OUT, OUT, OUT],
        "It waits for events inside a node."),
    (Settings(&["[releases]"]),                             [NO,  YES, NO,  NO,  NO,  NO,  NO ],
        "It selects a variant of the core level."),
    (Settings(&["[server]"]),                               [NO,  NO,  YES, NO,  NO,  NO,  NO ], ""),
    (Settings(&["[program]"]),                              [NO,  NO,  NO,  YES, YES, YES, NO ], ""),
    (Settings(&["swarm"]),                                  [YES, YES, YES, NO,  YES, YES, YES], ""),
    (Settings(&["steps"]),                                  [YES, YES, YES, YES, YES, YES, YES], ""),
    (Settings(&["drills", "[members]"]),                    [YES, YES, YES, NO,  OUT, OUT, OUT], OF_DETCD),
    (Settings(&["[users]"]),                                [YES, YES, YES, NO,  OUT, OUT, YES], ""),
    (Settings(&["[real]"]),                                 [IGN, IGN, IGN, IGN, IGN, IGN, YES],
        "It has flags of real servers."),
    (Settings(&["phases.minority_left_behind_permille"]),   [YES, YES, NO,  NO,  OUT, OUT, OUT], OF_SWARM),
    (Settings(&["phases.short_runs_permille",
                "members.late_start_ms"]),                  [YES, YES, NO,  NO,  IGN, IGN, IGN], OF_SWARM),
    (Settings(&["users.guests_permille"]),                  [YES, YES, NO,  NO,  IGN, IGN, YES],
        "The server level draws its own callers."),
    (Settings(&["users.token_ttl_ms"]),                     [YES, YES, YES, NO,  IGN, IGN, OUT], OF_DETCD),
    (Settings(&["[archive]"]),                              [YES, NO,  NO,  NO,  OUT, OUT, OUT], OF_SWARM),
    (Settings(&["members.old_members"]),                    [YES, NO,  NO,  NO,  IGN, IGN, IGN], OF_SWARM),
    (Settings(&["members.old_version", "members.upgrade_after_ms",
                "members.hold_permille"]),                  [YES, IGN, NO,  NO,  IGN, IGN, IGN], OF_SWARM),
    (Settings(&["network.duplicate_permille",
                "network.snapshot_scale"]),                 [YES, YES, NO,  NO,  OUT, OUT, OUT],
        "TCP carries bytes, not messages."),
    (Settings(&["network.reset_permille", "network.lost_reports_permille",
                "network.false_reports_per_minute"]),       [YES, YES, NO,  NO,  OUT, OUT, OUT],
        "A real transport makes its own reports."),
    (Settings(&["[clock]", "disk.crash_keeps_permille", "disk.crash_tears_permille",
                "disk.pages_permille"]),                    [YES, YES, YES, YES, YES, YES, OUT],
        "Real hosts are Linux's."),
    (Settings(&["disk.damaged_members_max",
                "disk.intact_quorum_until_ms"]),            [YES, YES, NO,  NO,  OUT, OUT, OUT], OF_SWARM),
    (KnobsWithFlags,                                        [YES, YES, YES, YES, YES, YES, YES], ""),
    (OtherKnobs,                                            [YES, YES, YES, YES, YES, YES, OUT], OF_DETCD),
    (Settings(&["[workload]"]),                             [YES, YES, YES, IGN, IGN, IGN, YES], ""),
    (Settings(&[SEVERAL_REGIONS]),                          [YES, YES, NO,  NO,  OUT, OUT, YES],
        "The server level's clients share a host."),
    (Settings(&["workload.short_deadlines_permille",
                "workload.startup_probes_permille"]),       [YES, YES, NO,  NO,  IGN, IGN, OUT], OF_SWARM),
    (Settings(&["workload.mix.hash",
                "workload.mix.admin"]),                     [YES, YES, YES, IGN, IGN, IGN, YES], ""),
    (Settings(&["workload.mix.alarm", "[workload.locks]"]), [YES, YES, YES, IGN, IGN, IGN, OUT], OF_DETCD),
    (Settings(&["workload.locks.pause_permille",
                "workload.locks.service_permille"]),        [YES, YES, NO,  NO,  IGN, IGN, IGN], OF_SWARM),
    (Settings(&[EXPECT_BOUNDS]),                            [YES, YES, YES, YES, OUT, OUT, YES], ""),
    (Settings(&["expect.marks"]),                           [YES, YES, YES, YES, IGN, IGN, OUT], OF_DETCD),
];

/// The knobs that real servers get, each with etcd's flag and the unit of its value. Auto-compaction has a flag,
/// too, but a compaction must not overtake the reference watcher.
pub const KNOB_FLAGS: [(&str, &str, &str); 7] = [
    ("heartbeat_interval_ms", "heartbeat-interval", ""),
    ("election_timeout_ms", "election-timeout", ""),
    ("checkpoint_entries", "snapshot-count", ""),
    ("catchup_entries", "snapshot-catchup-entries", ""),
    ("sweep_records", "compaction-batch-limit", ""),
    ("sweep_interval_ms", "compaction-sleep-interval", "ms"),
    ("watch_progress_interval_ms", "watch-progress-notify-interval", "ms"),
];

/// The knobs that real servers also get in a scenario with steps, which can disarm alarms and change members.
pub const STEP_KNOB_FLAGS: [(&str, &str, &str); 3] = [
    ("quota_bytes", "quota-backend-bytes", ""),
    ("strict_reconfig_check", "strict-reconfig-check", ""),
    ("learners_max", "max-learners", ""),
];

/// Returns both of these lists, and the knobs for which only detcd has a flag.
pub fn knob_flags() -> impl Iterator<Item = (&'static str, &'static str, &'static str)> {
    KNOB_FLAGS.into_iter().chain(STEP_KNOB_FLAGS).chain([("leader_priority", "leader-priority", "")])
}

impl Level {
    /// Returns whether this level can inject faults of this kind.
    pub fn supports(self, kind: FaultKind) -> bool {
        use Reach::{Core, Everywhere, Programs, Server, Simulated, SimulatedAlone};
        match (self, kind.reach()) {
            (_, Everywhere) => true,
            // The previous release is driven without keys.
            (Level::Mixed, _) if kind.victim() == Victim::Keys => false,
            (Level::Core | Level::Mixed, reach) => matches!(reach, Simulated | SimulatedAlone | Core),
            (Level::Server, reach) => matches!(reach, Simulated | SimulatedAlone | Server),
            // A program keeps the certificates that it has read at its start.
            (Level::Serve | Level::RustTest, _) if kind.victim() == Victim::Certificate => false,
            (Level::Program | Level::Serve | Level::RustTest, reach) => matches!(reach, Simulated | Server | Programs),
            (Level::Real, _) => false,
        }
    }

    /// Returns what this level does with a fault of this kind.
    pub fn support_of_kind(self, kind: FaultKind) -> Support {
        match self {
            _ if self.supports(kind) => YES,
            Level::Serve | Level::RustTest => OUT,
            // It takes any scenario of the core level.
            Level::Real if Level::Core.supports(kind) => OUT,
            Level::Core | Level::Mixed | Level::Server | Level::Program | Level::Real => NO,
        }
    }

    fn supports_waiting(self) -> bool {
        self.look_up(|features| matches!(features, WaitingFaults)) == YES
    }

    /// Returns what this level does with a section or field, which is named as in [`TABLE`].
    fn support_of(self, setting: &str) -> Support {
        let knob = setting.strip_prefix("knobs.");
        let has_flag = KNOB_FLAGS.iter().any(|(name, ..)| knob == Some(*name));
        self.look_up(|features| match features {
            Settings(names) => names.contains(&setting),
            KnobsWithFlags => has_flag,
            OtherKnobs => knob.is_some() && !has_flag,
            WaitingFaults => false,
        })
    }

    fn look_up(self, is_row: impl Fn(Features) -> bool) -> Support {
        TABLE.iter().find(|(features, ..)| is_row(*features)).map_or(YES, |(_, cells, _)| cells[self as usize])
    }
}

#[cfg(test)]
mod tests;
