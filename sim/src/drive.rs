//! The timing of a machine's disk, and the faults and corruption that affect it.

use detcd_core::effect::FileName;
use detcd_core::{DiskAction, DiskError};

use crate::disk::{Completion, Damage, Disk, WalReader};
use crate::machine::MachineId;
use crate::plan::DiskOdds;
use crate::prng::{Domain, Position, Prng, below, nth, permille};

/// A simulated disk together with its latency model and fault state.
#[derive(Debug)]
pub struct Drive {
    /// The files.
    pub disk: Disk,
    /// Follows the durable WAL, with the incarnation of the member for which it started.
    pub(crate) wal: Option<(u32, WalReader)>,
    position: Position,
    /// So many times as long as usual takes what it does until then.
    slowness: u64,
    slow_until: u64,
    /// It answers nothing until then.
    stalled_until: u64,
    /// The next sync completes only then, if it is not 0.
    next_sync_until: u64,
    /// How many faults take its room.
    pub no_space: u32,
    pub(crate) damages: Damages,
    /// Its activity.
    pub met: Met,
}

/// Counters of disk activity, which show whether a disk fault had any effect.
#[derive(Debug, Default)]
pub struct Met {
    /// All actions.
    pub actions: u64,
    /// Fsyncs of files and directories.
    pub syncs: u64,
    /// The bytes that were written.
    pub written_bytes: u64,
    /// Allocations that failed for lack of space.
    pub refusals: u64,
    /// I/O errors.
    pub errors: u64,
}

/// The corruption that was injected into a disk, and how the member reacted to it.
#[derive(Debug, Default)]
pub(crate) struct Damages {
    /// The files that are damaged beyond what a crash does.
    pub files: Vec<FileName>,
    /// In which life of the member that happened the last time.
    boot: Option<u32>,
    /// It came back empty.
    pub is_emptied: bool,
    /// The member has not served since then, and so may still find out.
    pub may_lack: bool,
    /// Why the member does not start any more.
    pub refusal: Option<String>,
}

impl Default for Drive {
    fn default() -> Drive {
        Drive {
            disk: Disk::default(),
            wal: None,
            position: Position::default(),
            slowness: 1,
            slow_until: 0,
            stalled_until: 0,
            next_sync_until: 0,
            no_space: 0,
            damages: Damages::default(),
            met: Met::default(),
        }
    }
}

impl Drive {
    /// Begins an action on the disk of `machine`. Gives what comes of it, and after how many nanoseconds.
    pub fn issue(
        &mut self,
        machine: MachineId,
        action: DiskAction,
        now: u64,
        odds: &DiskOdds,
        prng: Prng,
    ) -> (Completion, u64) {
        let is_sync = matches!(action, DiskAction::Sync { .. } | DiskAction::SyncDir { .. });
        if let DiskAction::Append { bytes, .. } = &action {
            self.met.written_bytes += bytes.len() as u64;
        }
        let done = self.disk.issue(action, self.no_space == 0);
        self.met.actions += 1;
        self.met.syncs += u64::from(is_sync);
        self.met.refusals += u64::from(matches!(done.reply, Err(DiskError::NoSpace)));
        self.met.errors += u64::from(matches!(done.reply, Err(DiskError::Io(_))));
        let ms = now / 1_000_000;
        let position = self.position.next(ms);
        let draw = prng.draw(Domain::Disk, &[machine.word(), u64::from(is_sync), ms, position]);
        let usual_ns = if is_sync { odds.sync_ns } else { odds.access_ns };
        let tail_ns = if permille(nth(draw, 0), odds.tail_permille) { below(nth(draw, 1), odds.tail_ns) } else { 0 };
        let usually_ns = 1_000 + below(nth(draw, 2), usual_ns) + tail_ns;
        // What a slow disk has begun it ends soon after it is fast again.
        let slow_ns = self.slow_until.saturating_sub(now) + usually_ns;
        let mut takes_ns = (usually_ns * self.slowness).min(slow_ns);
        if is_sync && self.next_sync_until > now {
            takes_ns += self.next_sync_until - now;
            self.next_sync_until = 0;
        }
        (done, takes_ns)
    }

    /// Until when it answers nothing, if it does not answer now.
    pub fn stalls(&self, now: u64) -> Option<u64> {
        (self.stalled_until > now).then_some(self.stalled_until)
    }

    /// It answers nothing until then.
    pub fn stall(&mut self, until: u64) {
        self.stalled_until = self.stalled_until.max(until);
    }

    /// Everything takes so many times as long until then.
    pub fn slow_down(&mut self, times: u64, until: u64) {
        self.slowness = self.slowness.max(times);
        self.slow_until = self.slow_until.max(until);
    }

    /// It is as fast as usual again, unless another fault slows it down.
    pub fn speed_up(&mut self, now: u64) {
        if self.slow_until <= now {
            self.slowness = 1;
        }
    }

    /// The next sync completes only then; 0 for as usual.
    pub fn hold_next_sync(&mut self, until: u64) {
        self.next_sync_until = until;
    }

    /// Damages it after the life `boot` of its member, in words if there is something to damage.
    pub fn suffer(&mut self, damage: Damage, draw: u64, boot: u32) -> Option<String> {
        let damaged = self.disk.damage(damage, draw)?;
        self.damages.files.extend(damaged.files);
        self.damages.is_emptied |= damage == Damage::Everything;
        (self.damages.boot, self.damages.may_lack) = (Some(boot), true);
        Some(damaged.what)
    }
}

impl Damages {
    /// Whether there are any.
    pub fn are_there(&self) -> bool {
        !self.files.is_empty()
    }

    /// Whether the member, in its life `boot`, has not yet looked at the last one, or has done so for good.
    pub fn are_open(&self, boot: u32) -> bool {
        self.boot == Some(boot) || self.refusal.is_some()
    }
}
