//! The operator of `[server.operator]`, who performs the procedures of `docs/server/operating.md` and
//! `docs/server/recovery.md` while clients run.
//!
//! Each procedure's comment states its promise. Besides, all promise that each step completes within the time allowed
//! for convergence, that no member exits without a cause, and that all members are ready and take writes in the end.
//! An error of a procedure is a broken promise. [`detcd_history::operator::Promises`] judges the data.

mod calls;
mod disks;
mod identity;
mod load;
mod members;
mod recovery;
mod rollback;
mod services;
mod starts;
mod stateful_set;
mod steps;
mod upgrade;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use detcd_history::operator::{ClusterNumber, Origin, Seen};
use detcd_sim::check::ViolationKind;
use detcd_sim::history::Nanos;
use detcd_sim::machine::MachineId;
use detcd_sim::prng::{below, nth, permille};
use detcd_sim::scenario::{Mistake, OperatorSpec, Procedure};
use detcd_sim::sorted::{SortedMap, SortedSet};
use detcd_sim::steps::Interpreter;

use self::services::OLD_VERSION;
use crate::clients::Clients;
use crate::cluster::Cluster;
use crate::ending;
use crate::event::Event;
use crate::flags::peer_url;
use crate::host::world::{SECOND, World, sleep};
use crate::nemesis::Nemesis;
use crate::service::{Owner, Unit};
use crate::settings::ORIGINAL;

/// Larger clusters cost time, and add no cases.
const MEMBERS_MAX: usize = 5;

/// The result of a step: an error says which promise was broken.
type Kept<T = ()> = Result<T, String>;

struct Operator {
    world: Arc<World>,
    clients: Rc<Clients>,
    spec: OperatorSpec,
    /// The cluster that the operator tends. The world has its members.
    cluster: Cell<Tended>,
    /// The number of clusters so far.
    clusters: Cell<usize>,
    /// The ID of each member, as of the last [`Operator::settle`].
    ids: RefCell<SortedMap<MachineId, u64>>,
    /// The IDs that were removed, which a lagging member may still list.
    removed: RefCell<SortedSet<u64>>,
    draws: Cell<u64>,
    /// The number of calls so far. They go to the members in turn.
    calls: Cell<usize>,
}

#[derive(Clone, Copy)]
struct Tended {
    number: ClusterNumber,
    token: &'static str,
    /// Whether it is at the version of an older release, which makes fewer promises.
    is_old: bool,
    /// The member that founded it alone, while that has its first member ID.
    lone_founder: Option<MachineId>,
}

/// Starts a cluster and its clients, and takes the steps, or else performs procedures until the fault phase has ended.
pub(crate) async fn run(world: &Arc<World>, spec: OperatorSpec) {
    let clients = Clients::new(&Cluster::new(world));
    let nemesis = Nemesis::start(&clients);
    let cluster = Cell::new(Tended { number: 0, token: ORIGINAL, is_old: false, lone_founder: None });
    let operator = Rc::new(Operator {
        world: Arc::clone(world),
        clients,
        spec,
        cluster,
        clusters: Cell::default(),
        ids: RefCell::default(),
        removed: RefCell::default(),
        draws: Cell::default(),
        calls: Cell::default(),
    });
    if let Some(interpreter) = Interpreter::of(&world.plan) {
        steps::run(&operator, interpreter).await;
    } else if let Err(detail) = operator.work().await {
        operator.world.fail(ViolationKind::Liveness, "procedures", detail);
    }
    nemesis.settle_all();
}

impl Operator {
    async fn work(self: &Rc<Self>) -> Kept {
        let founders: Vec<MachineId> = MachineId::first(self.world.plan.founders).collect();
        self.tend(Origin::Flags, ORIGINAL, &founders);
        let upgrades = self.spec.procedures.contains(&Procedure::Upgrade);
        let is_old = upgrades && (self.spec.procedures.len() == 1 || self.chance(200));
        self.cluster.update(|cluster| Tended { is_old, ..cluster });
        founders.iter().for_each(|machine| self.start(*machine, self.unit(&founders)));
        self.start_load();
        self.settle().await.map_err(|error| format!("bootstrap: {error}"))?;
        loop {
            self.pause(4 * SECOND).await;
            let possible: Vec<_> = self.spec.procedures.iter().copied().filter(|it| self.is_possible(*it)).collect();
            if let Some(procedure) = self.pick(&possible) {
                self.note(format!("begins `{}` with {:?}", procedure.name(), self.world.members()));
                self.perform(procedure).await.map_err(|error| format!("{}: {error}", procedure.name()))?;
                self.world.mark(procedure.mark());
            }
            if self.world.now() >= self.world.plan.heal_at {
                return Ok(());
            }
        }
    }

    fn is_possible(&self, procedure: Procedure) -> bool {
        let (machines, is_old) = (self.world.plan.nodes.count(), self.cluster.get().is_old);
        let may_grow = self.world.members().len() < machines.min(MEMBERS_MAX);
        match procedure {
            Procedure::Restart => true,
            Procedure::Upgrade => is_old,
            Procedure::Grow => may_grow,
            Procedure::AutoJoin => may_grow && !is_old,
            Procedure::Shrink => machines >= 2,
            Procedure::CloneMember => machines > self.world.members().len().max(3) && !is_old,
            Procedure::ReuseHost => machines >= self.world.members().len().max(3) + 2 && !is_old,
            _ => machines >= 3 && !is_old,
        }
    }

    async fn perform(self: &Rc<Self>, procedure: Procedure) -> Kept {
        match procedure {
            Procedure::Grow => self.grow().await,
            Procedure::Shrink => self.shrink().await,
            Procedure::Replace => self.replace(false).await,
            Procedure::LoseVolume => self.replace(true).await,
            Procedure::ReplacePod => self.replace_pod().await,
            Procedure::AutoReplace => self.auto_replace().await,
            Procedure::Restore => self.restore(true).await,
            Procedure::RestoreOne => self.restore(false).await,
            Procedure::Force => self.force().await,
            Procedure::Restart => self.roll(&self.world.members(), |_| ()).await,
            Procedure::Upgrade => self.upgrade().await,
            Procedure::RestartAll => self.restart_all().await,
            Procedure::AutoJoin => {
                let machine = self.pick_spare().expect("the cluster may grow");
                self.wipe(machine);
                self.auto_join(machine).await
            }
            Procedure::Move => self.move_cluster().await,
            Procedure::Reinstall => self.reinstall().await,
            Procedure::StatefulSet => self.follow_stateful_set().await,
            Procedure::RollBack => self.roll_back().await,
            Procedure::CloneMember => self.clone_member().await,
            Procedure::ReuseHost => self.reuse_host().await,
        }
    }

    /// Announces a cluster to the checkers, and returns its number.
    fn found(&self, origin: Origin) -> ClusterNumber {
        self.report(Seen::Founded(origin));
        self.clusters.replace(self.clusters.get() + 1)
    }

    /// Turns to a new cluster with these members.
    fn tend(&self, origin: Origin, token: &'static str, members: &[MachineId]) {
        let lone_founder = if let [only] = members { Some(*only) } else { None };
        self.cluster.set(Tended { number: self.found(origin), token, is_old: false, lone_founder });
        self.world.lock().tended = members.to_vec();
    }

    /// Returns the unit of a member of the tended cluster, whose `--initial-cluster` has the `listed` machines.
    fn unit(&self, listed: &[MachineId]) -> Unit {
        let Tended { number, token, is_old, .. } = self.cluster.get();
        let unit =
            Unit { cluster: number, restart_after: SECOND, ..Unit::new(Owner::Operator("procedures"), token, listed) };
        if is_old { Unit { version: OLD_VERSION, ..unit } } else { unit }
    }

    /// Waits until all members are ready and take writes, and are exactly the voters that the cluster lists. From then
    /// on, none may exit.
    async fn settle(&self) -> Kept {
        self.wait_for_members().await?;
        self.learn_ids().await?;
        self.world.members().iter().for_each(|machine| self.edit(*machine, |unit| unit.exits = &[]));
        Ok(())
    }

    /// Waits until the members are exactly the voters that the cluster lists, and records their IDs.
    async fn learn_ids(&self) -> Kept {
        let members = self.world.members();
        let compare = async || {
            let listed = self.list().await?;
            let id_of = |machine: &MachineId| {
                let url = [peer_url(&self.world, *machine)];
                Some((*machine, listed.iter().find(|it| it.peer_urls() == url && !it.is_learner())?.id()))
            };
            let ids = members.iter().map(id_of).collect::<Option<_>>().filter(|_| listed.len() == members.len());
            let urls: Vec<_> = listed.iter().flat_map(|member| member.peer_urls()).collect();
            ids.ok_or(format!("the cluster lists {urls:?}, instead of the voters {members:?}"))
        };
        self.ids.replace(self.retry(compare).await?);
        Ok(())
    }

    /// Waits until each member has been ready, and has taken a write.
    async fn wait_for_members(&self) -> Kept {
        for machine in self.world.members() {
            self.wait_for(machine).await?;
        }
        Ok(())
    }

    async fn wait_for(&self, machine: MachineId) -> Kept {
        let serves = async || self.probe_and_write(machine).await;
        self.retry(serves).await.map_err(|error| error + &self.service(machine).describe_last_exit())
    }

    async fn probe_and_write(&self, machine: MachineId) -> Kept {
        let mut session = self.connect(machine).await?;
        self.inspect(&mut session).await?;
        self.write(&mut session).await
    }

    /// Repeats a step until it succeeds, or its time is up.
    async fn retry<T>(&self, attempt: impl AsyncFn() -> Kept<T>) -> Kept<T> {
        // Unoptimised, procedures that contain the futures of all their calls would overflow the stack.
        Box::pin(ending::retry(&self.world, self.world.now(), attempt)).await
    }

    /// Draws whether the operator makes a mistake now. Only an upgrade has any under an older release.
    fn makes(&self, mistake: Mistake) -> bool {
        !self.cluster.get().is_old && self.makes_in_any_release(mistake)
    }

    fn makes_in_any_release(&self, mistake: Mistake) -> bool {
        let is_made = self.chance(self.spec.mistakes_permille.into()) && self.spec.mistakes.contains(&mistake);
        if is_made {
            self.note(format!("makes the mistake `{}`", mistake.name()));
            self.world.mark(mistake.mark());
        }
        is_made
    }

    fn draw(&self) -> u64 {
        nth(nth(self.world.settings.draw, 22), self.draws.replace(self.draws.get() + 1))
    }

    fn chance(&self, odds: u64) -> bool {
        permille(self.draw(), odds)
    }

    fn pick<T: Copy>(&self, choices: &[T]) -> Option<T> {
        (!choices.is_empty()).then(|| choices[below(self.draw(), choices.len() as u64) as usize])
    }

    fn pick_member(&self) -> MachineId {
        self.pick(&self.world.members()).expect("a cluster has a member")
    }

    fn shuffled(&self, mut machines: Vec<MachineId>) -> Vec<MachineId> {
        let draw = self.draw();
        machines.sort_by_key(|machine| nth(draw, machine.word()));
        machines
    }

    /// Waits for a random time below `limit`.
    async fn pause(&self, limit: Nanos) {
        sleep(below(self.draw(), limit)).await;
    }

    fn note(&self, text: String) {
        self.world.emit(Event::Noted(format!("the operator {text}")));
    }

    fn report(&self, seen: Seen) {
        self.world.emit(Event::Seen(seen));
    }
}
