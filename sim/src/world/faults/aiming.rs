//! Starts the faults that wait for an event in the cluster, such as an election or a membership change (`when`).

use std::collections::BTreeSet;

use detcd_core::{Note, Phase, Role};

use crate::machine::MachineId;
use crate::prng::{below, nth};
use crate::scenario::When;
use crate::world::World;
use crate::world::event::Event;

/// The faults that wait for an event.
#[derive(Debug, Default)]
pub(in crate::world) struct Aiming {
    /// Their indexes in the plan, in the order of their earliest starts.
    pub waiting: Vec<usize>,
    marks_seen: BTreeSet<&'static str>,
}

impl World<'_> {
    /// Starts the faults that wait for what this note of `machine` reports.
    pub(in crate::world) fn aim_at_note(&mut self, machine: MachineId, note: &Note) {
        match note {
            _ if self.nemesis.aiming.waiting.is_empty() => {}
            Note::Role { role: Role::Leader, .. } => self.aim_at(When::Election, machine),
            Note::Phase(Phase::Repairing) => self.aim_at(When::Repair, machine),
            Note::Installed { .. } => self.aim_at(When::Snapshot, machine),
            Note::Mark(text) if self.nemesis.aiming.marks_seen.insert(text) => self.aim_at(When::RareBranch, machine),
            _ => {}
        }
    }

    /// For each template that waits for `event`, starts the first fault that is due. `machine` is where it happened.
    pub(in crate::world) fn aim_at(&mut self, event: When, machine: MachineId) {
        let (now, plan) = (self.run.now(), &self.run.plan);
        let mut templates = BTreeSet::new();
        let is_due = |index: &mut usize| {
            let fault = &plan.faults[*index];
            fault.start <= now && plan.templates[fault.list()].when == Some(event) && templates.insert(fault.list())
        };
        let due: Vec<usize> = self.nemesis.aiming.waiting.extract_if(.., is_due).collect();
        for index in due {
            let heal_at = self.run.plan.heal_at;
            let fault = &mut self.run.plan.faults[index];
            // Races are of all lengths, from within one fsync to a whole election.
            let within_ns = 100_000 * 10u64.pow(u32::try_from(below(nth(fault.draw, 7), 5)).expect("below five"));
            let start = now + below(nth(fault.draw, 8), within_ns);
            if start >= heal_at {
                continue;
            }
            (fault.start, fault.end) = (start, (start + fault.end - fault.start).min(heal_at));
            let (list, draw) = (fault.list(), fault.draw);
            if self.run.plan.templates[list].is_scripted() {
                self.run.at(start, Event::Round { index });
                continue;
            }
            if nth(draw, 9).is_multiple_of(2) {
                self.nemesis.script.preferred.insert(self.run.plan.faults[index].id, machine);
            }
            self.run.at(start, Event::FaultStart { index });
        }
    }
}
