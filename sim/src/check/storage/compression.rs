//! A member compresses values only if it may, and never lets writers run far ahead of compression.

use detcd_core::{Mark, NodeConfig, Note};

use crate::check::{Finding, Topic};
use crate::observe::StepEnd;

/// The first cluster version with compressed checkpoints.
const SINCE_VERSION: u64 = 5;

/// The compression of one incarnation of a member.
#[derive(Debug, Default)]
pub(super) struct Compression {
    /// The size of the cold, unexamined records after the last step, and its minimum since the state was loaded.
    backlog_bytes: Option<(u64, u64)>,
    /// Whether an entry is being applied in slices.
    is_slicing: bool,
}

impl Compression {
    pub(super) fn step_ended(&mut self, config: &NodeConfig, step: &StepEnd<'_>) -> Result<(), Finding> {
        let (view, was_slicing) = (step.view, self.is_slicing);
        for note in step.notes {
            self.is_slicing &= !matches!(note, Note::Applied { .. });
            self.is_slicing |= *note == Note::Mark(Mark::EntryInSlices.text());
        }
        if !config.compresses_values || view.version() < SINCE_VERSION {
            if view.stored_bytes() != view.logical_bytes().0.unsigned_abs() {
                return Err(finding!("has compressed values that it must not have, at version {}", view.version())
                    .about(Topic::Compression));
            }
            return Ok(());
        }
        let now = view.unexamined_bytes().saturating_sub(config.compress_hot_bytes);
        let is_replaced = step.notes.iter().any(|note| matches!(note, Note::Installed { .. }));
        let (before, min) = self.backlog_bytes.filter(|_| !is_replaced).unwrap_or((now, now));
        self.backlog_bytes = Some((now, min.min(now)));
        // An entry that takes several steps may still end.
        let applied = step.notes.iter().filter(|note| matches!(note, Note::Applied { .. })).count();
        if applied > usize::from(was_slicing)
            && before - min > config.compress_hot_bytes.saturating_add(config.compress_step_bytes)
        {
            return Err(finding!("applies {applied} entries while {before} bytes wait for compression")
                .about(Topic::Compression));
        }
        Ok(())
    }
}
