//! Makes many runs, several at a time, and counts their violations by signature.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, mpsc};

use detcd_scenarios::usage::UsageError;

use crate::outcome::Outcome;
use crate::run::Runner;

/// The stack of a main thread. Without optimisation, the futures of a run need more than other threads have.
const STACK_BYTES: usize = 8 << 20;

/// Passes each of `jobs` to `work` on one of `threads` threads, and each result to `take` on this one. No job starts
/// after an error or a signal, or once `take` has returned false. Returns whether a signal has arrived.
pub fn in_parallel<J: Send, R: Send>(
    threads: usize,
    jobs: impl Iterator<Item = J> + Send,
    work: impl Fn(&mut Runner, J) -> Result<Option<R>, UsageError> + Sync,
    mut take: impl FnMut(R) -> bool,
) -> Result<bool, UsageError> {
    let jobs = Mutex::new(jobs);
    let is_over = AtomicBool::new(false);
    let next = || if is_over.load(Relaxed) { None } else { jobs.lock().expect("nobody panics with it").next() };
    // A worker continues only when its result has been taken, which may end the campaign.
    let (sender, results) = mpsc::channel::<(R, mpsc::Sender<()>)>();
    let worker = |sender: mpsc::Sender<_>| {
        let mut runner = Runner::new().map_err(|error| UsageError(error.to_string()))?;
        while !runner.is_interrupted
            && let Some(job) = next()
        {
            if let Some(result) = work(&mut runner, job).inspect_err(|_| is_over.store(true, Relaxed))? {
                let (receipt, taken) = mpsc::channel();
                let _ = sender.send((result, receipt));
                let _ = taken.recv();
            }
        }
        Ok(runner.is_interrupted)
    };
    std::thread::scope(|scope| {
        let spawn = |sender| std::thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, || worker(sender));
        let workers =
            Vec::from_iter(std::iter::repeat_n(sender, threads).map(|it| spawn(it).expect("a thread starts")));
        for (result, _receipt) in results {
            is_over.fetch_or(!take(result), Relaxed);
        }
        let mut ends = workers.into_iter().map(|it| it.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
        ends.try_fold(false, |is_interrupted, end: Result<bool, UsageError>| Ok(is_interrupted | end?))
    })
}

/// The runs of one server that have one signature, or one known bug.
struct Group {
    runs: u64,
    /// The first of them.
    example: String,
}

/// What the runs of a campaign have found.
#[derive(Default)]
pub struct Tally {
    pub runs: u64,
    pub passed: u64,
    pub only_known: u64,
    /// By server, whether it is known, and its signature or name.
    groups: BTreeMap<(String, bool, String), Group>,
}

impl Tally {
    pub fn add(&mut self, outcome: &Outcome) {
        self.runs += 1;
        match outcome.exit_status() {
            0 if outcome.findings.is_empty() => self.passed += 1,
            0 => self.only_known += 1,
            _ => {}
        }
        let label = |found: &crate::findings::Found| {
            (found.known_as.is_some(), found.known_as.clone().unwrap_or(found.signature.clone()))
        };
        for (is_known, label) in std::collections::BTreeSet::from_iter(outcome.findings.iter().map(label)) {
            let server = outcome.setup.program.display().to_string();
            let directory = outcome.directory.as_ref().map(|path| format!(", in {}", path.display()));
            let example = format!("seed {}{}", outcome.setup.seed, directory.unwrap_or_default());
            self.groups.entry((server, is_known, label)).or_insert(Group { runs: 0, example }).runs += 1;
        }
    }
}

/// Lists the groups, each on two lines.
impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut heading = None;
        for ((server, is_known, label), Group { runs, example }) in &self.groups {
            if heading.replace(server) != Some(server) {
                writeln!(f, "violations on {server}, with the number of runs:")?;
            }
            let known = if *is_known { "known: " } else { "" };
            writeln!(f, "{runs:>7}  {known}{label}\n         first on {example}")?;
        }
        Ok(())
    }
}
