//! Connects members to their value files, and injects the faults `rot-value` and `read-error`.

use std::sync::Arc;

use detcd_core::backup::unreadable_values;
use detcd_core::effect::FileName;
use detcd_core::state_machine::{Position, value_file_name};
use detcd_core::value_disk::ValueDisk;
use detcd_core::{DiskAction, DiskError, Input};

use crate::disk::{Reading, is_value_file};
use crate::faults::Strike;
use crate::faults::swarm::one_of;
use crate::machine::MachineId;
use crate::observe::Observation;
use crate::prng::{Domain, below, nth, permille};
use crate::scenario::FaultKind;
use crate::world::World;

/// How many positions a `rot-value` tries.
const ROT_ATTEMPTS: u64 = 8;

impl World<'_> {
    /// Returns the access to the value files for a member that starts.
    ///
    /// A running member repairs single values. But one that needs a damaged value for its recovery has a corrupt disk
    /// like any other, and the checkers learn that here.
    pub(in crate::world) fn open_value_files(&mut self, machine: MachineId) -> Option<Arc<dyn ValueDisk>> {
        self.run.plan.nodes[machine].value_budget_bytes?;
        let host = &mut self.cluster[machine];
        let values = Arc::clone(host.values.get_or_insert_default());
        values.follow(&host.drive.disk);
        if host.drive.disk.has_lost_value() || host.drive.disk.rotten_value_files().next().is_some() {
            let files = host.drive.disk.files().filter(|file| host.drive.disk.was_unreadable(file));
            host.drive.damages.files.extend(files.map(FileName::from));
            host.drive.damages.may_lack = true;
            self.run.observe(Observation::Damaged { machine, is_emptied: false, is_known: true });
        }
        Some(values)
    }

    /// Follows a disk action of a member. Returns its error, if it is a read of a value file that fails.
    pub(in crate::world) fn issue_on_value_file(
        &mut self,
        machine: MachineId,
        action: &DiskAction,
    ) -> Option<DiskError> {
        let host = &self.cluster[machine];
        host.values.as_ref()?.issued(action, &host.drive.disk);
        let DiskAction::Read { file, offset, .. } = action else { return None };
        let draw = self.run.prng.draw(Domain::Disk, &[machine.word(), self.run.now(), *offset]);
        if !is_value_file(file) || !permille(draw, self.failing_reads_permille(machine)) {
            return None;
        }
        let host = &mut self.cluster[machine];
        host.hits.record(FaultKind::ReadError);
        host.drive.disk.note_unreadable(file);
        Some(DiskError::Io(format!("{file}: input/output error")))
    }

    /// Runs `read` as the member's driver. Also returns the reports of the values that it could not read.
    pub(in crate::world) fn read_as_driver<T>(
        &mut self,
        machine: MachineId,
        draw: u64,
        read: impl FnOnce() -> T,
    ) -> (T, Vec<Input>) {
        let Some(values) = &self.cluster[machine].values else { return (read(), Vec::new()) };
        let failing_permille = self.failing_reads_permille(machine);
        let (result, met) = values.during(Reading::Driver { failing_permille, draw }, read);
        if met.has_failed {
            self.cluster[machine].hits.record(FaultKind::ReadError);
        }
        (result, met.reports.into_iter().map(|(revision, sub)| Input::Unreadable { revision, sub }).collect())
    }

    fn failing_reads_permille(&self, machine: MachineId) -> u64 {
        if self.run.plan.has_inert_faults {
            return 0;
        }
        let strikes = self.nemesis.schedule.active().filter(|strike| strike.fault.kind == FaultKind::ReadError);
        strikes.filter(|strike| strike.affects(machine)).map(|strike| strike.fault.strength).max().unwrap_or(0)
    }

    /// Flips a bit in a value that the member has on disk. The error says why it does not.
    pub(super) fn rot_value(&mut self, strike: &Strike) -> Result<(), &'static str> {
        let host = &self.cluster[strike.machine];
        let view = host.process.node.as_ref().ok_or("the member was down")?.view();
        let files: Vec<(u64, u64)> = view.value_files().collect();
        let (Some(values), [_, ..]) = (host.values.clone(), &files[..]) else {
            return Err("the member had no value file");
        };
        let as_driver = Reading::Driver { failing_permille: 0, draw: 0 };
        for draw in (0..ROT_ATTEMPTS).map(|attempt| nth(strike.fault.draw, 3 + attempt)) {
            let (number, size_bytes) = one_of(nth(draw, 0), &files);
            let file = FileName::from(value_file_name(number));
            let offset = below(nth(draw, 1), size_bytes);
            let mask = 1 << below(nth(draw, 2), 8);
            let mut bytes = Vec::from(self.cluster[strike.machine].drive.disk.peek(&file, 0, size_bytes));
            let Some(byte) = bytes.get_mut(offset as usize) else { continue };
            *byte ^= mask;
            let before = values.replace(&file, bytes.into());
            let find = || unreadable_values(&view).filter(|it| it.file == number).map(|it| it.at).collect();
            let damaged: Vec<Position> = values.during(as_driver, find).0;
            let is_own = |at: &Position| self.rotten_values.get(at) == Some(&strike.machine);
            let Some(at) = damaged.into_iter().find(|at| !is_own(at)).filter(|at| self.has_copy(strike.machine, *at))
            else {
                values.replace(&file, before);
                continue;
            };
            self.rotten_values.insert(at, strike.machine);
            self.cluster[strike.machine].drive.disk.rot_value(&file, offset, mask, at);
            self.cluster[strike.machine].hits.record(FaultKind::RotValue);
            self.run.record.say(|| format!("{file}: a bit flips at offset {offset}, in revision {}", at.revision));
            return Ok(());
        }
        Err("it found no value of which a quorum would keep an intact copy")
    }

    /// Returns whether the value at `at` has never rotted, and a quorum without `machine` has applied it.
    fn has_copy(&self, machine: MachineId, at: Position) -> bool {
        let has_applied = |other: MachineId| {
            let node = self.cluster[other].process.node.as_ref();
            other != machine && node.is_some_and(|node| node.view().revision() >= at.revision)
        };
        !self.rotten_values.contains_key(&at) && self.cluster.is_quorum(has_applied)
    }
}
