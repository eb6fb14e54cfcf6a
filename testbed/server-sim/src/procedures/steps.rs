//! Takes an operator's steps on the simulated hosts. [`detcd_history::operator`] judges the data.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use detcd_core::NodeConfig;
use detcd_core::api::Request;
use detcd_history::client::StepCalls;
use detcd_history::operator::{self, Advisers, HostFlags, Hosts, Origin};
use detcd_sim::check::Violation;
use detcd_sim::disk::Disk;
use detcd_sim::faults::Episode;
use detcd_sim::history::{MS, Nanos};
use detcd_sim::impact::{Due, StepResult};
use detcd_sim::machine::MachineId;
use detcd_sim::plan::Script;
use detcd_sim::scenario::FaultKind;
use detcd_sim::sorted::SortedMap;
use detcd_sim::steps::{Act, Call, Interpreter, Operation, Reply};

use super::Operator;
use super::services::{ANY_EXIT, Unit};
use crate::clients::{Members, streams};
use crate::event::Event;
use crate::flags::peer_url;
use crate::host::executor::spawn;
use crate::host::process::{Death, Process};
use crate::host::world::{World, sleep};
use crate::launch::Exit;

/// How often a write is due while all hosts are stopped.
const MISSED_WRITE_INTERVAL: Nanos = 100 * MS;

struct Simulated {
    operator: Rc<Operator>,
    calls: StepCalls<Members>,
    /// Whether the last step has ended. Later writes are probes, whose failures are in no figure.
    has_taken_steps: Cell<bool>,
    /// The index of the last step on each host, and its act.
    acts: RefCell<SortedMap<MachineId, (usize, Act)>>,
    /// The fault of each host that a step has stopped, after the index of that step.
    faults: RefCell<SortedMap<MachineId, (usize, Episode)>>,
}

fn fail(world: &World, Violation { kind, checker, finding, .. }: Violation) {
    world.fail(kind, checker, finding);
}

pub(super) async fn run(operator: &Rc<Operator>, steps: Interpreter) {
    let world = &operator.world;
    operator.found(Origin::Flags);
    let mut calls = StepCalls::new(Members(Rc::clone(&operator.clients)), world.plan.workload.timeout_ns);
    calls.is_balanced = true;
    let hosts = Simulated {
        operator: Rc::clone(operator),
        calls,
        has_taken_steps: false.into(),
        acts: RefCell::default(),
        faults: RefCell::default(),
    };
    let performer = Rc::new(operator::Operator::new(hosts, world.plan.founders));
    for host in MachineId::first(world.plan.founders) {
        let performer = Rc::clone(&performer);
        spawn(async move { fail(&performer.hosts.operator.world, performer.write(host).await) });
    }
    spawn(miss_writes(Rc::clone(&performer)));
    if let Err(violation) = Box::pin(perform(&performer, steps)).await {
        fail(world, violation);
    }
    performer.take_excuses().into_iter().for_each(|excuse| world.excuse(excuse));
}

/// The writer skips stopped hosts. While there is no other, its writes count as failed.
async fn miss_writes(performer: Rc<operator::Operator<Simulated>>) {
    let hosts = &performer.hosts;
    while hosts.has_steps_left() {
        if hosts.operator.started().is_empty() {
            let due = Due { at: hosts.now(), planned: None };
            hosts.operator.world.emit(Event::Unconnected(due, Request::Put(Default::default())));
        }
        sleep(MISSED_WRITE_INTERVAL).await;
    }
}

async fn perform(performer: &operator::Operator<Simulated>, steps: Interpreter) -> Result<(), Violation> {
    let operator = &performer.hosts.operator;
    Box::pin(performer.take_steps(steps)).await?;
    performer.hosts.has_taken_steps.set(true);
    let summary = Box::pin(performer.settle()).await?;
    operator.world.mark(match summary.missing {
        Some(0) => "sequence: all writes are served",
        Some(_) => "sequence: a disk has writes that are not served",
        None => "sequence: nobody serves",
    });
    // Later writes are not among the operations of the run.
    performer.hosts.calls.are_recorded.set(false);
    operator.note("follows the members' advice".into());
    Box::pin(performer.follow_advice(summary)).await
}

impl Simulated {
    fn has_steps_left(&self) -> bool {
        !self.has_taken_steps.get()
    }

    /// Reports that a step stops a member. That is a fault until its host is started again.
    fn begin_fault(&self, host: MachineId, how: Act) {
        let Some(&(step, act)) = self.acts.borrow().get(&host) else { return };
        let kind = match how {
            _ if act == Act::Wipe => FaultKind::Wipe,
            Act::Stop => FaultKind::Restart,
            Act::Kill => FaultKind::Kill,
            _ => FaultKind::Crash,
        };
        let fault = Episode {
            id: Script::fault_id(step),
            kind,
            after: None,
            start: self.now(),
            end: Episode::ENDLESS,
            is_timed: true,
            strength: 0,
            flap_ns: 0,
            draw: 0,
        };
        self.faults.borrow_mut().insert(host, (step, fault));
        self.report_fault(host, (step, fault), true);
    }

    fn report_fault(&self, host: MachineId, (index, fault): (usize, Episode), is_active: bool) {
        let machine = Some(host);
        self.operator.world.emit(Event::Fault { index, fault, variant: None, machine, is_active, cut: Vec::new() });
    }

    fn unit(&self, flags: &HostFlags) -> Unit {
        let HostFlags { joins, forces, replaces_itself, token, .. } = *flags;
        let plain = self.operator.unit(&flags.listed);
        Unit { joins, forces, replaces_itself, token_suffix: Some(token), exits: ANY_EXIT, ..plain }
    }
}

impl Hosts for Simulated {
    type Image = Disk;

    fn now(&self) -> Nanos {
        self.operator.world.now()
    }

    async fn sleep(&self, time: Nanos) {
        sleep(time).await;
    }

    fn begin(&self, operation: &Operation, step: Option<usize>) {
        self.acts.borrow_mut().extend(step.map(|step| (operation.host, (step, operation.act))));
        self.operator.note(format!("does `{operation}`"));
        if self.has_steps_left() {
            self.operator.world.mark(operation.act.mark());
        }
    }

    fn report(&self, result: StepResult) {
        self.operator.world.emit(Event::StepEnded(result));
    }

    fn configure(&self, host: MachineId, config: &NodeConfig) {
        self.operator.world.amendments().nodes[host].clone_from(config);
    }

    fn start(&self, host: MachineId, flags: &HostFlags) {
        self.calls.disconnect(host);
        if let Some(fault) = self.faults.borrow_mut().remove(&host) {
            self.report_fault(host, fault, false);
        }
        if self.has_steps_left() {
            self.operator.world.lock().machines[host].advice.clear();
        }
        self.operator.start(host, self.unit(flags));
    }

    async fn stop(&self, host: MachineId, how: Act) {
        if self.has_steps_left() {
            self.begin_fault(host, how);
        }
        match how {
            Act::Stop => _ = self.operator.stop(host).await,
            Act::Kill => {
                Process::kill(&self.operator.world, host, Death::Exit, "was killed");
                self.operator.disable(host);
            }
            _ => _ = self.operator.power_off(host),
        }
    }

    fn is_running(&self, host: MachineId) -> bool {
        self.operator.world.lock().machines[host].process.is_some()
    }

    fn leader(&self) -> Option<MachineId> {
        self.operator.world.leader()
    }

    fn has_exited(&self, host: MachineId) -> bool {
        self.operator.service(host).count_exits("") > 0
    }

    fn last_exit(&self, host: MachineId) -> Option<String> {
        self.operator.service(host).own_exits().pop()
    }

    fn has_wal(&self, host: MachineId) -> bool {
        self.operator.world.lock().machines[host].volume.drive.disk.files().any(|file| file.ends_with(".wal"))
    }

    fn image(&self, host: MachineId) -> Disk {
        self.operator.world.lock().machines[host].volume.drive.disk.clone()
    }

    fn set_disk(&self, host: MachineId, image: Option<Disk>) {
        self.operator.swap_volume(host, image.unwrap_or_default());
    }

    async fn back_up(&self, host: MachineId) -> bool {
        Box::pin(streams::backup(&self.operator.clients, host, 0)).await.is_some()
    }

    async fn restore(&self, host: MachineId, flags: &HostFlags) -> Result<(), String> {
        let clients = &self.operator.clients;
        let file = clients.last_backup.borrow().clone().expect("a backup was saved");
        match clients.cluster.restore(host, &self.unit(flags), &file, 0).await {
            Exit::Success => Ok(()),
            exit => Err(format!("{exit:?}")),
        }
    }

    fn has_quota(&self) -> bool {
        self.operator.world.plan.has_quota()
    }

    fn peer_url(&self, host: MachineId) -> String {
        peer_url(&self.operator.world, host)
    }

    async fn call(&self, machine: MachineId, request: Request) -> Reply {
        Box::pin(self.calls.call(Call { step: 0, machine, request, is_probe: self.has_taken_steps.get() })).await
    }
}

impl Advisers for Simulated {
    fn advice(&self, host: MachineId) -> Vec<String> {
        let mut advice = self.operator.service(host).own_exits();
        advice.dedup();
        advice.extend(self.operator.world.lock().machines[host].advice.clone());
        advice
    }

    async fn verify(&self, hosts: &[MachineId]) -> Result<MachineId, String> {
        Box::pin(self.operator.verify(hosts)).await
    }
}
