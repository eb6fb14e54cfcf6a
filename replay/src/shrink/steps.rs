//! The passes that remove steps, and simplify those that remain.

use detcd_sim::scenario::{Span, Step, WorkloadSpec};

use super::bulk;
use super::case::Case;
use super::search::Search;
use super::transcribe::transcriptions;

/// The extra seeds with which each candidate is tried, in successive rounds.
const EFFORTS: [u64; 3] = [0, 3, 12];
/// The same for the first candidates, without one of which there are no steps at all.
const TRANSCRIPTION_EFFORTS: [u64; 3] = [0, 8, 100];
/// A longer run is not worth reading as steps, unless fills replace most of them.
const STEPS_MAX: usize = 300;
/// With more steps than this, fills are tried before the steps themselves.
const BULK_STEPS_MIN: usize = 12;
/// So few requests are easier to read than fills.
const UNFILLED_STEPS_MAX: usize = 7;
/// The words that separate the clauses of a transaction, or of a fault.
const SEPARATORS: [&str; 6] = ["if", "and", "then", "else", "end", "for"];

impl Search {
    /// Replaces the best case by one that has only steps, if one fails alike. Returns whether it has.
    pub fn turn_into_steps(&mut self) -> bool {
        let timed = transcriptions(&self.best, self.report.sim_ms, self.needs_workload());
        let mut candidates = Vec::from_iter(timed.iter().map(in_sequence).chain(timed.iter().cloned()));
        let mut filled = Vec::new();
        // The first has the most readable steps, and the last has the seed's own knobs and values.
        for case in timed.first().into_iter().chain(timed.last()).filter(|it| it.scenario.steps.len() > BULK_STEPS_MIN)
        {
            filled.extend(bulk::filled(case).into_iter().flat_map(|case| [in_sequence(&case), case]));
        }
        candidates.retain(|case| case.scenario.steps.len() <= STEPS_MAX);
        filled.retain(|case| case.scenario.steps.len() <= STEPS_MAX);
        let is_found = TRANSCRIPTION_EFFORTS.into_iter().any(|extra_seeds| {
            self.extra_seeds = extra_seeds / 8;
            let is_filled = self.take_first(filled.clone()).is_some();
            self.extra_seeds = extra_seeds;
            is_filled || self.take_first(candidates.clone()).is_some()
        });
        if is_found {
            self.shrink_steps();
        }
        is_found
    }

    /// Tries whether the steps fail without all that the seed has drawn beside them.
    pub(super) fn only_steps(&mut self) {
        self.take_first([self.best.with(|case| {
            let timeout_ms = case.scenario.workload.take().unwrap_or_default().timeout_ms;
            case.scenario.workload =
                Some(WorkloadSpec { ops_per_second: Span::fixed(0), timeout_ms, ..Default::default() });
            case.scenario.faults = None;
            case.scenario.users = None;
            case.scenario.members = None;
            case.has_only = false;
        })]);
    }

    /// Shrinks a case that has only steps.
    pub(super) fn shrink_steps(&mut self) {
        // An expectation is meant for this cluster and these requests. It would fail anyway with others.
        if self.violates(detcd_sim::steps::CHECKER) || self.has_excess() {
            return self.fewer_steps();
        }
        for extra_seeds in EFFORTS {
            self.extra_seeds = extra_seeds;
            loop {
                let before = self.best.clone();
                self.take_first(bulk::filled(&self.best));
                self.fewer_steps();
                self.take_first([in_sequence(&self.best), self.best.with_default_phases()]);
                while self.best.scenario.steps.len() > UNFILLED_STEPS_MAX
                    && self.take_first(bulk::partly_filled(&self.best)).is_some()
                {}
                self.fewer_members();
                self.fewer_settings();
                self.simpler_steps();
                while self.take_first(bulk::smaller(&self.best)).is_some() {}
                if self.best == before || self.is_over() {
                    break;
                }
            }
        }
    }

    /// Removes an operator's steps and flags. Nothing else is planned beside them.
    pub(super) fn shrink_operator_steps(&mut self) {
        self.take_first([self.best.with(|case| case.has_only = false)]);
        for extra_seeds in [0, 1] {
            self.extra_seeds = extra_seeds;
            self.fewer_steps();
        }
        self.fewer_settings();
        self.simpler_steps();
    }

    /// Delta debugging, from the last step to the first.
    pub(super) fn fewer_steps(&mut self) {
        let mut length = self.best.scenario.steps.len() / 2;
        while length > 0 {
            let mut end = self.best.scenario.steps.len();
            loop {
                let best = self.best.clone();
                let chunks = Vec::from_iter((1..=end).rev().step_by(length).map(|end| end.saturating_sub(length)..end));
                let without = |chunk: std::ops::Range<usize>| match chunk.len() < best.scenario.steps.len() {
                    true => best.with(|case| drop(case.scenario.steps.drain(chunk))),
                    false => best.clone(),
                };
                let Some(taken) = self.take_first(chunks.iter().cloned().map(without)) else { break };
                end = chunks[taken].start;
            }
            length /= 2;
        }
    }

    fn simpler_steps(&mut self) {
        for index in 0..self.best.scenario.steps.len() {
            loop {
                let best = self.best.clone();
                let simpler = simplifications(&best.scenario.steps[index]);
                if self
                    .take_first(simpler.into_iter().map(|it| best.with(|case| case.scenario.steps[index] = it)))
                    .is_none()
                {
                    break;
                }
            }
        }
    }
}

/// Returns `case` with steps that follow each other, whatever the time.
pub(super) fn in_sequence(case: &Case) -> Case {
    let mut case = case.clone();
    for step in &mut case.scenario.steps {
        step.at_us = None;
        step.background = false;
    }
    case.with_default_phases()
}

/// Returns the steps that have one field, digit of precision, flag or clause less.
pub fn simplifications(step: &Step) -> Vec<Step> {
    let with = |change: &dyn Fn(&mut Step)| {
        let mut step = step.clone();
        change(&mut step);
        step
    };
    let mut all = vec![
        with(&|it| it.background = false),
        with(&|it| it.at_us = None),
        with(&|it| it.after_us = None),
        with(&|it| it.via = None),
    ];
    all.extend([1_000_000, 100_000, 1_000].map(|unit| with(&|it| it.at_us = it.at_us.map(|us| us / unit * unit))));
    let words = Vec::from_iter(step.action.iter().flat_map(|action| action.split(' ')));
    let without =
        |from: usize, to: usize| with(&|it| it.action = Some([&words[..from], &words[to..]].concat().join(" ")));
    let separators =
        Vec::from_iter((0..=words.len()).filter(|at| words.get(*at).is_none_or(|it| SEPARATORS.contains(it))));
    for pair in separators.windows(2) {
        // One operation in place of its transaction.
        if matches!(words.get(pair[0] + 1), Some(&("put" | "get" | "del"))) {
            all.push(with(&|it| it.action = Some(words[pair[0] + 1..pair[1]].join(" "))));
        }
        let shift = usize::from(words.get(pair[1]) == Some(&"and"));
        all.push(without(pair[0] + shift, pair[1] + shift));
    }
    all.extend(
        (0..words.len())
            .filter(|at| words[*at].starts_with("--") && words[*at] != "--once")
            .map(|at| without(at, at + 1)),
    );
    all
}
