//! Starts the members' processes and restarts them, as a service manager would. It also checks how they exit.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use detcd_core::backup::RESTORE_BUMP;
use detcd_history::operator::Seen;
use detcd_sim::check::{ServerExcuse, ViolationKind};
use detcd_sim::disk::Disk;
use detcd_sim::finding;
use detcd_sim::history::Nanos;
use detcd_sim::machine::MachineId;
use detcd_sim::prng::{Domain, below, nth, permille};
use detcd_sim::sorted::SortedMap;

use crate::event::Event;
use crate::flags;
use crate::host::executor::spawn;
use crate::host::process::{Death, Process};
use crate::host::volume::Interrupt;
use crate::host::world::{World, host_name, sleep};
use crate::launch::{Exit, SHUTDOWN_TIME_MAX, run_process};
use crate::pki::{Authority, Defect, Subject};
use crate::service::{MARKED, Owner, ROLLED_BACK, Service, UNLISTED, UNREACHABLE, Unit};
use crate::settings::ORIGINAL;

pub(crate) struct Cluster {
    pub world: Arc<World>,
    pub ca: Authority,
    /// The services that are started.
    pub services: RefCell<SortedMap<MachineId, Rc<Service>>>,
}

impl Cluster {
    /// Provisions all machines.
    pub fn new(world: &Arc<World>) -> Rc<Cluster> {
        let cluster = Rc::new(Cluster {
            world: Arc::clone(world),
            ca: match world.settings.has_tls && world.settings.is_for_program {
                true => Authority::for_real_clients(),
                false => Authority::new(100, world.settings.ca_key, world.settings.has_intermediate_ca),
            },
            services: RefCell::default(),
        });
        world.plan.nodes.machines().for_each(|machine| cluster.provision(machine));
        cluster
    }

    /// Provisions all machines, and starts a member on each as soon as the cluster lists it.
    pub fn start(world: &Arc<World>) -> Rc<Cluster> {
        let cluster = Cluster::new(world);
        world.plan.nodes.machines().for_each(|machine| cluster.start_service(machine, cluster.planned_unit(machine)));
        cluster
    }

    /// Writes the keys and certificates that the flags of a machine name.
    pub fn provision(&self, machine: MachineId) {
        let world = &self.world;
        if world.settings.has_jwt {
            for (name, pem) in flags::jwt(world).1 {
                world.lock().machines[machine].volume.provision(name, pem.as_bytes());
            }
        }
        if world.plan.has_encryption() {
            world.lock().machines[machine].provision_keys(nth(world.settings.draw, 500 + machine.word()));
        }
        if world.settings.has_tls {
            world.lock().machines[machine].volume.provision("ca.crt", self.ca.pem().as_bytes());
            world.lock().machines[machine].volume.provision("ca.crl", self.ca.crl_pem().as_bytes());
            self.certify(machine, None);
        }
    }

    /// Gives a machine a certificate, which is valid unless it has a `defect`.
    pub fn certify(&self, machine: MachineId, defect: Option<Defect>) {
        let (number, key) = (machine.number() as u8, self.world.settings.leaf_key);
        let identity = self.ca.issue(&Subject { number, key, host: host_name(machine), user: None }, defect);
        let volume = &mut self.world.lock().machines[machine].volume;
        volume.provision("own.key", identity.key.pem().as_bytes());
        volume.provision("own.crt", identity.chain_pem().as_bytes());
    }

    /// Starts the service of a machine that has none.
    pub fn start_service(self: &Rc<Self>, machine: MachineId, unit: Unit) {
        let service = Rc::new(Service { unit: unit.into(), ..Service::default() });
        assert!(self.services.borrow_mut().insert(machine, Rc::clone(&service)).is_none(), "{machine} is in use");
        spawn(Rc::clone(self).supervise(machine, service));
    }

    pub fn service(&self, machine: MachineId) -> Rc<Service> {
        Rc::clone(&self.services.borrow()[&machine])
    }

    /// Ends the restarts of a member, and returns its unit if it had any.
    pub fn disable(&self, machine: MachineId) -> Option<Unit> {
        let service = self.services.borrow_mut().remove(&machine)?;
        service.is_stopped.set(true);
        Some(service.unit.borrow().clone())
    }

    /// Cuts the power of a machine, gives it another volume, and returns the one that it had.
    pub fn swap_volume(&self, machine: MachineId, disk: Disk) -> Disk {
        Process::kill(&self.world, machine, Death::PowerLoss, "lost power");
        let former = std::mem::replace(&mut self.world.lock().machines[machine].volume.drive.disk, disk);
        self.provision(machine);
        former
    }

    /// Runs `detcd restore` on a backup, for the member of `unit`. It adds `bump` to the revision, which takes no
    /// flag if that is the default.
    pub async fn restore(&self, machine: MachineId, unit: &Unit, backup: &[u8], bump: u64) -> Exit {
        self.world.lock().machines[machine].volume.provision("backup.db", backup);
        let mut arguments = vec!["restore".into(), "/backup.db".into()];
        arguments.extend((bump.cast_signed() != RESTORE_BUMP).then(|| format!("--bump-revision={bump}")));
        run_process(&self.world, machine, [arguments, unit.identity(&self.world, machine)].concat()).await
    }

    async fn supervise(self: Rc<Self>, machine: MachineId, service: Rc<Service>) {
        let world = &self.world;
        let Unit { owner, restart_after, .. } = service.unit.borrow().clone();
        let is_added = || world.members().contains(&machine) && !world.amendments().unstarted.contains(&machine);
        world.wait_until(Nanos::MAX, || owner != Owner::Plan || self.is_founder(machine) || is_added()).await;
        // The error with which its data was marked as unfit to vote.
        let mut marker = None;
        loop {
            world.wait_until(Nanos::MAX, || world.lock().machines[machine].downs == 0).await;
            if service.is_stopped.get() {
                return;
            }
            let began = world.now();
            match owner {
                Owner::Plan => self.follow_plan(machine, &service),
                Owner::Operator(_) => self.follow_operator(machine, &service.unit.borrow(), &mut marker),
                Owner::Drill(_) => {}
            }
            let arguments = service.unit.borrow().install(world, machine);
            let exit = run_process(world, machine, arguments).await;
            service.exits.borrow_mut().push(exit.clone());
            let restarts = match (&owner, exit) {
                (Owner::Drill(_), _) => false,
                (_, Exit::Killed | Exit::Signalled) => true,
                (Owner::Plan, exit) => self.judge_planned_exit(machine, began, exit),
                (Owner::Operator(checker), exit) => {
                    let error = format!("{exit:?}");
                    marker = MARKED.iter().copied().find(|text| error.contains(text)).or(marker);
                    self.judge_operated_exit(machine, &service.unit.borrow(), checker, error)
                }
            };
            if !restarts {
                return;
            }
            sleep(restart_after).await;
        }
    }

    /// Prepares the next start of a member of the plan.
    fn follow_plan(&self, machine: MachineId, service: &Service) {
        if self.world.now() < self.world.heal_at() {
            maybe_interrupt_start(&self.world, machine, self.world.settings.spec.interrupted_starts_permille);
        }
        service.unit.replace(self.planned_unit(machine));
    }

    /// Prepares the next start of an operator's member, and reports whether its data must still not vote.
    fn follow_operator(&self, machine: MachineId, unit: &Unit, marker: &mut Option<&str>) {
        let mounted = self.world.lock().machines[machine].volume.mounted_over.take();
        if let Some(disk) = mounted {
            self.swap_volume(machine, disk);
            *marker = None;
        }
        marker.take_if(|text| unit.forces || unit.replaces_itself && *text == ROLLED_BACK);
        self.world.emit(Event::Seen(Seen::Starting { machine, is_barred: marker.is_some() }));
    }

    /// Returns whether the member is restarted.
    fn judge_planned_exit(&self, machine: MachineId, began: Nanos, exit: Exit) -> bool {
        let world = &self.world;
        let is_member = world.members().contains(&machine);
        match exit {
            Exit::Success if !is_member => {
                world.mark("server: a removed member exited");
                return false;
            }
            Exit::Failure(_) if self.has_disk_failed(machine, began) => {
                world.mark("server: disk error");
                world.excuse(ServerExcuse::DiskError);
            }
            Exit::Failure(error) if !self.is_founder(machine) && is_failed_join(&error) => {
                world.excuse(ServerExcuse::FailedJoin);
                return is_member;
            }
            Exit::Failure(error) if error.contains("--discovery-srv") && began < world.heal_at() => {
                world.excuse(ServerExcuse::FailedJoin)
            }
            _ => {
                world.fail(ViolationKind::Crash, "no-halt", finding!("exited: {exit:?}").by(machine));
                return false;
            }
        }
        true
    }

    /// Returns whether the member is restarted.
    fn judge_operated_exit(&self, machine: MachineId, unit: &Unit, checker: &'static str, error: String) -> bool {
        let Unit { cluster, exits, .. } = *unit;
        if !exits.iter().any(|text| error.contains(text)) {
            self.world.fail(ViolationKind::Crash, checker, finding!("exited: {error}").by(machine));
            return false;
        }
        self.world.excuse(ServerExcuse::ExpectedExit);
        if error.contains(ROLLED_BACK) {
            self.world.emit(Event::Seen(Seen::RollbackDetected { cluster, machine }));
        }
        self.world.emit(Event::Seen(Seen::Exited { cluster, machine, error }));
        true
    }

    fn is_founder(&self, machine: MachineId) -> bool {
        machine.place() < self.world.plan.founders
    }

    /// Returns whether a disk action has failed since `began`, recently enough to explain an exit now.
    fn has_disk_failed(&self, machine: MachineId, began: Nanos) -> bool {
        let host = &self.world.lock().machines[machine];
        let is_recent = |at: Nanos| self.world.now() <= at.max(host.slowed_until).saturating_add(SHUTDOWN_TIME_MAX);
        host.volume.failed_at.is_some_and(|at| at >= began && is_recent(at))
    }

    /// Returns the unit that the plan gives the member on `machine` now.
    pub fn planned_unit(&self, machine: MachineId) -> Unit {
        let joins = !self.is_founder(machine);
        let mut members =
            if joins { self.world.members() } else { MachineId::first(self.world.plan.founders).collect() };
        members.extend((!members.contains(&machine)).then_some(machine));
        Unit { joins, ..Unit::new(Owner::Plan, ORIGINAL, &members) }
    }
}

/// Arranges, with these odds out of 1,000, that the next process on `machine` ends between two of its disk changes.
pub(crate) fn maybe_interrupt_start(world: &World, machine: MachineId, odds: u32) {
    let state = &mut *world.lock();
    let draw = state.draws.prng.draw(Domain::Crash, &[machine.word(), world.now(), 2]);
    if permille(draw, odds.into()) {
        let how = [Interrupt::Kill, Interrupt::PowerLoss, Interrupt::Sigterm][below(nth(draw, 0), 3) as usize];
        state.machines[machine].volume.interrupt = Some((below(nth(draw, 1), 30), how));
    }
}

fn is_failed_join(error: &str) -> bool {
    [UNREACHABLE, UNLISTED].iter().any(|words| error.contains(words))
}
