//! Passes the notes of a step to the parts of the kernel that react to them, and checks that its work is bounded.

use detcd_core::Note;

use crate::check::ViolationKind;
use crate::machine::MachineId;
use crate::world::World;

impl World<'_> {
    /// Inspects the notes of one step of the member on `machine`.
    pub(super) fn inspect_notes(&mut self, machine: MachineId, notes: &[Note]) {
        let mut scanned_keys = 0;
        for note in notes {
            match note {
                Note::Appended { index, term, .. } if self.run.plan.members.is_some() => {
                    self.configurations.appended(machine, (*index, *term), self.run.now());
                }
                Note::Configured { index, conf } => self.configured(machine, *index, conf),
                Note::Scanned { keys } => scanned_keys += keys,
                _ => self.aim_at_note(machine, note),
            }
        }
        if scanned_keys == 0 || !self.run.plan.limits_work() {
            return;
        }
        // A step stops once it has reached the limit, and its last entry may scan as much again.
        let keys_max = self.run.plan.nodes[machine].scan_keys_max.max(self.run.plan.keys_max()).saturating_mul(2);
        if scanned_keys > keys_max {
            let detail = format!("{machine} scanned {scanned_keys} keys in one step, and the limit is {keys_max}");
            self.run.fail(ViolationKind::Liveness, "work", detail);
        }
    }
}
