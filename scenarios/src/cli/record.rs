//! `detcd-sim record`: writes the client history of a simulated run or of a real cluster, for `detcd-sim check`.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufWriter, Write};

use detcd_history::format::{Header, Line, What, Writer, supports};
use detcd_sim::check::{CheckConfig, Checker, Interest, Violation};
use detcd_sim::history::{HistoryEvent, OpId};
use detcd_sim::members::Members;
use detcd_sim::observe::{Observation, Observed};

use crate::campaign::run_result::Verdict;
use crate::campaign::runner;
use crate::catalogue;
use crate::cli::args::RecordArgs;
use crate::usage::UsageError;

/// A checker that writes the events it observes to a history file. It never reports a violation.
struct Recorder<'a, W> {
    members: Members,
    /// Pending calls that the history format cannot represent.
    left_out: BTreeSet<OpId>,
    writer: Option<Writer<W>>,
    /// The first write error. Nothing is written after it.
    failed: &'a mut Option<io::Error>,
}

impl<'a, W: Write> Recorder<'a, W> {
    fn new(to: W, config: &CheckConfig, failed: &'a mut Option<io::Error>) -> Recorder<'a, W> {
        let header = Header {
            members: config.members.ids().map(|member| member.0).collect(),
            witness: config.witness,
            txn_ops_max: config.txn_ops_max,
            clock_skew_ppm_max: config.clock_skew_ppm_max,
            clock_steps: config.clock_steps,
            has_users: config.token_ttl.is_some(),
            has_faults: false,
            server_version: None,
            warmup: 0,
        };
        let writer = Writer::begin(to, &header).map_err(|error| *failed = Some(error)).ok();
        Recorder { members: config.members.clone(), left_out: BTreeSet::new(), writer, failed }
    }

    fn keep(&mut self, done: io::Result<()>) {
        if let Err(error) = done {
            self.writer = None;
            self.failed.get_or_insert(error);
        }
    }
}

impl<W: Write> Checker for Recorder<'_, W> {
    fn name(&self) -> &'static str {
        "recorder"
    }

    fn interest(&self) -> Interest {
        Interest::CLIENTS
    }

    fn observe(&mut self, seen: &Observed<'_>) -> Result<(), Violation> {
        let what = match &seen.what {
            Observation::History(HistoryEvent::Invoke { op, request, .. }) if !supports(request) => {
                self.left_out.insert(*op);
                return Ok(());
            }
            Observation::History(HistoryEvent::Return { op, .. }) if self.left_out.remove(op) => return Ok(()),
            Observation::History(event) => What::History((*event).clone()),
            Observation::Crashed { machine } => What::Died(self.members.on(*machine).0),
            Observation::Opened { .. }
            | Observation::Stepped { .. }
            | Observation::Damaged { .. }
            | Observation::Asks { .. }
            | Observation::Io { .. }
            | Observation::Lock(_)
            | Observation::Kernel(_)
            | Observation::Healed => return Ok(()),
        };
        let done = self.writer.as_mut().map_or(Ok(()), |writer| writer.line(&Line { at: seen.at, what }));
        self.keep(done);
        Ok(())
    }
}

/// Records the scenario or the cluster that `args` names, and returns the exit status of the verdict.
///
/// # Errors
/// Fails if the scenario does not exist, the cluster cannot be reached, or the history cannot be written.
pub fn record(args: &RecordArgs) -> Result<u8, UsageError> {
    match args.scenario.as_ref().zip(args.seed) {
        Some((scenario, seed)) => simulated(args, scenario, seed).map(Verdict::exit_status),
        #[cfg(feature = "endpoints")]
        None => record_cluster(args, io::stdout()),
        #[cfg(not(feature = "endpoints"))]
        None => Err(UsageError("--endpoints: this program was built without the feature `endpoints`".into())),
    }
}

/// Records a history at the `--endpoints` of a real cluster, checks it, prints the verdict to `to`, and returns the
/// exit status.
///
/// # Errors
/// Fails if an endpoint cannot be reached at the start, or if the history file cannot be written.
#[cfg(feature = "endpoints")]
pub fn record_cluster(args: &RecordArgs, to: impl Write) -> Result<u8, UsageError> {
    use detcd_history::recorder::{self, Options, Stop};

    use crate::cli::args::{CheckArgs, LiveArgs};
    use crate::interrupt;

    let LiveArgs { endpoints, for_time: duration, clients, cacert, cert, key, user } = args.live.clone();
    let id = crate::campaign::seeds::fresh_seed();
    let (seed, path) =
        (args.seed.unwrap_or(id), args.to.clone().unwrap_or_else(|| format!("history-{id}.jsonl").into()));
    let options = Options { endpoints, cacert, cert, key, user, clients, duration, id, seed, path };
    recorder::record(&options, Stop { arm: interrupt::catch, is_requested: interrupt::is_requested })
        .map_err(UsageError)?;
    super::check::check(&CheckArgs { file: options.path, from: Default::default(), initial: None, json: false }, to)
}

fn simulated(args: &RecordArgs, scenario: &str, seed: u64) -> Result<Verdict, UsageError> {
    let source = catalogue::one_of_core_level(scenario)?;
    let name = args.to.as_ref().map_or("standard output".to_string(), |path| path.display().to_string());
    let refused = |error: io::Error| UsageError(format!("{name}: {error}"));
    let to: Box<dyn Write> = match &args.to {
        Some(path) => Box::new(File::create(path).map_err(refused)?),
        None => Box::new(io::stdout().lock()),
    };
    let mut to = BufWriter::new(to);
    let mut failed = None;
    let report =
        runner::simulate_observed(&source, seed, |config| Box::new(Recorder::new(&mut to, config, &mut failed)));
    match failed.map_or_else(|| to.flush(), Err) {
        Ok(()) => {}
        // The reader, such as `head`, has closed the pipe.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {}
        Err(error) => return Err(refused(error)),
    }
    let ending = runner::ending_of(&report);
    let said =
        ending.as_ref().map_or("all invariants held".to_string(), |it| runner::describe_from(report.impact.zero(), it));
    let _ = writeln!(io::stderr(), "{said}");
    Ok(ending.map_or(Verdict::Ok, |ending| ending.kind))
}
