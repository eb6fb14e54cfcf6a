//! Reduces the plan of a seed to what real processes of this server on this machine allow, and names the rest.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use detcd_core::NodeConfig;
use detcd_scenarios::campaign::runner::quoted;
use detcd_sim::machine::MachineId;
use detcd_sim::plan::Plan;
use detcd_sim::scenario::kinds::Victim;
use detcd_sim::scenario::levels::{LeftOut, Level, knob_flags};
use detcd_sim::scenario::{FaultKind, Field, KnobSpec};
use detcd_sim::workload::OpKind;
use detcd_sim::{RunOptions, Scenario};

use crate::{disk, flags, swarm, users};

/// The server under test, as the command line has it.
#[derive(Clone, Debug)]
pub struct Target {
    pub program: PathBuf,
    /// Further flags, which are passed as they are.
    pub flags: Vec<String>,
    /// Whether the members' data stays on the host's disk, whatever the scenario says.
    pub has_host_disk: bool,
}

impl Target {
    /// Returns the last arguments of a command that selects this target.
    pub(crate) fn arguments(&self) -> String {
        let mut words = vec!["--server".to_string(), self.program.to_string_lossy().into()];
        words.extend(self.has_host_disk.then(|| "--host-disk".into()));
        words.extend((!self.flags.is_empty()).then(|| "--".into()));
        Vec::from_iter(words.iter().chain(&self.flags).map(|word| quoted(word))).join(" ")
    }
}

/// Everything that is decided before a run starts.
pub struct Setup {
    pub seed: u64,
    /// The scenario, with the sections that a swarm has drawn.
    pub scenario: Scenario,
    /// The plan, without what is left out.
    pub plan: Plan,
    pub program: PathBuf,
    /// The arguments that select the same server and flags again.
    pub target_arguments: String,
    /// The flags of each initial member and of each that steps may add, besides its name, directory and URLs.
    pub flags: Vec<Vec<String>>,
    /// Whether the data directories are on disks that have the scenario's latency and faults.
    pub has_model_disks: bool,
    /// The number of regions over which the clients are spread; at least 1.
    pub client_regions: usize,
    /// The faults, sections and fields of the scenario that have no effect.
    pub left_out: BTreeSet<String>,
    /// The indexes of those faults in the scenario.
    pub left_out_faults: BTreeSet<usize>,
    /// Why this machine has no disk faults, if the scenario has some.
    pub disk_obstacle: Option<String>,
}

/// Returns the flag of `program` for the value of a knob, if it has one.
pub(crate) fn flag_of(program: &Path, knob: &Field) -> Option<String> {
    let (_, flag, unit) = knob_flags().find(|(name, ..)| *name == knob.name)?;
    flags::translate(program, &format!("--{flag}={}{unit}", knob.span?.min))
}

/// Returns the flags of `program` for the knobs in which `config` differs from the `planned` one.
pub(crate) fn changed_flags(program: &Path, planned: &NodeConfig, config: &NodeConfig) -> Vec<String> {
    let planned = KnobSpec::of(planned.clone()).fields();
    let changed = KnobSpec::of(config.clone()).fields().into_iter().filter(|knob| !planned.contains(knob));
    changed.filter_map(|knob| flag_of(program, &knob)).collect()
}

/// Returns whether a flag would change what the checkers assume.
pub fn is_unmodelled(flag: &str) -> bool {
    ["-auto-compaction", "-max-txn-ops"].iter().any(|name| flag.contains(name))
}

/// Returns why this machine has no disk faults, if it has none.
pub fn disk_obstacle() -> Option<String> {
    disk::obstacle().map(|why| format!("they need {}: {why}", disk::NEEDS))
}

fn is_of_disks(kind: FaultKind) -> bool {
    kind.victim() == Victim::Disk && Level::Real.supports(kind)
}

/// Draws the run of `seed` for members of `program` that get `extra_flags`.
pub fn setup(scenario: &Scenario, seed: u64, program: &Path, extra_flags: &[String]) -> Setup {
    Setup::draw(scenario, seed, &Target { program: program.into(), flags: extra_flags.into(), has_host_disk: false })
}

impl Setup {
    /// Draws the run of `seed`.
    pub fn draw(scenario: &Scenario, seed: u64, target: &Target) -> Setup {
        use OpKind::{Alarm, AlarmOff, ChangeMembers, LockSession};
        let program = &target.program;
        let scenario = match scenario.swarm {
            true => swarm::settle(scenario, seed, program, !target.has_host_disk && disk::obstacle().is_none()),
            false => scenario.without_short_runs(),
        };
        let mut plan = Plan::draw(&scenario, seed, &RunOptions::default());
        // The knobs that a fault implies are left out with that fault.
        let settled = Scenario { knobs: scenario.knobs.clone(), ..scenario.settled(seed) };
        let has_disk_faults =
            plan.templates.iter().map(|it| it.kind).chain(settled.step_fault_kinds()).any(is_of_disks);
        let wants_disks = settled.disk.is_some() || has_disk_faults;
        let disk_obstacle = match wants_disks {
            true if target.has_host_disk => Some("--host-disk is set".into()),
            true => disk_obstacle(),
            false => None,
        };
        let LeftOut { names: mut left_out, templates, .. } =
            Level::Real.left_out_without(&settled, |kind| disk_obstacle.is_some() && is_of_disks(kind));
        left_out.extend((settled.disk.is_some() && disk_obstacle.is_some()).then(|| "[disk]".into()));
        plan.faults.retain(|fault| !templates.contains(&fault.template()));
        plan.ops.retain(|op| !matches!(op.kind, Alarm { .. } | AlarmOff { .. } | ChangeMembers | LockSession { .. }));
        let flags = member_flags(&settled, &plan, target, &mut left_out);
        Setup {
            seed,
            scenario,
            plan,
            program: program.clone(),
            target_arguments: target.arguments(),
            flags,
            has_model_disks: wants_disks && disk_obstacle.is_none(),
            client_regions: settled.workload.unwrap_or_default().regions.len().max(1),
            left_out,
            left_out_faults: templates,
            disk_obstacle,
        }
    }

    /// Returns why the steps cannot run as they are written, after a line number if one of them is at fault.
    pub fn refusal(&self) -> Option<String> {
        if let Some((line, why)) = self.scenario.step_refused_by_real() {
            return Some(format!("{line}: {why}"));
        }
        if let Some(((line, kind), why)) = self.scenario.first_step_with(is_of_disks).zip(self.disk_obstacle.as_ref()) {
            return Some(format!("{line}: `{}` is a disk fault, and there are none, because {why}", kind.name()));
        }
        let planned = KnobSpec::of(self.plan.nodes[MachineId::at(0)].clone()).fields();
        let mut changed = self.plan.script.configs.iter().flat_map(|config| KnobSpec::of(config.clone()).fields());
        let knob = changed.find(|knob| !planned.contains(knob) && flag_of(&self.program, knob).is_none())?;
        Some(format!(" a step changes `{}`, for which {} has no flag", knob.name, self.program.display()))
    }
}

/// Returns the flags of each member, and adds the settings for which the server has none to `left_out`.
fn member_flags(settled: &Scenario, plan: &Plan, target: &Target, left_out: &mut BTreeSet<String>) -> Vec<Vec<String>> {
    let mut common = Vec::from_iter(plan.users.as_ref().map(|_| users::CHEAP_PASSWORDS.to_string()));
    for flag in settled.real.iter().flat_map(|real| &real.flags) {
        match flags::translate(&target.program, flag) {
            Some(translated) => common.push(translated),
            None => _ = left_out.insert(flag.split('=').next().unwrap_or(flag).into()),
        }
    }
    common.extend(target.flags.iter().cloned());
    let written = settled.knobs.clone().unwrap_or_default().fields();
    let machines = plan.script.added.iter().map(|machine| machine.place() + 1).fold(plan.founders, usize::max);
    let mut all = Vec::new();
    for machine in MachineId::first(machines) {
        let mut own = Vec::new();
        for (drawn, written) in KnobSpec::of(plan.nodes[machine].clone()).fields().iter().zip(&written) {
            let name = format!("knobs.{}", written.name);
            if written.span.is_some() && !left_out.contains(&name) {
                match flag_of(&target.program, drawn) {
                    Some(flag) => own.push(flag),
                    None => _ = left_out.insert(name),
                }
            }
        }
        all.push([own, common.clone()].concat());
    }
    all
}
