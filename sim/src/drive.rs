//! The timing of a machine's disk, and the faults and corruption that affect it.

use detcd_core::effect::FileName;
use detcd_core::{DiskAction, DiskError};

use crate::disk::{Completion, Damage, Disk, Durable, Failing, WalReader};
use crate::faults::{Episode, Hits, Strike};
use crate::machine::MachineId;
use crate::plan::DiskOdds;
use crate::prng::{Domain, Position, Prng, below, nth, permille};
use crate::scenario::{FaultKind, Variant};

/// A simulated disk together with its latency model and fault state.
#[derive(Debug)]
pub struct Drive {
    /// The files.
    pub disk: Disk,
    /// Follows the durable WAL, with the incarnation of the member for which it started.
    pub(crate) wal: Option<(u32, WalReader)>,
    position: Position,
    /// The factor by which the latency of actions is multiplied until `slow_until`.
    slowness: u64,
    slow_until: u64,
    /// The latencies that faults add to each fsync, each with the end of its fault. The longest applies.
    sync_delays: Vec<(u64, u64)>,
    /// No action completes before this time.
    stalled_until: u64,
    /// If not 0, the next fsync is delayed until this time.
    next_sync_until: u64,
    /// Whether that holds only for an fsync of the WAL.
    holds_only_wal: bool,
    /// The faults that kill the process, each with the number of writes or fsyncs that are still to come.
    kills: Vec<(FaultKind, u64)>,
    /// The number of active faults that keep the disk full.
    pub no_space: u32,
    pub(crate) damages: Damages,
    /// Counts of its actions and errors.
    pub met: Met,
}

/// Counters of disk activity.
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
    /// The effects of faults.
    pub hits: Hits,
}

/// The corruption that was injected into a disk, and how the member reacted to it.
#[derive(Debug, Default)]
pub(crate) struct Damages {
    /// The files that were corrupted.
    pub files: Vec<FileName>,
    /// The member's incarnation after which the latest corruption was injected.
    boot: Option<u32>,
    /// Whether the disk was wiped.
    pub is_emptied: bool,
    /// Whether nobody replaces a member that halts on its wiped disk.
    pub stays_down: bool,
    /// Whether the member may lack data, because it has not reached the phase `Serving` since the corruption.
    pub may_lack: bool,
    /// The reason with which the member refuses to start, if it does.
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
            sync_delays: Vec::new(),
            stalled_until: 0,
            next_sync_until: 0,
            holds_only_wal: false,
            kills: Vec::new(),
            no_space: 0,
            damages: Damages::default(),
            met: Met::default(),
        }
    }
}

impl Drive {
    /// Starts an action on the disk of `machine`. Returns its result, and its latency in nanoseconds.
    pub fn issue(
        &mut self,
        machine: MachineId,
        action: DiskAction,
        now: u64,
        odds: &DiskOdds,
        prng: Prng,
    ) -> (Completion, u64) {
        let is_sync = matches!(action, DiskAction::Sync { .. } | DiskAction::SyncDir { .. });
        let is_wal_sync = matches!(&action, DiskAction::Sync { file } if file.ends_with(".wal"));
        if let DiskAction::Append { bytes, .. } = &action {
            self.met.written_bytes += bytes.len() as u64;
        }
        let done = self.disk.issue(action, self.no_space == 0);
        self.met.actions += 1;
        self.met.syncs += u64::from(is_sync);
        self.met.refusals += u64::from(matches!(done.reply, Err(DiskError::NoSpace)));
        self.met.errors += u64::from(matches!(done.reply, Err(DiskError::Io(_))));
        match (&done.reply, &done.durable) {
            (Err(DiskError::NoSpace), _) => self.met.hits.record(FaultKind::NoSpace),
            (_, Some(Durable::Dropped { .. })) if is_sync => self.met.hits.record(FaultKind::SyncError),
            (_, Some(Durable::Dropped { .. })) => self.met.hits.record(FaultKind::WriteError),
            _ => {}
        }
        (done, self.latency_ns(machine, (is_sync, is_wal_sync), now, odds, prng))
    }

    /// Draws the latency of an operation that starts at `now`. Real members' disks use this, too.
    #[doc(hidden)]
    pub fn latency_ns(
        &mut self,
        machine: MachineId,
        (is_sync, is_wal_sync): (bool, bool),
        now: u64,
        odds: &DiskOdds,
        prng: Prng,
    ) -> u64 {
        let ms = now / 1_000_000;
        let position = self.position.next(ms);
        let draw = prng.draw(Domain::Disk, &[machine.word(), u64::from(is_sync), ms, position]);
        let usual_ns = if is_sync { odds.sync_ns } else { odds.access_ns };
        let tail_ns = if permille(nth(draw, 0), odds.tail_permille) { below(nth(draw, 1), odds.tail_ns) } else { 0 };
        let usually_ns = 1_000 + below(nth(draw, 2), usual_ns) + tail_ns;
        // A slowed action completes at most its usual latency after the slowdown has ended.
        let slow_ns = self.slow_until.saturating_sub(now) + usually_ns;
        let mut takes_ns = (usually_ns * self.slowness).min(slow_ns);
        if is_sync {
            let delays = self.sync_delays.iter().map(|(delay_ns, until)| until.saturating_sub(now).min(*delay_ns));
            takes_ns += delays.max().unwrap_or(0);
        }
        if takes_ns > usually_ns {
            self.met.hits.record(FaultKind::SlowDisk);
        }
        if (is_wal_sync || is_sync && !self.holds_only_wal) && self.next_sync_until > now {
            self.met.hits.record(FaultKind::SyncStall);
            takes_ns += self.next_sync_until - now;
            self.next_sync_until = 0;
        }
        takes_ns
    }

    /// Counts an action that is about to start. Returns whether a fault kills the process there.
    #[doc(hidden)]
    pub fn kills_at(&mut self, action: &DiskAction) -> bool {
        match action {
            DiskAction::Append { .. } => self.count_down(FaultKind::KillAtWrite),
            DiskAction::Sync { .. } | DiskAction::SyncDir { .. } => self.count_down(FaultKind::KillAtFsync),
            _ => false,
        }
    }

    /// Counts an operation for the faults of this kind. Returns whether one of them kills the process there.
    #[doc(hidden)]
    pub fn count_down(&mut self, kind: FaultKind) -> bool {
        self.kills.iter_mut().filter(|(own, _)| *own == kind).for_each(|(_, left)| *left -= 1);
        let is_due = self.kills.iter().any(|(_, left)| *left == 0);
        if is_due {
            self.kills.retain(|(_, left)| *left > 0);
            self.met.hits.record(kind);
        }
        is_due
    }

    /// Returns the end of the stall, if the disk is stalled at `now`.
    pub fn stalls(&self, now: u64) -> Option<u64> {
        (self.stalled_until > now).then_some(self.stalled_until)
    }

    /// Like [`Drive::stalls`], for an action that would complete now. It counts as an effect of the stall.
    pub fn holds_back(&mut self, now: u64) -> Option<u64> {
        let until = self.stalls(now)?;
        self.met.hits.record(FaultKind::DiskStall);
        Some(until)
    }

    /// Applies a strike whose victim is the disk. All three levels do that here.
    pub fn apply(&mut self, strike: &Strike) {
        let fault = &strike.fault;
        match fault.kind {
            FaultKind::SlowDisk => self.slow_down_by(fault),
            FaultKind::DiskStall => self.stall(fault.end),
            FaultKind::SyncStall => {
                self.hold_next_sync(fault.end);
                self.holds_only_wal = strike.variant == Some(Variant::Wal);
            }
            FaultKind::SyncIgnored => self.disk.ignore_syncs(),
            FaultKind::KillAtWrite | FaultKind::KillAtFsync => self.kills.push((fault.kind, fault.strength)),
            FaultKind::NoSpace => {
                self.no_space += 1;
                self.disk.fill(strike.variant == Some(Variant::Reusable));
            }
            FaultKind::WriteError | FaultKind::SyncError => {
                let is_sync = fault.kind == FaultKind::SyncError;
                self.disk.fail_next(Some(Failing { is_sync, reverts: strike.variant == Some(Variant::Reverted) }));
            }
            kind => unreachable!("{} does not strike a disk", kind.name()),
        }
    }

    /// Reverts a strike of this kind. `is_last` says that no other one is active on this disk.
    pub fn revert(&mut self, kind: FaultKind, now: u64, is_last: bool) {
        match kind {
            FaultKind::SlowDisk => self.speed_up(now),
            FaultKind::SyncStall => self.hold_next_sync(0),
            FaultKind::SyncIgnored if is_last => self.disk.flush_cache(),
            FaultKind::NoSpace => self.no_space -= 1,
            FaultKind::WriteError | FaultKind::SyncError => _ = self.disk.fail_next(None),
            FaultKind::KillAtWrite | FaultKind::KillAtFsync if is_last => self.kills.retain(|(own, _)| *own != kind),
            FaultKind::DiskStall | FaultKind::SyncIgnored | FaultKind::KillAtWrite | FaultKind::KillAtFsync => {}
            kind => unreachable!("{} does not strike a disk", kind.name()),
        }
    }

    /// Stalls the disk: no action completes before `until`.
    pub fn stall(&mut self, until: u64) {
        self.stalled_until = self.stalled_until.max(until);
    }

    /// Applies a `slow-disk` fault.
    pub fn slow_down_by(&mut self, fault: &Episode) {
        match fault.disk_latency_ns() {
            Some(delay_ns) => self.sync_delays.push((delay_ns, fault.end)),
            None => self.slow_down(fault.strength, fault.end),
        }
    }

    /// Multiplies the latency of all actions by `times` until `until`.
    pub fn slow_down(&mut self, times: u64, until: u64) {
        self.slowness = self.slowness.max(times);
        self.slow_until = self.slow_until.max(until);
    }

    /// Restores the usual latency, unless another fault still slows the disk down.
    pub fn speed_up(&mut self, now: u64) {
        self.sync_delays.retain(|(_, until)| *until > now);
        if self.slow_until <= now {
            self.slowness = 1;
        }
    }

    /// Delays the next fsync until `until`. Passing 0 cancels the delay.
    pub fn hold_next_sync(&mut self, until: u64) {
        self.next_sync_until = until;
    }

    /// Corrupts the disk after the member's incarnation `boot`. Returns a description, or `None` if there was no
    /// suitable data to corrupt.
    pub fn suffer(&mut self, damage: Damage, draw: u64, boot: u32) -> Option<String> {
        self.suffer_as(damage, None, draw, boot)
    }

    /// Like [`Drive::suffer`], with the variant of a fault.
    pub(crate) fn suffer_as(
        &mut self,
        damage: Damage,
        variant: Option<Variant>,
        draw: u64,
        boot: u32,
    ) -> Option<String> {
        let damaged = self.disk.damage_as(damage, variant, draw)?;
        self.damages.stays_down |= variant == Some(Variant::StaysDown);
        self.damages.files.extend(damaged.files);
        self.damages.is_emptied |= damage == Damage::Everything;
        (self.damages.boot, self.damages.may_lack) = (Some(boot), true);
        Some(damaged.what)
    }
}

impl Damages {
    /// Returns whether any file has been corrupted.
    pub fn are_there(&self) -> bool {
        !self.files.is_empty()
    }

    /// Returns whether the latest corruption is unresolved: the member, whose incarnation is `boot`, has not restarted
    /// since, or it refuses to start.
    pub fn are_open(&self, boot: u32) -> bool {
        self.boot == Some(boot) || self.refusal.is_some()
    }
}
