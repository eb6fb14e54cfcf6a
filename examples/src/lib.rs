//! Code that the example programs share: connecting to a cluster, retrying requests, keeping a lease alive, and
//! watching a prefix.

use std::fmt;
use std::io::Write;
use std::time::Duration;

use etcd_client::{Client, ConnectOptions, Error};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;
use tonic::Code;

mod follow;
mod lease;
mod released;

#[doc(hidden)]
pub use follow::{Pairs, follow};
#[doc(hidden)]
pub use lease::Lease;
#[doc(hidden)]
pub use released::*;

/// The delay before a failed request is retried.
const PAUSE: Duration = Duration::from_millis(200);

/// The `--endpoints` flag that every example has.
#[derive(clap::Args)]
#[doc(hidden)]
pub struct Cluster {
    /// Comma-separated client endpoints of the cluster; defaults to ETCDCTL_ENDPOINTS if that is set.
    #[arg(long, global = true, default_value_t = endpoints())]
    endpoints: String,
}

fn endpoints() -> String {
    std::env::var("ETCDCTL_ENDPOINTS").unwrap_or_else(|_| "127.0.0.1:2379".into())
}

impl Cluster {
    /// Creates a client that balances its requests across the endpoints. It connects on first use.
    ///
    /// # Errors
    /// Fails if an endpoint is not a valid address.
    pub async fn client(&self) -> Result<Client, AppError> {
        Ok(Client::connect(self.endpoints.split(',').collect::<Vec<_>>(), Some(connect_options())).await?)
    }
}

/// Returns the options with which a client leaves a member that is unreachable, hangs or has no leader.
#[doc(hidden)]
pub fn connect_options() -> ConnectOptions {
    ConnectOptions::new()
        .with_connect_timeout(Duration::from_secs(1))
        // A member that hangs keeps its connections, so it is pinged as often as etcd allows.
        .with_keep_alive(Duration::from_secs(6), Duration::from_secs(2))
        .with_keep_alive_while_idle(false)
        // Otherwise a watch on a partitioned member would stay open and receive no events.
        .with_require_leader(true)
}

/// Runs `call`, and retries it after transient errors for as long as `may_retry` returns `true`. A retry often reaches
/// another member.
///
/// Use it only for idempotent requests: a write whose response was lost may have been applied.
///
/// # Errors
/// Returns the first error that is not transient, or the last one when `may_retry` returns `false`.
#[doc(hidden)]
pub async fn retry_while<T>(
    mut may_retry: impl FnMut() -> bool,
    mut call: impl AsyncFnMut() -> Result<T, Error>,
) -> Result<T, Error> {
    let mut is_logged = false;
    loop {
        match call().await {
            Err(Error::GRpcStatus(status)) if is_transient(&status) && may_retry() => {
                if !std::mem::replace(&mut is_logged, true) {
                    eprintln!("{}; retrying", status.message());
                }
                sleep(PAUSE).await;
            }
            answer => return answer,
        }
    }
}

/// Returns a retry policy for [`retry_while`] that allows ten retries, which suits interactive commands.
#[doc(hidden)]
pub fn a_few_times() -> impl FnMut() -> bool {
    let mut tries = 0..10;
    move || tries.next().is_some()
}

/// Returns whether the error is transient: `Unavailable`, or a transport error (only those have a `source`).
fn is_transient(status: &tonic::Status) -> bool {
    // The Lock and Election services report these with the code `Unknown`.
    let causes = [
        "etcdserver: request timed out",
        "etcdserver: leader changed",
        "etcdserver: no leader",
        "context deadline exceeded",
    ];
    status.code() == Code::Unavailable
        || causes.iter().any(|cause| status.message().starts_with(cause))
        || std::error::Error::source(status).is_some()
}

/// Waits for Ctrl-C or SIGTERM.
///
/// # Errors
/// Fails if the signals cannot be registered.
#[doc(hidden)]
pub async fn stopped() -> std::io::Result<()> {
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    tokio::select! {
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
    Ok(())
}

/// Prints a line to stdout. Exits the program if stdout is closed, as after `| head`.
#[doc(hidden)]
pub fn print_line(line: impl fmt::Display) {
    if writeln!(std::io::stdout(), "{line}").is_err() {
        std::process::exit(0);
    }
}

/// An error message for the user. Its `Debug` output, which `main` prints, is the plain message.
#[doc(hidden)]
pub struct AppError(pub String);

impl fmt::Debug for AppError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl From<Error> for AppError {
    fn from(error: Error) -> AppError {
        AppError(match error {
            Error::GRpcStatus(status) if is_transient(&status) => format!("cluster unavailable: {}", status.message()),
            Error::GRpcStatus(status) => status.message().to_owned(),
            other => other.to_string(),
        })
    }
}

impl From<std::io::Error> for AppError {
    fn from(error: std::io::Error) -> AppError {
        AppError(error.to_string())
    }
}
