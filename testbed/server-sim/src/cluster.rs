//! Starts the members' processes and restarts them, as a service manager would. It also checks how they exit.

use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;

use detcd::config::Config;
use detcd::flags::{Command, FlagValues, parse};
use detcd::host::Host;
use detcd::process::Signal;
use detcd_sim::check::{ServerExcuse, ViolationKind};
use detcd_sim::finding;
use detcd_sim::history::Nanos;
use detcd_sim::machine::MachineId;
use detcd_sim::prng::{Domain, below, nth, permille};
use tokio::sync::{mpsc, oneshot};

use crate::event::Event;
use crate::falsify::awaited;
use crate::flags;
use crate::host::executor::{spawn, spawn_in};
use crate::host::process::{Death, Process};
use crate::host::volume::Interrupt;
use crate::host::world::{MS, Machine, SECOND, World, host_name, sleep, within};
use crate::pki::{Authority, Defect, Subject};
use crate::settings::ORIGINAL;

/// How long a shutdown may take, in addition to two election timeouts. It drains connections twice, for a second each.
const SHUTDOWN_TIME_MAX: Nanos = 6 * SECOND;

pub(crate) struct Cluster {
    pub world: Arc<World>,
    pub ca: Authority,
    /// Whether members that exit are restarted.
    pub is_supervised: Cell<bool>,
}

/// How a process ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    Killed,
    Signalled,
    /// A command has finished, or the member has been removed.
    Success,
    Failure(String),
}

impl Cluster {
    /// Provisions all machines.
    pub fn new(world: &Arc<World>) -> Rc<Cluster> {
        let cluster = Rc::new(Cluster {
            world: Arc::clone(world),
            ca: match world.settings.has_tls && world.settings.is_for_program {
                true => Authority::for_real_clients(),
                false => Authority::new(100, world.settings.ca_key, world.settings.has_intermediate_ca),
            },
            is_supervised: true.into(),
        });
        world.plan.nodes.machines().for_each(|machine| cluster.provision(machine));
        cluster
    }

    /// Provisions all machines, and starts a member on each as soon as the cluster lists it.
    pub fn start(world: &Arc<World>) -> Rc<Cluster> {
        let cluster = Cluster::new(world);
        world.plan.nodes.machines().for_each(|machine| spawn(Rc::clone(&cluster).supervise(machine)));
        cluster
    }

    /// Writes the keys and certificates that the flags of a machine name.
    pub fn provision(&self, machine: MachineId) {
        let world = &self.world;
        if world.settings.has_jwt {
            for (name, pem) in flags::jwt(world).1 {
                world.lock().machines[machine].volume.provision(name, pem.as_bytes());
            }
        }
        if world.plan.has_encryption() {
            world.lock().machines[machine].provision_keys(nth(world.settings.draw, 500 + machine.word()));
        }
        if world.settings.has_tls {
            world.lock().machines[machine].volume.provision("ca.crt", self.ca.pem().as_bytes());
            world.lock().machines[machine].volume.provision("ca.crl", self.ca.crl_pem().as_bytes());
            self.certify(machine, None);
        }
    }

    /// Gives a machine a certificate, which is valid unless it has a `defect`.
    pub fn certify(&self, machine: MachineId, defect: Option<Defect>) {
        let (number, key) = (machine.number() as u8, self.world.settings.leaf_key);
        let identity = self.ca.issue(&Subject { number, key, host: host_name(machine), user: None }, defect);
        let volume = &mut self.world.lock().machines[machine].volume;
        volume.provision("own.key", identity.key.pem().as_bytes());
        volume.provision("own.crt", identity.chain_pem().as_bytes());
    }

    async fn supervise(self: Rc<Self>, machine: MachineId) {
        let world = &self.world;
        let is_founder = machine.place() < world.plan.founders;
        let is_added = || world.members().contains(&machine) && !world.amendments().unstarted.contains(&machine);
        world.wait_until(Nanos::MAX, || is_founder || is_added()).await;
        loop {
            world.wait_until(Nanos::MAX, || world.lock().machines[machine].downs == 0).await;
            if !self.is_supervised.get() {
                return;
            }
            let began = world.now();
            if began < world.heal_at() {
                maybe_interrupt_start(world, machine, world.settings.spec.interrupted_starts_permille);
            }
            let arguments = flags::in_any_form(world, machine, self.command_line(machine));
            let exit = run_process(world, machine, arguments).await;
            let is_removed = || !world.members().contains(&machine);
            match exit {
                Exit::Killed | Exit::Signalled => {}
                Exit::Success if is_removed() => return world.mark("server: a removed member exited"),
                Exit::Failure(_) if self.has_disk_failed(machine, began) => {
                    world.mark("server: disk error");
                    world.excuse(ServerExcuse::DiskError);
                }
                // A join fails if no peer answers, or if none has applied the addition yet.
                Exit::Failure(error) if !is_founder && is_failed_join(&error) => {
                    world.excuse(ServerExcuse::FailedJoin);
                    if is_removed() {
                        return;
                    }
                }
                Exit::Failure(error) if error.contains("--discovery-srv") && began < world.heal_at() => {
                    world.excuse(ServerExcuse::FailedJoin)
                }
                Exit::Success | Exit::Failure(_) => {
                    return world.fail(ViolationKind::Crash, "no-halt", finding!("exited: {exit:?}").by(machine));
                }
            }
            sleep(200 * MS).await;
        }
    }

    /// Returns whether a disk action has failed since `began`, recently enough to explain an exit now.
    fn has_disk_failed(&self, machine: MachineId, began: Nanos) -> bool {
        let host = &self.world.lock().machines[machine];
        let is_recent = |at: Nanos| self.world.now() <= at.max(host.slowed_until).saturating_add(SHUTDOWN_TIME_MAX);
        host.volume.failed_at.is_some_and(|at| at >= began && is_recent(at))
    }

    /// Returns the flags of the member on `machine`.
    pub fn command_line(&self, machine: MachineId) -> Vec<String> {
        let (world, is_founder) = (&self.world, machine.place() < self.world.plan.founders);
        let mut members = if is_founder { MachineId::first(world.plan.founders).collect() } else { world.members() };
        members.extend((!members.contains(&machine)).then_some(machine));
        let state = format!("--initial-cluster-state={}", if is_founder { "new" } else { "existing" });
        [flags::identity(world, machine, ORIGINAL, &members), flags::server(world, machine), vec![state]].concat()
    }
}

/// Arranges, with these odds out of 1,000, that the next process on `machine` ends between two of its disk changes.
pub(crate) fn maybe_interrupt_start(world: &World, machine: MachineId, odds: u32) {
    let state = &mut *world.lock();
    let draw = state.draws.prng.draw(Domain::Crash, &[machine.word(), world.now(), 2]);
    if permille(draw, odds.into()) {
        let how = [Interrupt::Kill, Interrupt::PowerLoss, Interrupt::Sigterm][below(nth(draw, 0), 3) as usize];
        state.machines[machine].volume.interrupt = Some((below(nth(draw, 1), 30), how));
    }
}

fn is_failed_join(error: &str) -> bool {
    ["cannot reach any member", "no member has peer URLs"].iter().any(|words| error.contains(words))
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
    let ((signals, mut received), (exited, mut exit)) = (mpsc::unbounded_channel(), oneshot::channel());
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
        Command::Reconcile(it) => (Box::pin(detcd::reconcile::run(&Host::start(), &it)).await?, true),
        Command::Help | Command::ArchiveNow(_) => {
            unreachable!("the simulator does not ask for these")
        }
    };
    if is_success { Ok((Exit::Success, output)) } else { Err(output) }
}
