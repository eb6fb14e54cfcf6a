//! The procedures in which a member must decide how to start: full restarts, late mounts and new addresses.

use std::rc::Rc;

use detcd_core::StoreView;
use detcd_core::types::NodeId;
use detcd_history::operator::{Origin, Seen};
use detcd_sim::check::ServerExcuse;
use detcd_sim::machine::MachineId;
use detcd_sim::scenario::Mistake;

use super::services::{ANY_EXIT, BOOTSTRAPPED, FAILED_JOINS, Unit};
use super::{Kept, Operator};
use crate::flags::peer_url;
use crate::host::tcp::{MOVED_PEER_PORT, PEER_PORT};
use crate::host::world::{SECOND, sleep};
use crate::settings::ORIGINAL;

impl Operator {
    /// Cuts the power of all members, and starts them in any order. A minority may have lost its volumes, and replaces
    /// itself although its flags say `new`.
    pub(super) async fn restart_all(self: &Rc<Self>) -> Kept {
        if self.world.plan.nodes.count() >= 5 && self.makes(Mistake::LostFounders) {
            return self.lose_founders().await;
        }
        self.grow_to(3).await?;
        let members = self.shuffled(self.world.members());
        let mut units = self.power_off_all(&members);
        for (machine, unit) in units.iter_mut().take((members.len() - 1) / 2).filter(|_| self.chance(700)) {
            self.lose_any_volume(*machine);
            *unit = self.unit(&members).replacing();
        }
        self.start_in_any_order(units).await;
        self.settle_replacements().await
    }

    /// Two of the three founders of five members lose their volumes in a full restart, and start first. They wait if
    /// they require all founders. Otherwise they found a cluster, and exit once they meet the other three.
    ///
    /// Follows the advice of `HaltReason::Displaced`, `Rule::Displaced`, `JoinError::Displaced`.
    async fn lose_founders(self: &Rc<Self>) -> Kept {
        self.grow_to(5).await?;
        let members = self.world.members();
        let former = self.world.lock().machines[members[2]].view.clone();
        let intact = self.power_off_all(&members).split_off(2);
        let lost = &members[..2];
        let waiting = Unit { requires_all: true, ..self.unit(&members[..3]).replacing() };
        let start_empty = |unit: &Unit| {
            for machine in lost {
                self.lose_all_volumes(*machine);
                self.start(*machine, unit.clone());
            }
        };
        if self.chance(500) {
            start_empty(&waiting);
            self.pause(12 * SECOND).await;
            self.start_in_any_order(intact).await;
            return self.settle_replacements().await;
        }
        start_empty(&Unit { cluster: self.found(Origin::Flags), requires_all: false, ..waiting.clone() });
        for machine in lost {
            self.wait_for(*machine).await?;
        }
        self.wait_for_incarnation_id(lost, &former).await?;
        self.start_in_any_order(intact).await;
        for machine in lost {
            self.wait_for_exits(*machine, BOOTSTRAPPED, 2).await?;
        }
        self.power_off_all(lost);
        start_empty(&waiting);
        self.settle_replacements().await
    }

    /// A founder without an incarnation ID believes a `former` cluster that has removed its member ID, and exits as
    /// removed (docs/reference/start-rules.md). So the founders then get the time to agree on one.
    async fn wait_for_incarnation_id(&self, founders: &[MachineId], former: &StoreView) -> Kept {
        let view = |machine: &MachineId| self.world.lock().machines[*machine].view.clone();
        let lacks_id = || founders.iter().any(|machine| view(machine).founding() == 0);
        if !lacks_id() || !view(&founders[0]).members().any(|member| former.has_removed(NodeId(member.id))) {
            return Ok(());
        }
        self.world.excuse(ServerExcuse::RemovedFounders);
        self.retry(async || if lacks_id() { Err("the founders have no incarnation ID".into()) } else { Ok(()) }).await
    }

    /// Reboots one machine after the other, whose member replaces itself before its volume is mounted. A full restart
    /// then finds all writes.
    ///
    /// Follows the advice of `Impasse::MovedDirectory`.
    pub(super) async fn mount_late(self: &Rc<Self>) -> Kept {
        let members = self.shuffled(self.world.members());
        for machine in members.iter().copied().take(3) {
            self.stop(machine).await;
            let volume = self.lose_all_volumes(machine);
            self.start(machine, self.unit(&members).replacing());
            self.wait_for(machine).await?;
            self.note(format!("mounts the volume of {machine}"));
            self.world.lock().machines[machine].volume.mounted_over = Some(volume);
            sleep(3 * SECOND).await;
            self.wait_for_members().await?;
        }
        self.start_in_any_order(self.power_off_all(&members)).await;
        self.settle_replacements().await
    }

    /// Starts two empty members beside a sole one, with `new` and a list of all three. They never serve without its
    /// data. While a fault can keep it down, that needs all founders to answer.
    pub(super) async fn scale_with_new(self: &Rc<Self>) {
        let sole = self.pick_member();
        let spares: Vec<MachineId> = self.world.plan.nodes.machines().filter(|it| *it != sole).take(2).collect();
        let heal_at = self.world.plan.heal_at;
        if self.chance(300) {
            sleep((heal_at + 5 * SECOND).saturating_sub(self.world.now())).await;
        }
        let requires_all = self.world.now() < heal_at + 5 * SECOND;
        for machine in spares.iter().copied() {
            self.wipe(machine);
            let unit = self.unit(&[&spares[..], &[sole]].concat());
            self.start(machine, Unit { requires_all, exits: ANY_EXIT, ..unit });
        }
        sleep(8 * SECOND).await;
        for machine in spares {
            self.stop(machine).await;
        }
    }

    /// Restarts all members with `--auto-join`, and starts `machine` with the volume that it has. It adds itself.
    pub(super) async fn auto_join(self: &Rc<Self>, machine: MachineId) -> Kept {
        self.auto_join_despite(machine, FAILED_JOINS).await
    }

    /// Like [`Self::auto_join`], for a member that may first exit with one of these errors.
    pub(super) async fn auto_join_despite(self: &Rc<Self>, machine: MachineId, exits: &'static [&'static str]) -> Kept {
        let members = self.world.members();
        self.roll(&members, |unit| unit.adds_itself = true).await?;
        // With neither certificates nor declared users, only root can add a member.
        if self.world.plan.users.is_some() && !self.world.settings.has_tls {
            self.add(&crate::flags::peer_url(&self.world, machine), false).await?;
        }
        self.maybe_interrupt(machine);
        self.start(machine, Unit { adds_itself: true, exits, ..self.unit(&members).joining() });
        self.world.lock().tended.push(machine);
        self.settle().await?;
        // It has joined, so its join can no longer be outdated.
        self.edit(machine, |unit| unit.exits = FAILED_JOINS);
        // The other procedures expect that a removed member exits.
        let members = self.world.members();
        self.edit(machine, |unit| unit.listed = members.clone());
        self.roll(&members, |unit| unit.adds_itself = false).await
    }

    /// Starts all members at other peer URLs, and then records those.
    pub(super) async fn move_cluster(self: &Rc<Self>) -> Kept {
        let members = self.world.members();
        let mut units = self.power_off_all(&members);
        for (machine, unit) in &mut units {
            let port = &mut self.world.lock().machines[*machine].peer_port;
            *port = if *port == PEER_PORT { MOVED_PEER_PORT } else { PEER_PORT };
            unit.listed = members.clone();
        }
        self.start_in_any_order(units).await;
        self.wait_for_members().await?;
        for (machine, id) in self.ids.take() {
            self.update_url(id, &peer_url(&self.world, machine)).await?;
        }
        self.settle().await
    }

    /// Founds an empty cluster at addresses of the present one. One forgotten member returns, and does not stop it.
    pub(super) async fn reinstall(self: &Rc<Self>) -> Kept {
        self.grow_to(2).await?;
        let mut units = self.power_off_all(&self.shuffled(self.world.members()));
        let (forgotten, unit) = units.pop().expect("there are two");
        let mut members: Vec<MachineId> = units.into_iter().map(|(machine, _)| machine).collect();
        members.truncate(if self.chance(500) { 3 } else { 1 });
        self.tend(Origin::Flags, ORIGINAL, &members);
        members.iter().for_each(|machine| drop(self.wipe(*machine)));
        self.start_in_any_order(members.iter().map(|machine| (*machine, self.unit(&members))).collect()).await;
        self.settle().await?;
        self.start(forgotten, Unit { exits: ANY_EXIT, ..unit });
        sleep(10 * SECOND).await;
        self.stop(forgotten).await;
        self.settle().await
    }

    /// Takes both volumes of a stopped member, or one of them if it has `--wal-dir`.
    pub(super) fn lose_any_volume(&self, machine: MachineId) {
        match self.pick(&["wal", "data"]).filter(|_| self.world.settings.has_wal_dir(machine) && self.chance(700)) {
            Some(dir) => {
                self.note(format!("empties /{dir} on {machine}"));
                self.world.mark("operator: one of two volumes was lost");
                self.world.lock().machines[machine].volume.empty(dir);
            }
            None => drop(self.lose_all_volumes(machine)),
        }
    }

    /// Like [`Operator::settle`], after members have replaced themselves. They must have kept their IDs.
    pub(super) async fn settle_replacements(&self) -> Kept {
        let ids = self.ids.borrow().clone();
        self.settle().await?;
        // The other procedures expect that no member replaces itself.
        ids.keys().for_each(|machine| self.edit(*machine, |unit| unit.replaces_itself = false));
        if *self.ids.borrow() == ids { Ok(()) } else { Err("a member has rejoined under another ID".into()) }
    }

    pub(super) fn power_off_all(&self, machines: &[MachineId]) -> Vec<(MachineId, Unit)> {
        machines.iter().map(|machine| (*machine, self.power_off(*machine))).collect()
    }

    pub(super) async fn start_in_any_order(self: &Rc<Self>, mut units: Vec<(MachineId, Unit)>) {
        units.sort_by_cached_key(|_| self.draw());
        for (machine, unit) in units {
            self.maybe_interrupt(machine);
            self.report(Seen::Returned);
            self.start(machine, unit);
            self.pause(if self.chance(500) { 5 * SECOND } else { SECOND / 10 }).await;
        }
    }
}
