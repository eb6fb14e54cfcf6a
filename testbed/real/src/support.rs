//! Reduces the plan of a seed to what real processes of any etcd allow, and names the rest.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use detcd_sim::machine::MachineId;
use detcd_sim::plan::Plan;
use detcd_sim::scenario::levels::{LeftOut, Level, knob_flags};
use detcd_sim::scenario::{Field, KnobSpec};
use detcd_sim::workload::OpKind;
use detcd_sim::{RunOptions, Scenario};

/// Everything that is decided before a run starts.
pub struct Setup {
    pub seed: u64,
    /// The plan, without what is left out.
    pub plan: Plan,
    pub program: PathBuf,
    /// The flags of each initial member and of each that steps may add, besides its name, directory and URLs.
    pub flags: Vec<Vec<String>>,
    /// The number of regions over which the clients are spread; at least 1.
    pub client_regions: usize,
    /// The faults, sections and fields of the scenario that have no effect.
    pub left_out: BTreeSet<String>,
    /// The indexes of those faults in the scenario.
    pub left_out_faults: BTreeSet<usize>,
}

/// Returns etcd's flag for the value of a knob, if it has one.
pub(crate) fn flag_of(knob: Field) -> Option<String> {
    let (_, flag, unit) = knob_flags().find(|(name, ..)| *name == knob.name)?;
    Some(format!("--{flag}={}{unit}", knob.span?.min))
}

/// Draws the run of `seed` for members of `program` that get `extra_flags`.
pub fn setup(scenario: &Scenario, seed: u64, program: &Path, extra_flags: &[String]) -> Setup {
    use OpKind::{Admin, Alarm, AlarmOff, ChangeMembers, EditUsers, HashKv, LockSession, LogIn};
    let scenario = &scenario.without_short_runs();
    let mut plan = Plan::draw(scenario, seed, &RunOptions::default());
    let settled = scenario.settled(seed);
    // The knobs that a fault implies are left out with that fault.
    let knobs = if scenario.swarm { settled.knobs.clone() } else { scenario.knobs.clone() };
    let settled = Scenario { knobs, ..settled };
    let LeftOut { names: left_out, templates, .. } = Level::Real.left_out(&settled);
    plan.faults.retain(|fault| !templates.contains(&fault.template()));
    plan.ops.retain(|op| !matches!(op.kind, Admin | Alarm { .. } | AlarmOff { .. } | HashKv));
    plan.ops.retain(|op| !matches!(op.kind, ChangeMembers | EditUsers | LogIn | LockSession { .. }));
    let knobs = settled.knobs.unwrap_or_default().fields();
    let flag = |(drawn, written): (Field, &Field)| {
        let is_passed = written.span.is_some() && !left_out.contains(&format!("knobs.{}", written.name));
        if is_passed { flag_of(drawn) } else { None }
    };
    let flags = |machine: MachineId| {
        let drawn = KnobSpec::of(plan.nodes[machine].clone()).fields();
        drawn.into_iter().zip(&knobs).filter_map(flag).chain(extra_flags.iter().cloned()).collect()
    };
    let machines = plan.script.added.iter().map(|machine| machine.place() + 1).fold(plan.founders, usize::max);
    let flags = MachineId::first(machines).map(flags).collect();
    let client_regions = settled.workload.unwrap_or_default().regions.len().max(1);
    Setup { seed, plan, program: program.into(), flags, client_regions, left_out, left_out_faults: templates }
}
