//! The checks after the faults have ended: `convergence`, `links` and `leaks`.

// `leaks` requires: 1 Watch streams; 1 Client connections
// `links` requires: 4 Bootstrap; 4 Peer certificates; 4 --cipher-suites

use std::rc::Rc;

use bytes::Bytes;
use detcd_core::api::{Request, Response};
use detcd_core::proto::etcdserverpb::{RangeRequest, RangeResponse};
use detcd_core::types::Revision;
use detcd_sim::check::{Finding, ServerExcuse, ViolationKind};
use detcd_sim::finding;
use detcd_sim::history::{Nanos, Outcome};
use detcd_sim::machine::MachineId;
use detcd_sim::workload;

use crate::clients::{Clients, all_keys, probes};
use crate::host::tcp::{Connection, EndState};
use crate::host::world::{MS, SECOND, State, World, machine_of, sleep};

/// How long after convergence and the last slow lookup a member may take to replace a dead peer connection. It should
/// notice one in 5 s, and a dial of a dead address may still be under way.
const RELINK_TIME_MAX: u64 = 30 * SECOND;
/// How long a member may take to notice that a client has vanished: two periods of TCP keepalive, and its own timeouts.
const RELEASE_TIME_MAX: u64 = 100 * SECOND;
/// How many bytes of values one read asks for. The memory budget of a member's connections may be only 1 MiB.
const PAGE_BYTES: u64 = 256 << 10;
/// What a key and its metadata add to a value, which matters if there are as many as steps can write.
const KEY_BYTES: u64 = 64;
/// The gauges that must be 0 without clients.
const IDLE_GAUGES: [&str; 6] = [
    "etcd_server_proposals_pending",
    "etcd_debugging_mvcc_watch_stream_total",
    "etcd_debugging_mvcc_watcher_total",
    "detcd_server_large_reads",
    "detcd_server_large_reads_bytes",
    r#"detcd_memory_part_bytes{part="connections"}"#,
];

/// Waits until every member has logged that it is ready, and every voter has served a write and a read.
pub(crate) async fn converge(clients: &Rc<Clients>) {
    let world = clients.world();
    world.lock().machines.iter_mut().for_each(|machine| machine.volume.interrupt = None);
    if let Err(obstacle) = retry(world, world.heal_at(), async || probe_all(clients).await).await {
        world.fail(ViolationKind::Liveness, "convergence", obstacle);
    }
}

/// Repeats `attempt` until it succeeds, or until the time allowed for convergence has passed, counted from `since`.
pub(crate) async fn retry<T>(
    world: &World,
    since: Nanos,
    attempt: impl AsyncFn() -> Result<T, String>,
) -> Result<T, String> {
    loop {
        match attempt().await {
            Err(_) if world.now() <= since + world.plan.converge_within_ns => sleep(200 * MS).await,
            result => return result,
        }
    }
}

/// Returns the machines of the voters.
pub(crate) fn voters(world: &World) -> Vec<MachineId> {
    world.lock().roster.1.iter().filter(|member| !member.is_learner).filter_map(machine_of).collect()
}

async fn probe_all(clients: &Rc<Clients>) -> Result<(), String> {
    let world = clients.world();
    let members = world.members();
    if let Some(machine) = members.iter().find(|machine| !world.lock().machines[**machine].is_ready) {
        return Err(format!("{machine} has not logged that it is ready"));
    }
    if let Some(machine) = members.iter().find(|machine| !world.lock().machines[**machine].has_rewritten()) {
        return Err(format!("{machine} has not rewritten its files under its active key"));
    }
    probe(clients, voters(world)).await?;
    if members == world.members() { Ok(()) } else { Err("the members still change".into()) }
}

/// Returns the request for all keys at `revision`. It has a limit if the workload's values may exceed one page.
pub(crate) fn first_page(world: &World, revision: Revision) -> RangeRequest {
    let keys = world.plan.workload.keys + world.plan.script.keys;
    let of_steps = if world.plan.script.keys > 0 { world.plan.script.value_bytes + KEY_BYTES } else { 0 };
    let value_bytes = world.plan.workload.value_bytes.max(of_steps);
    let limit = if keys * value_bytes > PAGE_BYTES { (PAGE_BYTES / value_bytes).max(1) } else { 0 };
    RangeRequest { limit: limit as i64, ..all_keys(revision) }
}

/// Returns the key at which the page after `page` starts, if there is one.
pub(crate) fn next_key(page: &RangeResponse) -> Option<Bytes> {
    page.kvs.last().filter(|_| page.more).map(|last| [&last.key[..], b"\0"].concat().into())
}

/// Makes a write and reads all keys at each of these members.
pub(crate) async fn probe(clients: &Clients, machines: Vec<MachineId>) -> Result<(), String> {
    for machine in machines {
        let mut connection = clients.connect(machine, 0).await.ok_or(format!("{machine} accepts no client"))?;
        let range = first_page(clients.world(), 0);
        let mut next = Some(workload::probe_put(clients.new_op().0));
        while let Some(request) = next {
            let name = request.name();
            next = match clients.call(&mut connection, clients.new_probe(), request).await {
                Outcome::Ok(Response::Range(page)) => {
                    next_key(&page).map(|key| Request::Range(RangeRequest { key, ..range.clone() }))
                }
                Outcome::Ok(_) => Some(Request::Range(range.clone())),
                // The workload may have left an alarm.
                Outcome::Failed(status) if clients.may_have_alarm(status) => {
                    clients.world().excuse(ServerExcuse::AlarmLeft);
                    break;
                }
                other => return Err(format!("{machine} serves no {name}: {}", detcd_sim::describe::outcome(&other))),
            }
        }
    }
    Ok(())
}

/// Checks that each member has a live connection to every peer that it can dial, and no dead one.
pub(crate) async fn check_links(world: &World) {
    let lookups_end = world.lock().machines.iter().map(|machine| machine.looks_up_until).max().unwrap_or(0);
    if !world.wait_until(world.now().max(lookups_end) + RELINK_TIME_MAX, || broken_link(world).is_none()).await {
        world.fail(ViolationKind::Liveness, "links", broken_link(world).expect("there was one just now"));
    }
}

fn broken_link(world: &World) -> Option<Finding> {
    let (members, State { tcp, machines, .. }) = (world.members(), &*world.lock());
    let pairs = members.iter().flat_map(|from| members.iter().map(move |to| (*from, *to)));
    pairs.filter(|(from, to)| from != to && tcp.is_routed(Some(*from), *to)).find_map(|(from, to)| {
        let is_theirs = |it: &&Connection| {
            it.port == machines[to].peer_port && it.ends.each_ref().map(|end| end.site) == [Some(from), Some(to)]
        };
        let is_live =
            |it: &Connection| tcp.carries(it) && it.ends.iter().all(|end| end.state == EndState::Open && !end.has_eof);
        let held: Vec<&Connection> =
            tcp.connections.values().filter(is_theirs).filter(|it| it.ends[0].is_held()).collect();
        match held.iter().filter(|connection| is_live(connection)).count() {
            live if live < held.len() => Some(finding!("keeps a dead connection to {to}").by(from)),
            0 => Some(finding!("has no connection to {to}").by(from)),
            _ => None,
        }
    })
}

/// Disconnects all clients, and checks that the members release their resources. If the clients' host `crashes`, the
/// members receive no FIN or RST.
pub(crate) async fn check_leaks(clients: &Rc<Clients>, crashes: bool) {
    let world = clients.world();
    world.lock().tcp.close_clients(crashes, world.now());
    let deadline = world.now() + RELEASE_TIME_MAX;
    while let Some(leak) = find_leak(clients).await {
        if world.now() > deadline {
            return world.fail(ViolationKind::Liveness, "leaks", leak);
        }
        sleep(SECOND).await;
    }
}

async fn find_leak(clients: &Rc<Clients>) -> Option<Finding> {
    let world = clients.world();
    for machine in world.members() {
        let owner = world.lock().machines[machine].process;
        let is_leaked =
            |it: &&Connection| it.ends[0].site.is_none() && it.ends[1].site == Some(machine) && it.ends[1].is_held();
        let sockets = world.lock().tcp.connections.values().filter(is_leaked).count();
        let tasks = owner.and_then(|owner| world.scheduler.lock().client_tasks.get(&owner).copied()).unwrap_or(0);
        if sockets + tasks > 0 {
            return Some(finding!("has {sockets} sockets and {tasks} tasks for clients that are gone").by(machine));
        }
    }
    for machine in world.members() {
        let Some(metrics) = probes::scrape(clients, machine).await else {
            return Some(finding!("does not answer /metrics").by(machine));
        };
        if let Some(gauge) = IDLE_GAUGES.iter().find(|gauge| probes::metric(&metrics, gauge) != Some(0.0)) {
            return Some(finding!("{gauge} of {machine} is not 0 without clients").about(machine));
        }
        let [begun, ended] =
            ["started", "handled"].map(|it| probes::metric(&metrics, &format!("grpc_server_{it}_total")));
        if begun.unwrap_or(0.0) != ended.unwrap_or(0.0) {
            return Some(finding!("counts calls as open without clients").by(machine));
        }
    }
    None
}
