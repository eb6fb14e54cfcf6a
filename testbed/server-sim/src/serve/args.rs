//! The flags of `detcd-sim serve` and `detcd-sim fault`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{PossibleValue, PossibleValuesParser};
use clap::{Args, Parser};
use detcd_scenarios::campaign::seeds::{SeedRange, parse_seed, parse_seeds};
use detcd_scenarios::cli::args::{DEFAULT_OUT, parse_duration};
use detcd_sim::scenario::FaultKind;
use detcd_sim::scenario::levels::Level;

use crate::program::DEFAULT_SCENARIO;

/// Tests your program against a simulated, faulty cluster.
#[derive(Debug, Parser)]
#[command(name = "detcd-sim", bin_name = "detcd-sim", version, arg_required_else_help = false)]
pub(super) enum Cli {
    /// Serve a simulated, faulty cluster on loopback ports, and optionally run your program against it
    Serve(ServeArgs),
    /// Inject a fault into the cluster of a running `serve`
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
    /// How long the scenario injects faults, such as 90s or 10m (default: its faults_ms). Then the cluster is healthy
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub faults_for: Option<Duration>,
    /// Port of the first member. The other members and the control API get the next ones (default: free ports)
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..65_500))]
    pub port: Option<u16>,
    /// The members' limit on the size of a request (default: 1.5 MiB)
    #[arg(long, value_name = "BYTES", value_parser = clap::value_parser!(u32).range(1..1 << 30))]
    pub max_request_bytes: Option<u32>,
    /// Fail on a repeated write, a watch gap or an unfenced write, instead of warning
    #[arg(long)]
    pub deny_warnings: bool,
    /// Do not print faults as they start and end
    #[arg(long)]
    pub quiet: bool,
    /// Directory for the report of a run that fails or has warnings
    #[arg(long, value_name = "DIR", default_value = DEFAULT_OUT, requires = "command")]
    pub out: PathBuf,
    /// Program to run with ETCD_ENDPOINTS, ETCDCTL_ENDPOINTS, DETCD_CONTROL and DETCD_SEED set. Without one, these are
    /// printed, and the cluster serves until Ctrl-C
    #[arg(last = true)]
    pub command: Vec<OsString>,
}

#[derive(Args, Debug)]
pub(super) struct FaultArgs {
    /// Kind of fault, `heal` or `status`
    #[arg(value_parser = kinds())]
    pub kind: String,
    /// Target, such as leader, follower, m2 or "all followers" (default: any member; all for faults aimed at clients)
    pub place: Option<String>,
    /// Duration, such as 500ms or 10s (default: until `heal`)
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration)]
    pub duration: Option<Duration>,
    /// The other side of a partition
    #[arg(long, value_name = "PLACE")]
    pub to: Option<String>,
    /// Intensity, for the kinds that have one
    #[arg(long, value_name = "N")]
    pub strength: Option<u64>,
    /// URL of the control API (default: the environment variable DETCD_CONTROL)
    #[arg(long, value_name = "URL")]
    pub control: Option<String>,
}

fn kinds() -> PossibleValuesParser {
    let others = [
        ("heal", "Ends all faults, cancels the scenario's remaining ones, and waits until all members are ready."),
        ("status", "Prints the members and the active faults."),
    ];
    let kinds = FaultKind::ALL.iter().filter(|kind| Level::Serve.supports(**kind)).map(|it| (it.name(), it.means()));
    PossibleValuesParser::new(others.into_iter().chain(kinds).map(|(name, help)| PossibleValue::new(name).help(help)))
}
