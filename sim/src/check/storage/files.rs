//! The rules for a member's files.
//!
//! * Every write goes to allocated space, so that only an allocation can find the disk full.
//! * WAL writes keep to the configured size and number in flight, and segment numbers only increase.
//! * A snapshot record is written, and a snapshot installed, only when its checkpoint is durable.
//! * One checkpoint is written at a time. Older checkpoints, the segments before them and temporary files are removed.
//! * The reserve covers the state, its growth since the checkpoint and one segment. It is given up only on a full disk,
//!   or if it is too large by half.

use std::collections::VecDeque;

use detcd_core::effect::FileName;
use detcd_core::snapshot::parse_checkpoint_name;
use detcd_core::types::{LogIndex, Term};
use detcd_core::{DiskAction, NodeConfig, Phase, StoreView};

use super::state_bytes;
use crate::check::{Finding, Source};
use crate::disk::{Disk, first_record_bytes};
use crate::observe::StepEnd;

const RESERVE_FILE: &str = "member/snap/reserve.tmp";

/// The space that a member may reserve for a checkpoint's header, and for each lease.
const HEADER_BYTES: u64 = 16 << 10;
const LEASE_BYTES: u64 = 64;
/// The same for each value file that a checkpoint names.
const VALUE_FILE_ENTRY_BYTES: u64 = 128;
/// The same for the start of each term, of which a checkpoint has this many at most.
const TERM_START_BYTES: u64 = 24;
const TERM_STARTS_MAX: u64 = 1024;
/// A store with value files also reserves this many of them.
const RESERVED_VALUE_FILES: u64 = 2;

/// The writer measures a record by an upper bound, which may leave space for a small second record.
const RECORD_SLACK_BYTES: usize = 1 << 10;

pub(super) fn is_segment(file: &str) -> bool {
    file.ends_with(".wal")
}

pub(super) fn is_checkpoint(file: &str) -> bool {
    file.ends_with(".ckpt")
}

fn is_partial_checkpoint(file: &str) -> bool {
    file.ends_with(".ckpt.tmp")
}

/// A server keeps a removed value file under such a name while a client reads from it.
fn is_parked(file: &str) -> bool {
    file.ends_with(".val.tmp")
}

/// Returns the index in the name of a segment, before which all entries are in earlier segments.
fn first_index(segment: &str) -> Option<LogIndex> {
    u64::from_str_radix(segment.strip_suffix(".wal")?.rsplit_once('-')?.1, 16).ok().map(LogIndex)
}

/// Returns the part of a segment's name that ends with its sequence number, which has a fixed width.
fn sequence(segment: &str) -> Option<&str> {
    segment.rsplit_once('-').map(|(sequence, _)| sequence)
}

/// Returns the size that the reserve must have.
fn needed_bytes_min(config: &NodeConfig, view: &StoreView) -> u64 {
    let value_files = if view.has_value_files() { RESERVED_VALUE_FILES } else { 0 };
    state_bytes(view) + config.wal_segment_bytes + value_files * config.value_file_bytes
}

/// Returns whether a reserve is more than twice as large as what the next checkpoints and a segment can need.
fn is_oversized(reserve_bytes: u64, config: &NodeConfig, &StepEnd { view, status, disk, .. }: &StepEnd<'_>) -> bool {
    let terms = status.term.0.min(TERM_STARTS_MAX);
    let table_bytes = view.values_on_disk().files * VALUE_FILE_ENTRY_BYTES + terms * TERM_START_BYTES;
    let other_bytes = HEADER_BYTES + table_bytes + view.auth().stored_bytes();
    let exceeds = |other_bytes: u64| {
        // During a repair, the files may be damaged ones.
        let sizes = disk.files().filter(|file| is_checkpoint(file)).filter_map(|file| disk.size_of(file));
        let saved_bytes = sizes.min().filter(|_| status.phase == Phase::Serving).unwrap_or(0);
        let growth_bytes = (state_bytes(view) + other_bytes).saturating_sub(saved_bytes);
        reserve_bytes / 2 > needed_bytes_min(config, view) + other_bytes + growth_bytes
    };
    exceeds(other_bytes) && exceeds(other_bytes + view.leases_after(None).count() as u64 * LEASE_BYTES)
}

/// Checks the rules that also apply during recovery. `disk` does not have the action's effect yet.
pub(super) fn check_action(action: &DiskAction, disk: &Disk) -> Result<(), Finding> {
    match action {
        DiskAction::Append { file, offset, bytes }
            if disk.size_of(file).is_some_and(|size_bytes| offset + bytes.len() as u64 > size_bytes) =>
        {
            return Err(finding!("writes beyond the allocated size of {file}").about_file(file));
        }
        DiskAction::Rename { to, .. } if is_segment(to) => {
            if let Some(newer) = disk.files().find(|file| is_segment(file) && sequence(file) >= sequence(to)) {
                return Err(finding!("creates the segment {to}")
                    .although(Source::Disk, format!("it has {newer}"))
                    .about_file(to));
            }
        }
        DiskAction::Allocate { file, .. } if is_partial_checkpoint(file) && disk.size_of(file).is_none() => {
            if let Some(other) = disk.files().find(|other| is_partial_checkpoint(other)) {
                return Err(finding!("creates {file}")
                    .but(Source::State, format!("has neither finished nor removed {other}"))
                    .about_file(file));
            }
        }
        _ => {}
    }
    Ok(())
}

/// Checks that the checkpoint of a snapshot record is durable, or a later one that has replaced it since.
pub(super) fn check_snapshot_record(index: LogIndex, term: Term, disk: &Disk) -> Result<(), Finding> {
    let covers = |file: &&str| parse_checkpoint_name(file).is_some_and(|it| it == (term, index) || it.1 > index);
    if disk.files().filter(covers).any(|file| disk.is_durable(file)) {
        return Ok(());
    }
    Err(finding!("relies on its checkpoint of index {index}, which is not durable").about(index).about_file(".ckpt"))
}

/// What a member has done to its files since its recovery.
#[derive(Debug, Default)]
pub(super) struct Files {
    /// The WAL fsyncs that were issued after the newest completed one.
    fsyncs: VecDeque<u64>,
    /// The segment and the index of the newest snapshot record.
    snapshot_record: Option<(FileName, LogIndex)>,
    /// The size of the reserve that the current step allocates, and the size of the previous attempt.
    reserve_asked: Option<u64>,
    reserve_asked_before: u64,
    /// The size of the reserve that the current step removes.
    reserve_removed: Option<u64>,
    /// Whether no file was obsolete, and neither the names nor the snapshot record have changed since.
    are_names_checked: bool,
}

impl Files {
    pub(super) fn snapshot_recorded(&mut self, segment: &FileName, index: LogIndex) {
        self.snapshot_record = Some((segment.clone(), index));
        self.are_names_checked = false;
    }

    pub(super) fn issued(
        &mut self,
        config: &NodeConfig,
        op: u64,
        action: &DiskAction,
        disk: &Disk,
    ) -> Result<(), Finding> {
        self.are_names_checked &= matches!(action, DiskAction::Append { .. } | DiskAction::Sync { .. });
        match action {
            DiskAction::Sync { file } if is_segment(file) => {
                self.fsyncs.push_back(op);
                let limit = config.wal_writes_in_flight_max.max(1);
                if self.fsyncs.len() > limit {
                    return Err(finding!("has {} WAL writes in flight", self.fsyncs.len())
                        .but(Source::Settings, format!("the limit is {limit}"))
                        .about_file(".wal"));
                }
            }
            DiskAction::Append { file, bytes, .. } if is_segment(file) => {
                let limit = config.wal_write_bytes_max;
                if bytes.len() > limit.max(first_record_bytes(bytes) + RECORD_SLACK_BYTES) {
                    return Err(finding!("writes {} bytes of WAL records at once", bytes.len())
                        .but(Source::Settings, format!("the limit is {limit}"))
                        .about_file(".wal"));
                }
            }
            DiskAction::Allocate { file, size_bytes } if **file == *RESERVE_FILE => {
                self.reserve_asked = Some(*size_bytes);
            }
            DiskAction::Remove { file } if **file == *RESERVE_FILE => self.reserve_removed = disk.size_of(file),
            _ => {}
        }
        Ok(())
    }

    /// Handles a completed operation. An fsync covers the earlier ones, whose completions may come later.
    pub(super) fn done(&mut self, op: u64) {
        if let Some(position) = self.fsyncs.iter().position(|fsync| *fsync == op) {
            self.fsyncs.drain(..=position);
        }
    }

    /// Checks what a step has done to the reserve.
    pub(super) fn check_reserve_changes(
        &mut self,
        config: &NodeConfig,
        step: &StepEnd<'_>,
        is_full: bool,
    ) -> Result<(), Finding> {
        let view = step.view;
        if let Some(bytes) = self.reserve_asked.take() {
            // A retry asks for less than the failed attempt, even if the state has shrunk since.
            let is_retry = bytes <= std::mem::replace(&mut self.reserve_asked_before, bytes);
            if !is_retry && is_oversized(bytes, config, step) {
                return Err(
                    finding!("reserves {bytes} bytes for a state of {}", state_bytes(view)).about_file("reserve.tmp")
                );
            }
        }
        match self.reserve_removed.take() {
            Some(bytes) if !is_full && bytes / 3 * 2 <= needed_bytes_min(config, view) => {
                Err(finding!("gives up its reserve of {bytes} bytes")
                    .although(Source::Disk, "its disk has space")
                    .about_file("reserve.tmp"))
            }
            _ => Ok(()),
        }
    }

    /// Checks the size of the reserve of a member at rest.
    pub(super) fn check_reserve(&self, config: &NodeConfig, step: &StepEnd<'_>) -> Result<(), Finding> {
        let (bytes, needed) = (step.disk.size_of(RESERVE_FILE).unwrap_or(0), needed_bytes_min(config, step.view));
        if bytes < needed || is_oversized(bytes, config, step) {
            return Err(finding!("keeps a reserve of {bytes} bytes")
                .but(Source::State, format!("its state and a segment take {needed}"))
                .about_file("reserve.tmp"));
        }
        Ok(())
    }

    /// Checks that a member at rest has no file that it will never need.
    pub(super) fn check_none_is_obsolete(&mut self, disk: &Disk) -> Result<(), Finding> {
        if std::mem::replace(&mut self.are_names_checked, true) {
            return Ok(());
        }
        // Segments are released oldest first, and an overwritten log can make a later one start at a lower index.
        let mut segments = disk.files().filter(|file| is_segment(file));
        if let (Some(oldest), Some(next)) = (segments.next(), segments.next())
            && self.is_released(oldest, next)
        {
            return Err(finding!("keeps the obsolete segment {oldest}").about_file(oldest));
        }
        let mut checkpoint = None;
        let mut next_segment = None;
        for file in disk.files() {
            let obsolete = if is_checkpoint(file) {
                checkpoint.replace(file)
            } else if is_partial_checkpoint(file) {
                Some(file)
            } else if file.ends_with(".tmp") && file != RESERVE_FILE && !is_parked(file) {
                next_segment.replace(file)
            } else {
                None
            };
            if let Some(obsolete) = obsolete {
                return Err(finding!("keeps the obsolete file {obsolete}").about_file(obsolete));
            }
        }
        Ok(())
    }

    /// Returns whether the newest checkpoint makes `segment` obsolete, which `next` follows.
    fn is_released(&self, segment: &str, next: &str) -> bool {
        let Some((recorded_in, index)) = &self.snapshot_record else { return false };
        *segment < **recorded_in && first_index(next).is_some_and(|first| first <= *index)
    }
}
