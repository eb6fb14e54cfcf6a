//! Applies and reverts the strikes of the fault [`Schedule`], with signals, the relays and the disks.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use detcd_core::types::LogIndex;
use detcd_history::format::{ClusterEvent, What};
use detcd_sim::faults::{Change, ClusterView, Driver, Episode, Schedule, Strike};
use detcd_sim::machine::MachineId;
use detcd_sim::scenario::kinds::Victim;
use detcd_sim::scenario::{FaultKind, FaultSpec};
use tokio::sync::Notify;

use crate::world::World;

impl ClusterView for World {
    fn machine_count(&self) -> usize {
        self.plan.script.added.iter().map(|machine| machine.place() + 1).fold(self.ids.count(), usize::max)
    }

    fn candidates(&self, _: &FaultSpec) -> Vec<MachineId> {
        MachineId::first(self.machine_count()).filter(|it| !self.is_spare(*it) && !self.has_left(*it)).collect()
    }

    fn leader(&self) -> Option<MachineId> {
        World::leader(self)
    }

    fn is_member(&self, machine: MachineId) -> bool {
        !self.servers.borrow().leaving.contains(&machine)
    }

    fn is_running(&self, machine: MachineId) -> bool {
        self.servers.borrow().process(machine).pid().is_some()
    }

    fn commit_index(&self) -> LogIndex {
        LogIndex(self.account.borrow().samples.iter().map(|sample| sample.applied).max().unwrap_or(0))
    }

    fn has_recovered(&self, machine: MachineId, index: LogIndex) -> bool {
        // A start clears the status, so it and the latest sample are those of the running process.
        let has_leader = self.statuses.borrow().get(&machine).is_some_and(|(_, leader)| *leader != 0);
        let applied = self.account.borrow().samples.iter().rfind(|it| it.machine == machine).map(|it| it.applied);
        let is_stopping = self.servers.borrow().members[machine].is_stopping();
        has_leader && !is_stopping && applied >= Some(index.0) || !self.is_member(machine)
    }

    fn hits_on(&self, kind: FaultKind, machine: MachineId) -> u64 {
        let of_disk = self.servers.borrow().disk(machine).map_or(0, |disk| disk.hits(kind));
        of_disk + self.relays.hits.borrow().get(machine.place()).map_or(0, |hits| hits.of(kind))
    }

    fn hits_between(&self, kind: FaultKind, from: MachineId, to: MachineId) -> u64 {
        self.relays.network.borrow().hits(kind, from, to)
    }
}

/// Follows the schedule of the plan, and returns when all faults have ended.
pub async fn run(world: Rc<World>) {
    Nemesis::new(world).follow_schedule().await;
}

pub(crate) struct Nemesis {
    world: Rc<World>,
    driver: RefCell<Driver>,
    /// The number of each strike in the history.
    numbers: RefCell<BTreeMap<usize, u64>>,
    /// The strikes that have ended without an effect.
    idle: RefCell<Vec<usize>>,
    timers_changed: Notify,
}

impl Nemesis {
    pub fn new(world: Rc<World>) -> Nemesis {
        let driver = Driver::new(world.plan.fault_schedule()).into();
        Nemesis { world, driver, numbers: RefCell::default(), idle: RefCell::default(), timers_changed: Notify::new() }
    }

    /// Follows the schedule while `steps` may add to it, and then to its end.
    pub async fn run_beside(&self, steps: impl Future<Output = ()>) {
        let follow = async {
            loop {
                self.follow_schedule().await;
                self.timers_changed.notified().await;
            }
        };
        tokio::select! {
            () = steps => {}
            () = follow => {}
        }
        self.follow_schedule().await;
    }

    async fn follow_schedule(&self) {
        let next_wakeup = || self.driver.borrow().next_wakeup();
        while let Some(at) = next_wakeup() {
            tokio::select! {
                () = self.timers_changed.notified() => continue,
                () = self.world.sleep_until(at) => {}
            }
            let changes = self.driver.borrow_mut().poll(at, &*self.world);
            self.make(changes);
        }
        self.world.account.borrow_mut().deviations = self.driver.borrow().schedule().deviations();
    }

    /// Judges the effects of the strikes that have ended, and counts those that have had one so far.
    fn count_effects(&self) {
        self.idle.borrow_mut().extend(self.driver.borrow_mut().settle(&*self.world, |_| false));
        let driver = self.driver.borrow();
        let mut faults = driver.schedule().faults_met();
        let mut idle = self.idle.borrow().clone();
        for strike in driver.schedule().active() {
            if driver.schedule().is_met(strike.number, &*self.world) {
                *faults.entry(strike.fault.kind.name()).or_default() += 1;
            } else {
                idle.push(strike.number);
            }
        }
        let mut account = self.world.account.borrow_mut();
        account.faults = faults;
        account.idle_faults = idle.iter().filter_map(|number| self.numbers.borrow().get(number).copied()).collect();
    }

    pub fn active(&self) -> Vec<Strike> {
        self.driver.borrow().schedule().active().cloned().collect()
    }

    /// Starts a fault that is not in the schedule, and returns its machines.
    pub fn inject(&self, spec: &FaultSpec, fault: Episode) -> Result<Vec<MachineId>, String> {
        let (machines, changes) =
            self.driver.borrow_mut().inject(spec.clone(), fault, &*self.world).unwrap_or_default();
        self.make(changes);
        self.timers_changed.notify_one();
        self.driver.borrow().schedule().check_start(&fault).map(|()| machines)
    }

    /// Ends the strike with this number before its time.
    pub fn end(&self, number: usize) {
        let changes = self.driver.borrow_mut().end(number, self.world.log.now());
        self.make(changes);
    }

    fn make(&self, changes: Vec<Change>) {
        for change in changes {
            let (strike, is_active) = match change {
                Change::Apply(strike) => (strike, true),
                Change::Revert(strike) => (strike, false),
            };
            let new_id = || self.world.log.new_id().into();
            let number = *self.numbers.borrow_mut().entry(strike.number).or_insert_with(new_id);
            record(&self.world, number, &strike, is_active);
            if !self.world.plan.has_inert_faults {
                switch(&self.world, self.driver.borrow().schedule(), &strike, is_active);
            }
        }
        self.count_effects();
    }
}

fn record(world: &World, number: u64, strike: &Strike, is_active: bool) {
    world.account.borrow_mut().verbs.insert(number, world.plan.script.verb(&strike.fault).into());
    let strikes = &mut world.account.borrow_mut().strikes;
    match strikes.iter_mut().rfind(|(other, ..)| other.number == strike.number) {
        Some((.., end)) if !is_active => *end = Some(world.log.now()),
        _ => strikes.push((strike.clone(), world.log.now(), None)),
    }
    let ids = world.all_ids();
    let kind = strike.fault.kind;
    let member = strike.target().map(|machine| ids[machine]);
    let cut = strike.links.iter().filter(|(from, to)| is_active && !world.is_spare(*from) && !world.is_spare(*to));
    let cut = cut.map(|(from, to)| (ids[*from], ids[*to])).collect();
    world.log.append(What::Cluster(ClusterEvent::Fault { number, kind, is_active, member, cut }));
}

/// Applies or reverts a strike.
fn switch(world: &World, schedule: &Schedule, strike: &Strike, is_active: bool) {
    match strike.fault.kind.victim() {
        Victim::Links => world.relays.network.borrow_mut().set_cut(&strike.links, is_active),
        Victim::Messages => world.relays.network.borrow_mut().impair(schedule.impairments()),
        Victim::Disk => switch_disk(world, schedule, strike, is_active),
        victim => {
            let step = if is_active { 1 } else { -1 };
            for machine in MachineId::first(world.machine_count()).filter(|machine| strike.affects(*machine)) {
                if is_active && victim != Victim::Clients && world.is_running(machine) {
                    world.relays.record_hit(strike.fault.kind, machine);
                }
                if strike.silences_host() {
                    world.relays.silences.borrow_mut().get_mut(machine.place()).into_iter().for_each(|it| *it += step);
                }
                count(world, strike.fault.kind, machine, step);
                world.reconcile(machine);
            }
        }
    }
    world.relays.healed.notify_waiters();
}

fn switch_disk(world: &World, schedule: &Schedule, strike: &Strike, is_active: bool) {
    let Strike { fault: Episode { kind, .. }, machine, .. } = *strike;
    let mut servers = world.servers.borrow_mut();
    let disk = servers.disk(machine).expect("without disks, their faults were left out");
    if is_active {
        disk.apply(strike);
    } else {
        disk.revert(kind, !schedule.active().any(|other| other.fault.kind == kind && other.machine == machine));
    }
    // etcd exits if its disk is full.
    if kind.is_fatal_on_disk() || kind == FaultKind::NoSpace {
        servers.members[machine].disk_errors += if is_active { 1 } else { -1 };
    }
    drop(servers);
    world.reconcile(machine);
}

/// Adds `step` to the number of active strikes of this kind on `machine`.
fn count(world: &World, kind: FaultKind, machine: MachineId, step: i32) {
    let member = &mut world.servers.borrow_mut().members[machine];
    match kind {
        FaultKind::Crash | FaultKind::Kill | FaultKind::PowerLoss => member.crashes += step,
        FaultKind::Restart => member.restarts += step,
        FaultKind::Pause => member.pauses += step,
        FaultKind::ClientCut => world.relays.client_cuts.borrow_mut()[machine.place()] += step,
        kind => unreachable!("{} was left out of the plan", kind.name()),
    }
}
