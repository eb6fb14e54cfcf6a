//! Shows how far the runs of `run` and `sweep` are, and stops them at Ctrl-C or if they hang.

use std::io::{self, IsTerminal as _, Write as _};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use detcd_sim::run::{Monitor, RunOptions};
use indicatif::{FormattedDuration, ProgressBar, ProgressStyle};

use crate::campaign::plan::Plan;
use crate::campaign::runner::{self, RunOutcome};
use crate::campaign::watchdog;
use crate::catalogue::Source;
use crate::interrupt;

/// The seconds between two progress lines of a run, if stderr is no terminal.
const LOG_INTERVAL_S: u64 = 30;

/// How long the simulated time of a run may stand still by default.
pub(super) const TIMEOUT_DEFAULT: Duration = Duration::from_mins(10);

/// Each abandoned run may keep a CPU busy, so a process starts no further runs after this many.
const ABANDONED_MAX: u64 = 16;
static ABANDONED: AtomicU64 = AtomicU64::new(0);

/// Returns a progress bar with the elapsed time. It also shows the share of finished runs, if their total is known.
pub(super) fn bar(plan: &Plan) -> ProgressBar {
    if !io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let (bar, form) = match (plan.runs(), plan.for_time) {
        (Some(runs @ 2..), None) => {
            (ProgressBar::new(runs), "{bar:40} {pos}/{len}  {msg}  {elapsed} (about {eta} to go)  {prefix}")
        }
        _ => (ProgressBar::new_spinner(), "{spinner} {elapsed}  {msg}  {prefix}"),
    };
    bar.set_style(ProgressStyle::with_template(form).expect("the template is right"));
    bar.enable_steady_tick(Duration::from_millis(200));
    bar
}

/// A run that has ended.
pub(super) enum Ended {
    Finished(RunOutcome),
    /// Ctrl-C has stopped it. It has figures, but no verdict.
    Interrupted(RunOutcome),
}

/// How a run is made.
#[derive(Clone, Copy)]
pub(super) struct Settings {
    /// Whether it is repeated, to check that it is deterministic.
    pub verifies: bool,
    pub has_overview: bool,
    pub timeout: Duration,
}

/// Like [`runner::run_seed`], but shows the virtual time of a long run, and stops at Ctrl-C or the timeout.
pub(super) fn run_seed(source: &Source, seed: u64, settings: Settings, out: &Path, bar: &ProgressBar) -> Ended {
    let Settings { verifies, has_overview, timeout } = settings;
    let progress = Arc::new(Progress {
        title: format!("{} (seed {seed})", source.scenario.name),
        bar: bar.clone(),
        began: Instant::now(),
        shown_s: AtomicU64::new(0),
        now: AtomicU64::new(0),
        has_stopped: AtomicBool::new(false),
    });
    let work = {
        let source = source.clone();
        let out = out.to_path_buf();
        let progress = Arc::clone(&progress);
        move || {
            let options = RunOptions { monitor: Some(progress.clone()), has_overview, ..RunOptions::default() };
            runner::run_seed_monitored(&source, seed, verifies, &out, options, || progress.has_stopped.load(Relaxed))
        }
    };
    let outcome = watchdog::watch(timeout, || progress.now.load(Relaxed), work);
    if progress.shown_s.load(Relaxed) > 0 {
        bar.set_prefix("");
    }
    match outcome {
        Some(outcome) if progress.has_stopped.load(Relaxed) && outcome.notice.is_none() => Ended::Interrupted(outcome),
        Some(outcome) => Ended::Finished(outcome),
        None => {
            progress.has_stopped.store(true, Relaxed);
            if ABANDONED.fetch_add(1, Relaxed) + 1 == ABANDONED_MAX {
                let _ = bar.suspend(|| writeln!(io::stderr(), "stopping, because {ABANDONED_MAX} runs have timed out"));
                interrupt::request();
            }
            Ended::Finished(runner::timed_out(source, seed, progress.now.load(Relaxed), progress.began))
        }
    }
}

#[derive(Debug)]
struct Progress {
    title: String,
    bar: ProgressBar,
    began: Instant,
    /// The elapsed seconds at the last update.
    shown_s: AtomicU64,
    /// The simulated time.
    now: AtomicU64,
    has_stopped: AtomicBool,
}

impl Monitor for Progress {
    fn should_stop(&self, now: u64, heal_at: u64) -> bool {
        self.now.store(now, Relaxed);
        let elapsed_s = self.began.elapsed().as_secs();
        if self.shown_s.swap(elapsed_s, Relaxed) != elapsed_s {
            let [now, end] = [now, heal_at.max(now)].map(|ns| FormattedDuration(Duration::from_nanos(ns)));
            let text = format!("{}: {now} of {end} simulated", self.title);
            if !self.bar.is_hidden() {
                self.bar.set_prefix(text);
            } else if elapsed_s.is_multiple_of(LOG_INTERVAL_S) {
                let _ = writeln!(io::stderr(), "{text}");
            }
        }
        self.has_stopped.fetch_or(interrupt::is_requested(), Relaxed);
        self.has_stopped.load(Relaxed)
    }
}
