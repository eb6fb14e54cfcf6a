//! The representation that the shrinker edits: a scenario with all its random choices written out, plus a seed for the
//! remaining randomness (network, disk and timing).

use std::collections::BTreeSet;

use detcd_scenarios::catalogue::{self, Source};
use detcd_scenarios::size::Size;
use detcd_sim::Scenario;
use detcd_sim::history::MS;
use detcd_sim::plan::Plan;
use detcd_sim::report::RunReport;
use detcd_sim::run::{CrashPoint, RunOptions};
use detcd_sim::scenario::{KnobSpec, Only, Phases};
use toml::{Table, Value};

/// A candidate run.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Case {
    /// The scenario, with the swarm's choices written out and without its `[only]` section.
    pub scenario: Scenario,
    pub only: Only,
    /// False if the scenario draws no operations or faults, and has steps instead.
    pub has_only: bool,
    pub seed: u64,
    pub crash: Option<CrashPoint>,
}

impl Case {
    /// Builds the case that reproduces the run of `scenario` with this seed and these options.
    pub fn drawn(scenario: &Scenario, seed: u64, options: &RunOptions) -> Case {
        let plan = Plan::draw(scenario, seed, options);
        let mut scenario = Scenario { expect: scenario.expect.upper_bounds(), ..scenario.settled(seed) };
        let (planned_by, from_ms) = scenario.only.take().map_or((seed, 0), |only| (only.seed, only.from_ms));
        // A swarm may draw start times after the end of the fault phase, which a scenario file must not have.
        for times in scenario.faults.iter_mut().flatten().flat_map(|fault| &mut fault.at_ms) {
            times.retain(|at_ms| *at_ms < scenario.phases.faults_ms.max);
        }
        let only = Only {
            seed: planned_by,
            operations: plan.ops.iter().map(|op| op.id).collect(),
            faults: plan.faults.iter().map(|fault| fault.id).collect(),
            from_ms,
            until_ms: from_ms + plan.heal_at / MS,
        };
        scenario.steps.iter_mut().for_each(|step| step.line = None);
        Case { scenario, only, has_only: true, seed, crash: options.crash.clone() }
    }

    /// Returns an equivalent case whose `[only]` lists name only operations and faults that are still planned.
    pub fn tidied(&self) -> Case {
        if self.has_only { Case::drawn(&self.whole(), self.seed, &self.options()) } else { self.clone() }
    }

    /// Returns the case with the `[phases]` that its steps have by default. It keeps the time allowed to converge.
    pub fn with_default_phases(&self) -> Case {
        let Some(fitted) = read(&without(&table_of(&self.scenario), &["phases".into()])) else { return self.clone() };
        let converge_within_ms = self.scenario.phases.converge_within_ms;
        self.with(|case| case.scenario.phases = Phases { converge_within_ms, ..fitted.phases })
    }

    pub fn with(&self, change: impl FnOnce(&mut Case)) -> Case {
        let mut changed = self.clone();
        change(&mut changed);
        changed
    }

    fn whole(&self) -> Scenario {
        Scenario { only: self.has_only.then(|| self.only.clone()), ..self.scenario.clone() }
    }

    pub fn options(&self) -> RunOptions {
        RunOptions { crash: self.crash.clone(), ..RunOptions::default() }
    }

    pub fn plan(&self) -> Plan {
        Plan::draw(&self.whole(), self.seed, &self.options())
    }

    /// Serializes the scenario and parses it again. Returns `None` if it is not a valid scenario file.
    pub fn source(&self) -> Option<Source> {
        catalogue::parse("", &toml::to_string(&self.whole()).ok()?).ok()
    }

    /// Returns the scenario as TOML, omitting the fields that have their default values.
    pub fn text(&self) -> String {
        text_of(&self.whole())
    }

    /// Returns the paths of the scenario's sections and fields, each section before its fields.
    pub fn settings(&self) -> Vec<Vec<String>> {
        paths(&table_of(&self.scenario))
    }

    /// Returns the case without the section or field at `path`, or `None` if that is required.
    pub fn without(&self, path: &[String]) -> Option<Case> {
        let scenario: Scenario = without(&table_of(&self.scenario), path).try_into().ok()?;
        let keeps_operator = scenario.has_operator_steps() == self.scenario.has_operator_steps();
        keeps_operator.then(|| Case { scenario, ..self.clone() })
    }

    /// Counts the faults, operations, clients, members and knobs of the case, up to the end of the reported run.
    pub fn size(&self, report: &RunReport) -> Size {
        let (plan, end) = (self.plan(), ended_at(report));
        let ops = || plan.ops.iter().filter(|op| op.at <= end);
        let knobs = self.scenario.knobs.iter().flat_map(KnobSpec::fields).filter(|knob| knob.span.is_some());
        let drawn_faults = plan.faults.iter().filter(|fault| fault.start <= end).count();
        Size {
            faults: (drawn_faults + plan.script.faults.len() + self.crash.iter().len()) as u64,
            operations: (ops().count() + self.scenario.request_steps().len()) as u64,
            clients: ops().map(|op| op.client).collect::<BTreeSet<_>>().len() as u64,
            members: plan.founders as u64,
            knobs: knobs.count() as u64,
            sim_ms: report.sim_ms,
            events: report.events,
        }
    }
}

/// Returns an upper bound on the time of the run's last event; `u64::MAX` if the simulator aborted.
pub(super) fn ended_at(report: &RunReport) -> u64 {
    if report.events == 0 { u64::MAX } else { (report.sim_ms + 1) * MS }
}

/// Returns a scenario as TOML, without the fields that have their default values. Its steps must have no lines.
pub fn text_of(whole: &Scenario) -> String {
    let mut table = table_of(whole);
    // The default of a field can depend on whether another is there.
    for path in vec![paths(&table); 1 + usize::from(!whole.steps.is_empty())].concat() {
        let less = without(&table, &path);
        if read(&less).as_ref() == Some(whole) {
            table = less;
        }
    }
    let Some(steps) = table.get_mut("steps") else { return table.to_string() };
    *steps = Value::Array(Vec::new());
    let lines: String = whole.steps.iter().map(|step| format!("  {step},\n")).collect();
    table.to_string().replacen("\nsteps = []", &format!("\nsteps = [\n{lines}]"), 1)
}

/// Reads a scenario whose steps, if it has any, have no lines.
fn read(table: &Table) -> Option<Scenario> {
    if !table.contains_key("steps") {
        return table.clone().try_into().ok();
    }
    let mut scenario = Scenario::parse("", &table.to_string()).ok()?;
    scenario.steps.iter_mut().for_each(|step| step.line = None);
    Some(scenario)
}

pub(super) fn table_of(scenario: &Scenario) -> Table {
    Table::try_from(scenario).expect("a scenario is TOML")
}

/// Returns the paths of the sections and fields of `table`, each section before its fields.
pub fn paths(table: &Table) -> Vec<Vec<String>> {
    let mut all = Vec::new();
    for (name, value) in table {
        let inner = value.as_table().filter(|inner| !inner.contains_key("min")).map(paths).unwrap_or_default();
        all.extend([Vec::new()].into_iter().chain(inner).map(|rest| [vec![name.clone()], rest].concat()));
    }
    all
}

/// Returns `table` without the section or field at `path`.
pub fn without(table: &Table, path: &[String]) -> Table {
    let mut less = table.clone();
    match path {
        [name] => drop(less.remove(name)),
        [name, rest @ ..] if let Some(Value::Table(inner)) = less.get_mut(name) => *inner = without(inner, rest),
        _ => {}
    }
    less
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Case {
        /// Returns a case of three members that has only steps. `rest` is their list, and further settings.
        pub fn of_steps(rest: &str) -> Case {
            let text = format!("name = 'a'\nnodes = 3\nworkload.ops_per_second = 0\nsteps = {rest}");
            let scenario = catalogue::parse("", &text).expect("it is valid").scenario;
            Case { has_only: false, ..Case::drawn(&scenario, 1, &RunOptions::default()) }
        }
    }

    #[test]
    fn every_scenario_that_is_written_out_plans_what_its_seed_did() {
        let short = "name = \"short\"\nwhy = \"To end early.\"\nnodes = 3\nswarm = true\n[phases]\nfaults_ms = 900";
        let short = catalogue::parse("", short).expect("it is right");
        for Source { scenario, .. } in catalogue::all().expect("it is right").into_iter().chain([short]) {
            for seed in (0..if scenario.swarm { detcd_core::testing::sized(2, 30) } else { 1 }).chain([u64::MAX]) {
                let options = RunOptions::default();
                let case = Case::drawn(&scenario, seed, &options);
                let read = if seed == 0 { catalogue::parse("", &case.text()).ok() } else { case.source() };
                let read = read.unwrap_or_else(|| panic!("{}:{seed} cannot be written", scenario.name)).scenario;
                let [was, is] = [&scenario, &read].map(|one| {
                    let mut plan = Plan::draw(one, seed, &options);
                    // The case drops start times after the end of the run. The others are compared in `plan.faults`.
                    plan.templates.iter_mut().for_each(|template| template.at_ms = None);
                    plan.script.steps.iter_mut().for_each(|step| step.line = None);
                    format!("{plan:?}")
                });
                assert!(was == is, "{}:{seed}", scenario.name);
            }
        }
    }

    #[test]
    fn another_seed_keeps_the_operations_and_faults() {
        let case = Case::drawn(&catalogue::one("swarm").expect("there is one").scenario, 3, &RunOptions::default());
        let (one, other) = (case.plan(), case.with(|case| case.seed = 4).plan());
        assert!(one.ops == other.ops && one.faults == other.faults);
        assert_ne!(format!("{:?}", one.nodes), format!("{:?}", other.nodes), "members draw other timeouts");
    }
}
