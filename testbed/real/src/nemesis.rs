//! Injects the faults of the plan, with signals and through the relays.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use detcd_history::format::{ClusterEvent, What};
use detcd_sim::faults::Episode;
use detcd_sim::faults::partition::flap_ns;
use detcd_sim::faults::targets::{Links, Targets};
use detcd_sim::machine::MachineId;
use detcd_sim::network::Impairment;
use detcd_sim::scenario::FaultKind;
use tokio::task::JoinSet;

use crate::world::World;

/// The active `loss` and `delay` faults by their numbers, each with its target.
type Impairments = BTreeMap<u64, (Option<MachineId>, Impairment)>;

/// A fault on one machine, or on all.
struct Strike {
    world: Rc<World>,
    impairments: Rc<RefCell<Impairments>>,
    number: u64,
    fault: Episode,
    target: Option<MachineId>,
    links: Links,
}

/// Starts each fault at its time, and returns when all have ended.
pub async fn run(world: Rc<World>) {
    let (plan, impairments) = (&world.plan, Rc::default());
    let (mut strikes, mut chosen) = (JoinSet::new(), BTreeMap::new());
    for &fault in &plan.faults {
        world.sleep_until(fault.start).await;
        let (spec, members) = (&plan.templates[fault.list()], world.ids.machines().collect());
        let targets = Targets { members, leader: world.leader(), racks: &plan.racks, chosen: &chosen };
        let (mut struck, links) = targets.resolve(spec, &fault, plan.founders);
        chosen.extend(spec.name.clone().map(|name| (name, struck.clone())));
        if fault.kind.cuts_links() {
            struck.truncate(links.len().min(1));
        } else if spec.affects_all() {
            struck.truncate(1);
        }
        for machine in struck {
            let (world, impairments, links) = (Rc::clone(&world), Rc::clone(&impairments), links.clone());
            let (number, target) = (world.log.new_id().into(), Some(machine).filter(|_| !spec.affects_all()));
            strikes.spawn_local(Strike { world, impairments, number, fault, target, links }.run());
        }
    }
    strikes.join_all().await;
}

impl Strike {
    async fn run(self) {
        let Strike { world, fault, .. } = &self;
        for flips in 0.. {
            let is_active = flips % 2 == 0;
            self.switch(is_active);
            let next = if fault.flap_ns > 0 { world.log.now() + flap_ns(fault, flips) } else { fault.end };
            if !is_active && next >= fault.end {
                return;
            }
            world.sleep_until(next.min(fault.end)).await;
        }
    }

    /// Applies or reverts the fault, and records that.
    fn switch(&self, is_active: bool) {
        let Strike { ref world, number, fault: Episode { kind, strength, .. }, target, .. } = *self;
        let cut =
            self.links.iter().filter(|_| is_active).map(|(from, to)| (world.ids[*from], world.ids[*to])).collect();
        let member = target.map(|machine| world.ids[machine]);
        world.log.append(What::Cluster(ClusterEvent::Fault { number, kind, is_active, member, cut }));
        match kind {
            FaultKind::Loss => self.impair(is_active, Impairment { loss_permille: strength, delay_ns: 0 }),
            FaultKind::Delay => self.impair(is_active, Impairment { loss_permille: 0, delay_ns: strength * 1_000_000 }),
            _ if kind.cuts_links() => {
                let mut network = world.relays.network.borrow_mut();
                for &(from, to) in &self.links {
                    if is_active { network.cut(from, to) } else { network.mend(from, to) }
                }
            }
            _ => {
                for machine in world.ids.machines().filter(|machine| target.is_none_or(|it| it == *machine)) {
                    self.count(machine, if is_active { 1 } else { -1 });
                    world.reconcile(machine);
                }
            }
        }
        world.relays.healed.notify_waiters();
    }

    fn count(&self, machine: MachineId, step: i32) {
        let member = &mut self.world.servers.borrow_mut().members[machine];
        match self.fault.kind {
            FaultKind::Crash | FaultKind::PowerLoss => member.crashes += step,
            FaultKind::Restart => member.restarts += step,
            FaultKind::Pause => member.pauses += step,
            FaultKind::ClientCut => self.world.relays.client_cuts.borrow_mut()[machine.place()] += step,
            kind => unreachable!("{} was left out of the plan", kind.name()),
        }
    }

    fn impair(&self, is_active: bool, impairment: Impairment) {
        let mut all = self.impairments.borrow_mut();
        match is_active {
            true => all.insert(self.number, (self.target, impairment)),
            false => all.remove(&self.number),
        };
        self.world.relays.network.borrow_mut().impair(all.values().copied());
    }
}
