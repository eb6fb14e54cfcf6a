//! Ends a run with the loss of the whole cluster, and recovers it as an operator would.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use detcd_core::StoreView;
use detcd_core::api::{Request, Response, Status};
use detcd_core::backup::{FORCE_BUMP, RESTORE_BUMP};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::types::Revision;
use detcd_sim::check::ViolationKind;
use detcd_sim::check::recovery::{compare_bumped, compare_restored};
use detcd_sim::faults::some_of;
use detcd_sim::finding;
use detcd_sim::history::Outcome;
use detcd_sim::machine::MachineId;
use detcd_sim::prng::{below, nth, permille};
use detcd_sim::scenario::Count;

use crate::check::restored_view;
use crate::clients::Clients;
use crate::cluster::{Cluster, maybe_interrupt_start};
use crate::ending::{self, voters};
use crate::event::Event;
use crate::host::executor::spawn;
use crate::host::process::{Death, Process};
use crate::host::tcp::CLIENT_PORT;
use crate::host::volume::Volume;
use crate::host::world::{World, host_name, machine_of, within};
use crate::launch::{Exit, run_process};
use crate::service::{Owner, Unit};
use crate::settings::{ORIGINAL, RESTORED};

const OWNER: Owner = Owner::Operator("recovery");

/// Runs an operator's command in place of one member, and cuts the power of all machines. Then restores the last backup
/// of the run, restores what `verify --save` finds on that machine, or forces a new cluster there. The new cluster must
/// have the keys of the revision that it came from.
pub(crate) async fn recover(clients: &Rc<Clients>) {
    let (world, draw) = (clients.world(), nth(clients.world().settings.draw, 1));
    let Some(survivor) = some_of(voters(world), Count::One, draw).pop() else { return };
    // The recovered cluster must have at least the revision that the survivor has served.
    let Some(served) = read_all(clients, survivor, 0).await else { return };
    let served = served.header.unwrap_or_default().revision;
    let cluster = &clients.cluster;
    world.plan.nodes.machines().for_each(|machine| drop(cluster.disable(machine)));
    let force = Unit { forces: true, ..Unit::new(OWNER, ORIGINAL, &[survivor]) };
    match below(nth(draw, 1), 4) {
        0 | 1 => force_too_early(world, survivor, &force).await,
        // The proxy has no certificate for its own name.
        2 if !world.settings.has_tls => read_through_proxy(clients, survivor).await,
        _ => {}
    }
    world.plan.nodes.machines().for_each(|machine| Process::kill(world, machine, Death::PowerLoss, "lost power"));
    let before = {
        let machines = &mut world.lock().machines;
        machines.iter_mut().for_each(|machine| machine.is_recovering = true);
        // Unless the member had applied and fsynced its whole log, its disk may differ from its last view.
        machines[survivor].is_settled.then(|| machines[survivor].view.clone())
    };
    let recovered = match (below(nth(draw, 0), 3), clients.last_backup.take()) {
        (0, Some(file)) => restore(cluster, &file).await,
        (1, _) => force_new_cluster(clients, survivor, force, served, before).await,
        _ => restore_saved(cluster, survivor, served).await.map(|it| Recovered { state: before.or(it.state), ..it }),
    };
    if let Err(error) = async { check(clients, recovered?).await }.await {
        world.fail(ViolationKind::Safety, "recovery", error);
    }
}

/// The state that a recovered cluster must have.
struct Recovered {
    members: Vec<MachineId>,
    /// A revision of the lost cluster, and what `--bump-revision` has added to it.
    revision: Revision,
    bump: Revision,
    /// The history, leases, users and roles, if they are known.
    state: Option<StoreView>,
    /// Whether the lost cluster has applied that revision. A force also commits the rest of its member's log.
    is_known: bool,
}

/// Forces a new cluster on the `survivor`, which has served the revision `served`, and has the state `before` if known.
async fn force_new_cluster(
    clients: &Rc<Clients>,
    survivor: MachineId,
    unit: Unit,
    served: Revision,
    before: Option<StoreView>,
) -> Result<Recovered, String> {
    let world = clients.world();
    serve(&clients.cluster, survivor, unit);
    world.mark("server: forced a new cluster");
    let first_view = async || world.lock().machines[survivor].first_view.clone().ok_or("it has no state".to_string());
    let view = ending::retry(world, world.now(), first_view).await.map_err(|why| format!("{survivor}: {why}"))?;
    let members = vec![survivor];
    if view.compacted() >= served + FORCE_BUMP {
        let revision = view.compacted() - FORCE_BUMP;
        let is_known = revision == served || before.is_some();
        return Ok(Recovered { members, revision, bump: FORCE_BUMP, state: before, is_known });
    }
    if before.as_ref().is_some_and(|before| before.conf_state().voters.len() > 2) {
        return Err(format!("{survivor} reuses revisions, although the others could write without it"));
    }
    Ok(Recovered { members, revision: served, bump: 0, state: before, is_known: true })
}

async fn check(clients: &Rc<Clients>, recovered: Recovered) -> Result<(), String> {
    let Recovered { members, revision, bump, state, is_known } = recovered;
    let world = clients.world();
    for machine in members.iter().copied() {
        let keys = read_all(clients, machine, revision + bump).await.map(|response| response.kvs);
        keys.into_iter().filter(|_| is_known).for_each(|keys| world.emit(Event::Recovered { revision, keys }));
    }
    let serving = ending::retry(world, world.now(), async || ending::probe(clients, members.clone()).await).await;
    serving.map_err(|obstacle| format!("after the recovery, {obstacle}"))?;
    for machine in members.iter().copied() {
        let view =
            world.lock().machines[machine].first_view.clone().ok_or(format!("{machine} never applies its log"))?;
        if !view.members().map(machine_of).collect::<BTreeSet<_>>().into_iter().eq(members.iter().copied().map(Some)) {
            return Err(format!("{machine} starts with other members than {members:?}"));
        }
        match &state {
            _ if bump > 0 && view.compacted() != revision + bump => {
                return Err(format!("{machine} starts compacted at {}, not {}", view.compacted(), revision + bump));
            }
            Some(state) if bump == 0 => compare_restored(state, &view).map_err(|why| format!("{machine}: {why}"))?,
            Some(state) => compare_bumped(state, &view).map_err(|why| format!("{machine}: {why}"))?,
            None => {}
        }
    }
    Ok(())
}

/// Returns those of `others` to which `machine` can connect.
fn dialled_by(world: &World, machine: MachineId, mut others: Vec<MachineId>) -> Vec<MachineId> {
    others.retain(|other| *other != machine && world.lock().tcp.is_routed(Some(machine), *other));
    others
}

/// Restarts a member with `--force-new-cluster` while the others still run, which it must refuse.
async fn force_too_early(world: &Arc<World>, machine: MachineId, unit: &Unit) {
    if dialled_by(world, machine, world.members()).is_empty() {
        return;
    }
    Process::kill(world, machine, Death::Exit, "killed");
    let refused = run_process(world, machine, unit.flags(world, machine));
    match within(world.plan.converge_within_ns, refused).await {
        Some(Exit::Failure(error)) if error.contains("may still be running") => {
            world.mark("server: a forced cluster was refused");
        }
        exit => {
            let detail = finding!("did not refuse to force a cluster beside the old one: {exit:?}").by(machine);
            world.fail(ViolationKind::Safety, "recovery", detail);
        }
    }
}

/// Replaces a member by `detcd gateway`, which must pass a client on to the others although one endpoint is dead.
async fn read_through_proxy(clients: &Rc<Clients>, machine: MachineId) {
    let world = clients.world();
    let others = dialled_by(world, machine, voters(world));
    if others.len() < 2 {
        return;
    }
    Process::kill(world, machine, Death::Exit, "killed");
    let endpoints: String = others.iter().map(|other| format!(",{}:{CLIENT_PORT}", host_name(*other))).collect();
    let endpoints = format!("--endpoints={}:1{endpoints}", host_name(others[0]));
    let arguments = ["gateway", "start", &format!("--listen-addr=0.0.0.0:{CLIENT_PORT}"), &endpoints];
    let (own, arguments) = (Arc::clone(world), arguments.map(String::from).to_vec());
    spawn(async move { drop(run_process(&own, machine, arguments).await) });
    if read_all(clients, machine, 0).await.is_some() {
        world.mark("server: a client read through the TCP proxy");
    }
}

/// Runs a command that must succeed, and cuts the power right after it.
async fn command(world: &Arc<World>, machine: MachineId, arguments: Vec<String>) -> Result<(), String> {
    let name = arguments[0].clone();
    let exit = run_process(world, machine, arguments).await;
    Process::kill(world, machine, Death::PowerLoss, "lost power");
    if exit == Exit::Success { Ok(()) } else { Err(format!("`{name}` failed on {machine}: {exit:?}")) }
}

/// Restores what `verify --save` finds on a stopped member, which has served the revision `served`.
async fn restore_saved(cluster: &Rc<Cluster>, machine: MachineId, served: Revision) -> Result<Recovered, String> {
    let world = &cluster.world;
    let mut verify = vec!["verify".into(), format!("/data/{ORIGINAL}")];
    verify.extend(world.settings.draw.is_multiple_of(2).then(|| "--write-out=json".into()));
    verify.extend(world.lock().machines[machine].key_flag());
    let members = world.lock().machines[machine].view.conf_state().voters.len();
    // One of several directories may lack acknowledged writes, and is saved all the same.
    match command(world, machine, [&verify[..], &["--save=/saved.db".into()]].concat()).await {
        Err(error) if !error.contains("To accept the loss of later writes, give --revision") => return Err(error),
        Ok(()) if members > 2 => return Err(format!("`verify --save` on {machine} succeeds without a quorum")),
        _ => {}
    }
    world.mark("server: saved a stopped member");
    let saved = world.lock().machines[machine].volume.contents("saved.db");
    let saved = saved.ok_or("a power loss took the file of `verify --save`")?;
    let corrupted = corrupt_files(&mut world.lock().machines[machine].volume, nth(world.settings.draw, 21));
    if command(world, machine, verify).await.is_ok() {
        return Err(format!("`verify` on {machine} misses the corruption of {corrupted:?}"));
    }
    let restored = restore(cluster, &saved).await?;
    if restored.revision < served {
        return Err(format!("`verify --save` keeps revision {}, but {served} was served", restored.revision));
    }
    Ok(restored)
}

/// Flips a bit near the start of all WAL segments or, if there are any, all checkpoints. Returns their names.
fn corrupt_files(volume: &mut Volume, draw: u64) -> Vec<String> {
    let mut names = volume.names();
    let suffix = if permille(draw, 500) && names.iter().any(|name| name.ends_with(".ckpt")) { ".ckpt" } else { ".wal" };
    names.retain(|name| name.ends_with(suffix));
    names.iter().for_each(|name| volume.flip_bit(name, 9));
    names
}

/// Restores a backup on the machines of the initial members, and starts them. Each must first reject a corrupt copy.
async fn restore(cluster: &Rc<Cluster>, file: &[u8]) -> Result<Recovered, String> {
    let world = &cluster.world;
    let state = restored_view(file)?;
    let draw = nth(world.settings.draw, 18);
    let bumps = [0, 0, RESTORE_BUMP.cast_unsigned(), 1_000_000 + below(nth(draw, 0), 1 << 40)];
    let bump = bumps[below(draw, 4) as usize];
    let members: Vec<MachineId> = MachineId::first(world.plan.founders).collect();
    let unit = Unit::new(OWNER, RESTORED, &members);
    for machine in members.iter().copied() {
        let restore = async |file: &[u8]| {
            let exit = cluster.restore(machine, &unit, file, bump).await;
            Process::kill(world, machine, Death::PowerLoss, "lost power");
            exit
        };
        let mut corrupt = file.to_vec();
        corrupt[below(nth(world.settings.draw, 300 + machine.word()), file.len() as u64) as usize] ^= 1;
        if !matches!(restore(&corrupt).await, Exit::Failure(error) if error.contains("checksum")) {
            return Err(format!("{machine} did not reject a corrupt backup for its checksum"));
        }
        match restore(file).await {
            Exit::Success => serve(cluster, machine, unit.clone()),
            exit => return Err(format!("`restore` failed on {machine}: {exit:?}")),
        }
    }
    world.mark("server: restored a cluster");
    Ok(Recovered { members, revision: state.revision(), bump: bump as Revision, state: Some(state), is_known: true })
}

/// Runs a member of the recovered cluster. Its first start is often interrupted.
fn serve(cluster: &Rc<Cluster>, machine: MachineId, unit: Unit) {
    maybe_interrupt_start(&cluster.world, machine, 500);
    cluster.start_service(machine, unit);
}

/// Reads all keys at `revision`. Returns `None` if auto-compaction or an alarm prevents that.
async fn read_all(clients: &Rc<Clients>, machine: MachineId, revision: Revision) -> Option<pb::RangeResponse> {
    let world = clients.world();
    let read = async || {
        let mut connection = clients.connect(machine, 0).await.ok_or("it accepts no client")?;
        let (mut request, mut kvs, mut first_count) = (ending::first_page(world, revision), Vec::new(), None);
        loop {
            let mut page = match clients.call(&mut connection, clients.new_op(), Request::Range(request.clone())).await
            {
                Outcome::Ok(Response::Range(page)) => page,
                Outcome::Failed(Status::Compacted) if world.compacts_itself() => return Ok(None),
                Outcome::Failed(status @ Status::Corrupt) if clients.may_have_alarm(status) => return Ok(None),
                other => return Err(detcd_sim::describe::outcome(&other)),
            };
            let (next, count) = (ending::next_key(&page), *first_count.get_or_insert(page.count));
            kvs.append(&mut page.kvs);
            let Some(next) = next else { return Ok(Some(pb::RangeResponse { count, kvs, ..page })) };
            request.key = next;
            if request.revision == 0 {
                request.revision = page.header.unwrap_or_default().revision;
            }
        }
    };
    ending::retry(world, world.now(), read).await.unwrap_or_else(|obstacle| {
        let detail = finding!("does not serve revision {revision}: {obstacle}").by(machine);
        world.fail(ViolationKind::Liveness, "recovery", detail);
        None
    })
}
