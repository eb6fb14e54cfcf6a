//! The procedures in which a process outside the cluster looks like one of its members. The checker `identity` judges
//! who serves and who exits.

use std::rc::Rc;

use detcd_history::operator::{MEETING_TIME, Origin, Seen};
use detcd_sim::machine::MachineId;

use super::services::{ANY_EXIT, DIVERGED, MARKED, Unit};
use super::{Kept, Operator};
use crate::host::world::{SECOND, sleep};

/// The token of a cluster that reuses a host.
const SUCCESSOR: &str = "successor";

impl Operator {
    /// Boots a copy of a member's disk on a spare machine, and forgets it while the member reboots. Sometimes the
    /// member is down when the copy boots. One of the two exits, and stays down.
    pub(super) async fn clone_member(self: &Rc<Self>) -> Kept {
        self.grow_to(3).await?;
        let Some((original, clone)) = self.pick_clone() else { return Ok(()) };
        let cluster = self.cluster.get().number;
        let members = self.world.members();
        members.iter().for_each(|machine| self.edit(*machine, |unit| unit.exits = &[DIVERGED]));
        self.edit(original, |unit| unit.exits = MARKED);
        let down = self.power_off_all(self.chance(300).then_some(original).as_slice());
        if down.is_empty() {
            // A fault may have just restarted it. Until it serves again, its clone may rightly get ahead.
            self.wait_for(original).await?;
        }
        let disk = self.world.lock().machines[original].volume.drive.disk.clone();
        let taken_at = self.world.now();
        if down.is_empty() && self.chance(500) {
            self.write_burst(original).await?;
        }

        self.note(format!("boots a copy of the disk of {original} on {clone}"));
        self.swap_volume(clone, disk);
        self.report(Seen::Cloned { cluster, original, clone, taken_at, is_original_down: !down.is_empty() });
        let machines_of = |member: &MachineId| if *member == original { vec![original, clone] } else { vec![*member] };
        let survey = self.survey_disks(members.iter().map(machines_of).collect());
        let listed: Vec<MachineId> = members.iter().map(|it| if *it == original { clone } else { *it }).collect();
        self.start(clone, Unit { named_after: Some(original), exits: MARKED, ..self.unit(&listed) });
        if !down.is_empty() {
            self.pause(12 * SECOND).await;
            self.start_in_any_order(down).await;
        }
        sleep(MEETING_TIME + 2 * SECOND).await;
        self.reboot_as_leader(original).await;
        sleep(MEETING_TIME).await;

        let has_exited = |machine| self.service(machine).count_exits("") > 1;
        let one_stays_down = async || match has_exited(clone) || has_exited(original) {
            true => Ok(()),
            false => Err(format!("{original} and its clone on {clone} both keep running")),
        };
        self.retry(one_stays_down).await?;
        let has_clone_won = !has_exited(clone);
        self.stop(clone).await;
        drop(survey);
        self.report(Seen::Reunited { cluster });
        if has_clone_won {
            self.world.mark("operator: a clone stayed, and was moved to the member's machine");
            let unit = self.stop(original).await;
            self.swap_volume(original, self.wipe(clone));
            self.start(original, unit);
        } else {
            self.world.mark("operator: a clone stayed down");
        }
        self.replace_marked().await
    }

    /// Draws a member, and a spare machine with the same layout of directories.
    fn pick_clone(&self) -> Option<(MachineId, MachineId)> {
        let has_wal_dir = |machine| self.world.settings.has_wal_dir(machine);
        let spares = self.spares();
        let pairs = self.world.members().into_iter().flat_map(|member| spares.iter().map(move |it| (member, *it)));
        self.pick(&Vec::from_iter(pairs.filter(|(member, spare)| has_wal_dir(*member) == has_wal_dir(*spare))))
    }

    /// Reboots a member, which first tries to become the leader. Its successor does not know what it has acknowledged.
    async fn reboot_as_leader(self: &Rc<Self>, machine: MachineId) {
        let id = self.ids.borrow()[&machine];
        for member in self.world.members() {
            // Only the leader accepts this.
            drop(Box::pin(self.call_at(member, "move-leader", async |client| client.move_leader(id).await)).await);
        }
        let unit = if self.chance(500) { self.stop(machine).await } else { self.power_off(machine) };
        self.pause(15 * SECOND).await;
        self.start_in_any_order(vec![(machine, unit)]).await;
    }

    /// Founds a cluster with a token of its own on one member's machine and two spare ones. The other members keep
    /// running, or return later. Neither cluster stops a member of the other.
    pub(super) async fn reuse_host(self: &Rc<Self>) -> Kept {
        self.grow_to(3).await?;
        let former = self.cluster.get().number;
        let mut others = self.shuffled(self.world.members());
        let host = others.pop().expect("there are three");
        let members = [&[host], &self.shuffled(self.spares())[..2]].concat();
        self.power_off(host);
        let returning = self.power_off_all(if self.chance(500) { &others } else { &[] });

        self.note(format!("founds another cluster on {members:?}"));
        self.tend(Origin::Flags, SUCCESSOR, &members);
        let cluster = self.cluster.get().number;
        self.report(Seen::HostReused { cluster, former });
        members.iter().for_each(|machine| drop(self.wipe(*machine)));
        let unit = Unit { exits: ANY_EXIT, ..self.unit(&members) };
        self.start_in_any_order(members.iter().map(|machine| (*machine, unit.clone())).collect()).await;
        self.wait_for_members().await?;
        self.start_in_any_order(returning).await;
        sleep(MEETING_TIME).await;
        for machine in others {
            self.stop(machine).await;
        }
        self.report(Seen::Reunited { cluster });
        self.settle().await
    }
}
