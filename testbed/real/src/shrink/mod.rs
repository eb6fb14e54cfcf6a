//! Shrinks a failure of real servers. A real run cannot be replayed, so each candidate runs several times, and the
//! result comes with the share of its runs that fail.

mod transcript;

use std::cell::Cell;
use std::fmt;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use detcd_history::check::EXIT_NOT_JUDGED;
use detcd_replay::history::History;
use detcd_replay::shrink::simplifications;
use detcd_scenarios::campaign::runner::quoted;
use detcd_scenarios::interrupt::EXIT_INTERRUPTED;
use detcd_scenarios::usage::UsageError;

use crate::campaign::in_parallel;
use crate::candidate::Candidate;
use crate::findings::Known;
use crate::outcome::{Keep, Outcome};
use crate::run::{HISTORY, Runner};
use crate::saved::Saved;
use crate::support::{Setup, Target};

/// The name of the result in the directory of the run.
const SHRUNK: &str = "shrunk.toml";
/// A candidate is taken once this many of its runs have failed. With fewer, the search drifts to rare failures.
const FAILURES_MIN: u32 = 3;
/// How many runs may pass before that, while the failure is rare. If it is certain, none may.
const PASSES_MAX: u32 = 2;
/// The number of runs from which the share of the result is measured.
const FINAL_RUNS: u32 = 10;

/// The result of a search.
pub struct Shrunk {
    signature: String,
    command: String,
    /// `None` if no run has failed again.
    best: Option<Best>,
    runs: u64,
    is_interrupted: bool,
}

struct Best {
    candidate: Candidate,
    path: PathBuf,
    failures: u32,
    runs: u32,
}

struct Search<'a> {
    target: &'a Target,
    seed: u64,
    signature: &'a str,
    threads: usize,
    deadline: Instant,
    best: Candidate,
    /// How many runs of a candidate may pass before it is dropped.
    passes_max: u32,
    runs: Cell<u64>,
    is_interrupted: Cell<bool>,
}

/// Shrinks the first violation of the run in `directory` that is not `known`, for about `time`.
pub fn shrink(
    directory: &Path,
    target: &Target,
    known: &Known,
    threads: usize,
    time: Duration,
) -> Result<Shrunk, UsageError> {
    let saved = Saved::read(directory)?;
    let Some(violation) = saved.violations.iter().find(|it| known.name_of(&[&it.signature, &it.message]).is_none())
    else {
        return Err(UsageError(format!("{}: the run has no violation that is not known", directory.display())));
    };
    if violation.message.starts_with(&format!("{}: ", detcd_sim::steps::CHECKER)) {
        let why = "a failed step cannot be shrunk: without the steps before it, it would fail on a correct server, too";
        return Err(UsageError(format!("{}: {why}", directory.display())));
    }
    let history = History::read(&directory.join(HISTORY))?;
    let starts = transcript::candidates(&saved, violation, &history.lines);
    let mut search = Search {
        target,
        seed: saved.seed,
        signature: &violation.signature,
        threads,
        deadline: Instant::now() + time,
        best: starts[0].clone(),
        passes_max: PASSES_MAX,
        runs: 0.into(),
        is_interrupted: false.into(),
    };
    let mut stages = Vec::from_iter(search.first_that_fails(starts)?);
    if !stages.is_empty() {
        while search.reduce()? {
            stages.push(search.best.clone());
        }
    }
    let path = directory.join(SHRUNK);
    let best = search.most_useful(stages)?.map(|(candidate, failures, runs)| Best { candidate, path, failures, runs });
    if let Some(Best { candidate, path, failures, runs }) = &best {
        let text = format!("# {failures} of {runs} runs fail with: {}\n{candidate}", violation.signature);
        std::fs::write(path, text).map_err(|error| UsageError(format!("{}: {error}", path.display())))?;
    }
    let file = quoted(&directory.join(SHRUNK).to_string_lossy());
    Ok(Shrunk {
        signature: violation.signature.clone(),
        command: format!("detcd-sim real {file} --seed {} {}", saved.seed, target.arguments()),
        best,
        runs: search.runs.get(),
        is_interrupted: search.is_interrupted.get(),
    })
}

impl Search<'_> {
    fn is_over(&self) -> bool {
        self.is_interrupted.get() || Instant::now() >= self.deadline
    }

    /// Runs `candidates` side by side, and returns whether each has failed alike. An interrupted run has no result.
    fn run_all(&self, candidates: &[&Candidate]) -> Result<Vec<Option<bool>>, UsageError> {
        let Search { target, seed, signature, .. } = *self;
        let work = |runner: &mut Runner, (index, candidate): (usize, &&Candidate)| {
            let Some(scenario) = candidate.scenario() else { return Ok(Some((index, false))) };
            let setup = Setup::draw(&scenario, seed, target);
            if let Some(why) = setup.refusal() {
                return Err(UsageError(format!("{}:{why}", scenario.name)));
            }
            let directory = tempfile::tempdir().map_err(|error| UsageError(error.to_string()))?;
            let outcome = Outcome::of_run(runner, setup, directory.path().into(), &Known::default(), Keep::None)?;
            let fails = outcome.is_some_and(|it| it.findings.iter().any(|found| found.signature == signature));
            Ok((!runner.is_interrupted).then_some((index, fails)))
        };
        let mut results = vec![None; candidates.len()];
        if !self.is_interrupted.get() {
            self.is_interrupted.set(in_parallel(
                self.threads,
                candidates.iter().enumerate(),
                work,
                |(index, fails)| {
                    self.runs.update(|runs| runs + 1);
                    results[index] = Some(fails);
                    true
                },
            )?);
        }
        Ok(results)
    }

    /// Returns how many of `runs` runs fail, and how many were completed.
    fn measure(&self, candidate: &Candidate, runs: u32) -> Result<(u32, u32), UsageError> {
        let results = self.run_all(&vec![candidate; runs as usize])?;
        Ok(results
            .into_iter()
            .flatten()
            .fold((0, 0), |(failures, runs), fails| (failures + u32::from(fails), runs + 1)))
    }

    /// Returns the first of the ways to write the run that fails in half of its runs, or else the likeliest to fail.
    fn first_that_fails(&mut self, starts: Vec<Candidate>) -> Result<Option<Candidate>, UsageError> {
        const RUNS: u32 = 4;
        let mut most = 0;
        for start in starts {
            let (failures, _) = self.measure(&start, RUNS)?;
            report(&format!("{failures} of {RUNS} runs fail with {}", start.size()));
            if failures > most {
                most = failures;
                self.best = start;
            }
            if 2 * most >= RUNS || self.is_over() {
                break;
            }
        }
        self.passes_max = if most == RUNS { 0 } else { PASSES_MAX };
        Ok((most > 0).then(|| self.best.clone()))
    }

    /// Takes the first of `candidates` that fails often enough, and returns its index.
    fn take_first(&mut self, candidates: Vec<Candidate>) -> Result<Option<usize>, UsageError> {
        let is_new = |(_, it): &(usize, Candidate)| *it != self.best && it.scenario().is_some();
        let valid = Vec::from_iter(candidates.into_iter().enumerate().filter(is_new));
        for batch in valid.chunks(self.threads) {
            // Each candidate with its numbers of failures and passes.
            let mut open = Vec::from_iter(batch.iter().map(|it| (it, 0, 0)));
            while !open.is_empty() && !self.is_over() {
                // The first that has failed gets all threads.
                let leading = open.iter().position(|(_, failures, _)| *failures > 0);
                let tried = match leading {
                    Some(at) => vec![at; self.threads.min((FAILURES_MIN - open[at].1) as usize)],
                    None => Vec::from_iter(0..open.len()),
                };
                let results = self.run_all(&Vec::from_iter(tried.iter().map(|at| &open[*at].0.1)))?;
                for (at, fails) in tried.into_iter().zip(results) {
                    *if fails == Some(true) { &mut open[at].1 } else { &mut open[at].2 } += 1;
                }
                open.retain(|(_, _, passes)| *passes <= self.passes_max);
                if let Some(((index, taken), ..)) = open.iter().find(|(_, failures, _)| *failures >= FAILURES_MIN) {
                    self.best = taken.clone();
                    return Ok(Some(*index));
                }
            }
        }
        Ok(None)
    }

    /// Makes each pass once. Returns whether that has changed anything.
    fn reduce(&mut self) -> Result<bool, UsageError> {
        let before = self.best.clone();
        // The cause is mostly in the last steps, and short runs are cheap.
        let count = self.best.steps.len();
        let endings = [8, 32, 128].into_iter().filter(|kept| 2 * kept < count);
        self.take_first(endings.map(|kept| self.best.without_steps(0..count - kept)).collect())?;
        self.take_first(vec![self.best.with_one_member()])?;
        self.fewer_steps()?;
        let mut next = 0;
        while let Some(taken) = self.take_first(self.best.with_fewer_settings().into_iter().skip(next).collect())? {
            next += taken;
        }
        for index in 0..self.best.steps.len() {
            let simpler = |best: &Candidate| {
                let steps = simplifications(&best.steps[index]).into_iter();
                steps.map(|step| best.with_steps(|steps| steps[index] = step)).collect()
            };
            while self.take_first(simpler(&self.best))?.is_some() {}
        }
        Ok(self.best != before)
    }

    /// Delta debugging, from the last step to the first.
    fn fewer_steps(&mut self) -> Result<(), UsageError> {
        let mut length = self.best.steps.len() / 2;
        while length > 0 && !self.is_over() {
            let mut end = self.best.steps.len();
            loop {
                let chunks = Vec::from_iter((1..=end).rev().step_by(length).map(|end| end.saturating_sub(length)..end));
                let without = chunks.iter().map(|chunk| self.best.without_steps(chunk.clone())).collect();
                let Some(taken) = self.take_first(without)? else { break };
                end = chunks[taken].start.min(self.best.steps.len());
            }
            report(&format!("after {} runs: {}", self.runs.get(), self.best.size()));
            length = length.min(self.best.steps.len()) / 2;
        }
        Ok(())
    }

    /// Returns the last of `stages` that fails in half of its runs, or else the likeliest to fail, with its failures
    /// and runs.
    fn most_useful(&self, mut stages: Vec<Candidate>) -> Result<Option<(Candidate, u32, u32)>, UsageError> {
        let mut best: Option<(Candidate, u32, u32)> = None;
        while let Some(stage) = stages.pop() {
            let stage = stage.without_unused_names();
            let (failures, runs) = self.measure(&stage, FINAL_RUNS)?;
            if best.as_ref().is_none_or(|(_, most, _)| failures > *most) {
                best = Some((stage, failures, runs));
            }
            if 2 * failures >= runs {
                break;
            }
        }
        Ok(best)
    }
}

fn report(progress: &str) {
    let _ = writeln!(io::stderr(), "{progress}");
}

impl Shrunk {
    pub fn exit_status(&self) -> u8 {
        match self.best {
            _ if self.is_interrupted => EXIT_INTERRUPTED,
            Some(_) => 0,
            None => EXIT_NOT_JUDGED,
        }
    }

    pub fn json(&self) -> String {
        let best = self.best.as_ref();
        let all = serde_json::json!({
            "signature": self.signature, "search_runs": self.runs,
            "scenario": best.map(|it| it.path.to_string_lossy()), "steps": best.map(|it| it.candidate.steps.len()),
            "failures": best.map(|it| it.failures), "runs": best.map(|it| it.runs),
        });
        all.to_string()
    }
}

impl fmt::Display for Shrunk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Shrunk { signature, command, .. } = self;
        let Some(Best { candidate, failures, runs, .. }) = &self.best else {
            return write!(f, "inconclusive: none of {} runs has failed again with: {signature}", self.runs);
        };
        writeln!(f, "{candidate}")?;
        write!(f, "{failures} of {runs} runs of {} fail with: {signature}\n  run: {command}", candidate.size())
    }
}
