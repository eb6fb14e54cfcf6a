//! The rules for the in-memory log, which decides whether a follower needs a snapshot.
//!
//! * Applied entries are dropped once the log has reached `log_bytes_max`, or `catchup_entries` and
//!   `checkpoint_entries` together. A member that sends snapshots may go up to eight times these limits, or to a
//!   quarter of its store in memory.
//! * Half of `log_bytes_max` stays in the first case, and `catchup_entries` in the second.
//! * Within the larger limits, a leader keeps the entries after a snapshot until its recipient has caught up. If it has
//!   moved them to disk, it sends that recipient no second snapshot, unless the disk was full or their file is damaged.
//! * A leader does not give up a transfer before its timeout, unless it cannot read a value.
//! * Near its memory limit, it may give up a transfer during which it has swept more than 1 % of that limit, and a log
//!   that exceeds `log_bytes_max` by as much. That is from 89 %, or from 87 % if its use has grown by more than 1 %
//!   since the transfer began.

use std::collections::VecDeque;

use detcd_core::activity::Event;
use detcd_core::types::{LogIndex, NodeId};
use detcd_core::{Instant, Mark, MemoryUse, NodeConfig, Note, Phase, Role};

use crate::check::{Finding, Topic};
use crate::observe::StepEnd;
use crate::sorted::SortedMap;

/// The factor by which the limits grow for snapshot transfers.
const SENDING_FACTOR: u64 = 8;

/// A leader waits this many election timeouts for the recipient of a snapshot.
const TRANSFER_ELECTION_TIMEOUTS: u32 = 3;

/// The share of the memory limit from which a leader may give up what it keeps for a snapshot.
const NEAR_ALARM_PERCENT: u64 = 89;
/// The same, if its use has grown since the transfer began.
const GROWN_PERCENT: u64 = 87;

/// A follower that is receiving a snapshot, or is catching up after it.
#[derive(Debug)]
struct Transfer {
    /// The follower needs the entries after this index.
    needs_after: LogIndex,
    /// The earliest time, by the leader's clock, at which the current stage can time out.
    until: Instant,
    is_acknowledged: bool,
    /// Whether the follower has acknowledged the snapshot's index, and has rejected no entries since.
    is_installed: bool,
    /// Whether the leader has written entries to disk for it.
    is_on_disk: bool,
    /// What the leader had swept, and the memory that it used, at the start.
    swept_bytes: u64,
    used_bytes: u64,
}

/// What a member reads from a value file that a fault has affected.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum FaultyRead {
    Value,
    Log,
}

/// The in-memory log of one incarnation of a member.
#[derive(Debug, Default)]
pub(super) struct Memory {
    /// The index before its first entry.
    base: LogIndex,
    /// The data sizes of its applied entries, and their sum.
    applied: VecDeque<u64>,
    applied_bytes: u64,
    /// The commit index before the current step.
    commit: LogIndex,
    transfers: SortedMap<NodeId, Transfer>,
    has_sent_snapshot: bool,
    /// The last measurement, with the reserve for deleting the keys that the member had then.
    measured: MemoryUse,
    /// The size of that reserve after the last step.
    deletion_bytes: u64,
    /// The size of the swept records after the last step.
    swept_bytes: u64,
    /// The use when the newest transfer began, by which the log is judged.
    newest_used_bytes: u64,
    /// Whether the member has given up something for lack of memory. The checker takes and counts that.
    pub(super) has_given_up: bool,
    /// The input of the current step, if it is a read from a value file that a fault has affected.
    pub(super) faulty_read: Option<FaultyRead>,
    /// Whether the member has given up a transfer in such a step. The checker takes and counts that.
    pub(super) has_met_damage: bool,
    /// Whether its disk may be full, and whether that has ended the checks of a transfer.
    pub(super) may_lack_space: bool,
    pub(super) has_lacked_space: bool,
}

/// Returns whether a log has reached `factor` times one of its limits.
fn is_full(config: &NodeConfig, factor: u64, entries: u64, bytes: u64) -> bool {
    let entries_max = config.catchup_entries.saturating_add(config.checkpoint_entries.max(1));
    entries >= entries_max.saturating_mul(factor) || bytes >= config.log_bytes_max.saturating_mul(factor)
}

/// Returns the memory that a log takes.
fn size_bytes(entries: u64, bytes: u64) -> u64 {
    bytes + 64 * entries
}

impl Memory {
    pub(super) fn new(base: LogIndex) -> Memory {
        Memory { base, ..Memory::default() }
    }

    /// Starts over after the snapshot at `index`.
    pub(super) fn replace(&mut self, index: LogIndex) {
        *self = Memory { has_sent_snapshot: self.has_sent_snapshot, measured: self.measured, ..Memory::new(index) };
    }

    pub(super) fn measured(&mut self, memory: MemoryUse) {
        self.measured = memory.with_reserve(self.deletion_bytes);
    }

    pub(super) fn applied(&mut self, data_bytes: u64) {
        self.applied.push_back(data_bytes);
        self.applied_bytes += data_bytes;
    }

    pub(super) fn acknowledged(&mut self, follower: NodeId, index: LogIndex) {
        if let Some(transfer) = self.transfers.get_mut(&follower) {
            transfer.is_installed |= index >= transfer.needs_after;
            transfer.needs_after = transfer.needs_after.max(index);
        }
    }

    /// Notes that a follower has rejected entries. It may have lost its data.
    pub(super) fn rejected(&mut self, follower: NodeId) {
        self.transfers.get_mut(&follower).into_iter().for_each(|transfer| transfer.is_installed = false);
    }

    /// Checks the transfers whose entries are on disk.
    fn check_on_disk(&mut self, step: &StepEnd<'_>) -> Result<(), Finding> {
        let has_written = step.notes.contains(&Note::Mark(Mark::LogSpilled.text()));
        self.transfers.values_mut().for_each(|transfer| transfer.is_on_disk |= has_written);
        let may_lack_log = self.faulty_read == Some(FaultyRead::Log);
        if self.transfers.values().any(|transfer| transfer.is_on_disk) && (self.may_lack_space || may_lack_log) {
            self.has_lacked_space |= self.may_lack_space;
            self.has_met_damage |= may_lack_log;
            self.transfers.retain(|_, transfer| !transfer.is_on_disk);
        }
        for event in step.events {
            if let Event::SnapshotSendStarted { to, .. } = event
                && let Some(transfer) = self.transfers.get(to)
                && transfer.is_on_disk
                && transfer.is_installed
                && (!transfer.is_acknowledged || step.now < transfer.until)
            {
                let needed = transfer.needs_after.next();
                return Err(finding!("sends another snapshot instead of entry {needed}, which it has written to disk")
                    .about(needed)
                    .about(Topic::Snapshots));
            }
        }
        Ok(())
    }

    /// Checks a step whose applied entries have been added.
    pub(super) fn step_ended(&mut self, config: &NodeConfig, step: &StepEnd<'_>) -> Result<(), Finding> {
        // The log may be trimmed before or after a transfer begins in this step.
        let former_used_bytes = self.newest_used_bytes;
        if !self.transfers.is_empty() || !step.events.is_empty() {
            self.check_on_disk(step)?;
            self.follow_transfers(config, step)?;
        }
        self.commit = step.status.commit;
        self.swept_bytes = step.view.swept_bytes();
        self.deletion_bytes = step.view.deletion_bytes();
        if step.log_base == self.base {
            return self.check_kept(config, step);
        }
        self.trim(config, step, former_used_bytes.min(self.newest_used_bytes))
    }

    /// Returns whether a leader may give up `kept_bytes` for a transfer that began at a use of `used_bytes`.
    fn may_give_up(&self, kept_bytes: u64, used_bytes: u64) -> bool {
        let negligible_bytes = self.measured.share_bytes(1);
        let has_grown = self.measured.used_bytes.saturating_sub(used_bytes) > negligible_bytes;
        let percent = if has_grown { GROWN_PERCENT } else { NEAR_ALARM_PERCENT };
        kept_bytes > negligible_bytes && self.measured.reaches(percent)
    }

    fn follow_transfers(&mut self, config: &NodeConfig, step: &StepEnd<'_>) -> Result<(), Finding> {
        let until = step.now + config.election_timeout * TRANSFER_ELECTION_TIMEOUTS;
        let is_change = |note: &Note| matches!(note, Note::Role { .. } | Note::Configured { .. });
        let is_steady = step.status.role == Role::Leader && !step.notes.iter().any(is_change);
        for event in step.events {
            match *event {
                Event::SnapshotSendStarted { to, index } => {
                    self.has_sent_snapshot = true;
                    let swept_bytes = self.swept_bytes;
                    let used_bytes = self.measured.used_bytes;
                    self.newest_used_bytes = used_bytes;
                    let transfer = Transfer {
                        needs_after: index,
                        until,
                        is_acknowledged: false,
                        is_installed: false,
                        is_on_disk: false,
                        swept_bytes,
                        used_bytes,
                    };
                    self.transfers.insert(to, transfer);
                }
                Event::SnapshotSendEnded { to, is_acknowledged: true } => {
                    if let Some(transfer) = self.transfers.get_mut(&to) {
                        (transfer.until, transfer.is_acknowledged) = (until, true);
                    }
                }
                Event::SnapshotSendEnded { to, .. } => {
                    let restarts =
                        |event: &Event| matches!(event, Event::SnapshotSendStarted { to: it, .. } if *it == to);
                    let is_restarted = step.events.iter().any(restarts)
                        || step.notes.contains(&Note::Mark(Mark::SnapshotAttemptOutdated.text()));
                    let Some(transfer) = self.transfers.remove(&to) else { continue };
                    let is_early = step.now < transfer.until && is_steady && !is_restarted;
                    let kept_bytes = step.view.swept_bytes().saturating_sub(transfer.swept_bytes);
                    if is_early && self.may_give_up(kept_bytes, transfer.used_bytes) {
                        self.has_given_up = true;
                    } else if is_early && self.faulty_read == Some(FaultyRead::Value) {
                        self.has_met_damage = true;
                    } else if is_early {
                        return Err(finding!("gives up a snapshot transfer before its timeout").about(Topic::Snapshots));
                    }
                }
                _ => {}
            }
        }
        let lags = |transfer: &Transfer| step.now < transfer.until && transfer.needs_after < self.commit;
        self.transfers.retain(|_, transfer| is_steady && (!transfer.is_acknowledged || lags(transfer)));
        Ok(())
    }

    /// Checks a step that has dropped no entry.
    fn check_kept(&self, config: &NodeConfig, step: &StepEnd<'_>) -> Result<(), Finding> {
        let (entries, bytes, status) = (self.applied.len() as u64, step.log_bytes, step.status);
        if bytes < self.applied_bytes || status.last == status.applied && bytes > self.applied_bytes {
            return Err(finding!("counts {bytes} bytes in its log, whose applied entries have {}", self.applied_bytes));
        }
        let factor = if self.has_sent_snapshot { SENDING_FACTOR } else { 1 };
        // The sum is at least what the store took before this step compressed it.
        let store_bytes = || step.view.logical_bytes().0.unsigned_abs() + step.view.stored_bytes();
        let is_small = || self.has_sent_snapshot && size_bytes(entries, bytes) < store_bytes() / 4;
        if entries > 0 && status.phase != Phase::Stopping && is_full(config, factor, entries, bytes) && !is_small() {
            return Err(finding!(
                "keeps {entries} applied entries in a log of {bytes} bytes, which exceeds its limits"
            ));
        }
        Ok(())
    }

    /// Checks a step that has dropped entries. The newest transfer began at a use of `used_bytes`.
    fn trim(&mut self, config: &NodeConfig, step: &StepEnd<'_>, used_bytes: u64) -> Result<(), Finding> {
        let entries_before = self.applied.len() as u64;
        let (mut bytes_before, mut last_bytes) = (step.log_bytes, 0);
        while self.base < step.log_base {
            last_bytes = self.applied.pop_front().ok_or("drops an entry from memory before it is applied")?;
            self.applied_bytes -= last_bytes;
            bytes_before += last_bytes;
            self.base = self.base.next();
        }
        let entries = self.applied.len() as u64;
        let keeps_enough = match bytes_before >= config.log_bytes_max {
            true => step.log_bytes + last_bytes > config.log_bytes_max / 2,
            false => entries >= config.catchup_entries && is_full(config, 1, entries_before, bytes_before),
        };
        if !keeps_enough {
            return Err(finding!(
                "trims a log of {entries_before} entries and {bytes_before} bytes to {entries} entries"
            ));
        }
        let is_small = size_bytes(entries_before, bytes_before) < step.view.resident_bytes() / 4;
        if is_full(config, SENDING_FACTOR, entries_before, bytes_before) && !is_small {
            self.transfers.clear();
        }
        let excess_bytes = bytes_before.saturating_sub(config.log_bytes_max);
        if self.may_give_up(excess_bytes, used_bytes) {
            self.has_given_up |= !self.transfers.is_empty();
            self.transfers.clear();
        }
        match self.transfers.values().find(|transfer| transfer.needs_after < self.base && !transfer.is_on_disk) {
            Some(transfer) => {
                Err(finding!("drops entry {}, which the recipient of its snapshot needs", transfer.needs_after.next())
                    .about(transfer.needs_after.next())
                    .about(Topic::Snapshots))
            }
            None => Ok(()),
        }
    }
}
