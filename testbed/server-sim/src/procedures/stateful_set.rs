//! A cluster that follows a StatefulSet. The operator plays its controller, and never changes the membership.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use detcd_history::operator::Origin;
use detcd_sim::history::Nanos;
use detcd_sim::machine::MachineId;
use detcd_sim::prng::below;

use super::services::{BOOTSTRAPPED, REMOVED, Unit};
use super::{Kept, MEMBERS_MAX, Operator, Tended};
use crate::host::kubernetes::Api;
use crate::host::tcp::PEER_PORT;
use crate::host::world::{SECOND, sleep};
use crate::settings::ORIGINAL;

const STEPS: usize = 4;
/// A surplus pod that runs longer after SIGTERM violates `shutdown`.
const GRACE_PERIOD: Nanos = 90 * SECOND;
const POD_EXITS: &[&str] = &[REMOVED, BOOTSTRAPPED];

impl Operator {
    /// Installs a new cluster, and resizes it. After each step, its members are exactly the pods, and have all writes.
    pub(super) async fn follow_stateful_set(self: &Rc<Self>) -> Kept {
        self.power_off_all(&self.world.members());
        for machine in self.world.plan.nodes.machines() {
            self.wipe(machine);
            self.world.lock().machines[machine].peer_port = PEER_PORT;
        }
        self.world.lock().api = Api::default();
        self.tend(Origin::Flags, ORIGINAL, &[]);
        self.create_pods(if self.chance(300) { 1 } else { self.draw_replicas() }).await;
        self.settle_pods().await?;
        for _ in 0..STEPS {
            let kind = below(self.draw(), 6);
            match kind {
                0 if self.world.members().len() >= 3 => self.lose_pod_volume().await,
                1 | 2 => self.reinstall_pods(self.draw_replicas()).await?,
                _ => self.scale(self.draw_replicas()).await,
            }
            self.settle_pods().await?;
        }
        // The other procedures expect members that change nothing by themselves.
        let members = self.world.members();
        self.cluster.update(|cluster| Tended { lone_founder: None, ..cluster });
        self.power_off_all(&members);
        members.iter().for_each(|machine| self.start(*machine, self.unit(&members)));
        self.settle().await
    }

    fn draw_replicas(&self) -> usize {
        1 + below(self.draw(), self.world.plan.nodes.count().min(MEMBERS_MAX) as u64) as usize
    }

    fn set_replicas(&self, replicas: usize) {
        self.note(format!("sets {replicas} replicas"));
        let state = &mut *self.world.lock();
        state.api = Api { replicas, record: Arc::clone(&state.api.record), ..Api::default() };
        state.tended = MachineId::first(replicas).collect();
    }

    /// Sets the size, and starts the pods that are missing. The first one may be scheduled much later.
    async fn create_pods(self: &Rc<Self>, replicas: usize) {
        self.set_replicas(replicas);
        let founders: Vec<MachineId> = MachineId::first(3).collect();
        let unit = Unit { is_pod: true, adds_itself: true, exits: POD_EXITS, ..self.unit(&founders).replacing() };
        let mut missing = self.world.members();
        missing.retain(|machine| !self.started().contains(machine));
        let late = missing.first().copied().filter(|_| self.chance(600));
        self.start_in_any_order(missing.iter().filter(|it| Some(**it) != late).map(|it| (*it, unit.clone())).collect())
            .await;
        if let Some(machine) = late {
            sleep(10 * SECOND).await;
            self.start(machine, unit);
        }
    }

    async fn settle_pods(&self) -> Kept {
        self.settle().await?;
        self.world.members().iter().for_each(|machine| self.edit(*machine, |unit| unit.exits = POD_EXITS));
        Ok(())
    }

    /// Sends SIGTERM to all surplus pods together. The size goes back if a fault takes one of them, or in a rollback.
    async fn scale(self: &Rc<Self>, replicas: usize) {
        let world = &self.world;
        let before = world.members();
        let Some(surplus) = before.get(replicas..).filter(|surplus| !surplus.is_empty()) else {
            return self.create_pods(replicas).await;
        };
        self.set_replicas(replicas);
        let is_hit = Cell::new(surplus.iter().any(|machine| !world.lock().machines[*machine].is_ready));
        // During an outage, a restart would rightly take longer than `shutdown` allows.
        let has_outage = world.now() > world.plan.heal_at && self.chance(300);
        world.lock().api.is_down = has_outage;
        for machine in surplus {
            self.disable(*machine);
            world.lock().machines[*machine].terminate(world.now() + GRACE_PERIOD);
        }
        let have_exited = || {
            let machines = &world.lock().machines;
            is_hit.update(|is_hit| is_hit || surplus.iter().any(|machine| machines[*machine].downs > 0));
            is_hit.get() || surplus.iter().all(|machine| machines[*machine].process.is_none())
        };
        if has_outage {
            world.mark("operator: the Kubernetes API was down");
            self.pause(20 * SECOND).await;
            world.lock().api.is_down = false;
        }
        let rollback_at = if self.chance(250) { world.now() + below(self.draw(), 4 * SECOND) } else { Nanos::MAX };
        if world.wait_until(rollback_at, have_exited).await && !is_hit.get() {
            return world.mark("operator: surplus pods were removed");
        }
        self.set_replicas(before.len());
        world.wait_until(Nanos::MAX, || surplus.iter().all(|it| world.lock().machines[*it].process.is_none())).await;
        self.create_pods(before.len()).await;
        // A removal may still be in flight.
        sleep(10 * SECOND).await;
    }

    /// Stops all pods without a removal, and starts another number on the retained volumes.
    async fn reinstall_pods(self: &Rc<Self>, replicas: usize) -> Kept {
        let before = self.world.members();
        let is_deleted = self.chance(500);
        self.world.lock().api = Api { replicas: is_deleted.into(), is_deleted, ..Api::default() };
        self.pause(6 * SECOND).await;
        self.settle_pods().await?;
        for machine in &before {
            self.stop(*machine).await;
        }
        self.create_pods(replicas).await;
        if 2 * replicas <= before.len() {
            sleep(10 * SECOND).await;
            self.call_in_vain("a put without a quorum", async |client| client.put("none", "", None).await).await?;
            self.world.mark("operator: too few pods were scaled back");
            self.create_pods(before.len()).await;
        }
        Ok(())
    }

    async fn lose_pod_volume(self: &Rc<Self>) {
        let machine = self.pick_member();
        self.stop(machine).await;
        self.wipe(machine);
        self.create_pods(self.world.members().len()).await;
    }
}
