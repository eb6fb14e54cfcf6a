//! Runs the steps of a scenario on real members.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use detcd_core::NodeConfig;
use detcd_core::api::{Request, Response};
use detcd_core::proto::etcdserverpb::Member;
use detcd_history::client::{StepCalls, StepDialer};
use detcd_history::format::{outcome_of_error, supports};
use detcd_history::recorder::TIMEOUT;
use detcd_sim::faults::{Episode, Strike};
use detcd_sim::history::{OpId, Outcome, PROBES};
use detcd_sim::impact::StepResult;
use detcd_sim::machine::MachineId;
use detcd_sim::scenario::FaultSpec;
use detcd_sim::steps::{Call, Input, Interpreter, Listed, Next, Stage, Watch};
use tokio::sync::mpsc;
use tokio::task::{JoinSet, spawn_local};
use tokio::time::timeout;

use crate::balanced::Members;
use crate::nemesis::Nemesis;
use crate::world::World;
use crate::{clients, support};

struct Processes<'a> {
    world: &'a Rc<World>,
    nemesis: &'a Nemesis,
    calls: Rc<StepCalls<Members>>,
    tasks: JoinSet<()>,
    inputs: mpsc::UnboundedSender<(usize, Input)>,
    /// The members, according to the responses that the steps have received.
    roster: Vec<Listed>,
    /// The machines that `start` has released, but that are not in the roster.
    released: BTreeSet<MachineId>,
}

/// Runs the steps, if there are any.
pub(crate) async fn run(world: &Rc<World>, nemesis: &Nemesis) {
    let Some(mut steps) = Interpreter::of(&world.plan) else { return };
    let (inputs, mut received) = mpsc::unbounded_channel();
    let dialer = Members { world: Rc::clone(world), client: world.plan.workload.clients };
    let mut stage = Processes {
        world,
        nemesis,
        calls: StepCalls::new(dialer, world.plan.workload.timeout_ns).into(),
        tasks: JoinSet::new(),
        inputs,
        roster: world.ids.by_machine().map(|(machine, id)| Listed { machine, id: *id, is_learner: false }).collect(),
        released: BTreeSet::new(),
    };
    loop {
        let now = world.log.now();
        match steps.poll(now, &mut stage) {
            Next::WakeAt(at) => {
                if let Ok(Some((step, input))) = timeout(Duration::from_nanos(at - now), received.recv()).await {
                    stage.learn(&input);
                    steps.receive(step, input);
                }
            }
            Next::Heal => break,
            Next::Fail(violation) => return world.fail(violation.kind, violation.checker, violation.detail),
        }
    }
    world.end_load();
    world.account.borrow_mut().throttle.ended_at = Some(world.load_ends_at.get());
    // The response to an addition may have been lost.
    if let (Some(member), false) = (stage.roster.first(), stage.released.is_empty()) {
        let request = Request::MemberList(Default::default());
        let call = Call { step: 0, machine: world.leader().unwrap_or(member.machine), request, is_probe: true };
        stage.learn(&Input::Reply(stage.calls.call(call).await));
        std::mem::take(&mut stage.released).into_iter().for_each(|machine| stage.join(machine));
    }
    stage.tasks.join_all().await;
}

impl Processes<'_> {
    /// Updates the roster from a response that lists the members. `member list` may be stale, so it only adds some.
    fn learn(&mut self, input: &Input) {
        let (members, is_current) = match input {
            Input::Reply(Ok(Response::MemberAdd(it))) => (&it.members, true),
            Input::Reply(Ok(Response::MemberRemove(it))) => (&it.members, true),
            Input::Reply(Ok(Response::MemberPromote(it))) => (&it.members, true),
            Input::Reply(Ok(Response::MemberList(it))) => (&it.members, false),
            _ => return,
        };
        for machine in self.world.all_ids().machines() {
            let url = self.peer_url(machine);
            let known = self.roster.iter().position(|member| member.machine == machine);
            match (members.iter().find(|member| member.peer_ur_ls.contains(&url)), known) {
                (Some(member), Some(index)) => self.roster[index].is_learner &= member.is_learner,
                (Some(&Member { id, is_learner, .. }), None) if !self.world.all_ids().iter().any(|own| *own == id) => {
                    self.roster.push(Listed { machine, id, is_learner });
                    self.world.joined.borrow_mut()[machine.place() - self.world.plan.founders] = id;
                }
                (None, Some(index)) if is_current => {
                    self.roster.remove(index);
                    self.world.servers.borrow_mut().leaving.insert(machine);
                }
                _ => {}
            }
        }
        self.update_endpoints();
    }

    fn update_endpoints(&self) {
        let listed = self.roster.iter().filter(|member| !member.is_learner);
        self.world.account.borrow_mut().voters = listed.map(|member| member.machine).collect();
        let serves = |it: &&Listed| !it.is_learner && !self.world.is_spare(it.machine);
        let voters = Vec::from_iter(self.roster.iter().filter(serves).map(|member| member.machine));
        if !voters.is_empty() {
            self.world.endpoints.replace(voters);
        }
    }
}

impl Stage for Processes<'_> {
    fn members(&self) -> Vec<Listed> {
        self.roster.iter().copied().filter(|member| !self.world.has_left(member.machine)).collect()
    }

    fn leader(&self) -> Option<MachineId> {
        self.world.leader()
    }

    fn is_running(&self, machine: MachineId) -> bool {
        self.world.servers.borrow().process(machine).pid().is_some()
    }

    fn is_stopping(&self, machine: MachineId) -> bool {
        self.world.is_stopping(machine)
    }

    fn peer_url(&self, machine: MachineId) -> String {
        self.world.servers.borrow().advertised_peer_url(machine)
    }

    fn strikes(&self) -> Vec<Strike> {
        self.nemesis.active()
    }

    fn send(&mut self, call: Call) {
        if let Request::MemberRemove(removal) = &call.request {
            let member = self.roster.iter().find(|member| member.id == removal.id);
            self.world.servers.borrow_mut().may_leave.extend(member.map(|member| member.machine));
        }
        let world = Rc::clone(self.world);
        let calls = Rc::clone(&self.calls);
        let inputs = self.inputs.clone();
        self.tasks.spawn_local(async move {
            // A compaction must not overtake the reference watcher.
            if let Request::Compact(compaction) = &call.request {
                let _ = timeout(TIMEOUT, world.wait_until(|| world.reported.get() >= compaction.revision)).await;
            }
            let step = call.step;
            let successor = if let Request::MoveLeader(it) = &call.request { Some(it.target_id) } else { None };
            let reply = calls.call(call).await;
            // The next step may name the leader, which is known only from polling.
            if successor.is_some() && reply.is_ok() {
                let has_moved = || world.leader().map(|machine| world.all_ids()[machine]) == successor;
                let _ = timeout(TIMEOUT, world.wait_until(has_moved)).await;
            }
            let _ = inputs.send((step, Input::Reply(reply)));
        });
    }

    fn watch(&mut self, step: usize, machine: MachineId, watch: Watch) {
        let inputs = self.inputs.clone();
        let report = move |response| drop(inputs.send((step, Input::Watched(response))));
        spawn_local(clients::watch_for_step(Rc::clone(self.world), machine, watch, report));
    }

    fn inject(&mut self, spec: &FaultSpec, fault: Episode) -> Result<Vec<MachineId>, String> {
        self.nemesis.inject(spec, fault)
    }

    fn end_strike(&mut self, number: usize) {
        self.nemesis.end(number);
    }

    fn configure(&mut self, machine: MachineId, config: &NodeConfig) {
        let flags = support::changed_flags(&self.world.program, &self.world.plan.nodes[machine], config);
        self.world.servers.borrow_mut().override_flags(machine, flags);
    }

    fn join(&mut self, machine: MachineId) {
        let members = Vec::from_iter(self.members().iter().map(|member| member.machine));
        if !members.contains(&machine) {
            self.released.insert(machine);
            return;
        }
        self.world.servers.borrow_mut().release_spare(machine, &members);
        self.world.reconcile(machine);
        clients::observe(self.world, machine);
        self.update_endpoints();
    }

    fn set_rate(&mut self, rate: u64) {
        self.world.account.borrow_mut().throttle.set_rate(self.world.log.now(), rate);
    }

    fn report(&mut self, result: StepResult) {
        self.world.account.borrow_mut().steps.push(result);
    }
}

impl StepDialer for Members {
    async fn ask(&self, (mut connection, _): Self::Connection, request: Request) -> (Outcome, Option<String>) {
        match connection.call(request).await {
            Ok(response) => (Outcome::Ok(response), None),
            Err(message) => {
                let is_of_transport = ["os error", "connection closed", "connection reset", "broken pipe"]
                    .iter()
                    .any(|it| message.contains(it));
                (outcome_of_error(&message), (!is_of_transport).then_some(message))
            }
        }
    }

    fn new_op(&self, call: &Call) -> Option<OpId> {
        let is_recorded =
            supports(&call.request) && !matches!(call.request, Request::MemberList(_) | Request::Status(_));
        is_recorded.then(|| OpId(self.world.new_id(None) + if call.is_probe { PROBES.start } else { 0 }))
    }
}
