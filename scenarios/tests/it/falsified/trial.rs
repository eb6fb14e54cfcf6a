//! Tries falsifications on one seed after another. Those of a scenario share its runs, each with a checker of its own.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;

use detcd_sim::check::drills::{Falsifier, run_falsified};
use detcd_sim::check::{self, CheckConfig, Checker, Interest, Kind, Violation};
use detcd_sim::history::Nanos;
use detcd_sim::observe::Observed;
use detcd_sim::{RunOptions, Scenario, Verdict, run_observed};

use super::claim::{DrillEdit, Label, RunEdit, Table};
use super::facts::Facts;

/// How many seeds may be needed to find the case of a falsification.
const SEEDS_MAX: u64 = 200;
/// A concurrent operation can make a falsified observation legal, and a checker can object by accident. So it has to
/// object in most of the falsified runs, and fails once it has accepted this many more than it has objected to.
const ACCEPTED_MAX: u32 = 5;

/// The results of one falsification so far.
#[derive(Default)]
struct Tally {
    falsified_runs: u32,
    objections: u32,
}

impl Tally {
    fn is_proven(&self) -> bool {
        2 * self.objections > self.falsified_runs
    }

    fn is_open(&self) -> bool {
        !self.is_proven() && self.falsified_runs < 2 * self.objections + ACCEPTED_MAX
    }

    fn failure(&self, Label { rules, direction, checker, description, .. }: &Label) -> Option<String> {
        let why = match self.falsified_runs {
            _ if self.is_proven() => return None,
            0 => format!("none of {SEEDS_MAX} seeds has the case"),
            runs => format!("`{checker}` objects in {} of {runs} runs", self.objections),
        };
        Some(format!("{rules} ({direction}): {why}: {description}"))
    }
}

/// Asserts that each falsification makes its checker object.
pub fn assert_objections(table: &Table) {
    let scenarios: BTreeSet<&str> = table.runs.iter().map(|(label, _)| label.source).collect();
    let mut failures: Vec<String> = scenarios.into_iter().flat_map(|fields| try_scenario(table, fields)).collect();
    failures.extend(table.drills.iter().filter_map(|(label, edit)| try_drill(label, edit)));
    assert!(failures.is_empty(), "no objection to:\n{}", failures.join("\n"));
}

fn try_drill(label: &Label, edit: &DrillEdit) -> Option<String> {
    let mut tally = Tally::default();
    for seed in 0..SEEDS_MAX {
        let is_falsified = Rc::new(Cell::new(false));
        let verdict = run_falsified(label.source, seed, &falsifier(*label, edit.clone(), is_falsified.clone()));
        if verdict.is_err() {
            let unchanged: Falsifier = Rc::new(|_| {});
            assert_eq!(run_falsified(label.source, seed, &unchanged), Ok(()), "{} drill, seed {seed}", label.source);
        }
        tally.falsified_runs += u32::from(is_falsified.get());
        tally.objections += u32::from(verdict.is_err());
        if !tally.is_open() {
            break;
        }
    }
    tally.failure(label)
}

fn falsifier(label: Label, edit: DrillEdit, is_falsified: Rc<Cell<bool>>) -> Falsifier {
    Rc::new(move |what| {
        if (label.is_repeated || !is_falsified.get()) && edit(what).is_some() {
            is_falsified.set(true);
        }
    })
}

fn try_scenario(table: &Table, fields: &str) -> Vec<String> {
    let text = format!("name = \"falsified\"\nwhy = \"The checkers object.\"\n{fields}");
    let scenario = Scenario::parse("", &text).unwrap_or_else(|error| panic!("{error}\n{text}"));
    let selected = table.runs.iter().filter(|(label, _)| label.source == fields);
    let mut tallies: Vec<_> = selected.map(|(label, edit)| (label, edit, Tally::default())).collect();
    for seed in 0..SEEDS_MAX {
        let open: Vec<_> = tallies.iter_mut().filter(|(.., tally)| tally.is_open()).collect();
        if open.is_empty() {
            break;
        }
        let report = run_observed(&scenario, seed, &RunOptions::default(), |config| {
            let names: BTreeSet<&str> = open.iter().map(|(label, ..)| label.checker).collect();
            let controls = names.into_iter().map(|name| Instance::new(config, name)).collect();
            let trials = open.into_iter().map(|(label, edit, tally)| {
                let instance = Instance::new(config, label.checker);
                Trial { label, edit, tally, instance, is_falsified: false, has_objected: false }
            });
            Box::new(Trials { facts: Facts::default(), controls, trials: trials.collect() })
        });
        assert_eq!(report.verdict, Verdict::Ok, "the true run of seed {seed} fails:\n{text}");
    }
    tallies.iter().filter_map(|(label, _, tally)| tally.failure(label)).collect()
}

/// A checker that shares nothing with those of the run.
struct Instance {
    checker: Box<dyn Checker>,
    interest: Interest,
}

impl Instance {
    fn new(config: &CheckConfig, name: &str) -> Instance {
        // One checker reports under both names.
        let name = if name == "failover" { "requests" } else { name };
        let checker = check::all(config).into_iter().find(|it| it.name() == name).expect("the run has the checker");
        // A falsified step keeps the classification of the true one.
        let interest = checker.interest().and(Interest::MEMBERS);
        Instance { checker, interest }
    }

    /// Passes on only what the checker has subscribed to, so that a subscription that is too narrow fails a trial.
    fn observe(&mut self, seen: &Observed<'_>) -> Result<(), Violation> {
        if self.interest.covers(&seen.what) { self.checker.observe(seen) } else { Ok(()) }
    }
}

/// One falsification in one run.
struct Trial<'a> {
    label: &'a Label,
    edit: &'a RunEdit,
    tally: &'a mut Tally,
    instance: Instance,
    is_falsified: bool,
    has_objected: bool,
}

impl Trial<'_> {
    fn observe(&mut self, facts: &Facts, seen: &Observed<'_>) {
        let checker = &mut self.instance;
        let mut verdict = Ok(());
        let may_apply = self.label.is_repeated || !self.is_falsified;
        let applied = may_apply.then(|| {
            (self.edit)(facts, &seen.what, &mut |what| {
                verdict = checker.observe(&Observed { at: seen.at, what });
                Some(())
            })
        });
        if applied.flatten().is_none() {
            verdict = checker.observe(seen);
        } else if !std::mem::replace(&mut self.is_falsified, true) {
            self.tally.falsified_runs += 1;
        }
        self.record(verdict);
    }

    fn record(&mut self, verdict: Result<(), Violation>) {
        self.has_objected = verdict.is_err_and(|violation| violation.checker == self.label.checker);
        self.tally.objections += u32::from(self.has_objected);
    }
}

/// The observer of a run.
struct Trials<'a> {
    facts: Facts,
    /// These get the true observations. They fail the run if an objection could be due to this harness.
    controls: Vec<Instance>,
    trials: Vec<Trial<'a>>,
}

impl Checker for Trials<'_> {
    fn name(&self) -> &'static str {
        "falsified"
    }

    fn interest(&self) -> Interest {
        Interest::ALL
    }

    fn observe(&mut self, seen: &Observed<'_>) -> Result<(), Violation> {
        let kind = Kind::of(&seen.what);
        self.trials.retain_mut(|trial| {
            if trial.instance.interest.includes(kind) {
                trial.observe(&self.facts, seen);
            }
            !trial.has_objected
        });
        self.facts.record(seen);
        self.controls.iter_mut().try_for_each(|it| it.observe(seen))
    }

    fn finish(&mut self, at: Nanos) -> Result<(), Violation> {
        for trial in &mut self.trials {
            let verdict = trial.instance.checker.finish(at);
            trial.record(verdict);
        }
        self.controls.iter_mut().try_for_each(|it| it.checker.finish(at))
    }
}
