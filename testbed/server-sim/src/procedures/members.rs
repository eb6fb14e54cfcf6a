//! The procedures that add, remove and replace members. None of them loses an acknowledged write.

use std::rc::Rc;

use detcd_history::operator::Origin;
use detcd_sim::disk::Disk;
use detcd_sim::machine::MachineId;
use detcd_sim::scenario::Mistake;

use super::services::{ANY_EXIT, BOOTSTRAPPED, FAILED_JOINS, REMOVED, Unit};
use super::{Kept, Operator, Tended};
use crate::flags::peer_url;
use crate::host::world::SECOND;

impl Operator {
    /// Adds a member on a spare machine, if there is one. A mistyped URL costs no quorum.
    pub(super) async fn grow(self: &Rc<Self>) -> Kept {
        let Some(machine) = self.pick_spare() else { return Ok(()) };
        if self.started().len() == 1 && self.makes(Mistake::ScaleWithNew) {
            self.scale_with_new().await;
        }
        if self.makes(Mistake::MistypedUrl) {
            let id = self.add(&peer_url(&self.world, machine).replace(".sim", ".sin"), false).await?;
            self.wait_for_members().await.map_err(|error| format!("after a mistyped `member add`, {error}"))?;
            self.remove(id).await?;
        }
        self.join(machine).await
    }

    pub(super) async fn grow_to(self: &Rc<Self>, size: usize) -> Kept {
        for _ in self.world.members().len()..size {
            self.grow().await?;
        }
        Ok(())
    }

    /// Adds a member, and starts it with an empty volume. It joins even if it starts first. A learner cannot be
    /// promoted before it has started.
    pub(super) async fn join(self: &Rc<Self>, machine: MachineId) -> Kept {
        let odds = self.world.plan.members.as_ref().map_or(0, |spec| spec.learners_permille);
        let (is_learner, is_out_of_order) = (self.chance(odds.into()), self.makes(Mistake::WrongOrder));
        let starts_first = is_out_of_order && (!is_learner || self.chance(500));
        let start = || {
            self.maybe_interrupt(machine);
            self.start(machine, self.joining_unit(machine));
        };
        self.wipe(machine);
        if starts_first {
            start();
            self.pause(12 * SECOND).await;
        }
        let id = self.add(&peer_url(&self.world, machine), is_learner).await?;
        if !starts_first {
            if is_out_of_order {
                self.call_in_vain("`member promote` before the start", async |it| it.member_promote(id).await).await?;
            }
            self.pause(2 * SECOND).await;
            start();
        }
        if is_learner {
            self.promote(id).await?;
            self.world.mark("operator: a learner was promoted");
        }
        self.world.lock().tended.push(machine);
        self.settle().await
    }

    /// Removes a member. If it runs, it exits with status 0.
    pub(super) async fn shrink(self: &Rc<Self>) -> Kept {
        self.grow_to(2).await?;
        let machine = self.pick_member();
        let is_down = self.world.members().len() > 2 && self.chance(300);
        self.edit(machine, |unit| unit.exits = &[REMOVED]);
        let id = self.dismiss(machine);
        if is_down {
            self.stop(machine).await;
        }
        self.remove(id).await?;
        if !is_down {
            self.wait_for_exits(machine, REMOVED, 1).await?;
            self.stop(machine).await;
        }
        self.settle().await
    }

    /// Stops counting on a member, and returns its ID.
    pub(super) fn dismiss(&self, machine: MachineId) -> u64 {
        self.world.lock().tended.retain(|member| *member != machine);
        self.forget_founder(machine);
        self.ids.borrow()[&machine]
    }

    /// Takes the volumes of a stopped member, and returns them.
    pub(super) fn lose_all_volumes(&self, machine: MachineId) -> Disk {
        self.forget_founder(machine);
        self.wipe(machine)
    }

    fn forget_founder(&self, machine: MachineId) {
        self.cluster.update(|it| Tended { lone_founder: it.lone_founder.filter(|founder| *founder != machine), ..it });
    }

    /// Returns the unit with which `machine` joins the members.
    fn joining_unit(&self, machine: MachineId) -> Unit {
        let mut listed = self.world.members();
        listed.extend((!listed.contains(&machine)).then_some(machine));
        self.unit(&listed).joining()
    }

    /// Takes the volumes of a member, and returns its unit.
    fn lose_volume(&self, machine: MachineId) -> Unit {
        let unit = self.power_off_to_rejoin(machine);
        self.lose_all_volumes(machine);
        unit
    }

    /// Cuts the power of a member, and returns its unit. Flags that name no other member are brought up to date.
    fn power_off_to_rejoin(&self, machine: MachineId) -> Unit {
        let unit = self.power_off(machine);
        let members = self.world.members();
        let names_a_peer = unit.listed.iter().any(|other| *other != machine && members.contains(other));
        if names_a_peer { Unit { exits: FAILED_JOINS, ..unit } } else { self.joining_unit(machine) }
    }

    /// Replaces a member that has lost its volume. If it `restarts` before that, it exits. It cannot be added again
    /// before it is removed.
    pub(super) async fn replace(self: &Rc<Self>, restarts: bool) -> Kept {
        self.grow_to(3).await?;
        let is_stale = self.makes(Mistake::StaleFlags);
        let machine = self.cluster.get().lone_founder.filter(|_| is_stale).unwrap_or_else(|| self.pick_member());
        let id = self.dismiss(machine);
        if is_stale {
            self.bootstrap_again(machine).await?;
        } else {
            let unit = self.lose_volume(machine);
            if restarts {
                self.start(machine, unit);
                self.wait_for_exits(machine, BOOTSTRAPPED, 1).await?;
                self.stop(machine).await;
            }
        }
        if self.makes(Mistake::WrongOrder) {
            let url = peer_url(&self.world, machine);
            self.call_in_vain("`member add` before the removal", async |it| it.member_add([url], None).await).await?;
        }
        self.remove(id).await?;
        self.join(machine).await
    }

    /// Restarts a member on an empty volume, with flags that list only itself. It founds a cluster if its former peers
    /// are down. It exits once they reach it, and again after a restart.
    async fn bootstrap_again(self: &Rc<Self>, machine: MachineId) -> Kept {
        self.power_off(machine);
        self.wipe(machine);
        let peers = self.power_off_all(&if self.chance(700) { self.world.members() } else { Vec::new() });
        let unit = self.unit(&[machine]);
        self.start(machine, Unit { cluster: self.found(Origin::Flags), exits: &[BOOTSTRAPPED], ..unit });
        self.pause(5 * SECOND).await;
        self.start_in_any_order(peers).await;
        self.wait_for_exits(machine, BOOTSTRAPPED, 2).await?;
        self.stop(machine).await;
        Ok(())
    }

    /// Replaces a member that keeps restarting with unchanged flags, `new` if any member has that. It joins once it has
    /// been removed and added.
    pub(super) async fn replace_pod(self: &Rc<Self>) -> Kept {
        self.grow_to(3).await?;
        let mut founders = self.world.members();
        founders.retain(|machine| !self.service(*machine).unit.borrow().joins);
        let machine = self.pick(&founders).unwrap_or_else(|| self.pick_member());
        let id = self.dismiss(machine);
        let unit = self.lose_volume(machine);
        self.start(machine, Unit { exits: ANY_EXIT, ..unit });
        self.pause(5 * SECOND).await;
        self.remove(id).await?;
        self.pause(5 * SECOND).await;
        self.add(&peer_url(&self.world, machine), false).await?;
        self.world.lock().tended.push(machine);
        self.settle().await
    }

    /// Restarts a member that has lost its volume, with `--auto-replace`. It rejoins under its member ID.
    pub(super) async fn auto_replace(self: &Rc<Self>) -> Kept {
        self.grow_to(3).await?;
        if self.makes(Mistake::LateMount) {
            return self.mount_late().await;
        }
        let machine = self.pick_member();
        let unit = self.power_off_to_rejoin(machine).replacing();
        if self.makes(Mistake::OldVolume) {
            let old = self.lose_all_volumes(machine);
            self.start(machine, unit.clone());
            self.settle_replacements().await?;
            self.stop(machine).await;
            self.swap_volume(machine, old);
        } else {
            self.lose_any_volume(machine);
        }
        self.maybe_interrupt(machine);
        self.start(machine, unit);
        self.settle_replacements().await
    }
}
