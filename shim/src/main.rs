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

/// The messages of the fatal log line, before the node runs and afterwards.
const START_FAILED: &str = "failed to start";
const SERVER_ERROR: &str = "server error";

/// The message and the error of a fatal log line.
type Failure = (&'static str, String);

fn main() -> ExitCode {
    let arguments = std::env::args_os().skip(1).map(|argument| argument.to_string_lossy().into_owned());
    let environment = std::env::vars_os()
        .map(|(name, value)| (name.to_string_lossy().into_owned(), value.to_string_lossy().into_owned()));
    match flags::parse(arguments, environment) {
        Ok(Command::Run(given)) => {
            let file = given.get("config-file").map(|path| config_file::read(path.as_ref()));
            match file.unwrap_or(Ok(given)) {
                Ok(given) => run(&given),
                Err(why) => reject_flags(&why, EXIT_FAILED),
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
        Ok(Command::CheckCerts(args)) => match detcd::check_certs::check_certs(&args) {
            Ok(checked) if checked.failures == 0 => print(&checked.text),
            Ok(checked) => {
                print(&checked.text);
                ExitCode::from(EXIT_FAILED)
            }
            Err(why) => fail(&why, EXIT_FAILED),
        },
        Ok(Command::Gateway(args)) => proxy(args),
        Ok(Command::Version) => {
            print(&format!("etcd Version: {}\ndetcd Version: {}\n", version::SERVER, env!("CARGO_PKG_VERSION")))
        }
        Ok(Command::Help) => print(&flags::help()),
        Err(error) if is_subcommand() => fail(&error, error.exit_status()),
        Err(error) => reject_flags(&error, error.exit_status()),
    }
}

/// Prints `text` to stdout and returns success. Write errors, such as a closed pipe, are ignored.
fn print(text: &str) -> ExitCode {
    let _ = io::stdout().write_all(text.as_bytes());
    ExitCode::SUCCESS
}

/// Returns whether the command line starts with a word, and not with a flag of the server.
fn is_subcommand() -> bool {
    std::env::args_os().nth(1).is_some_and(|first| !first.as_encoded_bytes().starts_with(b"-"))
}

/// Logs the error with which the server exits, at the level `fatal` that start scripts wait for, and returns `status`.
fn fatal(message: &str, error: &dyn std::fmt::Display, status: u8) -> ExitCode {
    tracing::error!(fatal = true, %error, "{message}");
    ExitCode::from(status)
}

/// Logs an error in the server's configuration, in the default format because the configured one is not known.
fn reject_flags(error: &dyn std::fmt::Display, status: u8) -> ExitCode {
    log_format::install(tracing::Level::ERROR, false);
    fatal("failed to verify flags", error, status)
}

/// Prints the one-line error of a subcommand to stderr and returns `status`.
fn fail(why: &dyn std::fmt::Display, status: u8) -> ExitCode {
    let _ = writeln!(io::stderr(), "detcd: {why}");
    ExitCode::from(status)
}

fn run(given: &FlagValues) -> ExitCode {
    let config = match Config::new(given) {
        Ok(config) => config,
        Err(error) => return reject_flags(&error, EXIT_FAILED),
    };
    let unopened = detcd::log_outputs::open(&config.log);
    let levels = log_format::install(config.log_level, config.console_logs);
    for error in unopened {
        tracing::warn!(error, "cannot open a log output; logging to stderr instead");
    }
    config.log_adjustments();
    for variable in &given.unknown_variables {
        tracing::warn!(variable, "unrecognized environment variable");
    }
    for field in &given.unknown_fields {
        tracing::warn!(field, "unrecognized field in the configuration file");
    }
    for flag in &given.ignored {
        tracing::warn!(flag = flag.name, reason = flag.why, "ignoring a flag that has no effect in detcd");
    }
    allow_many_files();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(connection_threads()).enable_all().build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => return fatal(START_FAILED, &format!("cannot start the async runtime: {error}"), EXIT_FAILED),
    };
    let outcome = runtime.block_on(live(config, levels));
    // Whatever still runs, say a client that does not take its answer, is not waited for.
    runtime.shutdown_background();
    match outcome {
        Ok(Some(signal)) => die_by(signal),
        Ok(None) => ExitCode::SUCCESS,
        Err((message, error)) => fatal(message, &error, EXIT_FAILED),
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
async fn live(config: Config, levels: Levels) -> Result<Option<SignalKind>, Failure> {
    let listening =
        |kind| signal(kind).map_err(|error| (START_FAILED, format!("cannot register for signals: {error}")));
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
    let member = member.map_err(|error| (START_FAILED, error.to_string()))?;
    let lives = async {
        member.ready().await?;
        tracing::info!(urls = urls.join(","), "ready to serve client requests");
        for url in &urls {
            match url.starts_with("https:") || url.starts_with("unixs:") {
                true => tracing::info!(address = url, "serving client traffic securely"),
                false => {
                    tracing::info!(address = url, "serving client traffic insecurely; this is strongly discouraged!")
                }
            }
        }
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
    let name = if signal == SignalKind::interrupt() { "interrupt" } else { "terminated" };
    tracing::info!(signal = name, "received signal; shutting down");
    systemd::stopping();
    tokio::select! {
        end = member.stop() => match end {
            Some(End::Stopped) => {
                tracing::info!("closed etcd server");
                Ok(Some(signal))
            }
            None => {
                tracing::warn!("next-step" = "check whether the disk hangs", "timed out stopping the server; exiting");
                Ok(Some(signal))
            }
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
fn exit_result(end: Result<std::convert::Infallible, End>) -> Result<(), Failure> {
    let error = match end {
        Ok(never) => match never {},
        Err(End::Halted(reason @ HaltReason::Removed)) => {
            tracing::warn!(error = "the member has been permanently removed from the cluster", "{SERVER_ERROR}");
            tracing::warn!(%reason, "data-dir used by this member must be removed");
            return Ok(());
        }
        Err(End::Halted(reason)) => reason.to_string(),
        Err(End::Panicked) => {
            "internal error (see the panic above); the member stopped to protect the cluster's data".into()
        }
        Err(End::Stopped) => "the member stopped unexpectedly".into(),
    };
    Err((SERVER_ERROR, error))
}

/// Ends the process the way the signal would have done it, as etcd does. Process 1 just exits: for it the operating
/// system ignores its own signals.
fn die_by(signal: SignalKind) -> ExitCode {
    if rustix::process::getpid().is_init() {
        return ExitCode::SUCCESS;
    }
    match signal_hook::low_level::emulate_default_handler(signal.as_raw_value()) {
        Ok(()) => fatal(SERVER_ERROR, &"re-raising the signal did not terminate the process", EXIT_FAILED),
        Err(error) => fatal(SERVER_ERROR, &format!("cannot re-raise the signal: {error}"), EXIT_FAILED),
    }
}
