//! Reduces the plan of a seed to what real processes of any etcd allow, and names the rest.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use detcd_sim::machine::MachineId;
use detcd_sim::plan::Plan;
use detcd_sim::scenario::{FaultKind, FaultSpec, Field, KnobSpec};
use detcd_sim::workload::OpKind;
use detcd_sim::{RunOptions, Scenario};

/// The knobs that etcd has a flag for, with that flag and the unit of its value. Quotas and auto-compaction have flags,
/// too. But nobody here disarms an alarm, and a compaction must not overtake the reference watcher.
const KNOBS: [(&str, &str, &str); 7] = [
    ("heartbeat_interval_ms", "heartbeat-interval", ""),
    ("election_timeout_ms", "election-timeout", ""),
    ("checkpoint_entries", "snapshot-count", ""),
    ("catchup_entries", "snapshot-catchup-entries", ""),
    ("sweep_records", "compaction-batch-limit", ""),
    ("sweep_interval_ms", "compaction-sleep-interval", "ms"),
    ("watch_progress_interval_ms", "watch-progress-notify-interval", "ms"),
];

/// The fields that have no effect here, in sections that do.
const IGNORED: [&str; 8] = [
    "phases.minority_left_behind_permille",
    "network.duplicate_permille",
    "network.snapshot_scale",
    "workload.short_deadlines_permille",
    "workload.startup_probes_permille",
    "workload.mix.hash",
    "workload.mix.alarm",
    "workload.mix.admin",
];

/// Everything that is decided before a run starts.
pub struct Setup {
    pub seed: u64,
    /// The plan, without what is left out.
    pub plan: Plan,
    pub program: PathBuf,
    /// The flags of each member, besides its name, directory and URLs.
    pub flags: Vec<Vec<String>>,
    /// The number of regions over which the clients are spread; at least 1.
    pub client_regions: usize,
    /// The faults, sections and fields of the scenario that have no effect.
    pub left_out: BTreeSet<String>,
}

/// Draws the run of `seed` for members of `program` that get `extra_flags`.
pub fn setup(scenario: &Scenario, seed: u64, program: &Path, extra_flags: &[String]) -> Setup {
    use OpKind::{Admin, Alarm, AlarmOff, ChangeMembers, EditUsers, HashKv, LockSession, LogIn};
    let (mut plan, settled) = (Plan::draw(scenario, seed, &RunOptions::default()), scenario.settled(seed));
    let mut left_out = ignored_fields(&settled);
    left_out.extend(plan.templates.iter().filter_map(|spec| unsupported(spec, &plan.templates)));
    plan.faults.retain(|fault| unsupported(&plan.templates[fault.template()], &plan.templates).is_none());
    plan.ops.retain(|op| !matches!(op.kind, Admin | Alarm { .. } | AlarmOff { .. } | HashKv));
    plan.ops.retain(|op| !matches!(op.kind, ChangeMembers | EditUsers | LogIn | LockSession { .. }));
    let knobs = settled.knobs.unwrap_or_default().fields();
    let flag = |(drawn, written): (Field, &Field)| {
        let (_, flag, unit) = KNOBS.iter().find(|knob| knob.0 == drawn.name)?;
        Some(format!("--{flag}={}{unit}", written.span.and(drawn.span)?.min))
    };
    let flags = |machine: MachineId| {
        let drawn = KnobSpec::of(plan.nodes[machine].clone()).fields();
        drawn.into_iter().zip(&knobs).filter_map(flag).chain(extra_flags.iter().cloned()).collect()
    };
    let flags = MachineId::first(plan.founders).map(flags).collect();
    let client_regions = settled.workload.unwrap_or_default().regions.len().max(1);
    Setup { seed, plan, program: program.into(), flags, client_regions, left_out }
}

/// Describes the fault if it cannot be injected.
fn unsupported(spec: &FaultSpec, all: &[FaultSpec]) -> Option<String> {
    use FaultKind::{ClientCut, Crash, Delay, Loss, Pause, PowerLoss, Restart};
    let name = spec.kind.name();
    if !spec.kind.cuts_links() && !matches!(spec.kind, ClientCut | Crash | Delay | Loss | Pause | PowerLoss | Restart) {
        return Some(format!("fault {name}"));
    }
    if let Some((_, what)) = spec.waits_for() {
        return Some(format!("fault {name} with {what}"));
    }
    let trigger = &spec.after.as_ref()?.fault;
    let earlier = all.iter().find(|other| other.name.as_ref() == Some(trigger))?;
    unsupported(earlier, all).map(|_| format!("fault {name} after `{trigger}`"))
}

fn ignored_fields(scenario: &Scenario) -> BTreeSet<String> {
    let workload = scenario.workload.clone().unwrap_or_default();
    let whole = [
        ("[members]", scenario.members.is_some()),
        ("[users]", scenario.users.is_some()),
        ("[disk]", scenario.disk.is_some()),
        ("[clock]", scenario.clock.is_some()),
        ("[workload.locks]", workload.locks.is_some()),
        ("expect.marks", !scenario.expect.marks.is_empty()),
    ];
    let mut names: BTreeSet<String> = whole.iter().filter(|(_, is_set)| *is_set).map(|it| it.0.into()).collect();
    for (section, fields) in [
        ("phases", scenario.phases.fields()),
        ("network", scenario.network.clone().unwrap_or_default().fields()),
        ("workload", workload.fields()),
        ("workload.mix", workload.mix.fields()),
    ] {
        let set = fields.iter().filter(|field| field.span.is_some_and(|span| span.max > 0));
        names.extend(set.map(|field| format!("{section}.{}", field.name)).filter(|name| IGNORED.contains(&&name[..])));
    }
    let lacks_flag = |field: &Field| field.span.is_some() && KNOBS.iter().all(|knob| knob.0 != field.name);
    let knobs = scenario.knobs.iter().flat_map(KnobSpec::fields);
    names.extend(knobs.filter(lacks_flag).map(|field| format!("knobs.{}", field.name)));
    names
}
