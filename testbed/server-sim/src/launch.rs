//! Runs one process of `detcd` on a simulated machine: a member, or a subcommand.

use std::pin::pin;
use std::sync::Arc;

use detcd::config::Config;
use detcd::flags::{Command, FlagValues, parse};
use detcd::host::Host;
use detcd::process::Signal;
use detcd_sim::check::ViolationKind;
use detcd_sim::finding;
use detcd_sim::history::Nanos;
use detcd_sim::machine::MachineId;
use tokio::sync::{mpsc, oneshot};

use crate::event::Event;
use crate::falsify::awaited;
use crate::host::executor::spawn_in;
use crate::host::process::{Death, Process};
use crate::host::world::{Machine, SECOND, World, within};

/// How long a shutdown may take, in addition to two election timeouts. It drains connections twice, for a second each.
pub(crate) const SHUTDOWN_TIME_MAX: Nanos = 6 * SECOND;

/// How a process ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    Killed,
    Signalled,
    /// A command has finished, or the member has been removed.
    Success,
    Failure(String),
}

/// Runs `detcd` with `arguments` on a machine, until it ends.
pub(crate) async fn run_process(world: &Arc<World>, machine: MachineId, arguments: Vec<String>) -> Exit {
    run_for_output(world, machine, arguments).await.0
}

/// Like [`run_process`], for a subcommand. Returns its output or its error.
pub(crate) async fn run_command(
    world: &Arc<World>,
    machine: MachineId,
    arguments: Vec<String>,
) -> Result<String, String> {
    match run_for_output(world, machine, arguments).await {
        (Exit::Success, output) => Ok(output),
        (Exit::Failure(error), _) => Err(error),
        (exit, _) => Err(format!("{exit:?}")),
    }
}

async fn run_for_output(world: &Arc<World>, machine: MachineId, arguments: Vec<String>) -> (Exit, String) {
    let process = Process::start(world, machine);
    world.emit(Event::Started(machine, arguments.clone()));
    let (signals, mut received) = mpsc::unbounded_channel();
    let (exited, mut exit) = oneshot::channel();
    world.lock().machines[machine].signals = Some(signals);
    world.lock().machines[machine].signalled_at = None;
    let own = Arc::clone(&process);
    let task = async move {
        let next_signal = async || {
            received.recv().await;
            Signal::Terminate
        };
        let result = awaited("exit", pin!(main(arguments, next_signal))).await;
        let (exit, output) = result.unwrap_or_else(|error| (Exit::Failure(error), String::new()));
        if own.is_alive() {
            Process::kill(&own.world, machine, Death::Exit, &format!("exited: {exit:?}"));
            drop(exited.send((exit, output)));
        }
    };
    spawn_in(process, Box::pin(task));
    let limit = SHUTDOWN_TIME_MAX + 2 * world.election_timeout(machine);
    loop {
        if let Some(exit) = within(SECOND, &mut exit).await {
            return exit.unwrap_or((Exit::Killed, String::new()));
        }
        let Machine { slowed_until, signalled_at, .. } = world.lock().machines[machine];
        if signalled_at.is_some_and(|at| world.now() > at.max(slowed_until).saturating_add(limit)) {
            let detail = finding!("still runs {} s after SIGTERM", limit / SECOND).by(machine);
            world.fail(ViolationKind::Liveness, "shutdown", detail);
        }
    }
}

/// Runs a second `detcd` with `arguments` on a machine. It is paused and killed together with the member's process.
/// Returns its output or its error, or `None` if the member is not running or dies meanwhile.
pub(crate) async fn run_beside(
    world: &World,
    machine: MachineId,
    arguments: Vec<String>,
) -> Option<Result<String, String>> {
    let process = world.lock().machines[machine].environment.upgrade()?;
    let (exited, exit) = oneshot::channel();
    let task = async move { drop(exited.send(main(arguments, std::future::pending).await)) };
    spawn_in(Some(process).filter(|process| process.is_alive())?, Box::pin(task));
    Some(exit.await.ok()?.map(|(_, output)| output))
}

/// Parses a command line, in which an argument that begins with `ETCD_` is an environment variable. An error comes with
/// its exit status.
pub(crate) fn parse_command(arguments: Vec<String>) -> Result<Command, (u8, String)> {
    let (variables, arguments): (Vec<String>, _) = arguments.into_iter().partition(|it| it.starts_with("ETCD_"));
    let variables =
        variables.iter().filter_map(|it| it.split_once('=')).map(|(name, value)| (name.into(), value.into()));
    parse(arguments, variables).map_err(|error| (error.exit_status(), error.to_string()))
}

/// Validates the flags of a server, and logs their warnings.
pub(crate) fn configure(given: FlagValues) -> Result<Config, (u8, String)> {
    let (config, given) = detcd::process::configure(given)?;
    detcd::process::log_warnings(&config, &given);
    Ok(config)
}

/// The server's `main`, without its runtime, log outputs and signal handlers. Also returns what it prints.
async fn main(arguments: Vec<String>, next_signal: impl AsyncFnMut() -> Signal) -> Result<(Exit, String), String> {
    let (output, is_success) = match parse_command(arguments).map_err(|(_, error)| error)? {
        Command::Run(given) => {
            let config = configure(given).map_err(|(_, error)| error)?;
            let signal = detcd::process::run(config, Host::start(), next_signal).await.map_err(|(_, error)| error)?;
            return Ok((signal.map_or(Exit::Success, |_| Exit::Signalled), String::new()));
        }
        Command::Restore(arguments) => (detcd::restore::restore(&arguments)?, true),
        Command::Verify(arguments) => detcd::verify::verify(&arguments).map(|it| (it.text, it.is_undamaged))?,
        Command::CheckCerts(arguments) => {
            detcd::check_certs::check_certs(&arguments).map(|it| (it.text, it.failures == 0))?
        }
        Command::Top(top) => {
            top.run(Host::start()).await.map(|(text, errors)| (text + &errors.concat(), errors.is_empty()))?
        }
        Command::Gateway(proxy) => {
            proxy.run(Host::start()).await.map(|()| (String::new(), true)).map_err(|error| error.to_string())?
        }
        Command::Version => (detcd::version::text(), true),
        Command::Undelete(it) => {
            Box::pin(detcd::undelete::run(&Host::start(), &it)).await.map(|()| (String::new(), true))?
        }
        Command::Migrate(it) => (Box::pin(detcd::migrate::run(&Host::start(), &it)).await?, true),
        Command::Takeover(it) => (Box::pin(detcd::takeover::run(&Host::start(), &it)).await?, true),
        Command::Reconcile(it) => (Box::pin(detcd::reconcile::run(&Host::start(), &it)).await?, true),
        Command::Help | Command::ArchiveNow(_) => {
            unreachable!("the simulator does not ask for these")
        }
    };
    if is_success { Ok((Exit::Success, output)) } else { Err(output) }
}
