//! Passes the notes of a step to the parts of the kernel that react to them, and checks that its work is bounded.

use detcd_core::Note;

use crate::check::ViolationKind;
use crate::machine::MachineId;
use crate::world::World;

impl World<'_> {
    /// Inspects the notes of one step of the member on `machine`.
    pub(super) fn inspect_notes(&mut self, machine: MachineId, notes: &[Note]) {
        let (mut scanned_keys, mut deleted_keys) = (0, 0);
        for note in notes {
            match note {
                Note::Appended { index, term, .. } if self.run.plan.members.is_some() => {
                    self.configurations.appended(machine, (*index, *term), self.run.now());
                }
                Note::Configured { index, conf } => self.configured(machine, *index, conf, notes),
                Note::Scanned { keys } => scanned_keys += keys,
                Note::Deleted { keys } => deleted_keys += keys,
                _ => self.aim_at_note(machine, note),
            }
        }
        // A step stops once it has done a slice of work, and its last entry may do another.
        if deleted_keys > 0
            && let slice_keys = self.run.plan.nodes[machine].apply_slice_keys
            && deleted_keys >= slice_keys.saturating_mul(2)
        {
            let detail = format!("{machine} deleted {deleted_keys} keys in one step, with slices of {slice_keys}");
            self.run.fail(ViolationKind::Liveness, "work", detail);
        }
        if scanned_keys == 0 {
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
