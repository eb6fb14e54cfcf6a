//! Performs `server.operator.sequence` on the simulated hosts. [`detcd_history::sequence`] judges the data.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use detcd_core::api::{Request, Response};
use detcd_history::sequence::{self, Advisers, HostFlags, Hosts};
use detcd_sim::check::Violation;
use detcd_sim::disk::Disk;
use detcd_sim::history::{Nanos, Outcome};
use detcd_sim::machine::MachineId;
use detcd_sim::scenario::sequence::HostStep;
use detcd_sim::sorted::SortedMap;

use super::Operator;
use super::services::{ANY_EXIT, Unit};
use crate::clients::{Connection, steps, streams};
use crate::cluster::{Exit, run_process};
use crate::disaster::BACKUP;
use crate::event::Origin;
use crate::flags::peer_url;
use crate::host::executor::spawn;
use crate::host::process::{Death, Process};
use crate::host::world::{World, sleep, within};

struct Simulated {
    operator: Rc<Operator>,
    idle_connections: RefCell<SortedMap<MachineId, Connection>>,
    /// Whether the sequence has ended. Later writes are not among the operations of the run.
    has_ended: Cell<bool>,
}

fn fail(world: &World, Violation { kind, checker, finding, .. }: Violation) {
    world.fail(kind, checker, finding);
}

pub(super) async fn run(operator: &Rc<Operator>) {
    let world = &operator.world;
    operator.found(Origin::Flags);
    let hosts =
        Simulated { operator: Rc::clone(operator), idle_connections: RefCell::default(), has_ended: false.into() };
    let performer = Rc::new(sequence::Operator::new(hosts, world.plan.founders));
    for host in MachineId::first(world.plan.founders) {
        let performer = Rc::clone(&performer);
        spawn(async move { fail(&performer.hosts.operator.world, performer.write(host).await) });
    }
    if let Err(violation) = Box::pin(perform(&performer)).await {
        fail(world, violation);
    }
    performer.take_excuses().into_iter().for_each(|excuse| world.excuse(excuse));
}

async fn perform(performer: &sequence::Operator<Simulated>) -> Result<(), Violation> {
    let operator = &performer.hosts.operator;
    let summary = Box::pin(performer.perform(&operator.spec.sequence)).await?;
    operator.world.mark(match summary.missing {
        Some(0) => "sequence: all writes are served",
        Some(_) => "sequence: a disk has writes that are not served",
        None => "sequence: nobody serves",
    });
    performer.hosts.has_ended.set(true);
    operator.note("follows the members' advice".into());
    Box::pin(performer.follow_advice(summary)).await
}

impl Simulated {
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

    fn begin(&self, step: &HostStep) {
        self.operator.note(format!("does `{step}`"));
        if let HostStep::On(act, ..) = step
            && !self.has_ended.get()
        {
            self.operator.world.mark(act.mark());
        }
    }

    fn start(&self, host: MachineId, flags: &HostFlags) {
        self.idle_connections.borrow_mut().remove(&host);
        if !self.has_ended.get() {
            self.operator.world.lock().machines[host].advice.clear();
        }
        self.operator.start(host, self.unit(flags));
    }

    async fn stop(&self, host: MachineId, is_graceful: bool) {
        if is_graceful {
            self.operator.stop(host).await;
        } else {
            Process::kill(&self.operator.world, host, Death::Exit, "was killed");
            self.operator.disable(host);
        }
    }

    fn has_exited(&self, host: MachineId) -> bool {
        self.operator.service(host).count_exits("") > 0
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
        let Operator { world, clients, .. } = &*self.operator;
        let file = clients.last_backup.borrow().clone().expect("a backup was saved");
        world.lock().machines[host].volume.provision(BACKUP, &file);
        let command = vec!["restore".into(), format!("/{BACKUP}")];
        match run_process(world, host, [command, self.unit(flags).identity(world, host)].concat()).await {
            Exit::Success => Ok(()),
            exit => Err(format!("{exit:?}")),
        }
    }

    fn peer_url(&self, host: MachineId) -> String {
        peer_url(&self.operator.world, host)
    }

    async fn call(&self, host: MachineId, request: Request) -> Option<Response> {
        let clients = &self.operator.clients;
        let idle = self.idle_connections.borrow_mut().remove(&host);
        let mut connection = match idle {
            Some(connection) => connection,
            None => self.operator.connect(host).await.ok()?.connection,
        };
        let response = if matches!(request, Request::Txn(_)) && !self.has_ended.get() {
            let outcome = Box::pin(clients.call(&mut connection, clients.new_op(), request)).await;
            let Outcome::Ok(response) = outcome else { return None };
            response
        } else {
            within(clients.world().plan.workload.timeout_ns, Box::pin(steps::send(&mut connection, request)))
                .await?
                .ok()?
        };
        self.idle_connections.borrow_mut().insert(host, connection);
        Some(response)
    }
}

impl Advisers for Simulated {
    fn advice(&self, host: MachineId) -> Vec<String> {
        let mut advice = self.operator.service(host).exits();
        advice.dedup();
        advice.extend(self.operator.world.lock().machines[host].advice.clone());
        advice
    }

    async fn verify(&self, hosts: &[MachineId]) -> Result<MachineId, String> {
        Box::pin(self.operator.verify(hosts)).await
    }
}
