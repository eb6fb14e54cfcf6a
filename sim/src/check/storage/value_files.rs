//! The rules for a member's value files.
//!
//! * The store refers only to files that are durable, and to none before cluster version 7.
//! * A member finds damage only in a file that a fault has affected. So no restart misses a file that it needs.
//! * A file that neither the store, the newest checkpoint nor a transfer needs is removed, and none that the newest
//!   checkpoint names. A sole member may first keep it for `value_file_grace_ms`.

use detcd_core::activity::Event;
use detcd_core::encryption::EncryptionState;
use detcd_core::state_machine::{parse_value_file_name, value_file_name};
use detcd_core::types::{LogIndex, NodeId};
use detcd_core::{DiskAction, Mark, NodeConfig, Note};

use super::files::is_checkpoint;
use super::state_bytes;
use crate::check::{Finding, Source};
use crate::observe::StepEnd;
use crate::sorted::{SortedMap, SortedSet};

/// The first cluster version with value files.
const SINCE_VERSION: u64 = 7;

/// A member removes obsolete files on each tick. It has forgotten one that is still there after this many.
const REMOVAL_TICKS: u64 = 10;

/// The value files of one incarnation of a member.
#[derive(Debug, Default)]
pub(super) struct ValueFiles {
    /// The files to which the store referred after the last step.
    used: Vec<u64>,
    /// All files to which the store has referred.
    ever_used: SortedSet<u64>,
    /// The files that the newest checkpoint names, once this incarnation has written one, and those of the next.
    named: Option<SortedSet<u64>>,
    being_named: SortedSet<u64>,
    /// Whether the checkpoint of the snapshot that is being installed names value files.
    does_snapshot_refer: bool,
    /// The recipients of snapshots.
    sending: SortedSet<NodeId>,
    /// The index that each recipient in this term has acknowledged. Files may hold the log up to `spilled_until`.
    recipients: SortedMap<NodeId, LogIndex>,
    spilled_until: LogIndex,
    /// The files that the current step removes.
    removed: Vec<u64>,
    /// An obsolete file, and the tick at which it was first seen.
    obsolete: Option<(u64, u64)>,
    /// The files in which the member has found damage, and whether it has found one since it began a checkpoint.
    damaged: SortedSet<u64>,
    has_new_damage: bool,
}

fn numbers(step: &StepEnd<'_>) -> SortedSet<u64> {
    step.view.value_files().map(|(number, _)| number).collect()
}

/// Returns the numbers and sizes of the files on the disk to which the store does not refer.
fn unused(step: &StepEnd<'_>) -> impl Iterator<Item = (u64, u64)> {
    let used = numbers(step);
    let disk = step.disk;
    let on_disk = disk.files().filter_map(|file| Some((parse_value_file_name(file)?, disk.size_of(file)?)));
    on_disk.filter(move |(number, _)| !used.contains(number))
}

/// Returns whether a checkpoint may be written for the files that it makes obsolete: they take more space than it
/// does, or have a former key.
pub(super) fn frees_enough(config: &NodeConfig, step: &StepEnd<'_>) -> bool {
    let unused_bytes: u64 = unused(step).map(|(_, bytes)| bytes).sum();
    let checkpoints = step.disk.files().filter(|file| is_checkpoint(file)).filter_map(|file| step.disk.size_of(file));
    let freed_bytes = unused_bytes + checkpoints.sum::<u64>().saturating_sub(state_bytes(step.view));
    let is_rewriting = matches!(step.status.encryption.state, EncryptionState::Rewriting | EncryptionState::Blocked);
    freed_bytes >= state_bytes(step.view).max(config.value_file_bytes) || is_rewriting && unused_bytes > 0
}

impl ValueFiles {
    /// Returns whether a checkpoint may begin because of damage: once it is found, and once its file is out of use.
    pub(super) fn begins_after_damage(&mut self, step: &StepEnd<'_>) -> bool {
        std::mem::take(&mut self.has_new_damage)
            || step.events.iter().any(|event| matches!(event, Event::ValueDamaged(_)))
            || unused(step).any(|(number, _)| self.damaged.contains(&number))
    }

    /// Returns whether the store has never referred to this value file, which then holds a part of the log.
    pub(super) fn holds_log(&self, file: &str) -> bool {
        parse_value_file_name(file).is_some_and(|number| !self.ever_used.contains(&number))
    }

    pub(super) fn issued(&mut self, action: &DiskAction) {
        if let DiskAction::Remove { file } = action
            && let Some(number) = parse_value_file_name(file)
        {
            self.removed.push(number);
        }
    }

    pub(super) fn acknowledged(&mut self, follower: NodeId, index: LogIndex) {
        self.recipients.get_mut(&follower).into_iter().for_each(|known| *known = index.max(*known));
    }

    pub(super) fn step_ended(&mut self, step: &StepEnd<'_>) -> Result<(), Finding> {
        for event in step.events {
            match event {
                Event::ValueDamaged(value) if !step.disk.was_unreadable(&value.file_name()) => {
                    let file = value.file_name();
                    return Err(finding!("cannot read {value}")
                        .but(Source::Faults, "nothing is wrong with that file")
                        .about_file(&file));
                }
                Event::ValueDamaged(value) => {
                    self.damaged.insert(value.file);
                    self.has_new_damage = true;
                }
                Event::SnapshotSendStarted { to, index } => {
                    self.sending.insert(*to);
                    self.recipients.insert(*to, *index);
                }
                Event::SnapshotSendEnded { to, .. } => _ = self.sending.remove(to),
                _ => {}
            }
        }
        for note in step.notes {
            match note {
                Note::Installed { .. } if std::mem::take(&mut self.does_snapshot_refer) => {
                    self.named = Some(numbers(step));
                }
                Note::Installed { .. } => self.named = Some(SortedSet::new()),
                Note::Mark(text) if *text == Mark::SnapshotIntoValueFiles.text() => self.does_snapshot_refer = true,
                Note::Role { .. } => self.recipients.retain(|to, _| self.sending.contains(to)),
                Note::Mark(text) if *text == Mark::LogSpilled.text() => self.spilled_until = step.status.applied,
                Note::Mark(text) if *text == Mark::CheckpointBegun.text() => self.being_named = numbers(step),
                Note::Mark(text) if *text == Mark::CheckpointDurable.text() => {
                    self.named = Some(std::mem::take(&mut self.being_named));
                }
                _ => {}
            }
        }
        if let Some(number) =
            self.removed.drain(..).find(|it| self.named.as_ref().is_some_and(|named| named.contains(it)))
        {
            let file = value_file_name(number);
            return Err(finding!("removes {file}, which its newest checkpoint names").about_file(&file));
        }
        let used = || step.view.value_files().map(|(number, _)| number);
        if used().eq(self.used.iter().copied()) {
            return Ok(());
        }
        self.used = used().collect();
        if !self.used.is_empty() && step.view.version() < SINCE_VERSION {
            return Err(finding!("has value files at cluster version {}", step.view.version()).about_file(".val"));
        }
        self.ever_used.extend(used());
        let mut names = used().map(value_file_name);
        match names.find(|file| !step.disk.is_durable(file)) {
            Some(file) => Err(finding!("relies on {file}").but(Source::Disk, "it is not durable").about_file(&file)),
            None => Ok(()),
        }
    }

    /// Checks that a member at rest keeps no obsolete file for long.
    pub(super) fn check_at_rest(&mut self, config: &NodeConfig, step: &StepEnd<'_>, tick: u64) -> Result<(), Finding> {
        let former = self.obsolete.take();
        let is_sending = !self.sending.is_empty() || self.recipients.values().any(|index| *index < self.spilled_until);
        // A new file is unused until the wakeup that puts its values into the store.
        if is_sending || step.wakeup <= step.now {
            return Ok(());
        }
        let Some(named) = &self.named else { return Ok(()) };
        let Some((number, _)) = unused(step).find(|(number, _)| !named.contains(number)) else { return Ok(()) };
        let since = former.filter(|(known, _)| *known == number).map_or(tick, |(_, since)| since);
        self.obsolete = Some((number, since));
        let grace_ticks = config.value_file_grace_ms.div_ceil(config.heartbeat_interval.as_millis().max(1) as u64);
        let is_sole = step.view.members().count() == 1;
        if tick > since.saturating_add(REMOVAL_TICKS).saturating_add(if is_sole { grace_ticks } else { 0 }) {
            let file = value_file_name(number);
            return Err(finding!("keeps the obsolete file {file}").about_file(&file));
        }
        Ok(())
    }
}
