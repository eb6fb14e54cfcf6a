//! Searches for a planted bug: runs a patched `detcd-sim` on successive seeds until a run fails, and then verifies that
//! the failure replays in a new process, and that its seed passes without the bug.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::{Duration, Instant};

use crate::campaign::run_result::{RunResult, Verdict};
use crate::size::Shrunk;
use crate::zoo::tree::Binaries;

/// The result of a search for a planted bug.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HuntResult {
    /// The number of seeds that were run.
    pub seeds: u64,
    /// The number of events in the first failed run, or in all runs together if none failed.
    pub events: u64,
    /// The wall-clock time until the last counted run finished, in milliseconds.
    pub wall_ms: u64,
    /// The CPU time of the search, in milliseconds, without the checks of its result. It is known only on Linux.
    pub cpu_ms: Option<u64>,
    /// The scenario that was searched.
    pub scenario: String,
    /// Whether the seed of the failed run also fails without the bug.
    pub fails_unpatched: bool,
    /// The first failed run, if any.
    pub caught: Option<RunResult>,
    /// The number of failed runs. It can exceed 1 only if the search continues after the first.
    pub violations: u64,
    /// Whether replaying the failure file reproduced the same violation and digests.
    pub replayed: bool,
    /// The result of shrinking the failed run, if `--shrink` was given.
    pub shrunk: Option<Shrunk>,
}

/// The parameters of a search for a planted bug.
#[derive(Clone, Debug)]
pub struct Hunt {
    /// The name or path of the scenario to simulate.
    pub scenario: String,
    /// The time limit, in seconds.
    pub seconds: u64,
    /// Whether to stop at the first violation.
    pub until_first: bool,
    /// The first seed.
    pub seed: u64,
    /// The number of parallel runs, or `None` for the default.
    pub jobs: Option<u64>,
}

/// How long a run may continue after the time limit. A planted bug can make a run loop forever.
const GRACE: Duration = Duration::from_secs(60);

impl Hunt {
    /// Runs the search with the programs in `binaries`. Failure files are written to the directory `out`.
    ///
    /// # Errors
    /// Fails if `detcd-sim` cannot be started, hangs, completes no run, or prints unexpected output.
    pub fn go(&self, binaries: &Binaries, out: &Path) -> Result<HuntResult, String> {
        self.go_against(binaries, None, out)
    }

    /// Like [`Hunt::go`], and runs the seed of a failure with the `unpatched` programs, too.
    ///
    /// # Errors
    /// As for [`Hunt::go`].
    pub fn go_against(
        &self,
        binaries: &Binaries,
        unpatched: Option<&Binaries>,
        out: &Path,
    ) -> Result<HuntResult, String> {
        let cpu_before = children_cpu_ms();
        let mut sim = Command::new(&binaries.sim);
        sim.args(["run", &self.scenario, "--json", "--seeds", &format!("{}..{}", self.seed, u64::MAX)]);
        sim.args(["--for", &format!("{}s", self.seconds)]).arg("--out").arg(out);
        sim.args(self.jobs.iter().flat_map(|jobs| ["--jobs".to_string(), jobs.to_string()]));
        sim.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = sim.spawn().map_err(|error| format!("cannot run {}: {error}", binaries.sim.display()))?;
        let heard = self.listen(&mut child);
        // Do not wait for the run that it may be in the middle of.
        let _ = child.kill();
        child.wait().map_err(|error| format!("cannot wait for detcd-sim to exit: {error}"))?;
        let mut catch = heard?;
        catch.cpu_ms = children_cpu_ms().zip(cpu_before).map(|(after, before)| after - before);
        catch.scenario = self.scenario.clone();
        let Some(RunResult { seed, repro, .. }) = catch.caught.clone() else { return Ok(catch) };
        thread::scope(|scope| {
            scope.spawn(|| catch.replayed = repro.is_some_and(|file| replays(&binaries.replay, &file)));
            catch.fails_unpatched = unpatched.is_some_and(|unpatched| !self.passes(&unpatched.sim, seed, out));
        });
        Ok(catch)
    }

    fn passes(&self, sim: &Path, seed: u64, out: &Path) -> bool {
        let mut sim = Command::new(sim);
        sim.args(["run", &self.scenario, "--seed", &seed.to_string(), "--out"]).arg(out.join("unpatched"));
        succeeds(&mut sim)
    }

    /// Reads the results that `sim` prints, until it exits or, with `until_first`, until a run fails.
    fn listen(&self, sim: &mut Child) -> Result<HuntResult, String> {
        let began = Instant::now();
        let lines = lines_of(sim.stdout.take().expect("its output is piped"));
        let mut catch = HuntResult::default();
        let timeout = Duration::from_secs(self.seconds) + GRACE;
        loop {
            let line = match lines.recv_timeout(timeout.saturating_sub(began.elapsed())) {
                Ok(line) => line,
                Err(mpsc::RecvTimeoutError::Timeout) => return Err("timed out waiting for a run".to_string()),
                Err(mpsc::RecvTimeoutError::Disconnected) => break,
            };
            let row: RunResult =
                serde_json::from_str(&line).map_err(|error| format!("unexpected output {line}: {error}"))?;
            catch.seeds += 1;
            catch.wall_ms = wall_ms(began);
            if row.verdict == Verdict::Ok {
                catch.events += if catch.caught.is_none() { row.events } else { 0 };
                continue;
            }
            catch.violations += 1;
            if catch.caught.is_none() {
                catch.events = row.events;
                catch.caught = Some(row);
            }
            if self.until_first {
                break;
            }
        }
        if catch.seeds == 0 { Err("detcd-sim completed no run".to_string()) } else { Ok(catch) }
    }
}

/// Forwards the lines of a child's output to a channel, so that they can be awaited with a timeout.
fn lines_of(output: ChildStdout) -> Receiver<String> {
    let (sender, lines) = mpsc::channel();
    thread::spawn(move || {
        let all = BufReader::new(output).lines().map_while(Result::ok);
        let _nobody_listens = all.map(|line| sender.send(line)).find(Result::is_err);
    });
    lines
}

fn replays(replay: &Path, file: &str) -> bool {
    succeeds(Command::new(replay).args(["run", file]))
}

fn succeeds(command: &mut Command) -> bool {
    let status = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).status();
    status.is_ok_and(|status| status.success())
}

/// Returns the CPU time of all child processes that this one has waited for.
fn children_cpu_ms() -> Option<u64> {
    const TICK_MS: u64 = 10;
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    // `cutime` and `cstime` are fields 16 and 17, and the name in parentheses is the second.
    let fields = stat.rsplit_once(") ")?.1.split(' ').skip(13).take(2);
    fields.map(|ticks| Some(ticks.parse::<u64>().ok()? * TICK_MS)).sum()
}

/// Shrinks the failure in `file` with the build that found it, within the time limit of `hunt`, and verifies that the
/// result replays in a new process.
///
/// # Errors
/// Fails if `detcd-replay` cannot be started, shrinking fails, or the shrunk run does not replay.
pub fn shrink(binaries: &Binaries, file: &str, hunt: &Hunt) -> Result<Shrunk, String> {
    let mut replay = Command::new(&binaries.replay);
    replay.args(["shrink", file, "--json", "--for", &format!("{}s", hunt.seconds)]);
    replay.args(hunt.jobs.iter().flat_map(|jobs| ["--jobs".to_string(), jobs.to_string()]));
    let output = replay.output().map_err(|error| format!("cannot run {}: {error}", binaries.replay.display()))?;
    let said = |_| format!("cannot shrink: {}", String::from_utf8_lossy(&output.stderr).lines().last().unwrap_or(""));
    let shrunk: Shrunk = serde_json::from_slice(&output.stdout).map_err(said)?;
    if replays(&binaries.replay, &shrunk.repro) { Ok(shrunk) } else { Err("the shrunk run does not replay".into()) }
}

fn wall_ms(since: Instant) -> u64 {
    let elapsed: Duration = since.elapsed();
    u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)
}
