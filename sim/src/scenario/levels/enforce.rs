//! Applies the table of levels to a scenario: rejects it, or leaves out what a level cannot do and names that.

use std::collections::BTreeSet;

use super::{EXPECT_BOUNDS, Level, SEVERAL_REGIONS, STEP_KNOB_FLAGS, Support};
use crate::scenario::bounds::Broken;
use crate::scenario::{
    DiskSpec, Expect, FaultKind, FaultSpec, FaultTarget, Field, Group, KnobSpec, LockSpec, MemberSpec, ProgramSpec,
    Scenario, Span, UserSpec, WorkloadSpec,
};

/// What a level leaves out of a scenario.
#[derive(Debug, Default)]
pub struct LeftOut {
    /// The faults, sections and fields, worded for the user.
    pub names: BTreeSet<String>,
    /// The indexes of the fault templates.
    pub templates: BTreeSet<usize>,
    /// The sections and fields, as the table names them.
    settings: Vec<String>,
    /// The `name` of each of those templates that has one.
    fault_names: Vec<String>,
}

impl Scenario {
    /// Returns the level that the scenario selects, and the section with which it does.
    fn level_and_section(&self) -> (Level, &'static str) {
        match self.server_level_section() {
            Some(section) if self.server.is_some() => (Level::Server, section),
            Some(section) => (Level::Program, section),
            None if self.releases.is_some() => (Level::Mixed, "releases"),
            None => (Level::Core, ""),
        }
    }

    /// Returns the level that the scenario's sections select.
    pub fn level(&self) -> Level {
        self.level_and_section().0
    }

    /// Rejects a fault that the scenario's level does not support.
    pub(in crate::scenario) fn check_level_of(&self, fault: &FaultSpec) -> Result<(), Broken> {
        let ((level, section), kind, name) = (self.level_and_section(), fault.kind, fault.kind.name());
        match fault.waits_for() {
            _ if !level.supports(kind) && !Level::Core.supports(kind) => {
                let needed = match Level::Server.supports(kind) {
                    true => "a `[server]` section for `detcd-sim run`, or `[program]` for `detcd-sim serve`",
                    false => "a `[program]` section, and `detcd-sim serve` or a Rust test",
                };
                let instead = if section.is_empty() { String::new() } else { format!("; remove `[{section}]`") };
                Err(("kind", format!("fault `{name}` requires {needed}{instead}")))
            }
            _ if !level.supports(kind) => Err(self.unsupported("kind", &format!("fault `{name}`"))),
            Some((field, what)) if !level.supports_waiting() => Err(self.unsupported(field, what)),
            _ if fault.waits_for_program() && level != Level::Program => {
                Err(("when", "this `when` is a state of your program, so it requires a `[program]` section".into()))
            }
            _ => Ok(()),
        }
    }

    /// Rejects the sections and fields that the scenario's level does not support.
    pub(in crate::scenario) fn check_settings(&self) -> Vec<Broken> {
        let is_rejected = |setting: &str| self.level().support_of(setting) == Support::Rejected;
        // The fields of a rejected section need no error of their own.
        let is_implied = |setting: &str| setting.split_once('.').is_some_and(|it| is_rejected(&format!("[{}]", it.0)));
        let rejected = self.settings().into_iter().filter(|(setting, _)| is_rejected(setting) && !is_implied(setting));
        let error = |(setting, field): (String, _)| match setting.as_str() {
            SEVERAL_REGIONS => self.unsupported(field, "more than one region of clients"),
            _ => self.unsupported(field, &format!("`{field}`")),
        };
        rejected.map(error).collect()
    }

    fn unsupported(&self, field: &'static str, what: &str) -> Broken {
        (field, format!("{what} is not supported with a `[{}]` section", self.level_and_section().1))
    }

    /// Returns the sections and fields that the scenario uses, each with its name in the table and its key in the file.
    pub(super) fn settings(&self) -> Vec<(String, &'static str)> {
        let workload = self.workload.clone().unwrap_or_default();
        let has_bounds = self.program.is_none() && self.expect.upper_bounds() != Expect::default();
        let whole = [
            ("[real]", "real", self.real.is_some()),
            ("[releases]", "releases", self.releases.is_some()),
            ("[server]", "server", self.server.is_some()),
            ("[program]", "program", self.program.is_some()),
            ("[members]", "members", self.members.is_some()),
            ("[users]", "users", self.users.is_some()),
            ("[archive]", "archive", self.archive.is_some()),
            ("[disk]", "disk", self.disk.is_some()),
            ("[clock]", "clock", self.clock.is_some()),
            ("[workload]", "workload", self.workload.is_some()),
            ("[workload.locks]", "locks", workload.locks.is_some()),
            ("swarm", "swarm", self.swarm),
            ("drills", "drills", self.drills),
            ("steps", "steps", !self.steps.is_empty()),
            (SEVERAL_REGIONS, "regions", workload.regions.len() > 1),
            (EXPECT_BOUNDS, "expect", has_bounds),
            ("expect.marks", "marks", !self.expect.marks.is_empty()),
        ];
        let mut settings = Vec::from_iter(whole.iter().filter(|it| it.2).map(|it| (it.0.to_string(), it.1)));
        let defaults = [
            MemberSpec::default().fields(),
            UserSpec::default().fields(),
            LockSpec::default().fields(),
            DiskSpec::default().fields(),
        ];
        let defaults = defaults.concat();
        let is_used = |field: &Field| field.span.is_some_and(|span| span.max > 0) && !defaults.contains(field);
        for (section, fields) in [
            ("phases", self.phases.fields()),
            ("members", self.members.clone().unwrap_or_default().fields()),
            ("users", self.users.clone().unwrap_or_default().fields()),
            ("network", self.network.clone().unwrap_or_default().fields()),
            ("disk", self.disk.clone().unwrap_or_default().fields()),
            ("workload", workload.fields()),
            ("workload.mix", workload.mix.fields()),
            ("workload.locks", workload.locks.unwrap_or_default().fields()),
        ] {
            settings.extend(fields.into_iter().filter(is_used).map(|it| (format!("{section}.{}", it.name), it.name)));
        }
        let knobs = self.knobs.iter().flat_map(KnobSpec::fields).filter(|knob| knob.span.is_some());
        settings.extend(knobs.map(|knob| (format!("knobs.{}", knob.name), knob.name)));
        settings
    }
}

impl Level {
    /// Returns what this level leaves out of `scenario`, whose swarm sections must have been drawn.
    ///
    /// A fault is also left out if its trigger is, or if its target names only faults that are.
    pub fn left_out(self, scenario: &Scenario) -> LeftOut {
        self.left_out_without(scenario, |_| false)
    }

    /// Like [`Level::left_out`], on a machine that `lacks` what some kinds of faults need.
    pub fn left_out_without(self, scenario: &Scenario, lacks: impl Fn(FaultKind) -> bool) -> LeftOut {
        let mut left_out = LeftOut::default();
        for (setting, field) in scenario.settings() {
            let is_for_steps = !scenario.steps.is_empty() && STEP_KNOB_FLAGS.iter().any(|(knob, ..)| *knob == field);
            if self.support_of(&setting) == Support::LeftOut && !is_for_steps {
                left_out.names.insert(self.word_setting(&setting, field));
                left_out.settings.push(setting);
            }
        }
        for (index, fault) in scenario.faults.iter().flatten().enumerate() {
            let reason = match fault.waits_for() {
                _ if !self.supports(fault.kind) || lacks(fault.kind) => Some(String::new()),
                Some((_, what)) if !self.supports_waiting() => Some(format!(" with {what}")),
                _ => missing_dependency(fault, &left_out.fault_names),
            };
            if let Some(reason) = reason {
                left_out.names.insert(self.word_fault(fault, &reason));
                left_out.templates.insert(index);
                left_out.fault_names.extend(fault.name.clone());
            }
        }
        left_out
    }

    // Both wordings are released: that of `real` in its JSON, and that of programs in their output.
    fn word_setting(self, setting: &str, field: &str) -> String {
        match setting {
            _ if self == Level::Real || setting.starts_with('[') => setting.into(),
            SEVERAL_REGIONS => "all but the first region of clients".into(),
            _ => field.into(),
        }
    }

    fn word_fault(self, fault: &FaultSpec, reason: &str) -> String {
        match fault.waits_for() {
            _ if self == Level::Real => format!("fault {}{reason}", fault.kind.name()),
            Some((_, what)) => format!("fault `{}` with {what}", fault.kind.name()),
            None => format!("fault `{}`", fault.kind.name()),
        }
    }
}

/// Says why `fault` cannot happen without the faults named `missing`, if it cannot.
fn missing_dependency(fault: &FaultSpec, missing: &[String]) -> Option<String> {
    if let Some(after) = fault.after.as_ref().filter(|after| missing.contains(&after.fault)) {
        return Some(format!(" after `{}`", after.fault));
    }
    let is_empty = |side: &&FaultTarget| side.of.iter().all(|group| is_named(group, missing));
    let side = [&fault.place].into_iter().chain(&fault.to).find(is_empty)?;
    Some(format!(" on `{}`", String::from(side.clone())))
}

fn is_named(group: &Group, names: &[String]) -> bool {
    matches!(group, Group::Named(name) if names.contains(name))
}

/// Removes the names of `missing` faults, which select nobody, from the targets of `fault`.
fn forget_names(fault: &mut FaultSpec, missing: &[String]) {
    for target in [&mut fault.place].into_iter().chain(&mut fault.to).chain(&mut fault.via) {
        target.of.retain(|group| !is_named(group, missing));
        target.but.retain(|group| !is_named(group, missing));
    }
    // A bridge through nobody still has explicit sides.
    if fault.via.take_if(|via| via.of.is_empty()).is_some() {
        fault.to.get_or_insert(FaultTarget::all_of(Group::Any));
    }
}

impl Scenario {
    /// Returns what a user's program gets of this scenario, whose swarm sections must have been drawn, and the names of
    /// what is left out. `test` is the name of the Rust test, or empty for `serve`. The program replaces the workload.
    #[doc(hidden)]
    pub fn for_program(mut self, test: &str) -> (Scenario, BTreeSet<String>) {
        let left_out = if test.is_empty() { Level::Serve } else { Level::RustTest }.left_out(&self);
        left_out.settings.iter().for_each(|setting| self.remove(setting));
        let faults = self.faults.take().into_iter().flatten().enumerate();
        let mut faults = Vec::from_iter(faults.filter(|it| !left_out.templates.contains(&it.0)).map(|it| it.1));
        faults.iter_mut().for_each(|fault| forget_names(fault, &left_out.fault_names));
        let regions = self.workload.take().unwrap_or_default().regions;
        let scenario = Scenario {
            program: Some(ProgramSpec { test: test.into() }),
            workload: Some(WorkloadSpec { ops_per_second: Span::fixed(0), regions, ..WorkloadSpec::default() }),
            faults: Some(faults),
            expect: if self.program.is_some() { self.expect } else { Expect::default() },
            ..self
        };
        (scenario, left_out.names)
    }

    /// Removes the entries of `[[faults]]` that have one of these `kinds` or depend on such an entry. Returns their
    /// names, as [`Scenario::for_program`] does.
    #[doc(hidden)]
    pub fn leave_out_faults(&mut self, kinds: &[FaultKind]) -> BTreeSet<String> {
        let mut left_out = BTreeSet::new();
        let mut missing = Vec::new();
        let faults = self.faults.get_or_insert_default();
        faults.retain(|fault| {
            let is_kept = !kinds.contains(&fault.kind) && missing_dependency(fault, &missing).is_none();
            if !is_kept {
                left_out.insert(format!("fault `{}`", fault.kind.name()));
                missing.extend(fault.name.clone());
            }
            is_kept
        });
        faults.iter_mut().for_each(|fault| forget_names(fault, &missing));
        left_out
    }

    /// Removes a section or field that the table leaves out for programs.
    fn remove(&mut self, setting: &str) {
        match setting {
            "drills" => self.drills = false,
            "[members]" => self.members = None,
            "[users]" => self.users = None,
            "[archive]" => self.archive = None,
            "phases.minority_left_behind_permille" => self.phases.minority_left_behind_permille = 0,
            "network.duplicate_permille" => self.network.get_or_insert_default().duplicate_permille = Span::fixed(0),
            "network.snapshot_scale" => self.network.get_or_insert_default().snapshot_scale = None,
            "network.reset_permille" => self.network.get_or_insert_default().reset_permille = None,
            "network.lost_reports_permille" => self.network.get_or_insert_default().lost_reports_permille = None,
            "network.false_reports_per_minute" => self.network.get_or_insert_default().false_reports_per_minute = None,
            "disk.intact_quorum_until_ms" => self.disk.get_or_insert_default().intact_quorum_until_ms = None,
            "disk.damaged_members_max" => self.disk.get_or_insert_default().damaged_members_max = None,
            SEVERAL_REGIONS => self.workload.get_or_insert_default().regions.truncate(1),
            EXPECT_BOUNDS => self.expect = Expect::default(),
            _ => unreachable!("the table does not leave out `{setting}` for programs"),
        }
    }
}
