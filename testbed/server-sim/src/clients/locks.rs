//! Sessions that contend through the Lock and Election services.

use std::rc::Rc;

use bytes::Bytes;
use detcd_core::api::Request;
use detcd_core::proto::etcdserverpb as pb;
use detcd_sim::check::ViolationKind;
use detcd_sim::finding;
use detcd_sim::history::{Nanos, Outcome};
use detcd_sim::prng::{below, nth, permille};
use detcd_sim::workload::{PlannedOp, locks, padded};
use etcd_client::{Client, GetOptions, LockOptions, ProclaimOptions, ResignOptions};

use super::Clients;
use crate::event::Event;
use crate::falsify::observed;
use crate::host::world::{MS, SECOND, sleep, within};

/// How long a member without faults may take to delete the key of a client that has given up.
const CLEANUP_TIME_MAX: Nanos = 5 * SECOND;

/// Keeps a lease alive until the virtual time `until`, and acquires one lock or wins one election with it.
pub(super) async fn session(clients: Rc<Clients>, op: PlannedOp, until: Nanos) {
    let (lease, grant) = locks::grant(op.draw);
    let Some(mut keeper) = clients.connect(clients.member(nth(op.draw, 900)), 0).await else { return };
    let Outcome::Ok(_) = clients.call(&mut keeper, clients.new_op(), grant).await else { return };
    let keep_alive = async {
        let renewal = Request::LeaseKeepAlive(pb::LeaseKeepAliveRequest { id: lease });
        while let Outcome::Ok(_) = clients.call(&mut keeper, clients.new_op(), renewal.clone()).await
            && clients.world().now() < until
        {
            sleep(400 * MS).await;
        }
    };
    let contend = async {
        let client = clients.connect(clients.member(nth(op.draw, 901)), nth(op.draw, 902)).await?.client;
        within(until.saturating_sub(clients.world().now()), contend(&clients, client, &op, lease)).await?
    };
    futures_util::future::join(keep_alive, contend).await;
}

async fn contend(clients: &Clients, mut client: Client, op: &PlannedOp, lease: i64) -> Option<()> {
    let (world, locks) = (clients.world(), &clients.world().plan.workload.locks);
    // It sorts before the keys that the workload deletes.
    let name = format!("a-lock-{}", below(nth(op.draw, 903), locks.locks));
    let key = Bytes::from(format!("{name}/{}{:x}", if lease < 0 { "-" } else { "" }, lease.unsigned_abs()));
    let put = |value| Request::Put(pb::PutRequest { key: key.clone(), value, lease, ..Default::default() });
    let delete = Request::DeleteRange(pb::DeleteRangeRequest { key: key.clone(), ..Default::default() });
    let hold_ns = below(nth(op.draw, 904), locks.hold_ns);
    if permille(nth(op.draw, 905), 500) {
        world.emit(Event::Delegated(vec![put(Bytes::new()), delete]));
        let locked = client.lock(name, Some(LockOptions::new().with_lease(lease))).await.ok()?;
        world.emit(Event::Acquired(Bytes::copy_from_slice(locked.key())));
        world.mark("server: a lock was acquired");
        sleep(hold_ns).await;
        return client.unlock(locked.key()).await.ok().map(drop);
    }
    let [first, second] = [0, 1].map(|place| padded(op.id, place, 0));
    world.emit(Event::Delegated(vec![put(first.clone()), put(second.clone()), delete]));
    let mut leaders = client.observe(name.clone()).await.ok()?;
    let leader = client.campaign(name.clone(), first, lease).await.ok()?.take_leader()?;
    world.emit(Event::Acquired(Bytes::copy_from_slice(leader.key())));
    client.proclaim(second, Some(ProclaimOptions::new().with_leader(leader.clone()))).await.ok()?;
    client.leader(name).await.ok()?;
    let follow = async {
        while leaders.message().await.ok()?.is_some() {}
        clients.incomplete("an Observe stream ended with OK".into());
        Some(())
    };
    within(hold_ns, follow).await;
    client.resign(Some(ResignOptions::new().with_leader(leader))).await.ok().map(drop)
}

/// Lets clients give up waiting for a lock at any moment of their calls, and checks that their keys are deleted. It
/// runs after the faults, which can make a member abandon the cleanup.
pub(crate) async fn abandon(clients: &Clients, draw: u64) -> Option<()> {
    const NAME: &str = "an-abandoned-lock";
    let machine = clients.member(nth(draw, 0));
    let mut client = clients.connect(machine, 0).await?.client;
    for n in 0..4 {
        let lease = within(clients.timeout(), client.lease_grant(3_600, None)).await?.ok()?.id();
        let lock = client.lock(NAME, Some(LockOptions::new().with_lease(lease)));
        if n == 0 {
            within(clients.timeout(), lock).await?.ok()?;
        } else {
            within(MS << below(nth(draw, n), 7), lock).await;
        }
    }
    sleep(CLEANUP_TIME_MAX).await;
    let mut client = clients.connect(machine, 0).await?.client;
    let keys = within(clients.timeout(), client.get(NAME, Some(GetOptions::new().with_prefix()))).await?.ok()?.count();
    let keys = observed(NAME, keys);
    if keys > 1 {
        let detail = finding!("keeps the keys of {} clients that gave up waiting for a lock", keys - 1).by(machine);
        clients.world().fail(ViolationKind::Liveness, "locks", detail);
    }
    clients.world().mark("server: the keys of abandoned Lock calls were deleted");
    Some(())
}
