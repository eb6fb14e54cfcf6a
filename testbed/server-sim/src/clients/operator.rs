//! The operator, who changes the members and makes maintenance calls.

use std::rc::Rc;

use detcd_core::proto::etcdserverpb as pb;
use detcd_sim::machine::MachineId;
use detcd_sim::prng::{below, nth, permille};
use detcd_sim::workload::OpKind;
use etcd_client::MemberAddOptions;

use super::Clients;
use crate::flags::peer_url;
use crate::host::world::within;

/// Makes the planned membership changes, one after the other. A member is started once the cluster lists it.
pub(super) async fn change_members(clients: Rc<Clients>) {
    let world = clients.world();
    for op in world.plan.ops.iter().filter(|op| op.kind == OpKind::ChangeMembers) {
        world.sleep_until(op.at).await;
        if world.now() < world.plan.heal_at {
            within(clients.timeout(), change(&clients, op.draw)).await;
        }
    }
}

async fn change(clients: &Clients, draw: u64) -> Option<()> {
    let (world, spec) = (clients.world(), clients.world().plan.members.as_ref()?);
    let mut client = clients.connect(clients.member(nth(draw, 0)), 0).await?.client;
    let listed: Vec<pb::Member> = world.lock().roster.1.clone();
    if let Some(learner) = listed.iter().find(|member| member.is_learner).filter(|_| permille(nth(draw, 1), 800)) {
        return client.member_promote(learner.id).await.ok().map(drop);
    }
    if listed.len() as u64 > spec.size.pick(nth(draw, 2)) {
        return client.member_remove(listed[below(nth(draw, 3), listed.len() as u64) as usize].id).await.ok().map(drop);
    }
    let (members, mut spare) = (world.members(), world.plan.nodes.machines().skip(world.plan.founders));
    let spare = spare.find(|machine| world.lock().machines[*machine].boots == 0 && !members.contains(machine))?;
    let as_learner =
        permille(nth(draw, 4), spec.learners_permille.into()).then(|| MemberAddOptions::new().with_is_learner());
    client.member_add([peer_url(world, spare)], as_learner).await.ok()?;
    world.mark("server: a member was added");
    Some(())
}

/// Makes a call that changes no key.
pub(super) async fn maintain(clients: &Clients, machine: MachineId, draw: u64) -> Option<()> {
    let mut client = clients.connect(machine, draw).await?.client;
    let call = async {
        let members = client.member_list().await.ok()?;
        let member = members.members().get(below(nth(draw, 10), members.members().len() as u64) as usize)?;
        match below(nth(draw, 11), 6) {
            0 => client.move_leader(member.id()).await.ok().map(drop),
            1 => client.member_update(member.id(), member.peer_urls()).await.ok().map(drop),
            2 => client.defragment().await.ok().map(drop),
            3 => client.hash().await.ok().map(drop),
            _ => client.status().await.ok().map(drop),
        }
    };
    within(clients.timeout(), call).await?
}
