//! Resolves the targets of faults, and sequences faults that are triggered by other faults.
//!
//! A planned fault that refers to other faults, or targets several members, is a *round*. When a round starts, it
//! chooses its members and appends one concrete fault for each of them to the plan. A round that finds no target
//! starts, ends and recovers at once. A round whose trigger was removed from the run starts at its earliest time.

use std::collections::BTreeMap;

use detcd_core::Phase;
use detcd_core::types::{LogIndex, NodeId};

use crate::faults::targets::Targets;
use crate::faults::{Episode, delay_ns, some_of};
use crate::machine::MachineId;
use crate::prng::nth;
use crate::scenario::{Count, Cue, FaultSpec};
use crate::world::World;
use crate::world::event::Event;

/// How often it is looked whether members are back.
const LOOK_EVERY_NS: u64 = 10_000_000;

/// The rounds of a run.
#[derive(Debug, Default)]
pub(in crate::world) struct Script {
    rounds: BTreeMap<usize, Round>,
    /// For the ID of a fault, the faults that it triggers.
    followers: BTreeMap<u64, Vec<usize>>,
    /// Whom the faults with a name chose last.
    chosen: BTreeMap<String, Vec<MachineId>>,
    /// By fault ID, the member that a fault with `when` strikes if its target allows that.
    pub preferred: BTreeMap<u64, MachineId>,
    /// The links that the next blow cuts, if its template names the sides.
    pub links: Option<Vec<(MachineId, MachineId)>>,
}

#[derive(Debug, Default)]
struct Round {
    waiting: Vec<MachineId>,
    struck: Vec<MachineId>,
    via: Vec<MachineId>,
    /// What was committed when the last blow ended.
    owed: Option<LogIndex>,
}

impl World<'_> {
    pub(in crate::world) fn plan_fault(&mut self, index: usize) {
        let (fault, spec) = self.fault(index);
        match fault.after.filter(|id| self.run.plan.faults.iter().any(|other| other.id == *id)) {
            Some(id) => self.nemesis.script.followers.entry(id).or_default().push(index),
            None if spec.when.is_some() => self.nemesis.aiming.waiting.push(index),
            None if spec.is_scripted() => self.run.at(fault.start, Event::Round { index }),
            None => self.run.at(fault.start, Event::FaultStart { index }),
        }
    }

    fn fault(&self, index: usize) -> (Episode, FaultSpec) {
        let fault = self.run.plan.faults[index];
        (fault, self.run.plan.templates[fault.list()].clone())
    }

    /// The member that a fault strikes which is no round.
    pub(in crate::world) fn find(&self, fault: &Episode) -> Option<MachineId> {
        let fitting = self.targets().fitting(&self.run.plan.templates[fault.list()].place, &[]);
        let preferred = self.nemesis.script.preferred.get(&fault.id).copied().filter(|it| fitting.contains(it));
        preferred.or_else(|| some_of(fitting, Count::One, nth(fault.draw, 0)).pop())
    }

    fn targets(&self) -> Targets<'_> {
        let (racks, chosen) = (&self.run.plan.racks, &self.nemesis.script.chosen);
        Targets { members: self.cluster.machines().collect(), leader: self.cluster.leader(), racks, chosen }
    }

    pub(in crate::world) fn round_starts(&mut self, index: usize) {
        let (fault, spec) = self.fault(index);
        let (waiting, via) = self.targets().choose(&spec, fault.draw);
        self.nemesis.script.chosen.extend(spec.name.map(|name| (name, waiting.clone())));
        self.cue(fault.id, Cue::Starts);
        self.deal(index, Round { waiting, via, ..Round::default() });
    }

    /// The next of a round are struck.
    fn deal(&mut self, index: usize, mut round: Round) {
        let ((fault, spec), now) = (self.fault(index), self.run.now());
        if now >= self.run.plan.heal_at {
            return;
        }
        let left = if spec.place.count == Count::Each { round.waiting.len().saturating_sub(1) } else { 0 };
        (round.struck, round.owed) = (round.waiting.split_off(left), None);
        let lasts_ns = if round.struck.is_empty() { 0 } else { fault.end - fault.start };
        let end = (now + lasts_ns).min(self.run.plan.heal_at);
        for machine in round.struck.iter().take(if spec.names_sides() { 1 } else { usize::MAX }) {
            let draw = nth(fault.draw, 300 + machine.word());
            self.nemesis.script.links =
                spec.names_sides().then(|| self.targets().named_links(&spec, &round.struck, &round.via, draw));
            self.run.plan.faults.push(Episode { start: now, end, draw, ..fault });
            self.nemesis.struck.push(None);
            self.fault_strikes(*machine, self.nemesis.struck.len() - 1);
        }
        self.nemesis.script.rounds.insert(index, round);
        self.run.at(end, Event::Look { index });
    }

    /// The last blows of a round are over; it goes on when their members are back.
    pub(in crate::world) fn look_at_round(&mut self, index: usize) {
        let id = self.run.plan.faults[index].id;
        let mut round = self.nemesis.script.rounds.remove(&index).expect("it began");
        if round.owed.is_none() && round.waiting.is_empty() {
            self.cue(id, Cue::Ends);
        }
        let owed = *round.owed.get_or_insert(self.cluster.commit);
        let is_back = |machine: &MachineId| {
            let (host, status) = (&self.cluster[*machine], &self.cluster[*machine].process.status);
            let serves = host.is_up() && status.phase == Phase::Serving && status.leader != NodeId(0);
            (serves && status.applied >= owed) || !self.cluster.membership.lists(*machine)
        };
        match round.struck.iter().all(is_back) {
            true if round.waiting.is_empty() => self.cue(id, Cue::IsBack),
            true => self.deal(index, round),
            false if self.run.now() < self.run.plan.heal_at => {
                self.nemesis.script.rounds.insert(index, round);
                self.run.after(LOOK_EVERY_NS, Event::Look { index });
            }
            false => {}
        }
    }

    fn cue(&mut self, id: u64, cue: Cue) {
        for index in self.nemesis.script.followers.get(&id).cloned().unwrap_or_default() {
            let (_, spec) = self.fault(index);
            if spec.after.as_ref().is_some_and(|after| after.cue == cue) {
                self.run.after(delay_ns(&spec), Event::Round { index });
            }
        }
    }
}
