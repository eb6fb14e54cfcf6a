//! Runs the steps of a scenario at the server level.

use std::rc::Rc;

use detcd_core::NodeConfig;
use detcd_core::api::Request;
use detcd_core::proto::etcdserverpb::Member;
use detcd_history::client::StepCalls;
use detcd_sim::faults::{Episode, Strike};
use detcd_sim::history::Nanos;
use detcd_sim::impact::StepResult;
use detcd_sim::machine::{MachineId, PerMachine};
use detcd_sim::scenario::FaultSpec;
use detcd_sim::steps::{Call, Input, Interpreter, Listed, Next, Stage, Watch};
use tokio::sync::mpsc;

use crate::clients::{Clients, Members, planned};
use crate::event::Event;
use crate::flags;
use crate::host::executor::spawn;
use crate::host::world::{World, machine_of, within};
use crate::nemesis::Nemesis;

struct Servers<'a> {
    world: &'a World,
    clients: &'a Rc<Clients>,
    nemesis: &'a Rc<Nemesis>,
    calls: Rc<StepCalls<Members>>,
    /// The process that got the last call to each machine.
    boots: PerMachine<u32>,
    inputs: mpsc::UnboundedSender<(usize, Input)>,
}

/// Runs the steps, if there are any, and returns when the fault phase is over.
pub(crate) async fn run(clients: &Rc<Clients>, nemesis: &Rc<Nemesis>) {
    let world = clients.world();
    match Interpreter::of(&world.plan) {
        Some(steps) => interpret(steps, clients, nemesis).await,
        None => world.sleep_until(world.plan.heal_at).await,
    }
}

/// Runs `steps` beside a user's program, from the start of its fault phase until it heals the cluster.
pub(crate) async fn run_beside_program(mut steps: Interpreter, operator: Rc<Clients>, nemesis: Rc<Nemesis>) {
    let world = operator.world();
    world.wait_until(Nanos::MAX, || nemesis.delay().is_some()).await;
    steps.postpone(nemesis.delay().expect("the fault phase has begun"));
    tokio::select! {
        biased;
        _ = world.wait_until(Nanos::MAX, || nemesis.is_healed()) => {}
        () = interpret(steps, &operator, &nemesis) => {}
    }
    // The cluster is not healthy until the added members run.
    world.amendments().unstarted.clear();
}

async fn interpret(mut steps: Interpreter, clients: &Rc<Clients>, nemesis: &Rc<Nemesis>) {
    let world = clients.world();
    let (inputs, mut received) = mpsc::unbounded_channel();
    let calls = StepCalls::new(Members(Rc::clone(clients)), world.plan.workload.timeout_ns).into();
    let boots = PerMachine::new(world.plan.nodes.count(), |_| 0);
    let mut stage = Servers { world, clients, nemesis, calls, boots, inputs };
    while !nemesis.is_healed() {
        let next = steps.poll(world.now(), &mut stage);
        if world.settings.is_for_program {
            let has_timed_fault = steps.last_fault_end(&stage).is_some();
            let so_far = &mut world.amendments().steps;
            so_far.begun = steps.progress().collect();
            so_far.has_timed_fault = has_timed_fault;
        }
        match next {
            Next::WakeAt(at) => {
                // Under `serve`, time passes during a poll.
                if let Some(Some((step, input))) = within(at.saturating_sub(world.now()), received.recv()).await {
                    steps.receive(step, input);
                }
            }
            Next::Heal => return world.amendments().throttle.ended_at = Some(world.now()),
            Next::Fail(violation) => return world.fail(violation.kind, violation.checker, violation.detail),
        }
    }
}

impl Stage for Servers<'_> {
    fn members(&self) -> Vec<Listed> {
        let listed = |it: &Member| Some(Listed { machine: machine_of(it)?, id: it.id, is_learner: it.is_learner });
        let founder = |machine| Listed { machine, id: flags::founder_id(self.world, machine), is_learner: false };
        let roster = Vec::from_iter(self.world.lock().roster.1.iter().filter_map(listed));
        if roster.is_empty() { self.world.members().into_iter().map(founder).collect() } else { roster }
    }

    fn leader(&self) -> Option<MachineId> {
        self.world.leader()
    }

    fn is_running(&self, machine: MachineId) -> bool {
        self.world.lock().machines[machine].process.is_some()
    }

    fn peer_url(&self, machine: MachineId) -> String {
        flags::peer_url(self.world, machine)
    }

    fn strikes(&self) -> Vec<Strike> {
        self.nemesis.schedule().active().cloned().collect()
    }

    fn send(&mut self, call: Call) {
        // A power loss closes no connection, and a token may expire. `etcdctl` would meet neither.
        let boots = self.world.lock().machines[call.machine].boots;
        let has_users = self.world.plan.users.is_some() || !self.world.settings.users.is_empty();
        if std::mem::replace(&mut self.boots[call.machine], boots) != boots || has_users {
            self.calls.disconnect(call.machine);
        }
        if let Request::MemberRemove(removal) = &call.request
            && let Some(member) = self.members().iter().find(|member| member.id == removal.id)
        {
            self.world.amendments().steps.removals.insert(member.machine, call.step);
        }
        let calls = Rc::clone(&self.calls);
        let inputs = self.inputs.clone();
        self.clients.spawn_awaited(async move { drop(inputs.send((call.step, Input::Reply(calls.call(call).await)))) });
    }

    fn watch(&mut self, step: usize, machine: MachineId, watch: Watch) {
        let inputs = self.inputs.clone();
        let report = move |response| drop(inputs.send((step, Input::Watched(response))));
        spawn(planned::watch_for_step(Rc::clone(self.clients), machine, watch, report));
    }

    fn inject(&mut self, spec: &FaultSpec, fault: Episode) -> Result<Vec<MachineId>, String> {
        let machines = self.nemesis.start_unplanned(spec, fault).unwrap_or_default();
        self.nemesis.schedule().check_start(&fault).map(|()| machines)
    }

    fn end_strike(&mut self, number: usize) {
        self.nemesis.end(number);
    }

    fn configure(&mut self, machine: MachineId, config: &NodeConfig) {
        self.world.amendments().nodes[machine].clone_from(config);
    }

    fn join(&mut self, machine: MachineId) {
        self.world.amendments().unstarted.retain(|other| *other != machine);
    }

    fn set_rate(&mut self, rate: u64) {
        self.world.amendments().throttle.set_rate(self.world.now(), rate);
    }

    fn report(&mut self, result: StepResult) {
        self.world.emit(Event::StepEnded(result));
    }
}
