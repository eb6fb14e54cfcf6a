//! The phases of a run: the cluster starts, suffers the faults under load, and must then converge.

use std::error::Error;
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use detcd_core::api::{Request, Response};
use detcd_core::proto::etcdserverpb::{AlarmMember, AlarmType, RangeRequest};
use detcd_history::format::{Header, Writer};
use detcd_history::recorder::{Endpoints, Log};
use detcd_sim::check::{Violation, ViolationKind, header_revision};
use detcd_sim::machine::{MachineId, PerMachine};
use detcd_sim::plan::Plan;
use detcd_sim::workload::probe_put;
use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::LocalSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::clients::{self, observe};
use crate::nemesis::Nemesis;
use crate::relay::Relays;
use crate::servers::{Change, Servers};
use crate::support::Setup;
use crate::watchers::Debts;
use crate::world::{Account, POLL, World};
use crate::{steps, users};

/// The name of the history in the directory of a run.
pub const HISTORY: &str = "history.jsonl";
/// The words of the error if the members run, but do not serve.
pub const NOT_READY: &str = "the cluster was not ready";
/// If steps may have written more, the final read leaves out the values.
const FINAL_READ_BYTES_MAX: u64 = 32 << 20;
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Makes runs until SIGINT, SIGTERM or SIGHUP arrives.
pub struct Runner {
    pub is_interrupted: bool,
    signals: [Signal; 3],
    runtime: Runtime,
}

/// What the runner has observed besides the history.
pub struct Recorded {
    pub account: Account,
    /// A violation that the history does not show.
    pub violation: Option<Violation>,
    pub is_interrupted: bool,
    /// The final value of [`World::deaths`].
    pub deaths: u64,
    /// The final value of [`World::acknowledged_writes`].
    pub acknowledged_writes: u64,
}

impl Runner {
    pub fn new() -> io::Result<Runner> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let listen = |kind| runtime.block_on(async { signal(kind) });
        let signals =
            [listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?, listen(SignalKind::hangup())?];
        Ok(Runner { is_interrupted: false, signals, runtime })
    }

    /// Makes a run, and writes its history and the members' logs into `directory`. Returns `None` if it was interrupted
    /// before the cluster was ready. All processes have been reaped when this returns.
    pub fn record(&mut self, setup: &Setup, directory: &Path) -> Result<Option<Recorded>, String> {
        let mut started = None;
        let run = async {
            let world = &*started.insert(start(setup, directory, true).await?);
            let nemesis = Nemesis::new(Rc::clone(world));
            let faults = nemesis.run_beside(steps::run(world, &nemesis));
            play(world, async { tokio::join!(faults, clients::run(Rc::clone(world))) }).await;
            Ok::<_, Box<dyn Error>>(())
        };
        self.until_interrupted(run).transpose().map_err(|error| error.to_string())?;
        let Some(world) = started else { return Ok(None) };
        finish(&world, directory, self.is_interrupted).map(Some)
    }

    /// Runs `task` and the local tasks that it spawns. Returns `None` if a signal has ended them.
    pub fn until_interrupted<T>(&mut self, task: impl Future<Output = T>) -> Option<T> {
        let [sigint, sigterm, sighup] = &mut self.signals;
        let result = LocalSet::new().block_on(&self.runtime, async {
            tokio::select! {
                result = task => Some(result),
                _ = sigint.recv() => None,
                _ = sigterm.recv() => None,
                _ = sighup.recv() => None,
            }
        });
        self.is_interrupted = result.is_none();
        result
    }
}

/// Makes a run for a test, in which `script` starts the clients and the faults. Unlike [`Runner::record`], it catches
/// no signals and has no relays: members can join, and network faults have no effect.
pub fn record_script(
    setup: &Setup,
    directory: &Path,
    script: impl AsyncFnOnce(&Rc<World>),
) -> Result<Recorded, String> {
    let runtime = Builder::new_current_thread().enable_all().build().map_err(|error| error.to_string())?;
    let world = LocalSet::new().block_on(&runtime, async {
        let world = start(setup, directory, false).await.map_err(|error| error.to_string())?;
        play(&world, script(&world)).await;
        Ok::<_, String>(world)
    })?;
    finish(&world, directory, false)
}

fn read_all_keys(keys_only: bool) -> Request {
    Request::Range(RangeRequest { key: "\0".into(), range_end: "\0".into(), keys_only, ..Default::default() })
}

/// Starts the members, and the relays if the run `is_relayed`. The time of the plan starts when all members serve
/// linearizable reads.
async fn start(setup: &Setup, directory: &Path, is_relayed: bool) -> Result<Rc<World>, Box<dyn Error>> {
    let relays = Relays::new(&setup.plan, setup.seed);
    let mut servers = Servers::prepare(setup, &relays, is_relayed).await?;
    let (ports, mut relay_ports) = (servers.client_ports(), Vec::new());
    for region in (0..).take(if is_relayed { setup.client_regions } else { 0 }) {
        let mut of_region = Vec::new();
        for (machine, port) in ports.by_machine() {
            of_region.push(relays.listen(machine, *port, Some(region)).await?);
        }
        relay_ports.push(of_region.into_iter().collect());
    }
    let direct = Endpoints::on_loopback(ports.iter().copied());
    let ready = timeout(START_TIMEOUT, async {
        let ids = wait_until_ready(&mut servers, &direct).await?;
        let version = match direct.connect(0).await?.call(Request::Status(Default::default())).await? {
            Response::Status(status) => status.detcd.map_or(status.version, |it| format!("detcd {}", it.version)),
            _ => unreachable!("a response is that of its request"),
        };
        if let Some(users) = &setup.plan.users {
            users::enable(users, &direct).await?;
        }
        Ok((ids, version))
    });
    let ready = ready.await.unwrap_or_else(|_| Err(format!("{NOT_READY} within {START_TIMEOUT:?}")));
    let (ids, version) = ready.map_err(|why| {
        let logs = servers.save_logs(directory).map(|()| format!("; the logs are in {}", directory.display()));
        format!("--server {}: {why}{}", setup.program.display(), logs.unwrap_or_default())
    })?;
    let ids = PerMachine::from_iter(ids);
    let log = Log::create(&directory.join(HISTORY), &header(&ids, &version, &setup.plan))?;
    for machine in servers.members.machines() {
        servers.disk(machine).inspect(|disk| disk.begin(machine, setup.plan.disk, setup.seed));
    }
    Ok(Rc::new(World {
        account: Account { throttle: setup.plan.script.throttle(), ..Account::default() }.into(),
        joined: Vec::from_iter(servers.spares.iter().map(|machine| machine.number())).into(),
        plan: setup.plan.clone(),
        program: setup.program.clone(),
        version,
        log,
        servers: servers.into(),
        relays,
        endpoints: Vec::from_iter(ids.machines()).into(),
        ids,
        relay_ports,
        statuses: Default::default(),
        load_ends_at: setup.plan.heal_at.into(),
        load_ended: Default::default(),
        acknowledged_writes: 0.into(),
        deaths: 0.into(),
        reported: 1.into(),
        replicas: Default::default(),
        debts: Debts::new(setup.plan.users.is_some()).into(),
        violation: None.into(),
    }))
}

/// Starts the members, and returns their IDs once each has served a read.
async fn wait_until_ready(servers: &mut Servers, direct: &Endpoints) -> Result<Vec<u64>, String> {
    let mut ids = Vec::new();
    while ids.len() + servers.spares.len() < servers.members.count() {
        for machine in servers.members.machines() {
            if let Some(Change::Failed(why, _)) = servers.reconcile(machine).map_err(|error| error.to_string())? {
                return Err(why);
            }
        }
        let response = async { direct.connect(ids.len()).await?.call(read_all_keys(false)).await }.await;
        if servers.has_forked() {
            return Err("it has forked the server, which faults would miss; a wrapper script must use `exec`".into());
        }
        match response.as_ref().ok().and_then(Response::header) {
            Some(header) => ids.push(header.member_id),
            None => sleep(POLL).await,
        }
    }
    Ok(ids)
}

/// Starts the member that was prepared last, after MemberAdd has returned its `id`.
pub fn join(world: &Rc<World>, machine: MachineId, id: u64) {
    world.start_joining(machine, id);
    observe(world, machine);
}

/// Awaits the phase of `faults_and_load`, and then the convergence. It ends early if a member fails.
async fn play(world: &Rc<World>, faults_and_load: impl Future) {
    world.ids.machines().for_each(|machine| observe(world, machine));
    let phases = async {
        faults_and_load.await;
        let time = Duration::from_nanos(world.plan.converge_within_ns);
        let (deadline, members) = (Instant::now() + time, world.endpoints.borrow().clone());
        for machine in members {
            let converged = async {
                tokio::select! {
                    () = converge(world, machine) => {}
                    () = world.wait_until(|| world.has_left(machine)) => {}
                }
            };
            if timeout_at(deadline, converged).await.is_err() {
                let detail = format!("{time:?} after the faults, no put on {machine} was read back and watched");
                return world.fail(ViolationKind::Liveness, "convergence", detail);
            }
        }
        let first_debt = || world.debts.borrow_mut().first(world.log.now());
        if timeout(time, world.wait_until(|| first_debt().is_none())).await.is_err() {
            world.violation.replace(first_debt());
        }
    };
    tokio::select! {
        () = phases => {}
        () = world.supervise() => {}
    }
}

/// Waits until `machine` has served a write and a read of all keys, and its reference watcher has caught up with that.
async fn converge(world: &World, machine: MachineId) {
    let mut client = clients::direct(world, machine);
    while client.retry(|failures| (failures == 0).then(|| probe_put(world.log.new_id().into()))).await.is_none() {
        if let Some(revision) = revision_under_alarm(world, machine).await {
            return world.wait_until(|| world.reported.get() >= revision).await;
        }
    }
    // A line of a history has a limit.
    let is_large = world.plan.script.keys * world.plan.script.value_bytes > FINAL_READ_BYTES_MAX;
    let revision = client.retry(|_| Some(read_all_keys(is_large))).await.as_ref().and_then(header_revision);
    world.wait_until(|| Some(world.replicas.borrow().reached(machine)) >= revision).await;
}

/// Returns the revision of `machine` if the steps have left an alarm. Listing alarms takes a commit, as a write does.
async fn revision_under_alarm(world: &World, machine: MachineId) -> Option<i64> {
    if world.plan.script.steps.is_empty() {
        return None;
    }
    let response = world.connect_directly(machine).await?.call(Request::Alarm(Default::default())).await.ok()?;
    let Response::Alarm(listed) = response else { return None };
    let is_explained = |it: &AlarmMember| {
        world.plan.script.raises_alarms || it.alarm() == AlarmType::Nospace && world.plan.has_quota()
    };
    listed.alarms.iter().any(is_explained).then(|| listed.header.map_or(0, |header| header.revision))
}

/// Completes the history and saves the members' logs.
fn finish(world: &World, directory: &Path, is_interrupted: bool) -> Result<Recorded, String> {
    world.log.finish()?;
    if !world.joined.borrow().is_empty() {
        let path = directory.join(HISTORY);
        let header = header(&world.all_ids(), &world.version, &world.plan);
        replace_header(&path, &header).map_err(|error| format!("{}: {error}", path.display()))?;
    }
    world.servers.borrow().save_logs(directory)?;
    Ok(Recorded {
        account: world.account.take(),
        violation: world.violation.take(),
        is_interrupted,
        deaths: world.deaths.get(),
        acknowledged_writes: world.acknowledged_writes.get(),
    })
}

fn header(ids: &PerMachine<u64>, version: &str, plan: &Plan) -> Header {
    Header {
        has_faults: true,
        has_users: plan.users.is_some(),
        server_version: Some(version.into()),
        warmup: plan.zero().0,
        ..Header::of_real_cluster(ids.iter().copied().collect())
    }
}

/// The header must list all members, but the ID of one that joins is not known when the file is created.
fn replace_header(path: &Path, header: &Header) -> io::Result<()> {
    let (old, new) = (std::fs::read_to_string(path)?, Writer::begin(Vec::new(), header)?.end()?);
    let events = old.split_once('\n').map_or("", |(_, events)| events);
    std::fs::write(path, [&new[..], events.as_bytes()].concat())
}
