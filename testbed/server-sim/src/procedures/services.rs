//! The operator's machines: their volumes, and a service manager that restarts a member after every exit.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use detcd_core::config::CLUSTER_VERSION;
use detcd_sim::check::{ServerExcuse, ViolationKind};
use detcd_sim::disk::Disk;
use detcd_sim::finding;
use detcd_sim::history::Nanos;
use detcd_sim::machine::MachineId;
use detcd_sim::scenario::Mistake;

use super::{Kept, Operator, Tended};
use crate::cluster::{Exit, maybe_interrupt_start, run_process};
use crate::event::{ClusterNumber, Seen};
use crate::flags;
use crate::host::executor::spawn;
use crate::host::kubernetes::API_ADDRESS;
use crate::host::process::{Death, Process};
use crate::host::world::{SECOND, World, sleep};

/// The newest cluster version of the older release.
pub(super) const OLD_VERSION: u64 = CLUSTER_VERSION - 1;

/// The error of a member whose peers know it with another directory.
pub(super) const BOOTSTRAPPED: &str = "has already been bootstrapped";
/// The exit of a removed member.
pub(super) const REMOVED: &str = "Success";
const UNREACHABLE: &str = "cannot reach any member";
const UNLISTED: &str = "no member has peer URLs";
/// The errors of a member that joins, while its peers are down or have not applied the changes.
pub(super) const FAILED_JOINS: &[&str] = &[UNREACHABLE, UNLISTED, BOOTSTRAPPED];
/// The same, if it had begun to join before the cluster was forced.
pub(super) const OUTDATED_JOINS: &[&str] = &[UNREACHABLE, UNLISTED, BOOTSTRAPPED, "was joining has been forced"];
/// The errors of a member that replaces itself, while its peers are down or its volumes are not its own.
const FAILED_REPLACEMENTS: &[&str] = &[UNREACHABLE, BOOTSTRAPPED, "no longer leads to", "--wal-dir: "];
/// The error of a member that has lost what it had acknowledged.
pub(super) const ROLLED_BACK: &str = "lost data that it had acknowledged";
/// The error of a member whose history conflicts with a quorum's.
pub(super) const DIVERGED: &str = "differs from that of a quorum";
/// The error of a process that has met another one of the same member.
pub(super) const CLONED: &str = "another process runs as this member";
pub(super) const MARKED: &[&str] = &[ROLLED_BACK, DIVERGED, CLONED];
pub(super) const ANY_EXIT: &[&str] = &[""];

/// How a member is started. A change takes effect at its next start.
#[derive(Clone)]
pub(super) struct Unit {
    /// The cluster whose promises the member must keep.
    pub cluster: ClusterNumber,
    pub token: &'static str,
    /// Changes the token, but not the directory that is named after it.
    pub token_suffix: Option<u64>,
    /// The machine whose name it has, if not its own.
    pub named_after: Option<MachineId>,
    /// The machines in `--initial-cluster`.
    pub listed: Vec<MachineId>,
    /// Whether `--initial-cluster-state` is `existing`.
    pub joins: bool,
    pub forces: bool,
    pub holds_version: bool,
    pub replaces_itself: bool,
    pub adds_itself: bool,
    pub requires_all: bool,
    /// Whether it has `--statefulset`.
    pub is_pod: bool,
    /// The newest cluster version that its release supports.
    pub version: u64,
    /// It may only exit by itself with one of these texts.
    pub exits: &'static [&'static str],
}

impl Unit {
    pub fn new(Tended { number, token, is_old, .. }: Tended, listed: &[MachineId]) -> Unit {
        Unit {
            cluster: number,
            token,
            token_suffix: None,
            named_after: None,
            listed: listed.to_vec(),
            joins: false,
            forces: false,
            holds_version: false,
            replaces_itself: false,
            adds_itself: false,
            requires_all: false,
            is_pod: false,
            version: if is_old { OLD_VERSION } else { CLUSTER_VERSION },
            exits: &[],
        }
    }

    /// Returns this unit for a member that joins.
    pub fn joining(self) -> Unit {
        Unit { joins: true, exits: FAILED_JOINS, ..self }
    }

    /// Returns this unit with `--auto-replace`.
    pub fn replacing(self) -> Unit {
        Unit { replaces_itself: true, exits: FAILED_REPLACEMENTS, ..self }
    }

    /// Returns the flags that a restore takes, too.
    pub fn identity(&self, world: &World, machine: MachineId) -> Vec<String> {
        let mut flags = flags::identity(world, machine, self.token, &self.listed);
        for token in flags.iter_mut().filter(|flag| flag.starts_with("--initial-cluster-token")) {
            token.extend(self.token_suffix.map(|number| format!("-{number}")));
        }
        let Some(name) = self.named_after else { return flags };
        let rename = |flag: String| match flag == format!("--name={machine}") {
            true => format!("--name={name}"),
            false => flag.replace(&format!("{machine}="), &format!("{name}=")),
        };
        flags.into_iter().map(rename).collect()
    }

    fn may_exit_with(&self, exit: &str) -> bool {
        self.exits.iter().any(|text| exit.contains(text))
    }
}

/// A unit, from its start until the operator stops it.
pub(super) struct Service {
    pub unit: RefCell<Unit>,
    pub is_stopped: Cell<bool>,
    /// How its processes have exited by themselves.
    exits: RefCell<Vec<String>>,
}

impl Service {
    pub fn count_exits(&self, text: &str) -> usize {
        self.exits.borrow().iter().filter(|exit| exit.contains(text)).count()
    }

    pub fn exits(&self) -> Vec<String> {
        self.exits.borrow().clone()
    }

    pub fn forget_exits(&self) {
        self.exits.take();
    }

    pub fn describe_last_exit(&self) -> String {
        self.exits.borrow().last().map(|exit| format!("; its last exit was {exit}")).unwrap_or_default()
    }
}

impl Operator {
    pub(super) fn service(&self, machine: MachineId) -> Rc<Service> {
        Rc::clone(&self.services.borrow()[&machine])
    }

    pub(super) fn edit(&self, machine: MachineId, change: impl FnOnce(&mut Unit)) {
        change(&mut self.service(machine).unit.borrow_mut());
    }

    pub(super) fn start(self: &Rc<Self>, machine: MachineId, unit: Unit) {
        let service = Rc::new(Service { unit: unit.into(), is_stopped: false.into(), exits: RefCell::default() });
        assert!(self.services.borrow_mut().insert(machine, Rc::clone(&service)).is_none(), "{machine} is in use");
        spawn(Rc::clone(self).supervise(machine, Rc::clone(&service)));
        spawn(Rc::clone(self).monitor(machine, service));
    }

    /// Draws whether the next process on `machine` is interrupted between two of its first disk changes.
    pub(super) fn maybe_interrupt(&self, machine: MachineId) {
        if self.makes(Mistake::InterruptedStep) {
            maybe_interrupt_start(&self.world, machine, 1_000);
        }
    }

    async fn supervise(self: Rc<Self>, machine: MachineId, service: Rc<Service>) {
        let world = &self.world;
        let mut marker = None;
        loop {
            world.wait_until(Nanos::MAX, || world.lock().machines[machine].downs == 0).await;
            if service.is_stopped.get() {
                return;
            }
            let mounted = world.lock().machines[machine].volume.mounted_over.take();
            if let Some(disk) = mounted {
                self.swap_volume(machine, disk);
                marker = None;
            }
            let Unit { replaces_itself, forces, .. } = *service.unit.borrow();
            marker.take_if(|text| forces || replaces_itself && *text == ROLLED_BACK);
            self.report(Seen::Starting { machine, is_barred: marker.is_some() });
            let arguments = self.prepare(machine, &service.unit.borrow());
            let exit = run_process(world, machine, arguments).await;
            if !matches!(exit, Exit::Killed | Exit::Signalled) {
                let exit = format!("{exit:?}");
                if !service.unit.borrow().may_exit_with(&exit) {
                    return world.fail(ViolationKind::Crash, "procedures", finding!("exited: {exit}").by(machine));
                }
                world.excuse(ServerExcuse::ExpectedExit);
                marker = MARKED.iter().copied().find(|text| exit.contains(text)).or(marker);
                let cluster = service.unit.borrow().cluster;
                if exit.contains(ROLLED_BACK) {
                    self.report(Seen::RollbackDetected { cluster, machine });
                }
                self.report(Seen::Exited { cluster, machine, error: exit.clone() });
                service.exits.borrow_mut().push(exit);
            }
            sleep(SECOND).await;
        }
    }

    /// Installs the release of `unit`, and returns its arguments.
    fn prepare(&self, machine: MachineId, unit: &Unit) -> Vec<String> {
        let world = &self.world;
        let mut flags = [unit.identity(world, machine), flags::server(world, machine)].concat();
        flags.push(format!("--initial-cluster-state={}", if unit.joins { "existing" } else { "new" }));
        flags.extend(unit.forces.then(|| "--force-new-cluster".into()));
        flags.extend(unit.holds_version.then(|| "--hold-cluster-version".into()));
        flags.extend(unit.replaces_itself.then(|| "--auto-replace".into()));
        flags.extend(unit.adds_itself.then(|| "--auto-join".into()));
        flags.extend(unit.requires_all.then(|| "--initial-cluster-require-all".into()));
        if unit.is_pod {
            world.lock().machines[machine].volume.provision("token", b"token");
            flags.extend(["--statefulset=sim/m", "--kubernetes-credentials-dir=/"].map(String::from));
            flags.push(format!("--kubernetes-api-url=http://{API_ADDRESS}"));
        }
        let arguments = flags::in_any_form(world, machine, flags);
        let host = &mut world.lock().machines[machine];
        host.cluster = unit.token;
        host.version = unit.version;
        arguments
    }

    /// Stops a member with SIGTERM, and returns its unit.
    pub(super) async fn stop(&self, machine: MachineId) -> Unit {
        let (unit, world) = (self.disable(machine), &self.world);
        world.lock().machines[machine].terminate(world.now());
        world.wait_until(Nanos::MAX, || world.lock().machines[machine].process.is_none()).await;
        unit
    }

    /// Cuts the power of a member, and returns its unit.
    pub(super) fn power_off(&self, machine: MachineId) -> Unit {
        Process::kill(&self.world, machine, Death::PowerLoss, "lost power");
        self.disable(machine)
    }

    pub(super) fn disable(&self, machine: MachineId) -> Unit {
        let service = self.services.borrow_mut().remove(&machine).expect("the operator has started it");
        service.is_stopped.set(true);
        service.unit.borrow().clone()
    }

    /// Waits until the member on `machine` has exited `count` times with `text`.
    pub(super) async fn wait_for_exits(&self, machine: MachineId, text: &str, count: usize) -> Kept {
        let (service, world) = (self.service(machine), &self.world);
        let seen = || service.count_exits(text);
        if world.wait_until(world.now() + world.plan.converge_within_ns, || seen() >= count).await {
            return Ok(());
        }
        Err(format!("{machine} has made {} of {count} exits with \"{text}\"{}", seen(), service.describe_last_exit()))
    }

    /// Gives a stopped machine another volume, and returns the one that it had.
    pub(super) fn swap_volume(&self, machine: MachineId, disk: Disk) -> Disk {
        Process::kill(&self.world, machine, Death::PowerLoss, "lost power");
        let former = std::mem::replace(&mut self.world.lock().machines[machine].volume.drive.disk, disk);
        self.clients.cluster.provision(machine);
        former
    }

    /// Gives a stopped machine an empty volume, and returns the one that it had.
    pub(super) fn wipe(&self, machine: MachineId) -> Disk {
        self.note(format!("gives {machine} an empty volume"));
        self.swap_volume(machine, Disk::default())
    }

    /// Returns the machines on which nothing runs.
    pub(super) fn spares(&self) -> Vec<MachineId> {
        self.world.plan.nodes.machines().filter(|machine| !self.services.borrow().contains_key(machine)).collect()
    }

    pub(super) fn pick_spare(&self) -> Option<MachineId> {
        self.pick(&self.spares())
    }
}
