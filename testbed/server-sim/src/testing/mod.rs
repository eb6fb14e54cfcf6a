//! Rust tests that run a user's code inside the simulation.

mod channel;
mod failure;
mod guests;
mod keys;
mod run;
mod sim;

use std::io::{self, Write as _};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use detcd_scenarios::campaign::seeds::{parse_seed, parse_seeds};
use detcd_scenarios::catalogue;
use detcd_scenarios::cli::args::DEFAULT_OUT;
use detcd_scenarios::extension::Extension;
use detcd_scenarios::usage::UsageError;
use detcd_sim::plan::Plan;
use detcd_sim::{RunOptions, Verdict};

use self::run::{Body, register};
use crate::check::{Coverage, FORMER_WARNINGS, WARNINGS};
use crate::program::scenario::{adapt, declares_faults};
use crate::program::tested::{Asked, judge};
use crate::program::{DEFAULT_SCENARIO, summary};

pub use self::failure::Failure;
pub use self::keys::Keys;
use self::run::run_registered;
pub use self::sim::{Program, Sim};

/// The result of a test or of a program.
pub type Outcome<T = ()> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// Runs async code on `etcd-client` against a simulated, faulty cluster, once for each seed. Use it in a plain
/// `#[test]`, outside of any tokio runtime:
///
/// ```standalone_crate,no_run
/// detcd_server_sim::Test::new("greeting").seeds(0..100).run(async |sim| {
///     let mut client = sim.client().await;
///     while client.put("hello", "world", None).await.is_err() {}
///     Ok(())
/// });
/// ```
///
/// The environment variables `DETCD_SEEDS` (`N` or `A..B`) and `DETCD_SCENARIO` override the seeds and the scenario.
#[derive(Clone, Debug)]
#[must_use]
pub struct Test {
    name: String,
    scenario: String,
    seeds: Range<u64>,
    denies_warnings: bool,
    denies_inconclusive: bool,
    has_real_ttl: bool,
    allowed: Vec<String>,
    shrink_runs: u64,
    out: PathBuf,
}

impl Test {
    /// Creates a test with the scenario `clients` and 20 seeds. `name` is used for the files of a failure.
    pub fn new(name: &str) -> Test {
        Test {
            name: name.replace(|it: char| !it.is_alphanumeric() && it != '_', "-"),
            scenario: DEFAULT_SCENARIO.into(),
            seeds: 0..20,
            denies_warnings: false,
            denies_inconclusive: false,
            has_real_ttl: false,
            allowed: Vec::new(),
            shrink_runs: 50,
            out: DEFAULT_OUT.into(),
        }
    }

    /// Sets the scenario: a built-in name, the path of a `.toml` file, or the text of such a file.
    pub fn scenario(self, scenario: &str) -> Test {
        Test { scenario: scenario.into(), ..self }
    }

    /// Sets the seeds.
    pub fn seeds(self, seeds: Range<u64>) -> Test {
        Test { seeds, ..self }
    }

    /// Makes each warning, such as a watch gap, a failure.
    pub fn deny_warnings(self) -> Test {
        Test { denies_warnings: true, ..self }
    }

    /// Fails the test if every run is inconclusive: it made no call, met none of its faults, or has not tested what
    /// `[expect]` asks for. Without this, the test passes and says so on stderr.
    pub fn deny_inconclusive(self) -> Test {
        Test { denies_inconclusive: true, ..self }
    }

    /// Lets the scenario's faults wait out a TTL instead of revoking the lease, for code that relies on its clock.
    pub fn real_ttl(self) -> Test {
        Test { has_real_ttl: true, ..self }
    }

    /// Turns off one warning, such as `watch-gap`.
    ///
    /// # Panics
    /// If there is no such warning.
    pub fn allow(mut self, warning: &str) -> Test {
        let is_known = WARNINGS.contains(&warning) || FORMER_WARNINGS.contains(&warning);
        assert!(is_known, "there is no warning `{warning}`; expected: {}", WARNINGS.join(", "));
        self.allowed.push(warning.into());
        self
    }

    /// Limits the number of runs for shrinking a failure. The default is 50.
    pub fn shrink_runs(self, shrink_runs: u64) -> Test {
        Test { shrink_runs, ..self }
    }

    /// Sets the directory for the files of a failure. The default is `target/failures`.
    pub fn out(self, directory: impl Into<PathBuf>) -> Test {
        Test { out: directory.into(), ..self }
    }

    /// Runs `body` for each seed. A run ends when `body` returns. Faults do not pause or crash `body` itself.
    ///
    /// # Panics
    /// If a run fails, or if the scenario or the seeds are invalid.
    #[track_caller]
    pub fn run(self, body: impl AsyncFn(Sim) -> Outcome + Send + Sync + 'static) {
        if let Some(failure) = self.find_failure(body) {
            panic!("{failure}");
        }
    }

    /// Like [`Test::run`], but returns the first failure.
    ///
    /// # Panics
    /// If the scenario or the seeds are invalid.
    #[must_use]
    pub fn find_failure(self, body: impl AsyncFn(Sim) -> Outcome + Send + Sync + 'static) -> Option<Failure> {
        assert!(tokio::runtime::Handle::try_current().is_err(), "use `#[test]` instead of `#[tokio::test]`");
        assert!(!self.name.is_empty(), "a test needs a name");
        EXTENSION.install();
        let body = Arc::new(body);
        let main = Arc::new(move || {
            let body = Arc::clone(&body);
            Box::pin(async move { body(Sim(())).await }) as _
        });
        let body = Body {
            main,
            denies_warnings: self.denies_warnings,
            has_real_ttl: self.has_real_ttl,
            allowed: self.allowed.clone(),
        };
        let test = Test { name: register(&self.name, body), ..self };
        test.search().unwrap_or_else(|error| panic!("{}: {error}", test.name))
    }

    fn search(&self) -> Result<Option<Failure>, UsageError> {
        let scenario = std::env::var("DETCD_SCENARIO").unwrap_or_else(|_| self.scenario.clone());
        let given =
            if scenario.contains('\n') { catalogue::parse("scenario", &scenario) } else { catalogue::one(&scenario) }?;
        let seeds = match std::env::var("DETCD_SEEDS") {
            Ok(text) if text.contains("..") => parse_seeds(&text).map(|seeds| seeds.start..seeds.end),
            Ok(text) => parse_seed(&text).map(|seed| seed..seed.saturating_add(1)),
            Err(_) => Ok(self.seeds.clone()),
        };
        let seeds = seeds.map_err(|why| UsageError(format!("DETCD_SEEDS: {why}")))?;
        if seeds.is_empty() {
            return Err(UsageError(format!("there is no seed in {seeds:?}")));
        }
        let mut coverage = Coverage::default();
        let mut inconclusive = Vec::new();
        for seed in seeds.clone() {
            let (source, left_out) = adapt(&given.scenario, seed, &self.name, &[])?;
            let options = RunOptions::default();
            let (report, warnings, mut account) = run::run(&source.scenario, seed, &options, None);
            if report.verdict != Verdict::Ok {
                return Ok(Some(Failure::examine(self, source, &report, warnings, account)));
            }
            summary(&warnings).iter().for_each(|text| eprintln!("{} (seed {seed}): warning: {text}", self.name));
            let has_faults = declares_faults(&given.scenario, seed);
            let asked = Asked { has_faults, is_selection: false, left_out: &left_out, expect: &source.scenario.expect };
            let tested = judge(&asked, &Plan::draw(&source.scenario, seed, &options), &mut account, &report);
            if let Some(why) = tested.why_inconclusive() {
                eprintln!("{} (seed {seed}): inconclusive: {why}", self.name);
                inconclusive.push(Failure::inconclusive(&report, &why));
            }
            if !tested.expects_faults {
                account.coverage.forget_unmet();
            }
            coverage.merge(&account.coverage);
        }
        coverage.line().iter().for_each(|line| eprintln!("{}: {line}", self.name));
        let has_tested = (inconclusive.len() as u64) < seeds.end - seeds.start;
        match inconclusive.pop() {
            Some(failure) if !has_tested && self.denies_inconclusive => return Ok(Some(failure)),
            // Unlike `eprintln!`, this is not captured. The harness would otherwise show nothing but `ok`.
            Some(failure) if !has_tested => _ = writeln!(io::stderr(), "{}: {}", self.name, failure.violation),
            _ => {}
        }
        Ok(None)
    }
}

/// Lets the shrinker and the report run a scenario with a `[program]` section.
pub(crate) const EXTENSION: Extension =
    Extension { section: "program", program_prefix: "detcd", catalogue: &[], run: run_registered };
