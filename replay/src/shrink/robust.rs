//! Makes shrunk steps fail on more seeds. Minimal steps often fail only with the timing of one seed, and any change to
//! the code would make such a regression test pass.

use std::ops::Range;

use detcd_sim::scenario::{FaultTarget, Group, Span, Step};
use toml::{Table, Value};

use super::bulk;
use super::case::{Case, paths, table_of};
use super::search::Search;
use super::steps::in_sequence;

/// A scenario with at most this many steps is small.
pub(super) const SMALL_STEPS_MAX: usize = 12;
/// The seeds on which candidates are compared. The result is measured on others, which have not selected it.
const SELECTION_SEEDS: Range<u64> = 1_000..1_020;
/// With this many failures among them, there is little to gain.
const ENOUGH_FAILURES: u64 = 19;
/// How many of the cases through which the shrinker has passed are compared.
const EARLIER_CASES_MAX: usize = 24;
/// How much longer the steps may take with another seed.
const SPARE_MS: u64 = 10_000;

/// Settings that make rare events common: lost and torn writes, wide windows for a crash, and frequent rollovers.
const INTENSIFIED: [&str; 9] = [
    "disk = { crash_keeps_permille = 0, crash_tears_permille = 0 }",
    "disk = { crash_keeps_permille = 0, crash_tears_permille = 1000 }",
    "disk = { crash_keeps_permille = 1000 }",
    "disk = { sync_us = 30000 }",
    "network = { delay_min_us = 10000 }",
    "network = { delay_spread_us = 0, tail_permille = 0 }\ndisk = { tail_permille = 0 }",
    "knobs = { checkpoint_entries = 1, checkpoint_growth_percent = 0, checkpoint_stagger_percent = 0 }",
    "knobs = { checkpoint_entries = 1, checkpoint_growth_percent = 0, catchup_entries = 0 }",
    "knobs = { wal_segment_bytes = 1024 }",
];

impl Search {
    /// Replaces the best steps by the small variant that fails on most seeds.
    pub(super) fn make_robust(&mut self) {
        // A fault phase that ends with this run's violation would cut off the steps of other seeds, and so fail them.
        if self.best.with_default_phases() != self.best {
            let faults_ms = Span::fixed(self.best.scenario.phases.faults_ms.max + SPARE_MS);
            self.take_first([self.best.with(|case| case.scenario.phases.faults_ms = faults_ms)]);
            self.earlier.retain(|case| case.with_default_phases() == *case);
        }
        let mut failures = self.failing_seeds(&self.best, SELECTION_SEEDS, 0).len() as u64;
        let stride = self.earlier.len().div_ceil(EARLIER_CASES_MAX).max(1);
        let earlier = Vec::from_iter(std::mem::take(&mut self.earlier).into_iter().rev().step_by(stride));
        let minimal = self.best.clone();
        let mut candidates = [earlier, variants(&self.best)].concat();
        while failures < ENOUGH_FAILURES && !self.is_over() {
            let before = failures;
            let steps_max = SMALL_STEPS_MAX.max(minimal.scenario.steps.len());
            for candidate in candidates.iter().filter(|case| case.scenario.steps.len() <= steps_max) {
                // One failure more may be chance, unless there are hardly any.
                let least = if failures < 2 { failures + 1 } else { failures + 2 };
                failures =
                    self.take_if_failing(candidate, least.min(SELECTION_SEEDS.count() as u64)).unwrap_or(failures);
                if failures >= ENOUGH_FAILURES {
                    break;
                }
            }
            if failures == before {
                break;
            }
            candidates = variants(&self.best);
        }
        if self.best != minimal {
            self.simplify_keeping(failures);
        }
    }

    /// Makes `candidate` the best case if it fails on at least this many seeds, and returns on how many.
    fn take_if_failing(&mut self, candidate: &Case, least: u64) -> Option<u64> {
        if *candidate == self.best || self.is_over() {
            return None;
        }
        let failing = self.failing_seeds(candidate, SELECTION_SEEDS, least);
        let count = failing.len() as u64;
        if count < least {
            return None;
        }
        self.extra_seeds = 0;
        self.take_first(failing.into_iter().map(|seed| Case { seed, ..candidate.clone() })).map(|_| count)
    }

    /// Removes the steps and settings that the variants have added in vain.
    fn simplify_keeping(&mut self, failures: u64) {
        for index in (0..self.best.scenario.steps.len()).rev() {
            let shorter = self.best.with(|case| drop(case.scenario.steps.remove(index)));
            if !shorter.scenario.steps.is_empty() {
                self.take_if_failing(&shorter, failures);
            }
        }
        for path in self.removable_settings() {
            self.best.without(&path).and_then(|plainer| self.take_if_failing(&plainer, failures));
        }
    }
}

/// Returns the cases that differ from `case` in one way that may make its failure likelier.
fn variants(case: &Case) -> Vec<Case> {
    let steps = &case.scenario.steps;
    let with_steps = |steps: Vec<Step>| case.with(|case| case.scenario.steps = steps).with_default_phases();
    let mut all = vec![in_sequence(case)];
    all.extend(pinned(case));
    all.extend([4, 16].map(|factor| bulk::resized(case, None, |keys, value_bytes| (keys * factor, value_bytes))));
    all.extend(by_role(steps).into_iter().map(with_steps));
    all.extend(INTENSIFIED.into_iter().filter_map(|settings| merged(case, settings)));
    all.extend(repeated(steps).into_iter().map(with_steps));
    for index in 0..=steps.len() {
        for added in ["sleep 3s", "sleep 20ms", "fill 40 keys of 100"] {
            all.push(with_steps([&steps[..index], &[Step::doing(added.into())], &steps[index..]].concat()));
        }
    }
    for index in 0..steps.len() {
        all.push(case.with(|case| case.scenario.steps[index].background ^= true));
    }
    all
}

/// Returns `case` with all ranges at their minimum, and with each of them at either end.
fn pinned(case: &Case) -> Vec<Case> {
    fn pin(table: &mut Table, path: &[String], end: &str) {
        match (path, table.get_mut(&path[0])) {
            ([_], Some(value)) => *value = value.get(end).unwrap_or(value).clone(),
            ([_, rest @ ..], Some(Value::Table(inner))) => pin(inner, rest, end),
            _ => {}
        }
    }
    let table = table_of(&case.scenario);
    let paths = paths(&table);
    let with = |paths: &[Vec<String>], end| {
        let mut table = table.clone();
        paths.iter().for_each(|path| pin(&mut table, path, end));
        Some(Case { scenario: table.try_into().ok()?, ..case.clone() })
    };
    let each = paths.chunks(1).flat_map(|path| [with(path, "min"), with(path, "max")]);
    [with(&paths, "min")].into_iter().chain(each).flatten().filter(|other| other != case).collect()
}

/// Returns `case` with these settings, which are TOML.
fn merged(case: &Case, settings: &str) -> Option<Case> {
    let mut table = table_of(&case.scenario);
    for (name, fields) in settings.parse::<Table>().ok()? {
        let section = table.entry(name).or_insert(Table::new().into());
        section.as_table_mut()?.extend(fields.as_table()?.clone());
    }
    Some(Case { scenario: table.try_into().ok()?, ..case.clone() })
}

/// Returns the steps with a role in place of a member's name, and with each request sent to either role. Which member
/// leads depends on the seed.
fn by_role(steps: &[Step]) -> Vec<Vec<Step>> {
    let mut all = Vec::new();
    for (role, word) in [(Group::Leader, "leader"), (Group::Follower, "follower")] {
        let via = Some(FaultTarget::one_of(role));
        for name in (1..=7).map(|number| format!("m{number}")) {
            for step in all.push_mut(steps.to_vec()) {
                if let Some(action) = &mut step.action {
                    *action =
                        Vec::from_iter(action.split(' ').map(|own| if own == name { word } else { own })).join(" ");
                }
                if step.via.clone().map(String::from).as_ref() == Some(&name) {
                    step.via.clone_from(&via);
                }
            }
        }
        for index in 0..steps.len() {
            all.push_mut(steps.to_vec())[index].via.clone_from(&via);
        }
    }
    all.retain(|other| other != steps);
    all
}

/// Returns the steps repeated as often as a small scenario allows: all of them, or the last ones.
fn repeated(steps: &[Step]) -> Vec<Vec<Step>> {
    let mut all = Vec::new();
    for start in 0..steps.len() {
        let (first, round) = steps.split_at(start);
        let starts_us = || round.iter().filter_map(|step| step.at_us);
        // Timed steps keep their distances, and a round begins when the cluster has recovered from the last one.
        let period_us = starts_us().max().unwrap_or(0) - starts_us().min().unwrap_or(0) + 4_000_000;
        let rounds = SMALL_STEPS_MAX.saturating_sub(start) / round.len();
        if rounds > 1 {
            let repeated = all.push_mut(first.to_vec());
            for (number, step) in (0..rounds as u64).flat_map(|number| round.iter().map(move |step| (number, step))) {
                repeated.push_mut(step.clone()).at_us = step.at_us.map(|us| us + number * period_us);
            }
        }
    }
    all
}

/// Returns how many seeds find a failure with a probability of 99 %, if `failures` of `runs` have found it.
pub(super) fn seeds_needed(failures: u64, runs: u64) -> Option<u64> {
    // One more run might have passed.
    let miss = 1.0 - failures as f64 / (runs + 1) as f64;
    (failures > 0).then(|| (0.01_f64.ln() / miss.ln()).ceil() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rarer_a_failure_is_the_more_seeds_it_needs() {
        let needed = [(20, 20), (10, 20), (2, 200), (0, 200)].map(|(failures, runs)| seeds_needed(failures, runs));
        assert_eq!(needed, [Some(2), Some(8), Some(461), None]);
    }

    #[test]
    fn the_variants_pin_ranges_name_roles_and_repeat_steps() {
        let case = Case::of_steps(
            "[{ do = 'put a 1', via = 'm2' }, 'crash m2 for 1s']\nknobs.catchup_entries = { min = 3, max = 9 }",
        );
        let texts = Vec::from_iter(variants(&case).iter().filter(|it| it.source().is_some()).map(Case::text));
        let has = |parts: &[&str]| texts.iter().any(|text| parts.iter().all(|part| text.contains(part)));
        assert!(has(&["catchup_entries = 3\n"]) && has(&["catchup_entries = 9\n"]), "{texts:?}");
        assert!(has(&["via = \"leader\"", "crash leader for 1s"]), "{texts:?}");
        assert!(texts.iter().any(|text| text.matches("crash m2").count() == 6));
        for settings in INTENSIFIED {
            assert!(merged(&case, settings).and_then(|case| case.source()).is_some(), "{settings}");
        }
    }
}
