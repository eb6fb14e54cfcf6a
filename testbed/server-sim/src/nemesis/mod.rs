//! The nemesis of the server level. It starts the planned faults and those that a user asks for, and heals them.

mod for_programs;
mod strike;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use detcd_sim::faults::Episode;
use detcd_sim::faults::targets::{Links, Targets};
use detcd_sim::history::Nanos;
use detcd_sim::machine::MachineId;
use detcd_sim::prng::nth;
use detcd_sim::scenario::{FaultKind, FaultSpec, Span};
use tokio_util::sync::CancellationToken;

use self::strike::Strike;
use crate::clients::Clients;
use crate::host::executor::spawn;
use crate::world::{MS, SECOND, World, sleep, within};

/// The IDs of faults on demand start here, above those of the first template and below those of the second.
const FIRST_DEMANDED: u64 = 1_000_000_000;

pub(crate) struct Nemesis {
    operator: Rc<Clients>,
    /// The active faults by index and machine, each with its kind and whether it affects all machines.
    pub active: RefCell<BTreeMap<(usize, MachineId), (FaultKind, bool)>>,
    /// The machines that each named fault chose last.
    chosen: RefCell<BTreeMap<String, Vec<MachineId>>>,
    /// Why faults had no effect, by their index.
    errors: RefCell<BTreeMap<usize, String>>,
    demanded: Cell<usize>,
    /// Cancelled and replaced when the cluster is healed.
    healed: RefCell<CancellationToken>,
    /// Under `serve`, whether time follows the real clock now.
    is_paced: Cell<Option<bool>>,
}

/// Returns whether a fault can end early. The others have already fixed the completion times of disks or sockets.
pub(crate) fn is_healable(kind: FaultKind) -> bool {
    !matches!(kind, FaultKind::SlowDisk | FaultKind::DiskStall | FaultKind::SyncStall | FaultKind::ConnectionStall)
}

impl Nemesis {
    /// Schedules all faults of the plan.
    pub fn start(operator: &Rc<Clients>) -> Rc<Nemesis> {
        let (active, chosen, errors, demanded, healed, is_paced) = Default::default();
        let operator = Rc::clone(operator);
        let nemesis = Rc::new(Nemesis { operator, active, chosen, errors, demanded, healed, is_paced });
        let (own, healed) = (Rc::clone(&nemesis), nemesis.healed.borrow().clone());
        spawn(async move {
            let (world, mut started) = (own.world(), BTreeSet::new());
            for (index, fault) in world.plan.faults.iter().enumerate() {
                world.sleep_until(fault.start).await;
                if !healed.is_cancelled() && fault.after.is_none_or(|trigger| started.contains(&trigger)) {
                    started.insert(fault.id);
                    own.strike(index, &world.plan.templates[fault.list()], *fault);
                }
            }
        });
        nemesis
    }

    pub fn world(&self) -> &Arc<World> {
        self.operator.world()
    }

    /// Starts a validated fault now, and returns its machines once it has taken effect.
    pub async fn inject(self: &Rc<Self>, spec: &FaultSpec) -> Result<Vec<MachineId>, String> {
        let (world, kind, number) = (self.world(), spec.kind, self.demanded.replace(self.demanded.get() + 1));
        let (index, id) = (world.plan.faults.len() + number, FIRST_DEMANDED + number as u64);
        let (start, draw) = (world.now(), nth(world.settings.draw, id));
        let pick = |span: Option<Span>| span.map(|span| span.pick(draw));
        let end = pick(spec.duration_ms).or(kind.is_instant().then_some(0)).map_or(Nanos::MAX, |ms| start + ms * MS);
        let (strength, flap_ns) =
            (pick(spec.strength).unwrap_or(0), pick(spec.flap_ms).unwrap_or(0).min(u32::MAX.into()) * MS);
        let fault = Episode { id, kind, after: None, start, end, is_timed: true, strength, flap_ns, draw };
        // A partition may draw sides between which it cuts nothing.
        let mut attempts = (0..32).map(|n| self.strike(index, spec, Episode { draw: nth(draw, n), ..fault }));
        let Some(struck) = attempts.find(|struck| !struck.is_empty()) else {
            let place = String::from(spec.place.clone());
            return Err(format!("fault `{}` on `{place}` has no target in this cluster", kind.name()));
        };
        sleep(MS).await;
        if kind.is_instant() || kind == FaultKind::FastForward {
            world.wait_until(Nanos::MAX, || self.active.borrow().keys().all(|key| key.0 != index)).await;
        }
        self.errors
            .borrow_mut()
            .remove(&index)
            .map_or(Ok(if spec.affects_all() { world.members() } else { struck }), Err)
    }

    /// Ends all faults, cancels the planned ones, and waits until the cluster is healthy.
    pub async fn heal(&self) -> Result<(), String> {
        let world = self.world();
        self.healed.take().cancel();
        let recovery = async {
            while !(self.active.borrow().is_empty() && world.is_healthy() && self.read_everywhere().await.is_some()) {
                sleep(20 * MS).await;
            }
        };
        let limit = world.plan.converge_within_ns;
        within(limit, recovery).await.ok_or_else(|| format!("the cluster has not recovered within {} ms", limit / MS))
    }

    /// Makes a linearizable read at each member. If the program has enabled authentication, a refusal has to do.
    async fn read_everywhere(&self) -> Option<()> {
        for machine in self.world().members() {
            let read = within(SECOND, self.operator.connect(machine, 0).await?.client.get("health", None)).await?;
            if matches!(read, Err(etcd_client::Error::GRpcStatus(status)) if status.code() == tonic::Code::Unavailable)
            {
                return None;
            }
        }
        Some(())
    }

    /// Lets time follow the real clock from now on, except during a `fast-forward`.
    pub fn use_real_clock(&self) {
        self.is_paced.set(Some(false));
        self.pace();
    }

    fn pace(&self) {
        let should_pace = !self.world().tap.is_fast_forwarding();
        if self.is_paced.get() == Some(!should_pace) {
            self.is_paced.set(Some(should_pace));
            if should_pace { tokio::time::resume() } else { tokio::time::pause() }
        }
    }

    fn strike(self: &Rc<Self>, index: usize, spec: &FaultSpec, fault: Episode) -> Vec<MachineId> {
        let (struck, links) = self.aim(spec, &fault);
        self.chosen.borrow_mut().extend(spec.name.clone().map(|name| (name, struck.clone())));
        if fault.kind.cuts_links() && links.is_empty() {
            return Vec::new();
        }
        for &machine in struck.iter().take(if links.is_empty() { usize::MAX } else { 1 }) {
            let (nemesis, cluster) = (Rc::clone(self), Rc::clone(&self.operator.cluster));
            let (target, healed) = ((!spec.affects_all()).then_some(machine), self.healed.borrow().clone());
            let strike = Strike { nemesis, cluster, index, fault, machine, target, links: links.clone(), healed };
            self.active.borrow_mut().insert((index, machine), (fault.kind, target.is_none()));
            spawn(async move {
                strike.run().await;
                strike.nemesis.active.borrow_mut().remove(&(index, machine));
            });
        }
        struck
    }

    fn aim(&self, spec: &FaultSpec, fault: &Episode) -> (Vec<MachineId>, Links) {
        let (world, chosen) = (self.world(), &*self.chosen.borrow());
        let (mut members, leader, reader) = (world.members(), world.leader(), world.tap.lock().serializable_at);
        let is_unplaced = spec.place == Default::default() && spec.to.is_none();
        members.retain(|machine| match fault.kind {
            FaultKind::CertificateExpiry => world.settings.has_tls,
            FaultKind::LeaderChange => Some(*machine) != leader && world.lock().machines[*machine].is_ready,
            FaultKind::StaleMember if is_unplaced => reader.is_none_or(|reader| reader == *machine),
            _ => true,
        });
        Targets { members, leader, racks: &world.plan.racks, chosen }.resolve(spec, fault, world.plan.nodes.count())
    }
}
