//! Reports to the schedule the events in the cluster that faults can wait for (`when`).

use detcd_core::api::Request;
use detcd_core::{Note, Phase, Role};

use crate::history::{MS, Nanos};
use crate::machine::MachineId;
use crate::scenario::When;
use crate::world::World;

/// A branch is rare again once no member has taken it for this long.
const RARE_AFTER: Nanos = 500 * MS;

impl World<'_> {
    /// Reports the event that a note of `machine` stands for, if any.
    pub(in crate::world) fn aim_at_note(&mut self, machine: MachineId, note: &Note) {
        match note {
            _ if !self.nemesis.schedule.awaits_events() => {}
            Note::Role { role: Role::Leader, .. } => self.aim_at(When::Election, machine),
            Note::Phase(Phase::Repairing) => self.aim_at(When::Repair, machine),
            Note::Installed { .. } => self.aim_at(When::Snapshot, machine),
            Note::Mark(text) => {
                let now = self.run.now();
                if self.nemesis.marks_seen.insert(text, now).is_none_or(|before| now - before >= RARE_AFTER) {
                    self.aim_at(When::RareBranch, machine);
                }
            }
            _ => {}
        }
    }

    /// Reports a request that `machine` receives, unless it is one of the usual ones.
    pub(in crate::world) fn aim_at_request(&mut self, machine: MachineId, request: &Request) {
        use Request::{DeleteRange, LeaseKeepAlive, Put, Range, Txn};
        if !matches!(request, Range(_) | Put(_) | DeleteRange(_) | Txn(_) | LeaseKeepAlive(_)) {
            self.aim_at(When::Request, machine);
        }
    }

    /// Reports that `event` has happened on `machine`.
    pub(in crate::world) fn aim_at(&mut self, event: When, machine: MachineId) {
        let actions = self.nemesis.schedule.notify(event, machine, self.run.now());
        self.perform_fault_actions(actions);
    }
}
