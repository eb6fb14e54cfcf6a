//! Delays a crash until its target is in the middle of a WAL write, a directory change or a snapshot. These windows are
//! short, so a crash at a random time would rarely hit one.

use detcd_core::DiskAction;

use crate::faults::Episode;
use crate::machine::MachineId;
use crate::prng::{below, nth, permille};
use crate::scenario::FaultKind;
use crate::world::World;
use crate::world::event::Event;

const MS: u64 = 1_000_000;
/// The longest time that a crash waits for its trigger.
const TRIGGER_TIMEOUT_NS: u64 = 5_000 * MS;

/// A crash that waits for one member to start a certain kind of disk operation.
#[derive(Clone, Copy, Debug)]
pub(in crate::world) struct CrashTrigger {
    /// The place of the fault among those of the run.
    index: usize,
    moment: Moment,
    /// How many such moments it lets pass: a snapshot, say, has many, and each is another.
    lets_pass: u64,
    draw: u64,
}

/// The kind of disk operation that triggers the crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Moment {
    /// A write or a sync of the log.
    Log,
    /// A file gets a name, or loses it, or that becomes durable.
    Name,
    /// Anything that is done to a snapshot.
    Snapshot,
}

/// The state of a crash that was delayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::world) enum DelayedCrash {
    /// It waits for this member.
    For(MachineId),
    /// It has struck.
    Over,
}

impl Moment {
    fn has_come(self, action: &DiskAction) -> bool {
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
            Moment::Name => names,
            Moment::Snapshot => file.starts_with("member/snap"),
        }
    }
}

impl World<'_> {
    /// Decides whether to delay a crash of `machine`, and returns true if so. The fault is started again when its
    /// trigger fires or times out.
    pub(in crate::world) fn delay_crash(&mut self, machine: MachineId, index: usize) -> bool {
        let fault = self.run.plan.faults[index];
        let is_crash = matches!(fault.kind, FaultKind::Crash | FaultKind::PowerLoss);
        if !is_crash || fault.is_timed || !permille(nth(fault.draw, 2), 600) || !self.cluster[machine].is_up() {
            return false;
        }
        let moments = [Moment::Log, Moment::Name, Moment::Snapshot];
        let moment = moments[usize::try_from(below(nth(fault.draw, 3), 3)).expect("below three")];
        let lets_pass = below(nth(fault.draw, 5), if moment == Moment::Snapshot { 20 } else { 4 });
        self.cluster[machine].faults.trigger =
            Some(CrashTrigger { index, moment, lets_pass, draw: nth(fault.draw, 4) });
        self.nemesis.delayed.insert(index, DelayedCrash::For(machine));
        let action = match moment {
            Moment::Log => "writes its WAL",
            Moment::Name => "changes a directory",
            Moment::Snapshot => "writes a checkpoint",
        };
        self.run.record.say(|| format!("which waits until {machine} {action}"));
        let at = (self.run.now() + TRIGGER_TIMEOUT_NS).min(self.run.plan.heal_at.saturating_sub(1)).max(self.run.now());
        self.run.at(at, Event::FaultStart { index });
        true
    }

    /// Schedules the delayed crash if `action` is the disk operation that it waits for.
    pub(in crate::world) fn fire_crash_trigger(&mut self, machine: MachineId, action: &DiskAction) {
        let Some(trigger) =
            self.cluster[machine].faults.trigger.as_mut().filter(|trigger| trigger.moment.has_come(action))
        else {
            return;
        };
        if trigger.lets_pass > 0 {
            trigger.lets_pass -= 1;
            return;
        }
        let trigger = *trigger;
        self.cluster[machine].faults.trigger = None;
        // While it is done, or while what follows it is done.
        let within_ns = 2 * (self.run.plan.disk.sync_ns + self.run.plan.disk.access_ns) + 1;
        let at = self.run.now() + below(nth(trigger.draw, self.run.now()), within_ns);
        self.run.at(at.min(self.run.plan.heal_at - 1).max(self.run.now()), Event::FaultStart { index: trigger.index });
    }

    /// When a fault that strikes now ends: one that waited lasts as long as it would have.
    pub(in crate::world) fn end_of(&self, fault: &Episode) -> u64 {
        fault.end.max(self.run.now() + (fault.end - fault.start)).min(self.run.plan.heal_at)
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
            |action: &DiskAction| [Moment::Log, Moment::Name, Moment::Snapshot].map(|moment| moment.has_come(action));
        assert_eq!(met(&append(wal)), [true, false, false]);
        assert_eq!(met(&DiskAction::Sync { file: wal.into() }), [true, false, false]);
        assert_eq!(met(&append("member/snap/a.tmp")), [false, false, true]);
        assert_eq!(met(&rename), [false, true, true]);
        assert_eq!(met(&DiskAction::SyncDir { dir: "member/wal".into() }), [false, true, false]);
        assert_eq!(met(&DiskAction::Read { file: wal.into(), offset: 0, len: 1 }), [false; 3]);
    }
}
