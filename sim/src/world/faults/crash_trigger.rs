//! Delays a crash until its target is in the middle of a WAL write, a directory change or a snapshot. These windows are
//! short, so a crash at a random time would rarely hit one.

use detcd_core::DiskAction;

use crate::disk::SECTOR_BYTES;
use crate::faults::Strike;
use crate::faults::swarm::one_of;
use crate::history::MS;
use crate::machine::MachineId;
use crate::prng::{below, nth, permille};
use crate::scenario::FaultKind;
use crate::world::World;
use crate::world::event::Event;

/// The longest time that a crash waits for its trigger.
const TRIGGER_TIMEOUT_NS: u64 = 5_000 * MS;

/// A crash that waits for one member to start a certain kind of disk operation.
#[derive(Clone, Copy, Debug)]
pub(in crate::world) struct CrashTrigger {
    /// The number of the strike.
    number: usize,
    moment: Moment,
    /// How many such operations are skipped first, so that crashes also hit the later steps of a snapshot.
    skips: u64,
    draw: u64,
}

/// The kind of disk operation that triggers the crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Moment {
    /// A write or an fsync of the WAL.
    Log,
    /// A write of the WAL that spans sectors, so that the crash can tear it.
    LongWrite,
    /// A rename, a removal, or an fsync of a directory.
    Name,
    /// Any change to a checkpoint or its directory.
    Snapshot,
}

impl Moment {
    fn matches(self, action: &DiskAction) -> bool {
        let (file, names) = match action {
            DiskAction::Allocate { file, .. } | DiskAction::Append { file, .. } | DiskAction::Sync { file } => {
                (file, false)
            }
            DiskAction::Rename { to: file, .. } | DiskAction::Remove { file } => (file, true),
            DiskAction::SyncDir { dir } => (dir, true),
            DiskAction::Read { .. } => return false,
        };
        match self {
            Moment::Log => !names && file.ends_with(".wal"),
            Moment::LongWrite => {
                let is_long = |offset: u64, len: usize| offset % SECTOR_BYTES + len as u64 > SECTOR_BYTES;
                file.ends_with(".wal")
                    && matches!(action, DiskAction::Append { offset, bytes, .. } if is_long(*offset, bytes.len()))
            }
            Moment::Name => names,
            Moment::Snapshot => file.starts_with("member/snap"),
        }
    }
}

impl World<'_> {
    /// Decides whether `strike` is a crash that waits for a disk operation, and if so, sets its trigger.
    pub(super) fn delay_crash(&mut self, strike: &Strike) -> bool {
        let Strike { number, fault, machine, .. } = *strike;
        let is_crash = matches!(fault.kind, FaultKind::Crash | FaultKind::Kill | FaultKind::PowerLoss);
        if !is_crash || fault.is_timed || !permille(nth(fault.draw, 2), 600) || !self.cluster[machine].is_up() {
            return false;
        }
        let moment = one_of(nth(fault.draw, 3), &[Moment::Log, Moment::LongWrite, Moment::Name, Moment::Snapshot]);
        let skips = below(nth(fault.draw, 5), if moment == Moment::Snapshot { 20 } else { 4 });
        self.cluster[machine].faults.trigger = Some(CrashTrigger { number, moment, skips, draw: nth(fault.draw, 4) });
        self.nemesis.delayed.insert(number, strike.clone());
        let action = match moment {
            Moment::Log | Moment::LongWrite => "writes its WAL",
            Moment::Name => "changes a directory",
            Moment::Snapshot => "writes a checkpoint",
        };
        self.run.record.say(|| format!("which waits until {machine} {action}"));
        let at = (self.run.now() + TRIGGER_TIMEOUT_NS).min(self.run.plan.heal_at.saturating_sub(1)).max(self.run.now());
        self.run.at(at, Event::DelayedCrash { number });
        true
    }

    /// Schedules the delayed crash if `action` is the disk operation that it waits for.
    pub(in crate::world) fn fire_crash_trigger(&mut self, machine: MachineId, action: &DiskAction) {
        let Some(trigger) =
            self.cluster[machine].faults.trigger.as_mut().filter(|trigger| trigger.moment.matches(action))
        else {
            return;
        };
        if trigger.skips > 0 {
            trigger.skips -= 1;
            return;
        }
        let trigger = *trigger;
        self.cluster[machine].faults.trigger = None;
        // The crash comes during this operation or the next one. A write can be torn only until its fsync completes.
        let operation_ns = self.run.plan.disk.sync_ns + self.run.plan.disk.access_ns;
        let within_ns = if trigger.moment == Moment::LongWrite { operation_ns / 2 } else { 2 * operation_ns } + 1;
        let at = self.run.now() + below(nth(trigger.draw, self.run.now()), within_ns);
        let at = at.min(self.run.plan.heal_at - 1).max(self.run.now());
        self.run.at(at, Event::DelayedCrash { number: trigger.number });
    }

    /// Starts a delayed crash when its trigger has fired or timed out, whichever comes first.
    pub(in crate::world) fn start_delayed_crash(&mut self, number: usize) {
        if let Some(strike) = self.nemesis.delayed.remove(&number) {
            self.trace_start(&strike);
            self.start_strike(strike);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_moment_is_met_by_its_own_actions() {
        let wal = "member/wal/0000000000000001-0000000000000001.wal";
        let append = |file: &str| DiskAction::Append { file: file.into(), offset: 0, bytes: bytes::Bytes::new() };
        let rename = DiskAction::Rename { from: "member/snap/a.tmp".into(), to: "member/snap/a".into() };
        let met =
            |action: &DiskAction| [Moment::Log, Moment::Name, Moment::Snapshot].map(|moment| moment.matches(action));
        assert_eq!(met(&append(wal)), [true, false, false]);
        assert_eq!(met(&DiskAction::Sync { file: wal.into() }), [true, false, false]);
        assert_eq!(met(&append("member/snap/a.tmp")), [false, false, true]);
        assert_eq!(met(&rename), [false, true, true]);
        assert_eq!(met(&DiskAction::SyncDir { dir: "member/wal".into() }), [false, true, false]);
        assert_eq!(met(&DiskAction::Read { file: wal.into(), offset: 0, len: 1 }), [false; 3]);
        let write = |offset| DiskAction::Append { file: wal.into(), offset, bytes: "8 bytes.".into() };
        assert_eq!([504, 505].map(|offset| Moment::LongWrite.matches(&write(offset))), [false, true]);
    }
}
