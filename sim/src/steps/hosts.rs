//! The steps of an operator. A runner does each [`Operation`] in its own time, and passes on the result.

use super::{Attempt, Interpreter, Stage};
use crate::history::{MS, Nanos};
use crate::machine::MachineId;
use crate::prng::Prng;
use crate::scenario::steps::{Act, Command, HostCommand, Operation, RESTART_MS, Setting};
use crate::scenario::{FaultTarget, Group, KnobSpec};

/// What a [`Stage`] with an operator can do besides.
pub trait HostStage {
    /// Returns whether the service of `host` is started. Its member may have exited.
    fn is_started(&self, host: MachineId) -> bool;
    /// Returns whether `host` has taken a write that was sent at `since` or later.
    fn has_taken_write(&self, host: MachineId, since: Nanos) -> bool;
    /// Begins an operation. Its result must be passed to [`Interpreter::receive`].
    fn operate(&mut self, step: usize, operation: Operation);
}

impl Interpreter {
    /// Lets an operator's steps begin `now` at the earliest, and take the time that they need. Call it before any poll.
    pub fn begin_for_operator(&mut self, now: Nanos) {
        self.script.begins_at = self.script.begins_at.max(now);
        self.script.ends_phase = true;
        self.idle_since = Some(self.script.begins_at);
        self.heal_at = Nanos::MAX;
    }

    /// Returns whether the first step is `wipe all`, so that no cluster has to be started for it.
    pub fn begins_empty(&self) -> bool {
        let first = &self.script.steps[0];
        let wipes_all = |it: &HostCommand| it.act == Act::Wipe && it.place == FaultTarget::all_of(Group::Any);
        first.at_us.or(first.after_us).is_none()
            && matches!(first.command(&self.variables, true), Ok(Command::Host(command)) if wipes_all(&command))
    }

    pub(super) fn operate(
        &mut self,
        index: usize,
        command: HostCommand,
        stage: &mut dyn Stage,
    ) -> Result<Attempt, String> {
        let HostCommand { act, place, source, settings, restarts } = command;
        let mut hosts = self.choose(&place, stage)?;
        if matches!(act, Act::Stop | Act::Kill | Act::Crash | Act::Wipe) {
            self.old_leader = stage.leader().or(self.old_leader);
        }
        hosts.sort_unstable();
        let operation =
            |host: &MachineId| Operation { source, settings: settings.clone(), ..Operation::new(act, *host) };
        let mut operations = Vec::from_iter(hosts.iter().map(operation));
        if restarts {
            operations.extend(hosts.iter().map(|host| Operation::new(Act::Start, *host)));
            operations[hosts.len()].after = RESTART_MS * MS;
        }
        Ok(self.begin_operations(index, hosts, operations, stage))
    }

    /// Starts those services of `place` that are stopped.
    pub(super) fn start_services(
        &mut self,
        index: usize,
        place: &FaultTarget,
        (knobs, settings): (&KnobSpec, &[Setting]),
        stage: &mut dyn Stage,
    ) -> Result<Attempt, String> {
        let mut hosts = self.candidates(place, stage);
        let wanted = place.count.of(hosts.len());
        hosts.retain(|host| stage.hosts().is_some_and(|services| !services.is_started(*host)));
        hosts.truncate(wanted);
        if hosts.is_empty() {
            return Err("only a member that a step has stopped can be started".into());
        }
        for &host in &hosts {
            knobs.apply(Prng::new(0), host.number(), &mut self.configs[host]);
            stage.configure(host, &self.configs[host]);
        }
        let start = |host: &MachineId| Operation { settings: settings.to_vec(), ..Operation::new(Act::Start, *host) };
        let operations = hosts.iter().map(start).collect();
        Ok(self.begin_operations(index, hosts, operations, stage))
    }
}
