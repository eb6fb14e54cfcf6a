//! Ends a run with the loss of the whole cluster, and recovers it as an operator would.

use std::rc::Rc;
use std::sync::Arc;

use detcd_core::api::{Request, Response, Status};
use detcd_core::config::AutoCompaction;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::types::Revision;
use detcd_sim::check::ViolationKind;
use detcd_sim::faults::some_of;
use detcd_sim::history::Outcome;
use detcd_sim::machine::MachineId;
use detcd_sim::scenario::Count;
use detcd_sim::weather::{below, nth};

use crate::check::restored_view;
use crate::clients::Clients;
use crate::cluster::{Exit, run_process};
use crate::ending::voters;
use crate::event::Event;
use crate::flags::{self, ORIGINAL};
use crate::host::executor::spawn;
use crate::host::process::{Death, Process};
use crate::world::{MS, World, sleep};

const RESTORED: &str = "restored";
const BACKUP: &str = "backup.db";

/// Cuts the power of all machines. Then restores the last backup of the run, restores what `verify --save` finds on
/// one machine, or forces a new cluster there. The new cluster must have the keys of the revision that it came from.
pub(crate) async fn recover(clients: &Rc<Clients>) {
    let (world, draw) = (clients.world(), nth(clients.world().settings.draw, 1));
    let Some(survivor) = some_of(voters(world), Count::One, draw).pop() else { return };
    // What a member has served, it must not forget.
    let Some(served) = read_all(clients, survivor, 0).await else { return };
    let served = served.header.unwrap_or_default().revision;
    clients.cluster.is_supervised.set(false);
    world.plan.nodes.machines().for_each(|machine| Process::kill(world, machine, Death::PowerLoss, "lost power"));
    let recovered = match (below(nth(draw, 0), 3), clients.last_backup.take()) {
        (0, Some(file)) => match restored_view(&file) {
            Ok(view) => restore(world, &file).await.map(|members| (members, view.revision())),
            Err(error) => Err(error),
        },
        (1, _) => {
            let flags = flags::identity(world, survivor, ORIGINAL, &[survivor]);
            serve(world, survivor, [flags, vec!["--force-new-cluster".into()]].concat());
            world.mark("server: forced a new cluster");
            Ok((vec![survivor], served))
        }
        _ => async { Ok((restore(world, &save(world, survivor).await?).await?, served)) }.await,
    };
    match recovered {
        Ok((members, revision)) => {
            for machine in members {
                let keys = read_all(clients, machine, revision).await.map(|response| response.kvs);
                keys.into_iter().for_each(|keys| world.emit(Event::Recovered { revision, keys }));
            }
        }
        Err(error) => world.fail(ViolationKind::Safety, "recovery", error),
    }
}

/// Runs a command that must succeed, and cuts the power right after it.
async fn command(world: &Arc<World>, machine: MachineId, arguments: Vec<String>) -> Result<(), String> {
    let name = arguments[0].clone();
    let exit = run_process(world, machine, arguments).await;
    Process::kill(world, machine, Death::PowerLoss, "lost power");
    if exit == Exit::Success { Ok(()) } else { Err(format!("`{name}` failed on {machine}: {exit:?}")) }
}

async fn save(world: &Arc<World>, machine: MachineId) -> Result<Vec<u8>, String> {
    let mut arguments = vec!["verify".into(), format!("/data/{ORIGINAL}"), "--save=/saved.db".into()];
    arguments.extend(world.settings.draw.is_multiple_of(2).then(|| "--write-out=json".into()));
    command(world, machine, arguments).await?;
    world.mark("server: saved a stopped member");
    let saved = world.lock().machines[machine].volume.contents("saved.db");
    saved.map(Vec::from).ok_or("a power loss took the file of `verify --save`".into())
}

/// Restores a backup on the machines of the initial members, and starts them.
async fn restore(world: &Arc<World>, file: &[u8]) -> Result<Vec<MachineId>, String> {
    let members: Vec<MachineId> = MachineId::first(world.plan.founders).collect();
    for machine in members.iter().copied() {
        world.lock().machines[machine].volume.provision(BACKUP, file);
        let identity = flags::identity(world, machine, RESTORED, &members);
        command(world, machine, [vec!["restore".into(), format!("/{BACKUP}")], identity.clone()].concat()).await?;
        serve(world, machine, identity);
    }
    world.mark("server: restored a cluster");
    Ok(members)
}

fn serve(world: &Arc<World>, machine: MachineId, identity: Vec<String>) {
    let world = Arc::clone(world);
    spawn(async move {
        let exit = run_process(&world, machine, [identity, flags::server(&world, machine)].concat()).await;
        world.fail(ViolationKind::Crash, "recovery", format!("{machine} exited after the recovery: {exit:?}"));
    });
}

/// Reads all keys at `revision`. Returns `None` if auto-compaction or an alarm prevents that.
async fn read_all(clients: &Rc<Clients>, machine: MachineId, revision: Revision) -> Option<pb::RangeResponse> {
    let world = clients.world();
    let deadline = world.now() + world.plan.converge_within_ns;
    let request = pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), revision, ..Default::default() };
    let compacts_itself = world.plan.nodes.iter().any(|node| node.auto_compaction != AutoCompaction::Off);
    let mut obstacle = "it accepts no client".to_string();
    while world.now() < deadline {
        if let Some(mut connection) = clients.connect(machine, 0).await {
            match clients.call(&mut connection, clients.new_op(), Request::Range(request.clone())).await {
                Outcome::Ok(Response::Range(response)) => return Some(response),
                Outcome::Failed(Status::Compacted) if compacts_itself => return None,
                Outcome::Failed(Status::Corrupt) if clients.may_have_alarms() => return None,
                other => obstacle = detcd_sim::describe::outcome(&other),
            }
        }
        sleep(200 * MS).await;
    }
    world.fail(
        ViolationKind::Liveness,
        "recovery",
        format!("{machine} does not serve revision {revision}: {obstacle}"),
    );
    None
}
