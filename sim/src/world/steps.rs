//! Runs the steps of a scenario at the core level.

use detcd_core::NodeConfig;

use super::World;
use super::cluster::membership::MachineState;
use super::event::Event;
use crate::faults::{Action, Episode, Strike};
use crate::impact::StepResult;
use crate::machine::MachineId;
use crate::scenario::{FaultSpec, KnobSpec};
use crate::steps::{Call, Input, Listed, Next, Stage, Watch};

impl World<'_> {
    /// Passes an input to the steps, if there is one, and does what is due.
    pub(super) fn run_steps(&mut self, input: Option<Box<(usize, Input)>>) {
        let Some(mut steps) = self.steps.take() else { return };
        let now = self.run.now();
        if let Some((step, input)) = input.map(|input| *input) {
            steps.receive(step, input);
        }
        match steps.poll(now, self) {
            Next::WakeAt(at) => {
                if self.step_timers.insert(at) {
                    self.run.at(at, Event::Steps(None));
                }
                self.step_timers.remove(&now);
                self.steps = Some(steps);
            }
            Next::Heal => {
                self.run.throttle.ended_at = Some(now);
                self.run.plan.heal_at = now;
                self.run.at(now, Event::Heal);
            }
            Next::Fail(violation) => {
                self.run.begin(crate::tag::STEP, None);
                self.run.record.say(|| format!("VIOLATION: {}", violation.detail));
                self.run.checkers.violation.get_or_insert(*violation);
            }
        }
    }
}

impl Stage for World<'_> {
    fn members(&self) -> Vec<Listed> {
        let membership = &self.cluster.membership;
        let member =
            |machine| Listed { machine, id: machine.number(), is_learner: membership.learners.contains(&machine) };
        membership.listed().map(member).collect()
    }

    fn leader(&self) -> Option<MachineId> {
        self.cluster.leader()
    }

    fn is_running(&self, machine: MachineId) -> bool {
        self.cluster[machine].is_up()
    }

    fn peer_url(&self, machine: MachineId) -> String {
        format!("http://{machine}.sim:2380")
    }

    fn strikes(&self) -> Vec<Strike> {
        self.nemesis.schedule.active().cloned().collect()
    }

    fn send(&mut self, call: Call) {
        self.client_side().begin_step_call(call);
    }

    fn watch(&mut self, step: usize, machine: MachineId, watch: Watch) {
        self.client_side().open_step_session(step, machine, watch);
    }

    fn inject(&mut self, spec: &FaultSpec, fault: Episode) -> Result<Vec<MachineId>, String> {
        let (machines, strikes) = self.nemesis.schedule.draw_unplanned(spec, fault, &self.cluster).unwrap_or_default();
        self.perform_fault_actions(strikes.into_iter().map(Action::Start).collect());
        self.nemesis.schedule.check_start(&fault).map(|()| machines)
    }

    fn end_strike(&mut self, number: usize) {
        let actions = Vec::from_iter(self.nemesis.schedule.end(number));
        self.perform_fault_actions(actions);
    }

    fn configure(&mut self, machine: MachineId, config: &NodeConfig) {
        KnobSpec::copy_flags(config, &mut self.run.plan.nodes[machine]);
    }

    fn join(&mut self, machine: MachineId) {
        self.run.plan.script.added.retain(|other| *other != machine);
        if self.cluster.membership.machine_states[machine] == MachineState::Expected {
            World::join(self, machine);
        }
    }

    fn set_rate(&mut self, rate: u64) {
        self.run.throttle.set_rate(self.run.time.now(), rate);
    }

    fn report(&mut self, result: StepResult) {
        self.run.record.step(self.run.time.now(), result);
    }
}
