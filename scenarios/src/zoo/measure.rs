//! Measures why a planted bug is hard to find. Each seed runs with the bug and without it: a bug whose lines are never
//! reached needs another load, one without an effect needs other faults or an invariant, and one whose effect goes
//! unnoticed may need a checker.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use serde::Serialize;

use crate::campaign::run_result::{RunResult, Verdict};
use crate::zoo::hunt::Hunt;
use crate::zoo::switches::{PROBE_LINE, PROBE_VARIABLE};
use crate::zoo::tree::Binaries;

/// In how many seeds a bug has come how far, as `--measure --json` prints it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Funnel {
    /// The name of the bug.
    pub slug: String,
    /// The scenario that was run.
    pub scenario: String,
    /// The number of seeds.
    pub seeds: u64,
    /// Those that reached a statement which the patch changes.
    pub reached: u64,
    /// Those whose run has another digest than without the bug: a message, a write or a response differs.
    pub differed: u64,
    /// Those that fail only with the bug.
    pub caught: u64,
}

impl Funnel {
    /// Runs the seeds of `hunt` one at a time, until its time is up. Failure files are written to `out`.
    ///
    /// # Errors
    /// Fails if a program cannot be started, or prints no result.
    pub fn measure(slug: &str, hunt: &Hunt, [patched, clean]: [&Binaries; 2], out: &Path) -> Result<Funnel, String> {
        let mut funnel = Funnel { slug: slug.into(), scenario: hunt.scenario.clone(), ..Funnel::default() };
        let began = Instant::now();
        while began.elapsed() < Duration::from_secs(hunt.seconds) {
            let seed = hunt.seed.wrapping_add(funnel.seeds);
            let (with_bug, is_reached) = run(patched, &hunt.scenario, seed, out)?;
            funnel.seeds += 1;
            funnel.reached += u64::from(is_reached);
            // Until a changed statement is reached, the two programs do the same.
            if is_reached {
                funnel.compare(&with_bug, &run(clean, &hunt.scenario, seed, &out.join("unpatched"))?.0);
            }
        }
        Ok(funnel)
    }

    fn compare(&mut self, with_bug: &RunResult, without: &RunResult) {
        self.differed += u64::from(with_bug.digest != without.digest);
        self.caught += u64::from(with_bug.verdict != Verdict::Ok && without.verdict == Verdict::Ok);
    }

    /// Formats the counts as a line of text. `slug_width` is the width of the first column.
    pub fn text(&self, slug_width: usize) -> String {
        let Funnel { slug, scenario, seeds, reached, differed, caught } = self;
        format!(
            "{slug:<slug_width$}  {scenario}: {seeds} seeds, {reached} reached, {differed} differed, {caught} caught"
        )
    }
}

/// Returns the result of one seed, and whether it has reached a changed statement.
fn run(binaries: &Binaries, scenario: &str, seed: u64, out: &Path) -> Result<(RunResult, bool), String> {
    let mut sim = Command::new(&binaries.sim);
    sim.args(["run", scenario, "--json", "--seed", &seed.to_string(), "--out"]).arg(out);
    sim.env(PROBE_VARIABLE, "1").stdin(Stdio::null());
    let output = sim.output().map_err(|error| format!("cannot run {}: {error}", binaries.sim.display()))?;
    let result = serde_json::from_slice(&output.stdout).map_err(|_| format!("seed {seed} has no result"))?;
    Ok((result, String::from_utf8_lossy(&output.stderr).contains(PROBE_LINE)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_differs_by_its_digest_and_is_caught_only_if_it_passes_without_the_bug() {
        let result = |digest: &str, verdict| RunResult { digest: digest.into(), verdict, ..RunResult::default() };
        let mut funnel = Funnel::default();
        funnel.compare(&result("a", Verdict::Ok), &result("a", Verdict::Ok));
        funnel.compare(&result("b", Verdict::Ok), &result("a", Verdict::Ok));
        funnel.compare(&result("b", Verdict::Safety), &result("a", Verdict::Ok));
        funnel.compare(&result("b", Verdict::Safety), &result("a", Verdict::Safety));
        assert_eq!((funnel.differed, funnel.caught), (3, 1));
    }
}
