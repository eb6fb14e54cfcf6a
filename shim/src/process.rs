//! Runs a server process, from its start to the signal or error that ends it.

use detcd_core::HaltReason;
use futures_util::future::OptionFuture;

use crate::bootstrap::join::JoinError;
use crate::config::flags::FlagValues;
use crate::config::{Config, config_file};
use crate::driver::End;
use crate::logging::advice::{FORCE_ADVICE, Impasse};
use crate::member::Member;
use crate::os::host::Host;
use crate::os::systemd;
use crate::recovery::restore::advice_for_damage;

/// The message of the log line that says that the member is ready.
pub const READY: &str = "ready to serve client requests";
/// The message of the fatal log line before the node runs.
pub const START_FAILED: &str = "failed to start";
/// The message of the fatal log line once the node runs.
pub const SERVER_ERROR: &str = "server error";

/// Exit status for an invalid configuration, a runtime failure, or a damaged data directory.
pub const EXIT_FAILED: u8 = 1;

/// The message and the error of a fatal log line.
pub type Failure = (&'static str, String);

/// A signal that shuts a member down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signal {
    /// SIGINT.
    Interrupt,
    /// SIGTERM.
    Terminate,
}

/// Reads the configuration file if there is one, and validates the flags. Returns the configuration with the flags that
/// it came from, or the exit status with a one-line error.
pub fn configure(given: FlagValues) -> Result<(Config, FlagValues), (u8, String)> {
    let given = config_file::resolve(given).map_err(|error| (EXIT_FAILED, error.to_string()))?;
    Ok((Config::new(&given).map_err(|error| (EXIT_FAILED, error.to_string()))?, given))
}

/// Logs a warning for each flag, variable and field that does not take effect as given.
pub fn log_warnings(config: &Config, given: &FlagValues) {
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
    // A simulated member has a simulated Linux, and must behave the same on every machine.
    if !cfg!(target_os = "linux") && crate::os::environment::current().is_none() {
        let missing = "the memory limit (--memory-limit-bytes) and its alarm, the process_* metrics, the timeout for \
                       unacknowledged TCP data, and advertising the default route's address";
        tracing::warn!(missing, "some features require Linux; use this system only for development");
    }
}

/// Runs a member until a signal arrives, and returns that signal or a one-line error. Returns `Ok(None)` if the member
/// was removed from its cluster, so that a supervisor which restarts failed services leaves it stopped.
pub async fn run(
    config: Config,
    host: Host,
    mut next_signal: impl AsyncFnMut() -> Signal,
) -> Result<Option<Signal>, Failure> {
    let urls: Vec<String> = config.listen_client_urls.iter().map(ToString::to_string).collect();
    // A join can wait long for its peers.
    let member = tokio::select! {
        biased;
        started = Member::start(config.clone(), host.clone()) => started,
        signal = next_signal() => return Ok(Some(signal)),
    };
    let member = member.map_err(|error| (START_FAILED, error.to_string()))?;
    let mut has_served = false;
    let running = async {
        member.ready().await?;
        has_served = true;
        tracing::info!(urls = urls.join(","), "{READY}");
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
            biased;
            end = member.ended() => Err(end),
            () = systemd::watchdog(&host, || member.is_responsive()) => unreachable!("the watchdog never returns"),
        }
    };
    let mut received = None;
    let stop_request = async {
        let signal = *received.insert(next_signal().await);
        let Some(scaling) = member.scaling.as_ref().filter(|_| signal == Signal::Terminate) else { return signal };
        tokio::select! {
            biased;
            again = next_signal() => again,
            () = scaling.hold_while_surplus() => signal,
        }
    };
    let end = tokio::select! {
        biased;
        end = running => Ok(end),
        signal = stop_request => Err(signal),
    };
    let end = match end {
        Ok(end) => end,
        Err(signal) => return shut_down(member, signal, next_signal, &config).await,
    };
    exit_result(end, &config)?;
    if received.is_some() || !config.adds_itself || !has_served {
        return Ok(received);
    }
    // If it exited, a supervisor that is about to stop it for good could restart it first.
    tracing::warn!("waiting for a signal; {}", Impasse::AwaitsSignal.advice());
    tokio::select! {
        biased;
        signal = next_signal() => Ok(Some(signal)),
        Some(()) = OptionFuture::from(member.scaling.as_ref().map(|it| it.wanted())) => {
            tracing::warn!("exiting to rejoin, because the StatefulSet wants this pod");
            Ok(None)
        }
    }
}

/// Stops a member after `signal`. Another signal ends the wait.
async fn shut_down(
    member: Member,
    signal: Signal,
    mut next_signal: impl AsyncFnMut() -> Signal,
    config: &Config,
) -> Result<Option<Signal>, Failure> {
    let name = if signal == Signal::Interrupt { "interrupt" } else { "terminated" };
    tracing::info!(signal = name, "received signal; shutting down");
    systemd::stopping();
    tokio::select! {
        biased;
        end = member.stop() => match end {
            Some(End::Stopped) => {
                tracing::info!("closed etcd server");
                Ok(Some(signal))
            }
            None => {
                tracing::warn!("next-step" = "check whether the disk hangs", "timed out stopping the server; exiting");
                Ok(Some(signal))
            }
            Some(end) => exit_result(Err(end), config).map(|()| Some(signal)),
        },
        again = next_signal() => Ok(Some(again)),
    }
}

/// Converts the node's exit reason to an error, unless the member was removed from the cluster.
fn exit_result(end: Result<std::convert::Infallible, End>, config: &Config) -> Result<(), Failure> {
    let error = match end {
        Ok(never) => match never {},
        Err(End::Halted(reason @ HaltReason::Removed)) => {
            tracing::warn!(error = "the member has been permanently removed from the cluster", "{SERVER_ERROR}");
            tracing::warn!(%reason, "data-dir used by this member must be removed");
            return Ok(());
        }
        Err(End::Halted(reason @ HaltReason::Damaged { .. })) => format!("{reason}. {}", advice_for_damage(config)),
        Err(End::Halted(HaltReason::Diverged { .. })) => JoinError::Diverged(config.data_dir.clone()).to_string(),
        Err(End::Halted(reason @ HaltReason::LostAcknowledged { .. })) => {
            format!("{reason}. If no quorum is left, {FORCE_ADVICE}")
        }
        Err(End::Halted(reason @ HaltReason::Disk { .. })) => {
            format!("{reason}. Start the member again once its disk works, or replace it")
        }
        Err(End::Halted(reason @ HaltReason::Foreign { .. })) => {
            format!("{reason}. Check --name and --data-dir, and that this member's volume is mounted")
        }
        Err(End::Halted(reason)) => reason.to_string(),
        Err(End::NotStarted(error)) => return Err((START_FAILED, error)),
        Err(End::Failed(error)) => error,
        Err(End::Panicked) => {
            "internal error (see the panic above); the member stopped to protect the cluster's data".into()
        }
        Err(End::Stopped) => "the member stopped unexpectedly".into(),
    };
    Err((SERVER_ERROR, error))
}
