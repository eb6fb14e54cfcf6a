//! The phases of a run: the cluster starts, suffers the faults under load, and must then converge.

use std::error::Error;
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use detcd_core::api::{Request, Response};
use detcd_core::proto::etcdserverpb::RangeRequest;
use detcd_history::format::Header;
use detcd_history::recorder::{Endpoints, Log};
use detcd_sim::check::{Violation, ViolationKind, header_revision};
use detcd_sim::history::Outcome;
use detcd_sim::machine::{MachineId, PerMachine};
use detcd_sim::workload::probe_put;
use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::{LocalSet, spawn_local};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::relay::Relays;
use crate::servers::{Change, Servers};
use crate::support::Setup;
use crate::world::{POLL, World};
use crate::{clients, nemesis};

/// The name of the history in the directory of a run.
pub const HISTORY: &str = "history.jsonl";
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Makes runs until SIGINT, SIGTERM or SIGHUP arrives.
pub struct Runner {
    pub is_interrupted: bool,
    signals: [Signal; 3],
    runtime: Runtime,
}

/// What the history of a run does not show.
pub struct Recorded {
    pub violation: Option<Violation>,
    pub is_interrupted: bool,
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
        let ([sigint, sigterm, sighup], mut started) = (&mut self.signals, None);
        let run = async {
            play(started.insert(start(setup, directory).await?)).await;
            Ok::<_, Box<dyn Error>>(false)
        };
        let is_interrupted = LocalSet::new().block_on(&self.runtime, async {
            tokio::select! {
                result = run => result.map_err(|error| error.to_string()),
                _ = sigint.recv() => Ok(true),
                _ = sigterm.recv() => Ok(true),
                _ = sighup.recv() => Ok(true),
            }
        })?;
        self.is_interrupted = is_interrupted;
        let Some(world) = started else { return Ok(None) };
        world.log.finish()?;
        world.servers.borrow().save_logs(directory)?;
        Ok(Some(Recorded { violation: world.violation.take(), is_interrupted }))
    }
}

fn read_all_keys() -> Request {
    Request::Range(RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() })
}

/// Starts the relays and the members. The time of the plan starts when all members serve linearizable reads.
async fn start(setup: &Setup, directory: &Path) -> Result<Rc<World>, Box<dyn Error>> {
    let relays = Relays::new(&setup.plan, setup.seed);
    let mut servers = Servers::prepare(setup, &relays).await?;
    let (ports, mut relayed) = (servers.client_ports(), Vec::new());
    for region in (0..).take(setup.client_regions) {
        let mut relay_ports = Vec::new();
        for (machine, port) in ports.by_machine() {
            relay_ports.push(relays.listen(machine, *port, Some(region)).await?);
        }
        relayed.push(Endpoints::on_loopback(relay_ports.into_iter()));
    }
    let direct = Endpoints::on_loopback(ports.iter().copied());
    let ready = timeout(START_TIMEOUT, wait_until_ready(&mut servers, &direct)).await;
    let ids = ready.unwrap_or_else(|_| Err(format!("the cluster was not ready within {START_TIMEOUT:?}")));
    let ids = ids.map_err(|why| {
        let logs = servers.save_logs(directory).map(|()| format!("; the logs are in {}", directory.display()));
        format!("--server {}: {why}{}", setup.program.display(), logs.unwrap_or_default())
    })?;
    let header = Header { has_faults: true, ..Header::of_real_cluster(ids.clone()) };
    Ok(Rc::new(World {
        plan: setup.plan.clone(),
        log: Log::create(&directory.join(HISTORY), &header)?,
        servers: servers.into(),
        relays,
        statuses: PerMachine::new(ids.len(), |_| None).into(),
        ids: ids.into_iter().collect(),
        direct,
        relayed,
        reported: 1.into(),
        violation: None.into(),
    }))
}

/// Starts the members, and returns their IDs once each has served a read.
async fn wait_until_ready(servers: &mut Servers, direct: &Endpoints) -> Result<Vec<u64>, String> {
    let mut ids = Vec::new();
    while ids.len() < servers.members.count() {
        for machine in servers.members.machines() {
            if let Some(Change::Failed(why)) = servers.reconcile(machine).map_err(|error| error.to_string())? {
                return Err(why);
            }
        }
        let response = async { direct.connect(ids.len()).await?.call(read_all_keys()).await }.await;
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

async fn play(world: &Rc<World>) {
    for machine in world.ids.machines() {
        spawn_local(Rc::clone(world).poll_status(machine));
        spawn_local(clients::report_revisions(Rc::clone(world), machine));
    }
    let phases = async {
        tokio::join!(nemesis::run(Rc::clone(world)), clients::run(Rc::clone(world)));
        let time = Duration::from_nanos(world.plan.converge_within_ns);
        let deadline = Instant::now() + time;
        for machine in world.ids.machines() {
            if timeout_at(deadline, converge(world, machine)).await.is_err() {
                let detail = format!("{time:?} after the faults, no put on {machine} was read back and watched");
                return world.fail(ViolationKind::Liveness, "convergence", detail);
            }
        }
    };
    tokio::select! {
        () = phases => {}
        () = world.supervise() => {}
    }
}

/// Waits until `machine` has served a write and a read of all keys, and the reference watcher has caught up with that.
async fn converge(world: &World, machine: MachineId) {
    let (log, client) = (&world.log, world.plan.workload.clients);
    let revision = loop {
        if let Ok(connection) = &mut world.direct.connect(machine.place()).await
            && let Outcome::Ok(_) = log.call(connection, client, probe_put(log.new_id().into())).await
            && let Outcome::Ok(response) = log.call(connection, client, read_all_keys()).await
        {
            break header_revision(&response);
        }
        sleep(POLL).await;
    };
    while Some(world.reported.get()) < revision {
        sleep(POLL).await;
    }
}
