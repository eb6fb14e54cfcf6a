//! The `detcd` binary. It runs one cluster member with etcd's flags, or one of the subcommands.

use std::io::{self, Write as _};
use std::process::ExitCode;

use detcd::config::Config;
use detcd::flags::{self, Command, FlagValues};
use detcd::gateway::Gateway;
use detcd::host::Host;
use detcd::log_format::Levels;
use detcd::member::Member;
use detcd::{End, config_file, log_format, restore, systemd, verify, version};
use detcd_core::HaltReason;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::signal::unix::{Signal, SignalKind, signal};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Exit status for an invalid configuration, a runtime failure, or a damaged data directory.
const EXIT_FAILED: u8 = 1;

fn main() -> ExitCode {
    let arguments = std::env::args_os().skip(1).map(|argument| argument.to_string_lossy().into_owned());
    let environment = std::env::vars_os()
        .map(|(name, value)| (name.to_string_lossy().into_owned(), value.to_string_lossy().into_owned()));
    match flags::parse(arguments, environment) {
        Ok(Command::Run(given)) => {
            let file = given.get("config-file").map(|path| config_file::read(path.as_ref()));
            match file.unwrap_or(Ok(given)) {
                Ok(given) => run(&given),
                Err(why) => fail(&why, EXIT_FAILED),
            }
        }
        Ok(Command::Restore(args)) => match restore::restore(&args) {
            Ok(done) => print(&(done + "\n")),
            Err(why) => fail(&why, EXIT_FAILED),
        },
        Ok(Command::Verify(args)) => match verify::verify(&args) {
            Ok(found) if found.is_undamaged => print(&found.text),
            Ok(found) => {
                print(&found.text);
                ExitCode::from(EXIT_FAILED)
            }
            Err(why) => fail(&why, EXIT_FAILED),
        },
        Ok(Command::Gateway(args)) => proxy(args),
        Ok(Command::Version) => {
            print(&format!("etcd Version: {}\ndetcd Version: {}\n", version::SERVER, env!("CARGO_PKG_VERSION")))
        }
        Ok(Command::Help) => print(&flags::help()),
        Err(error) => fail(&error, error.exit_status()),
    }
}

/// Prints `text` to stdout and returns success. Write errors, such as a closed pipe, are ignored.
fn print(text: &str) -> ExitCode {
    let _ = io::stdout().write_all(text.as_bytes());
    ExitCode::SUCCESS
}

/// Prints a one-line error to stderr and returns `status`.
fn fail(why: &dyn std::fmt::Display, status: u8) -> ExitCode {
    let _ = writeln!(io::stderr(), "detcd: {why}");
    ExitCode::from(status)
}

fn run(given: &FlagValues) -> ExitCode {
    let config = match Config::new(given) {
        Ok(config) => config,
        Err(error) => return fail(&error, EXIT_FAILED),
    };
    if let Err(why) = detcd::log_outputs::open(&config.log) {
        return fail(&why, EXIT_FAILED);
    }
    let levels = log_format::install(config.log_level, config.console_logs);
    config.log_adjustments();
    for variable in &given.unknown_variables {
        tracing::warn!(variable, "unrecognized environment variable");
    }
    for field in &given.unknown_fields {
        tracing::warn!(field, "unrecognized field in the configuration file");
    }
    for flag in &given.ignored {
        tracing::warn!(flag = flag.name, why = flag.why, "a flag changes nothing");
    }
    allow_many_files();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(connection_threads()).enable_all().build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => return fail(&format!("cannot start the async runtime: {error}"), EXIT_FAILED),
    };
    let outcome = runtime.block_on(live(config, levels));
    // Whatever still runs, say a client that does not take its answer, is not waited for.
    runtime.shutdown_background();
    match outcome {
        Ok(Some(signal)) => die_by(signal),
        Ok(None) => ExitCode::SUCCESS,
        Err(why) => fail(&why, EXIT_FAILED),
    }
}

/// Runs `detcd gateway` until a signal terminates the process.
fn proxy(args: Gateway) -> ExitCode {
    log_format::install(tracing::Level::INFO, false);
    allow_many_files();
    let served = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(connection_threads())
        .enable_all()
        .build()
        .and_then(|runtime| runtime.block_on(args.run(Host::start())));
    match served {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => fail(&error, EXIT_FAILED),
    }
}

/// Returns the number of threads that serve connections: half the CPUs, because the node and disk threads need the
/// rest. More threads would mostly wake each other.
fn connection_threads() -> usize {
    std::thread::available_parallelism().map_or(1, |processors| processors.get().div_ceil(2))
}

/// Raises the soft limit on open files to the hard limit, as Go programs do. Each connection needs a descriptor.
fn allow_many_files() {
    let limit = getrlimit(Resource::Nofile);
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }) {
        tracing::warn!(%error, "cannot raise the limit of open files");
    }
}

/// Runs a member until a signal arrives, and returns that signal or a one-line error. Returns `Ok(None)` if the member
/// was removed from its cluster, so that a supervisor which restarts failed services leaves it stopped.
async fn live(config: Config, levels: Levels) -> Result<Option<SignalKind>, String> {
    let listening = |kind| signal(kind).map_err(|error| format!("cannot register for signals: {error}"));
    let mut interrupt = listening(SignalKind::interrupt())?;
    let mut terminate = listening(SignalKind::terminate())?;
    let (mut more, mut usual) = (listening(SignalKind::user_defined1())?, listening(SignalKind::user_defined2())?);
    // With this signal caught, as in Go, exceeding RLIMIT_FSIZE is a write error that is reported, not a core dump.
    let _file_too_large = listening(SignalKind::from_raw(signal_hook::consts::SIGXFSZ))?;
    let urls: Vec<String> = config.listen_client_urls.iter().map(ToString::to_string).collect();
    let host = Host::start();
    let _levels = host.spawn(async move {
        loop {
            tokio::select! {
                _ = more.recv() => levels.set_debug(true),
                _ = usual.recv() => levels.set_debug(false),
            }
        }
    });
    // A join can wait long for its peers.
    let member = tokio::select! {
        started = Member::start(config, host.clone()) => started,
        signal = first(&mut interrupt, &mut terminate) => return Ok(Some(signal)),
    };
    let member = member.map_err(|error| error.to_string())?;
    let lives = async {
        member.ready().await?;
        tracing::info!(urls = urls.join(","), "ready to serve client requests");
        systemd::ready();
        tokio::select! {
            end = member.ended() => Err(end),
            () = systemd::watchdog(&host, &member) => unreachable!("it goes on for ever"),
        }
    };
    let signal = tokio::select! {
        end = lives => return exit_result(end).map(|()| None),
        signal = first(&mut interrupt, &mut terminate) => signal,
    };
    tracing::info!(signal = signal.as_raw_value(), "received signal; shutting down");
    systemd::stopping();
    tokio::select! {
        end = member.stop() => match end {
            Some(End::Stopped) | None => Ok(Some(signal)),
            Some(end) => exit_result(Err(end)).map(|()| Some(signal)),
        },
        again = first(&mut interrupt, &mut terminate) => Ok(Some(again)),
    }
}

async fn first(interrupt: &mut Signal, terminate: &mut Signal) -> SignalKind {
    tokio::select! {
        _ = interrupt.recv() => SignalKind::interrupt(),
        _ = terminate.recv() => SignalKind::terminate(),
    }
}

/// Converts the node's exit reason to an error, unless the member was removed from the cluster.
fn exit_result(end: Result<std::convert::Infallible, End>) -> Result<(), String> {
    Err(match end {
        Ok(never) => match never {},
        Err(End::Halted(reason @ HaltReason::Removed)) => {
            tracing::warn!("{reason}");
            return Ok(());
        }
        Err(End::Halted(reason)) => reason.to_string(),
        Err(End::Panicked) => {
            "internal error (see the panic above); the member stopped to protect the cluster's data".into()
        }
        Err(End::Stopped) => "the member stopped unexpectedly".into(),
    })
}

/// Ends the process the way the signal would have done it, as etcd does. Process 1 just exits: for it the operating
/// system ignores its own signals.
fn die_by(signal: SignalKind) -> ExitCode {
    if rustix::process::getpid().is_init() {
        return ExitCode::SUCCESS;
    }
    match signal_hook::low_level::emulate_default_handler(signal.as_raw_value()) {
        Ok(()) => fail(&"re-raising the signal did not terminate the process", EXIT_FAILED),
        Err(error) => fail(&format!("cannot re-raise the signal: {error}"), EXIT_FAILED),
    }
}
