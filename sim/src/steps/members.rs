//! The steps that choose, strike, start or wait for members.

use super::{Attempt, Interpreter, Stage};
use crate::faults::{Episode, Strike};
use crate::history::Nanos;
use crate::machine::MachineId;
use crate::plan::Script;
use crate::prng::Prng;
use crate::scenario::steps::{Command, Condition, health_check};
use crate::scenario::{FaultKind, FaultSpec, FaultTarget, Group, KnobSpec};

impl Interpreter {
    /// Returns whether a step waits while there is no leader: it names the leader, or is the first and has no `at`.
    pub(super) fn needs_leader(&self, index: usize) -> bool {
        let step = &self.script.steps[index];
        let task = &self.tasks[index];
        let places = task.command.places().into_iter().chain(&step.via);
        let names_leader = places.flat_map(|it| it.of.iter().chain(&it.but)).any(|group| *group == Group::Leader);
        let is_first = index == 0 && step.at_us.is_none() && !self.script.has_operator;
        (names_leader || is_first) && task.machines.is_empty()
    }

    /// Replaces the names of steps in `place` by their machines.
    fn resolve_names(&self, place: &FaultTarget) -> FaultTarget {
        let resolve = |group: &Group| match group {
            Group::Named(name) if !self.racks.contains_key(name) => {
                self.tasks[self.index_of(name)].machines.iter().copied().map(Group::Machine).collect()
            }
            other => vec![other.clone()],
        };
        let [of, but] = [&place.of, &place.but].map(|groups| groups.iter().flat_map(resolve).collect());
        FaultTarget { count: place.count, of, but }
    }

    /// Returns the members that `place` may mean, and the other machines that it names. Those without a fault come
    /// first, and of those the voters.
    pub(super) fn candidates(&self, place: &FaultTarget, stage: &dyn Stage) -> Vec<MachineId> {
        let place = self.resolve_names(place);
        let members = stage.members();
        let strikes = stage.strikes();
        let listed = |machine| members.iter().find(|member| member.machine == machine);
        let fits = |machine: &MachineId| {
            (listed(*machine).is_some() || place.of.contains(&Group::Machine(*machine)))
                && place.matches(*machine, stage.leader(), &self.racks, &Default::default())
        };
        let mut machines = Vec::from_iter(self.configs.machines().filter(fits));
        machines.sort_by_key(|machine| {
            let cut_links = strikes.iter().flat_map(|it| &it.links).filter(|it| it.0 == *machine || it.1 == *machine);
            let has_fault = strikes.iter().any(|it| it.links.is_empty() && it.target() == Some(*machine));
            (!stage.is_running(*machine), listed(*machine).is_none_or(|it| it.is_learner), has_fault, cut_links.count())
        });
        machines
    }

    /// Returns the machines of `place`, of which there is at least one.
    pub(super) fn choose(&self, place: &FaultTarget, stage: &dyn Stage) -> Result<Vec<MachineId>, String> {
        let mut machines = self.candidates(place, stage);
        machines.truncate(place.count.of(machines.len()));
        if machines.is_empty() { Err(format!("no member is `{}`", String::from(place.clone()))) } else { Ok(machines) }
    }

    fn own_strikes(&self, stage: &dyn Stage) -> Vec<Strike> {
        stage.strikes().into_iter().filter(|strike| self.script.owns(&strike.fault)).collect()
    }

    pub(super) fn inject(
        &mut self,
        index: usize,
        mut spec: FaultSpec,
        is_awaited: bool,
        now: Nanos,
        stage: &mut dyn Stage,
    ) -> Result<Attempt, String> {
        // An operator makes such a fault with requests, and the runner ends it when they are answered.
        let is_operation = spec.kind.is_instant() && spec.kind.is_for_programs();
        if self.tasks[index].machines.is_empty() {
            for place in [&mut spec.place].into_iter().chain(&mut spec.to).chain(&mut spec.via) {
                *place = self.resolve_names(place);
            }
            let drawn = self.script.faults.iter().find(|it| it.id == Script::fault_id(index)).expect("it was drawn");
            let end = if is_operation { self.heal_at } else { now.saturating_add(drawn.end).min(self.heal_at) };
            let fault = Episode { start: now, end: end.max(now), ..*drawn };
            self.old_leader = stage.leader().or(self.old_leader);
            let mut machines = stage.inject(&spec, fault)?;
            if machines.is_empty() {
                return Err("it strikes no member, or cuts no link".into());
            } else if spec.affects_all() {
                machines = stage.members().iter().map(|member| member.machine).collect();
            }
            machines.sort_unstable();
            self.tasks[index].machines = machines;
        }
        let is_active = stage.strikes().iter().any(|strike| strike.fault.id == Script::fault_id(index));
        Ok(match self.tasks[index].machines.iter().find(|machine| stage.is_running(**machine)) {
            _ if is_active && (is_awaited || is_operation) => Attempt::Blocked("it has not ended".into()),
            _ if spec.kind == FaultKind::Restart
                && self.tasks[index].machines.iter().any(|it| stage.is_stopping(*it)) =>
            {
                Attempt::Blocked("it has not exited".into())
            }
            Some(machine) if is_active && spec.kind.stops_members() && !self.has_inert_faults => {
                Attempt::Blocked(format!("{machine} still runs"))
            }
            _ => Attempt::done(),
        })
    }

    /// Ends the fault of the step that `place` names. Otherwise, it ends those on `place` that keep no member down.
    pub(super) fn heal(&self, place: Option<&FaultTarget>, stage: &mut dyn Stage) -> Result<(), String> {
        let mut strikes = self.own_strikes(stage);
        match place.map(|place| &place.of[..]) {
            Some([Group::Named(name)])
                if !self.racks.contains_key(name)
                    && matches!(self.tasks[self.index_of(name)].command, Command::Fault { .. }) =>
            {
                strikes.retain(|strike| strike.fault.id == Script::fault_id(self.index_of(name)));
            }
            _ => {
                let machines = place.map_or(self.configs.machines().collect(), |place| self.candidates(place, stage));
                let is_on_them = |strike: &Strike| match strike.links.is_empty() {
                    true => machines.iter().any(|machine| strike.affects(*machine)),
                    false => self.task_of(strike).machines.iter().all(|machine| machines.contains(machine)),
                };
                strikes.retain(|strike| !strike.fault.kind.stops_members() && is_on_them(strike));
            }
        }
        strikes.retain(|strike| strike.fault.kind.can_end_early());
        strikes.iter().for_each(|strike| stage.end_strike(strike.number));
        if strikes.is_empty() {
            Err("no step has such a fault; a partition heals as a whole, and `stop` and `crash` end with `start`"
                .into())
        } else {
            Ok(())
        }
    }

    fn task_of(&self, strike: &Strike) -> &super::Task {
        &self.tasks[(strike.fault.id - Script::fault_id(0)) as usize]
    }

    /// Starts those members of `place` that a step has stopped or added.
    pub(super) fn start(
        &mut self,
        index: usize,
        place: &FaultTarget,
        knobs: &KnobSpec,
        stage: &mut dyn Stage,
    ) -> Result<Attempt, String> {
        let mut strikes = self.own_strikes(stage);
        strikes.retain(|strike| strike.fault.kind.stops_members());
        let is_new = |machine: &MachineId| self.script.added.contains(machine) && self.ids.contains_key(machine);
        let mut machines = self.candidates(place, stage);
        let wanted = place.count.of(machines.len());
        machines.retain(|machine| is_new(machine) || strikes.iter().any(|strike| strike.affects(*machine)));
        machines.truncate(wanted);
        if machines.is_empty() {
            return Err("only a member that a step has stopped, crashed or just added can be started".into());
        }
        if strikes.iter().any(|it| it.fault.kind == FaultKind::PowerLoss) && machines.len() < stage.members().len() {
            return Err("a `power-loss` ends with `start all`; to start members one by one, use `crash all`".into());
        }
        for &machine in &machines {
            knobs.apply(Prng::new(0), machine.number(), &mut self.configs[machine]);
            stage.configure(machine, &self.configs[machine]);
            if self.script.added.contains(&machine) {
                self.script.added.retain(|other| *other != machine);
                stage.join(machine);
            }
        }
        strikes.retain(|strike| machines.iter().any(|machine| strike.affects(*machine)));
        strikes.iter().for_each(|strike| stage.end_strike(strike.number));
        self.tasks[index].machines = machines;
        Ok(Attempt::done())
    }

    pub(super) fn check(
        &mut self,
        index: usize,
        condition: &Condition,
        stage: &mut dyn Stage,
    ) -> Result<Attempt, String> {
        let leader = stage.leader();
        let holds = match condition {
            Condition::Ready(place) => {
                let machines = self.choose(place, stage)?;
                if let Some(hosts) = stage.hosts() {
                    let idle = machines.iter().find(|host| !hosts.has_taken_write(**host, self.tasks[index].began_at));
                    return Ok(idle.map_or(Attempt::done(), |host| Attempt::Blocked(format!("{host} takes no write"))));
                }
                let checks = machines.into_iter().map(|machine| (machine, health_check())).collect();
                return Ok(self.begin_batch(index, checks, stage));
            }
            Condition::Down(place) => {
                let machines = self.candidates(place, stage);
                let down = machines.iter().filter(|machine| !stage.is_running(**machine)).count();
                let holds = down >= place.count.of(machines.len());
                return Ok(if holds { Attempt::done() } else { Attempt::Blocked("it still runs".into()) });
            }
            Condition::Leads(place) => leader.is_some_and(|leader| self.candidates(place, stage).contains(&leader)),
            Condition::NewLeader => leader.is_some() && leader != self.old_leader,
            Condition::NoLeader => leader.is_none(),
            Condition::Step(_) => unreachable!("that is not about members"),
        };
        if !holds {
            return Ok(Attempt::Blocked(
                leader.map_or("there is no leader".into(), |it| format!("{it} is the leader")),
            ));
        }
        if *condition == Condition::NewLeader {
            self.old_leader = leader;
        }
        self.tasks[index].machines = Vec::from_iter(leader);
        Ok(Attempt::done())
    }

    /// Returns the latest end of an active fault that has a duration.
    pub fn last_fault_end(&self, stage: &dyn Stage) -> Option<Nanos> {
        let is_timed = |strike: &&Strike| match &self.task_of(strike).command {
            Command::Fault { spec, .. } => spec.duration_ms.is_some(),
            _ => false,
        };
        self.own_strikes(stage).iter().filter(is_timed).map(|strike| strike.fault.end).max()
    }

    /// Ends the remaining faults and starts the added members, so that the cluster can converge.
    pub(super) fn release_members(&mut self, stage: &mut dyn Stage) {
        self.own_strikes(stage).iter().for_each(|strike| stage.end_strike(strike.number));
        self.configs.machines().filter(|machine| self.script.added.contains(machine)).for_each(|it| stage.join(it));
        self.script.added.clear();
    }
}
