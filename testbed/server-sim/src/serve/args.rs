//! The flags of `detcd-sim serve` and `detcd-sim fault`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{PossibleValue, PossibleValuesParser};
use clap::{Args, Parser, ValueEnum};
use detcd_scenarios::campaign::seeds::{SeedRange, parse_seed, parse_seeds};
use detcd_scenarios::cli::args::{DEFAULT_OUT, parse_duration};
use detcd_scenarios::usage::UsageError;
use detcd_sim::scenario::FaultKind;
use detcd_sim::scenario::levels::Level;
use http::Uri;

use super::selection::Selection;
use crate::check::{FORMER_WARNINGS, WARNINGS};
use crate::host::call_faults;
use crate::program::DEFAULT_SCENARIO;
use crate::settings::User;

/// The longest fault phase that a scenario may have.
const FOREVER: Duration = Duration::from_secs(86_400);
const READY: &str = "When the faults begin";

/// Tests your program against a simulated, faulty cluster.
#[derive(Debug, Parser)]
#[command(name = "detcd-sim", bin_name = "detcd-sim", version, arg_required_else_help = false)]
pub(super) enum Cli {
    /// Serve a simulated, faulty cluster on loopback ports, and optionally run your program against it
    #[command(after_help = "Example:\n  detcd-sim serve --seeds 0..20 -- ./my-test")]
    Serve(Box<ServeArgs>),
    /// Inject a fault into the cluster of a running `serve`
    #[command(after_help = "Example:\n  detcd-sim fault crash leader --for 2s")]
    Fault(FaultArgs),
}

#[derive(Args, Debug)]
pub(super) struct ServeArgs {
    /// Scenario name (`clients`, `healthy`, or see `detcd-sim list`) or path of a scenario .toml file
    #[arg(default_value = DEFAULT_SCENARIO)]
    pub scenario: String,
    /// Seed of the faults
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = parse_seed, conflicts_with = "seeds")]
    pub seed: u64,
    /// Run the command on a new cluster for each seed from A (inclusive) to B (exclusive), until it fails
    #[arg(long, value_name = "A..B", value_parser = parse_seeds, requires = "command")]
    pub seeds: Option<SeedRange>,
    /// For short tests: run the command without faults, then rerun it once for each combination of a call and an
    /// applicable fault. These faults replace the scenario's faults and steps
    #[arg(long, value_name = "KINDS", num_args = 0..=1, require_equals = true, value_delimiter = ',')]
    #[arg(value_parser = call_faults::KINDS.map(FaultKind::name), ignore_case = true, requires = "command")]
    #[arg(conflicts_with_all = ["only", "faults_for"])]
    pub each_call: Option<Vec<String>>,
    /// Stop --each-call after this many reruns of a seed. Each sort of call is tried once before any is tried again
    #[arg(long, value_name = "N", requires = "each_call", value_parser = clap::value_parser!(u32).range(1..))]
    pub max_runs: Option<u32>,
    /// Inject only these faults, such as lost-reply@put:3, crash@3412ms or steps, and do not shrink. A failed run
    /// prints the value that repeats it
    #[arg(long, value_name = "FAULTS")]
    pub only: Option<Selection>,
    /// How long the scenario injects faults, such as 90s, or `forever`, which is a day (default: its faults_ms)
    #[arg(long, value_name = "TIME", value_parser = parse_fault_time)]
    pub faults_for: Option<Duration>,
    /// Make faults wait for a lease's TTL instead of revoking the lease early. Use this if your program times its
    /// leases with its own clock
    #[arg(long, conflicts_with = "each_call")]
    pub real_ttl: bool,
    /// Stop a command that still runs after this long, report it as hanging, and exit with 124
    #[arg(long, value_name = "TIME", value_parser = parse_duration, requires = "command")]
    pub timeout: Option<Duration>,
    /// How long to rerun a failing command with fewer faults
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "3m", requires = "command")]
    pub shrink_for: Duration,
    /// Do not rerun a failing command
    #[arg(long, conflicts_with = "shrink_for")]
    pub no_shrink: bool,
    /// Fail on a warning, such as a watch gap. Implies --deny-inconclusive
    #[arg(long)]
    pub deny_warnings: bool,
    /// Turn off this warning
    #[arg(long, value_name = "WARNING", value_parser = warnings(), value_delimiter = ',', ignore_case = true)]
    pub allow: Vec<String>,
    /// Exit with 4 if every run is inconclusive, for example because the program met none of the planned faults
    #[arg(long, requires = "command")]
    pub deny_inconclusive: bool,
    #[command(flatten)]
    pub ready: ReadyArgs,
    /// Port of the first member. The other members and the control API get the next ones (default: free ports)
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..65_500), help_heading = "Cluster")]
    pub port: Option<u16>,
    /// The members' limit on the size of a request (default: 1.5 MiB)
    #[arg(long, value_name = "BYTES", value_parser = clap::value_parser!(u32).range(1..1 << 30))]
    #[arg(help_heading = "Cluster")]
    pub max_request_bytes: Option<u32>,
    /// Serve TLS. DETCD_CACERT names the CA file. With `mutual`, DETCD_CERT and DETCD_KEY name the client's certificate
    /// and key
    #[arg(long, value_name = "MODE", num_args = 0..=1, require_equals = true, default_missing_value = "server")]
    #[arg(ignore_case = true, help_heading = "Cluster")]
    pub tls: Option<Tls>,
    /// Enable authentication, and add a user who may read and write the keys with PREFIX (default: all). DETCD_USER is
    /// set to the first user. The password of root is `root`, unless you add root yourself
    #[arg(long, value_name = "NAME:PASSWORD[:PREFIX]", help_heading = "Cluster")]
    pub user: Vec<User>,
    /// Do not set the ETCDCTL_ variables. etcdctl refuses a flag such as --endpoints if its variable is also set
    #[arg(long, help_heading = "Cluster")]
    pub no_etcdctl_env: bool,
    /// Do not print faults as they start and end, nor the reruns that pass
    #[arg(long, help_heading = "Output")]
    pub quiet: bool,
    /// Directory for the report of a run that fails, hangs, is stopped or has warnings
    #[arg(long, value_name = "DIR", default_value = DEFAULT_OUT, help_heading = "Output")]
    pub out: PathBuf,
    /// Also write a report for a run that passes or has no command
    #[arg(long, help_heading = "Output")]
    pub keep: bool,
    /// Print the results as one line of JSON. The command's stdout goes to stderr
    #[arg(long, requires = "command", help_heading = "Output")]
    pub json: bool,
    /// Write the results as JUnit XML
    #[arg(long, value_name = "FILE", requires = "command", help_heading = "Output")]
    pub junit: Option<PathBuf>,
    /// Give the command the terminal instead of pipes. The report then lacks its output
    #[arg(long, requires = "command", conflicts_with_all = ["json", "driven"], help_heading = "Output")]
    pub no_capture: bool,
    /// For test frameworks: request each run on stdout, and read its result from stdin. COMMAND is only displayed
    #[arg(long, requires = "command", help_heading = "Output")]
    pub driven: bool,
    /// Program to run with ETCD_ENDPOINTS, ETCDCTL_ENDPOINTS, DETCD_CONTROL and DETCD_SEED set. Without a program, the
    /// variables are printed, and the cluster serves until Ctrl-C
    #[arg(last = true)]
    pub command: Vec<OsString>,
}

#[derive(Args, Clone, Debug)]
#[group(multiple = false, conflicts_with = "each_call")]
pub(super) struct ReadyArgs {
    /// After this many of the program's calls have succeeded
    #[arg(long, value_name = "N", default_value_t = 1, help_heading = READY)]
    pub ready_after_calls: u64,
    /// When the program runs `detcd-sim fault begin`, or sends POST to $DETCD_CONTROL/begin
    #[arg(long, help_heading = READY)]
    pub ready_on_begin: bool,
    /// When a GET of this http:// URL has a status of 2xx
    #[arg(long, value_name = "URL", value_parser = parse_ready_url, help_heading = READY)]
    pub ready_url: Option<Uri>,
    /// When this shell command succeeds. It has the program's environment
    #[arg(long, value_name = "COMMAND", help_heading = READY)]
    pub ready_command: Option<String>,
    /// When the program starts
    #[arg(long, help_heading = READY)]
    pub startup_faults: bool,
}

fn parse_ready_url(text: &str) -> Result<Uri, String> {
    let url = text.parse::<Uri>().ok().filter(|url| url.scheme_str() == Some("http"));
    url.ok_or("expected http://HOST[:PORT]/PATH; for HTTPS, use --ready-command 'curl --fail URL'".into())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Tls {
    /// Only the members have certificates
    Server,
    /// Clients need a certificate, too
    Mutual,
}

fn parse_fault_time(text: &str) -> Result<Duration, String> {
    let time = if text.eq_ignore_ascii_case("forever") { Ok(FOREVER) } else { parse_duration(text) };
    time.ok().filter(|time| *time <= FOREVER).ok_or("expected a time from 1ms to 24h, such as 90s, or `forever`".into())
}

impl ServeArgs {
    pub fn denies_inconclusive(&self) -> bool {
        self.deny_inconclusive || self.deny_warnings
    }

    /// Returns whether `serve` starts the program's process.
    pub fn owns_process(&self) -> bool {
        !self.driven && !self.command.is_empty()
    }

    /// Lowers the case of names. A driver's flags are in a test's source, so the environment can override them.
    pub fn resolve(mut self) -> Result<ServeArgs, UsageError> {
        self.allow.iter_mut().chain(self.each_call.iter_mut().flatten()).for_each(|name| name.make_ascii_lowercase());
        if !self.keep && self.command.is_empty() && self.out.as_os_str() != DEFAULT_OUT {
            return Err(UsageError("--out requires a command or --keep".into()));
        }
        let variable = |name| std::env::var(name).ok().filter(|text| self.driven && !text.is_empty());
        let seeds = variable("DETCD_SEEDS");
        let only = variable("DETCD_ONLY");
        let invalid = |name: &'static str| move |why| UsageError(format!("{name}: {why}"));
        match seeds {
            Some(text) if text.contains("..") => self.seeds = Some(parse_seeds(&text).map_err(invalid("DETCD_SEEDS"))?),
            Some(text) => (self.seed, self.seeds) = (parse_seed(&text).map_err(invalid("DETCD_SEEDS"))?, None),
            None => {}
        }
        if let Some(text) = only {
            (self.only, self.each_call) = (Some(text.parse().map_err(invalid("DETCD_ONLY"))?), None);
        }
        Ok(self)
    }
}

#[derive(Args, Debug)]
pub(super) struct FaultArgs {
    /// Kind of fault, `begin`, `heal` or `status`
    #[arg(value_parser = kinds(), ignore_case = true)]
    pub kind: String,
    /// Target, such as leader, follower, m2 or "all followers" (default: any member; all for faults aimed at clients)
    pub place: Option<String>,
    /// Duration, such as 500ms or 10s (default: until `heal`)
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration)]
    pub duration: Option<Duration>,
    /// The other side of a partition
    #[arg(long, value_name = "PLACE")]
    pub to: Option<String>,
    /// Intensity, for the kinds that have one: a number, or a time such as 50ms for a delay or a disk's latency
    #[arg(long, visible_alias = "latency", value_name = "N|TIME")]
    pub strength: Option<String>,
    /// URL of the control API (default: the environment variable DETCD_CONTROL)
    #[arg(long, value_name = "URL")]
    pub control: Option<String>,
}

fn warnings() -> PossibleValuesParser {
    let former = FORMER_WARNINGS.map(|name| PossibleValue::new(name).hide(true));
    PossibleValuesParser::new(WARNINGS.map(PossibleValue::new).into_iter().chain(former))
}

fn kinds() -> PossibleValuesParser {
    let others = [
        ("begin", "Marks the end of a test's setup, for --each-call and --ready-on-begin."),
        ("heal", "Ends all faults, cancels the scenario's remaining ones, and waits until all members are ready."),
        ("status", "Prints the members and the active faults."),
        ("partition", "Another name for `isolate`."),
    ];
    let kinds = FaultKind::ALL.iter().filter(|kind| Level::Serve.supports(**kind)).map(|it| (it.name(), it.means()));
    PossibleValuesParser::new(others.into_iter().chain(kinds).map(|(name, help)| PossibleValue::new(name).help(help)))
}
