//! The procedures that make a new cluster from a lost one. The new cluster stays healthy and running, whatever the
//! former members do.

use std::rc::Rc;
use std::sync::Arc;

use detcd_core::backup::RESTORE_BUMP;
use detcd_history::operator::Origin;
use detcd_sim::history::Nanos;
use detcd_sim::machine::MachineId;
use detcd_sim::scenario::Mistake;
use detcd_sim::sorted::SortedMap;

use super::services::{ANY_EXIT, DIVERGED, OUTDATED_JOINS, Unit};
use super::{Kept, Operator, Tended};
use crate::clients::streams;
use crate::flags::peer_url;
use crate::host::world::{SECOND, sleep};
use crate::launch::Exit;
use crate::settings::{ORIGINAL, RESTORED};

/// How long former members run beside the new cluster, before and after they remove its members.
const REUNION_TIME: Nanos = 8 * SECOND;

/// A cluster whose members are all stopped.
struct Lost {
    /// The members that still have their volumes.
    units: SortedMap<MachineId, Unit>,
    ids: SortedMap<MachineId, u64>,
}

impl Operator {
    /// Restores a backup on up to three machines, or on one of them while the others start empty. The new cluster has
    /// all writes that were acknowledged before the backup.
    pub(super) async fn restore(self: &Rc<Self>, is_on_all: bool) -> Kept {
        let source = self.pick_member();
        let mut older = None;
        if is_on_all && self.makes(Mistake::OlderBackup) {
            older = Some(self.save_backup(source).await?);
            self.wait_for(source).await?;
        }
        let origin = self.catch_up(source).await?;
        let backup = self.save_backup(source).await?;
        self.pause(2 * SECOND).await;
        let mut lost = self.lose_cluster();
        let mut members = self.shuffled(self.world.plan.nodes.machines().collect());
        let has_three = older.is_some() || self.chance(600);
        members.truncate(if has_three { 3 } else { 2 - usize::from(is_on_all && self.chance(700)) });
        // With the former token, the member IDs and even the cluster ID may be the former ones.
        self.tend(origin, if self.chance(500) { RESTORED } else { ORIGINAL }, &members);
        lost.units.retain(|machine, _| !members.contains(machine));
        let restored = &members[..if is_on_all { members.len() } else { 1 }];
        let bump = if self.chance(500) { RESTORE_BUMP.cast_unsigned() } else { 0 };
        let mistaken = older.is_some().then_some(members[0]);
        for machine in members.iter().copied() {
            self.wipe(machine);
            if restored.contains(&machine) {
                self.restore_on(machine, older.take().as_ref().unwrap_or(&backup), bump).await?;
            }
        }
        for machine in self.shuffled(members.clone()) {
            let unit = Unit { exits: if Some(machine) == mistaken { &[DIVERGED] } else { &[] }, ..self.unit(&members) };
            self.maybe_interrupt(machine);
            self.start(machine, if restored.contains(&machine) { unit } else { unit.joining() });
            self.pause(SECOND / 2).await;
        }
        if !is_on_all && self.makes(Mistake::InterruptedStep) {
            // The empty members may know the cluster by now, and be a quorum. They must wait for its data.
            self.pause(SECOND).await;
            let unit = self.power_off(restored[0]);
            sleep(5 * SECOND).await;
            self.start(restored[0], unit);
        }
        if mistaken.is_some() {
            self.learn_ids().await?;
            self.replace_marked().await?;
        }
        self.settle().await?;
        self.maybe_bring_back(lost).await
    }

    async fn save_backup(&self, source: MachineId) -> Kept<Arc<[u8]>> {
        let save = async || streams::backup(&self.clients, source, 0).await.ok_or(format!("{source} saves no backup"));
        self.retry(save).await?;
        Ok(self.clients.last_backup.borrow().clone().expect("a backup was saved"))
    }

    /// Runs `detcd restore` until it has succeeded. It refuses to overwrite what it has restored.
    async fn restore_on(&self, machine: MachineId, file: &[u8], bump: u64) -> Kept {
        let unit = self.unit(&self.world.members());
        let restore = async || self.clients.cluster.restore(machine, &unit, file, bump).await;
        let is_refused = |exit: &Exit| matches!(exit, Exit::Failure(error) if error.contains("is not empty"));
        let mut was_interrupted = false;
        self.maybe_interrupt(machine);
        loop {
            match restore().await {
                Exit::Success => break,
                Exit::Killed => was_interrupted = true,
                exit if is_refused(&exit) && std::mem::take(&mut was_interrupted) => drop(self.wipe(machine)),
                exit => return Err(format!("`detcd restore` fails on {machine}: {exit:?}")),
            }
        }
        if self.makes(Mistake::RepeatedStep) {
            let exit = restore().await;
            if exit != Exit::Killed && !is_refused(&exit) {
                return Err(format!("a second `detcd restore` on {machine} is not refused: {exit:?}"));
            }
        }
        Ok(())
    }

    /// Forces a new cluster on one survivor, and grows it. It has all writes that the survivor had served. The flag
    /// takes effect only once.
    ///
    /// Follows the advice of `Impasse::OutdatedJoin`.
    pub(super) async fn force(self: &Rc<Self>) -> Kept {
        self.grow_to(if self.chance(750) { 3 } else { 2 }).await?;
        let (survivor, former) = (self.pick_member(), self.cluster.get());
        let origin = self.catch_up(survivor).await?;
        self.pause(SECOND).await;
        let mut lost = self.lose_cluster();
        let mut unit = lost.units.remove(&survivor).expect("it was a member");
        let waiting = self.maybe_start_replacement(survivor, &unit, &mut lost).await;
        let machine = if waiting.is_some() { survivor } else { self.pick_host(survivor, &lost) };
        if machine != survivor {
            self.swap_volume(machine, self.wipe(survivor));
            lost.units.remove(&machine);
            unit = self.unit(&[machine]);
            self.world.mark("operator: forced on another machine");
        }
        self.tend(origin, former.token, &[machine]);
        let lone_founder = former.lone_founder.filter(|founder| *founder == survivor && *founder == machine);
        self.cluster.update(|cluster| Tended { lone_founder, ..cluster });
        self.maybe_interrupt(machine);
        self.start(machine, Unit { cluster: self.cluster.get().number, forces: true, ..unit });
        if machine != survivor {
            self.update_url(lost.ids[&survivor], &peer_url(&self.world, machine)).await?;
        }
        self.settle().await?;
        let keeps_flag = self.makes(Mistake::RepeatedStep);
        self.edit(machine, |unit| unit.forces = keeps_flag);
        if let Some(waiting) = waiting {
            self.auto_join_despite(waiting, OUTDATED_JOINS).await?;
        }
        self.maybe_bring_back(lost).await?;
        self.grow_to(if self.chance(500) { 3 } else { 2 }).await?;
        if keeps_flag {
            self.roll(&[machine], |_| ()).await?;
        }
        // Only a start without the flag lets it take effect again.
        self.roll(&[machine], |unit| unit.forces = false).await
    }

    /// Draws whether a lost member first tries to replace itself beside the survivor, which has no quorum. Returns its
    /// machine, after both were stopped again.
    async fn maybe_start_replacement(
        self: &Rc<Self>,
        survivor: MachineId,
        unit: &Unit,
        lost: &mut Lost,
    ) -> Option<MachineId> {
        let (machine, _) = self.makes(Mistake::WaitingReplacement).then(|| lost.units.pop_first())??;
        self.wipe(machine);
        self.start(survivor, unit.clone());
        self.start(machine, self.unit(&self.world.members()).joining().replacing());
        sleep(4 * SECOND).await;
        self.stop(machine).await;
        self.stop(survivor).await;
        Some(machine)
    }

    /// Draws the machine on which the survivor's volume is forced: its own, a spare one, or that of another member.
    fn pick_host(&self, survivor: MachineId, lost: &Lost) -> MachineId {
        // Only a machine with the same layout of directories can take the volume.
        let has_wal_dir = |machine| self.world.settings.has_wal_dir(machine);
        let fitting = self.world.plan.nodes.machines().filter(|machine| has_wal_dir(*machine) == has_wal_dir(survivor));
        let (of_members, others): (Vec<_>, Vec<_>) = fitting.partition(|machine| lost.units.contains_key(machine));
        let mistaken = self.pick(&of_members).filter(|_| self.makes(Mistake::MovedVolume));
        mistaken.or_else(|| self.pick(&others).filter(|_| self.chance(300))).unwrap_or(survivor)
    }

    /// Reads linearizably at a member, and returns the origin of a cluster that is made from what it has served.
    async fn catch_up(&self, machine: MachineId) -> Kept<Origin> {
        let before = self.world.now();
        self.retry(async || self.read(&mut self.connect(machine).await?).await).await?;
        Ok(Origin::Recovery { from: self.cluster.get().number, before })
    }

    fn lose_cluster(&self) -> Lost {
        let units = self.world.members().into_iter().map(|machine| (machine, self.power_off(machine))).collect();
        Lost { units, ids: self.ids.take() }
    }

    /// Draws whether former members come back. Whoever tends them tries to remove the members that they miss.
    async fn maybe_bring_back(self: &Rc<Self>, Lost { units, ids }: Lost) -> Kept {
        if units.is_empty() || !self.makes(Mistake::OldMembers) {
            return Ok(());
        }
        let mut returned = self.shuffled(units.keys().copied().collect());
        returned.truncate(if self.chance(750) { units.len() } else { 1 });
        returned.iter().for_each(|machine| self.start(*machine, Unit { exits: ANY_EXIT, ..units[machine].clone() }));
        sleep(REUNION_TIME).await;
        for (_, id) in ids.into_iter().filter(|(machine, _)| !returned.contains(machine)) {
            if self.call_at(returned[0], "member remove", async |client| client.member_remove(id).await).await.is_ok() {
                self.world.mark("operator: a former cluster removed a member");
            }
        }
        sleep(REUNION_TIME).await;
        self.settle().await.map_err(|error| format!("beside the former members {returned:?}, {error}"))?;
        if self.world.members().len() < 3 && self.chance(300) {
            self.grow().await?;
        }
        for machine in returned {
            self.stop(machine).await;
        }
        Ok(())
    }
}
