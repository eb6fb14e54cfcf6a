//! The `detcd` binary. It runs one cluster member with etcd's flags, or one of the subcommands.

use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use detcd::config::Config;
use detcd::config::secret_arguments::{self, Hidden};
use detcd::config::urls::redact;
use detcd::flags::{self, Command, FlagValues};
use detcd::gateway::Gateway;
use detcd::host::Host;
use detcd::log_format::Levels;
use detcd::process::{self, EXIT_FAILED, Failure, SERVER_ERROR, START_FAILED, Signal};
use detcd::{log_format, restore, verify, version};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::signal::unix::{SignalKind, signal};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    if let Some(hidden) = secret_arguments::hide(std::env::args_os().skip(1).collect()) {
        return fail(&format!("cannot hide a password from the process list: {}", start_again(hidden)), EXIT_FAILED);
    }
    let arguments = std::env::args_os().skip(1).map(|argument| argument.to_string_lossy().into_owned());
    let environment: Vec<_> = std::env::vars_os()
        .map(|(name, value)| (name.to_string_lossy().into_owned(), value.to_string_lossy().into_owned()))
        .collect();
    match flags::parse(secret_arguments::reveal(arguments.collect(), &environment), environment) {
        Ok(Command::Run(given)) => match process::configure(given) {
            Ok((config, given)) => run(config, &given),
            Err((status, why)) => reject_flags(&why, status),
        },
        Ok(Command::Restore(args)) => conclude(restore::restore(&args).map(|done| done + "\n")),
        Ok(Command::Verify(args)) => match verify::verify(&args) {
            Ok(found) if found.is_undamaged => print(&found.text),
            Ok(found) => {
                let _ = print(&found.text);
                ExitCode::from(EXIT_FAILED)
            }
            Err(why) => fail(&why, EXIT_FAILED),
        },
        Ok(Command::CheckCerts(args)) => match detcd::check_certs::check_certs(&args) {
            Ok(checked) if checked.failures == 0 => print(&checked.text),
            Ok(checked) => {
                let _ = print(&checked.text);
                ExitCode::from(EXIT_FAILED)
            }
            Err(why) => fail(&why, EXIT_FAILED),
        },
        Ok(Command::Undelete(args)) => conclude(detcd::undelete::undelete(&args).map(|()| String::new())),
        Ok(Command::ArchiveNow(args)) => conclude(detcd::archive_now::archive_now(&args)),
        Ok(Command::Migrate(args)) => conclude(detcd::migrate::migrate(&args)),
        Ok(Command::Takeover(args)) => conclude(detcd::takeover::takeover(&args)),
        Ok(Command::Reconcile(args)) => conclude(detcd::reconcile::reconcile(&args)),
        Ok(Command::Gateway(args)) => proxy(args),
        Ok(Command::Top(args)) => top(&args),
        Ok(Command::Version) => print(&version::text()),
        Ok(Command::Help) => print(&subcommand().and_then(|name| flags::help_of(&name)).unwrap_or_else(flags::help)),
        Err(error) if let Some(name) = subcommand().filter(|name| flags::help_of(name).is_some()) => {
            fail(&error.to_string().replace("detcd --help", &format!("detcd {name} --help")), error.exit_status())
        }
        Err(error) if subcommand().is_some() => fail(&error, error.exit_status()),
        Err(error) => reject_flags(&error, error.exit_status()),
    }
}

/// Replaces this process by one with the `hidden` command line. Returns only on failure.
fn start_again(hidden: Hidden) -> io::Error {
    let name = std::env::args_os().next().unwrap_or_default();
    let exec = |program: PathBuf| {
        // A link beside the program, such as `etcd`, gives the process its name.
        let link = program.with_file_name(Path::new(&name).file_name().unwrap_or_default());
        let program = if link.canonicalize().is_ok_and(|target| target == program) { link } else { program };
        std::process::Command::new(program).arg0(&name).args(hidden.arguments).envs([hidden.variable]).exec()
    };
    std::env::current_exe().map_or_else(|error| error, exec)
}

/// Prints `text` to stdout and returns success. Write errors, such as a closed pipe, are ignored.
fn print(text: &str) -> ExitCode {
    let _ = io::stdout().write_all(text.as_bytes());
    ExitCode::SUCCESS
}

/// Prints the output or the error of a subcommand.
fn conclude(result: Result<String, String>) -> ExitCode {
    result.map_or_else(|why| fail(&why, EXIT_FAILED), |text| print(&text))
}

/// Returns the first argument, unless that is a flag of the server.
fn subcommand() -> Option<String> {
    std::env::args_os().nth(1).map(|first| first.to_string_lossy().into_owned()).filter(|first| !first.starts_with('-'))
}

/// Logs the error with which the server exits, at the level `fatal` that start scripts wait for, and returns `status`.
fn fatal(message: &str, error: &dyn std::fmt::Display, status: u8) -> ExitCode {
    tracing::error!(fatal = true, error = %redact(&error.to_string()), "{message}");
    ExitCode::from(status)
}

/// Logs an error in the server's configuration, in the default format because the configured one is not known.
fn reject_flags(error: &dyn std::fmt::Display, status: u8) -> ExitCode {
    log_format::install(tracing::Level::ERROR, false);
    fatal("failed to verify flags", error, status)
}

/// Prints the one-line error of a subcommand to stderr and returns `status`.
fn fail(why: &dyn std::fmt::Display, status: u8) -> ExitCode {
    let _ = writeln!(io::stderr(), "detcd: {}", redact(&why.to_string()));
    ExitCode::from(status)
}

fn run(config: Config, given: &FlagValues) -> ExitCode {
    let unopened = detcd::log_outputs::open(&config.log);
    let levels = log_format::install(config.log_level, config.console_logs);
    for error in unopened {
        tracing::warn!(error, "cannot open a log output; logging to stderr instead");
    }
    process::log_warnings(&config, given);
    allow_many_files();
    warn_if_allocator_keeps_memory();
    let host = Host::start().fitted(config.cpus, config.memory_limit_bytes);
    let workers = host.worker_threads();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(workers).enable_all().build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => return fatal(START_FAILED, &format!("cannot start the async runtime: {error}"), EXIT_FAILED),
    };
    let outcome = runtime.block_on(run_until_signal(config, host, levels));
    // Do not wait for remaining tasks, such as that of a client that does not read its response.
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
        .worker_threads(Host::start().worker_threads())
        .enable_all()
        .build()
        .and_then(|runtime| runtime.block_on(args.run(Host::start())));
    match served {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => fail(&error, EXIT_FAILED),
    }
}

/// Runs `detcd top`. It prints what it got even if some endpoints fail.
fn top(args: &detcd::top::Top) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(|error| error.to_string());
    match runtime.and_then(|runtime| runtime.block_on(args.run(Host::start()))) {
        Ok((text, errors)) => errors.iter().fold(print(&text), |_, error| fail(error, EXIT_FAILED)),
        Err(why) => fail(&why, EXIT_FAILED),
    }
}

/// Raises the soft limit on open files to the hard limit, as Go programs do. Each connection needs a descriptor.
fn allow_many_files() {
    // macOS has no hard limit, but may reject a soft one above this.
    const OPEN_MAX: u64 = 10_240;
    let limit = getrlimit(Resource::Nofile);
    let current = limit.maximum.or(limit.current.map(|files| files.max(OPEN_MAX)));
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current, ..limit }) {
        tracing::warn!(%error, "cannot raise the limit of open files");
    }
}

fn warn_if_allocator_keeps_memory() {
    if std::env::var("MIMALLOC_PURGE_DELAY").is_ok_and(|delay| delay.starts_with('-')) {
        tracing::warn!("with a negative MIMALLOC_PURGE_DELAY, freed memory is kept, and NOMEMORY never ends; unset it");
    }
}

/// Registers for signals, and runs a member until one ends it.
async fn run_until_signal(config: Config, host: Host, levels: Levels) -> Result<Option<Signal>, Failure> {
    let listening =
        |kind| signal(kind).map_err(|error| (START_FAILED, format!("cannot register for signals: {error}")));
    let mut interrupt = listening(SignalKind::interrupt())?;
    let mut terminate = listening(SignalKind::terminate())?;
    let (mut more, mut usual) = (listening(SignalKind::user_defined1())?, listening(SignalKind::user_defined2())?);
    // With this signal caught, as in Go, exceeding RLIMIT_FSIZE is a write error that is reported, not a core dump.
    let _file_too_large = listening(SignalKind::from_raw(signal_hook::consts::SIGXFSZ))?;
    let _levels = host.spawn(async move {
        loop {
            tokio::select! {
                biased;
                _ = more.recv() => levels.set_debug(true),
                _ = usual.recv() => levels.set_debug(false),
            }
        }
    });
    let signal = async || {
        tokio::select! {
            biased;
            _ = interrupt.recv() => Signal::Interrupt,
            _ = terminate.recv() => Signal::Terminate,
        }
    };
    process::run(config, host, signal).await
}

/// Terminates the process by re-raising the signal, as etcd does. PID 1 exits normally instead, because the kernel
/// ignores the signals that it sends to itself.
fn die_by(signal: Signal) -> ExitCode {
    if rustix::process::getpid().is_init() {
        return ExitCode::SUCCESS;
    }
    let signal = if signal == Signal::Interrupt { SignalKind::interrupt() } else { SignalKind::terminate() };
    match signal_hook::low_level::emulate_default_handler(signal.as_raw_value()) {
        Ok(()) => fatal(SERVER_ERROR, &"re-raising the signal did not terminate the process", EXIT_FAILED),
        Err(error) => fatal(SERVER_ERROR, &format!("cannot re-raise the signal: {error}"), EXIT_FAILED),
    }
}
