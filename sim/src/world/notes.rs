//! Passes the notes of a step to the parts of the kernel that react to them.

use detcd_core::Note;
use detcd_core::types::LogIndex;

use crate::machine::MachineId;
use crate::scenario::When;
use crate::world::World;

impl World<'_> {
    /// Reacts to the notes of one step of the member on `machine`.
    pub(super) fn inspect_notes(&mut self, machine: MachineId, notes: &[Note]) {
        for note in notes {
            match note {
                Note::Configured { index, .. } => self.configured(machine, *index),
                _ => self.aim_at_note(machine, note),
            }
        }
    }

    /// Reacts to the configuration at `index`, which the member on `machine` has applied or recovered.
    fn configured(&mut self, machine: MachineId, index: LogIndex) {
        for removed in self.cluster.machines().filter(|other| *other != machine) {
            if self.cluster.knows_removed(machine, removed) {
                // The server closes its connections to a removed member, and tells it why when it reconnects.
                self.dismiss(removed, machine);
            }
        }
        if index > self.cluster.configured_at {
            self.cluster.configured_at = index;
            self.aim_at(When::MembershipChange, machine);
        }
    }
}
