//! The user's command, and the signals that stop it.

use std::ffi::OsString;
use std::io::IsTerminal as _;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use detcd_scenarios::usage::UsageError;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use tokio::process::{Child, Command};

use crate::world::{MS, SECOND, sleep, within};

/// The exit status that the last signal calls for, or 0. It outlives the runtime of one seed.
#[derive(Default)]
pub(super) struct Interrupt(Arc<AtomicUsize>);

impl Interrupt {
    pub fn catch() -> Interrupt {
        let interrupt = Interrupt::default();
        for signal in [SIGHUP, SIGINT, SIGTERM] {
            let _ = signal_hook::flag::register_usize(signal, Arc::clone(&interrupt.0), 128 + signal as usize);
        }
        interrupt
    }

    pub fn status(&self) -> Option<u8> {
        Some(self.0.load(Relaxed) as u8).filter(|status| *status > 0)
    }

    pub async fn wait(&self) {
        while self.status().is_none() {
            sleep(50 * MS).await;
        }
    }
}

pub(super) fn start(command: &[OsString], variables: &[(&str, String)]) -> Result<Child, UsageError> {
    let mut process = Command::new(&command[0]);
    // With this variable of `cargo sim`, each `detcd-sim fault` in the command would run cargo.
    process.env_remove("CARGO_MANIFEST_DIR");
    // In its own process group, the command can be stopped with its children. But it could not read a terminal.
    if !std::io::stdin().is_terminal() {
        process.process_group(0);
    }
    let started = process.args(&command[1..]).envs(variables.to_vec()).kill_on_drop(true).spawn();
    started.map_err(|error| UsageError(format!("failed to run {}: {error}", command[0].display())))
}

/// Waits until the command exits, and stops it after an interrupt.
pub(super) async fn wait(child: &mut Child, interrupt: &Interrupt) -> ExitStatus {
    tokio::select! {
        biased;
        _ = child.wait() => {}
        // A terminal sends Ctrl-C to the command, too.
        () = interrupt.wait() => drop(within(SECOND, child.wait()).await),
    }
    stop(child).await
}

/// Sends SIGTERM to the command if it still runs, and SIGKILL after ten seconds.
pub(super) async fn stop(child: &mut Child) -> ExitStatus {
    if let Some(pid) = child.id().and_then(|id| Pid::from_raw(id as i32)) {
        let _ = kill_process_group(pid, Signal::TERM).or_else(|_| kill_process(pid, Signal::TERM));
        within(10 * SECOND, child.wait()).await;
        let _ = child.start_kill();
    }
    child.wait().await.expect("a child can be waited for")
}

/// Returns the exit status as a shell reports it.
pub(super) fn code(status: ExitStatus) -> u8 {
    status.code().or(status.signal().map(|signal| 128 + signal)).map_or(1, |code| code as u8)
}
