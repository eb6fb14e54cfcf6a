//! Drills of the peer transport.

// `defective_certificate` requires: 4 Server certificate
// `defective_certificate` forbids: 4 Peer certificates
// `delivery` requires: 4 Peer certificates
// `handshakes` requires: 1.4 IDs
// `new_learner` requires: 1.4 Add, Update
// `new_url` requires: 1.4 Add, Update

use detcd_core::time::nanos;
use detcd_core::types::NodeId;
use detcd_sim::machine::MachineId;
use detcd_sim::prng::nth;
use etcd_client::MemberAddOptions;
use futures_util::future::join_all;

use super::messages::noise;
use super::{Drill, DrillResult, RETRY_INTERVAL, or_retry, skip_unless};
use crate::clients::peer_port::{MEMBER_LIST, MEMBER_LIST_REQUEST, OTHER_CLUSTER, OTHER_MEMBER, REMOVED, handshake};
use crate::ending::check_links;
use crate::flags::{founder_id, peer_url};
use crate::host::process::Death;
use crate::host::tcp::MOVED_PEER_PORT;
use crate::host::world::{SECOND, host_name, machine_of, sleep};
use crate::pki::Defect;

impl Drill {
    pub(super) fn member_id(&self) -> DrillResult<u64> {
        or_retry(self.world.lock().machines[self.machine].status, "the member").map(|status| status.member.0)
    }
}

/// A member rejects the handshake of a peer that belongs to another cluster, addresses another member, or was removed.
pub(super) async fn handshakes(drill: &Drill) -> DrillResult {
    let (view, own) = (drill.view(), drill.member_id()?);
    let (cluster, peer) = (view.cluster_id().0, view.members().map(|it| it.id).find(|id| *id != own).unwrap_or(7));
    let mut founders = drill.world.plan.nodes.machines().map(|machine| founder_id(&drill.world, machine));
    let removed = founders.find(|id| view.has_removed(NodeId(*id))).map(|id| ([cluster, id, own], REMOVED));
    let cases = [
        (MEMBER_LIST_REQUEST, MEMBER_LIST),
        ([cluster ^ 1, peer, own], OTHER_CLUSTER),
        ([0, peer, own], OTHER_CLUSTER),
        ([cluster, peer, own ^ 1], OTHER_MEMBER),
    ];
    for (hello, expected) in cases.into_iter().chain(removed) {
        let verdict =
            or_retry(handshake(&drill.clients, drill.machine, &drill.clients.tls, hello).await, "a peer handshake")?;
        ensure!(verdict == expected, "the handshake {hello:x?} is answered with {verdict} instead of {expected}");
    }
    Ok(())
}

/// Without faults, every frame arrives. Raft's retransmissions would hide a loss from the clients.
pub(super) async fn delivery(drill: &Drill) -> DrillResult {
    let (began, session) = (drill.world.now(), drill.session(0).await?.authorized().await?);
    let value = |n| noise(drill.draw, (16 << drill.pick(n, 13)).min(drill.world.settings.socket_buffer_bytes));
    // Some may be refused for overload.
    join_all((1..8).map(|n| drill.put(&session, drill.key(n), value(n)))).await;
    let ended = drill.world.now();
    sleep(3 * SECOND).await;
    let missing = drill.world.lock().frames.missing(began..ended);
    retry_unless!(missing.is_none(), "a frame is lost, with the sender and recipient {missing:?}");
    Ok(())
}

/// The leader knows that its peers are connected, so the strict check lets a member be added.
pub(super) async fn new_learner(drill: &Drill) -> DrillResult {
    let healthy_after = |it: MachineId| drill.true_time(it, nanos(drill.world.plan.nodes[it].healthy_after));
    let wait_ns = drill.world.members().into_iter().map(healthy_after).max().unwrap_or(0);
    // A shorter wait is covered by the retries of the drill.
    if wait_ns > 2 * RETRY_INTERVAL {
        sleep(wait_ns).await;
    }
    let (mut client, view) = (drill.client().await?, drill.view());
    skip_unless(view.members().all(|member| !member.is_learner || machine_of(member).is_none()))?;
    let id = match view.members().find(|member| member.is_learner) {
        Some(left_by_an_earlier_attempt) => left_by_an_earlier_attempt.id,
        None => {
            let url = format!("{}://nowhere.sim:1", drill.world.settings.scheme());
            let added = client.member_add([url], Some(MemberAddOptions::new().with_is_learner())).await?;
            or_retry(added.member(), "adding a member")?.id()
        }
    };
    Ok(drill.client().await?.member_remove(id).await.map(drop)?)
}

/// A member with a defective certificate has no link in either direction, until it gets a valid one.
pub(super) async fn defective_certificate(drill: &Drill) -> DrillResult {
    let (world, cluster) = (&drill.world, &drill.clients.cluster);
    skip_unless(world.settings.has_tls && !drill.others().is_empty())?;
    let defect = Defect::draw(world, true, nth(drill.draw, 0));
    cluster.certify(drill.machine, Some(defect));
    let restarted = drill.restart(Death::Exit).await;
    sleep(4 * SECOND).await;
    let has_heard = world.lock().machines[drill.machine].has_heard;
    cluster.certify(drill.machine, None);
    ensure!(!has_heard, "it receives frames although its certificate has the defect {defect:?}");
    restarted.and(drill.wait_until_healthy().await)
}

/// After a member's peer URL is updated, its peers dial the new one.
pub(super) async fn new_url(drill: &Drill) -> DrillResult {
    let (world, machine) = (&drill.world, drill.machine);
    let url = format!("{}://{}:{MOVED_PEER_PORT}", world.settings.scheme(), host_name(machine));
    if peer_url(world, machine) != url {
        drill.client().await?.member_update(drill.member_id()?, [url.clone()]).await?;
        // Wait until all members have the new URL. Behind the firewall, this one could not dial a peer that lags.
        let knows = |it| world.lock().machines[it].view.members().any(|member| member.peer_ur_ls == [&url[..]]);
        drill
            .wait(10 * SECOND, "a member does not apply the update", || world.members().into_iter().all(knows))
            .await?;
        world.lock().machines[machine].peer_port = MOVED_PEER_PORT;
        drill.restart(Death::Exit).await?;
    }
    drill.wait_until_healthy().await?;
    check_links(world).await;
    Ok(())
}
