//! The faults of value files, which strike while their member runs: bit flips and failing reads.

use bytes::Bytes;
use detcd_core::effect::FileName;
use detcd_core::state_machine::{Position, StoreView, parse_value_file_name};

use super::Disk;

/// Returns whether `file` is the name of a value file.
pub(crate) fn is_value_file(file: &str) -> bool {
    file.ends_with(".val") && parse_value_file_name(file).is_some()
}

/// A value in which a bit has flipped.
#[derive(Clone, Debug)]
pub(crate) struct RottenValue {
    file: FileName,
    at: Position,
    /// Whether the member had repaired the value when it last stopped.
    pub was_repaired_at_stop: bool,
}

impl RottenValue {
    /// Returns whether the value lies elsewhere than in the damaged file, or `None` if `view` lacks its version.
    pub(crate) fn is_repaired_in(&self, view: &StoreView) -> Option<bool> {
        let record = view.records_from(self.at).next().filter(|record| record.at() == self.at)?;
        Some(record.value_file() != parse_value_file_name(&self.file))
    }
}

impl Disk {
    /// Flips a bit of a durable value file, in the value of the version `at`.
    pub(crate) fn rot_value(&mut self, file: &FileName, offset: u64, mask: u8, at: Position) {
        let flipped = self.peek(file, offset, 1)[0] ^ mask;
        self.overwrite(file, offset, Bytes::copy_from_slice(&[flipped]));
        self.rotten.insert(self.names[file]);
        self.rotten_values.push(RottenValue { file: file.clone(), at, was_repaired_at_stop: false });
        self.note_unreadable(file);
    }

    /// Notes which values have been repaired in `view`, the last state of a member that stops.
    pub(crate) fn note_stop(&mut self, view: &StoreView) {
        for value in &mut self.rotten_values {
            if let Some(is_repaired) = value.is_repaired_in(view) {
                value.was_repaired_at_stop = is_repaired;
            }
        }
    }

    /// Remembers that a fault has made a read of this file fail.
    pub(crate) fn note_unreadable(&mut self, file: &FileName) {
        self.unreadable.insert(file.clone());
    }

    /// Returns whether a fault has ever affected a value file of this name.
    pub(crate) fn was_unreadable(&self, file: &str) -> bool {
        self.unreadable.iter().any(|name| **name == *file)
    }

    /// Returns whether a fault has ever affected any value file.
    pub(crate) fn had_value_fault(&self) -> bool {
        !self.unreadable.is_empty()
    }

    /// Returns the value files that exist, and have a flipped bit.
    pub(crate) fn rotten_value_files(&self) -> impl Iterator<Item = &FileName> {
        self.unreadable.iter().filter(|file| self.names.get(*file).is_some_and(|inode| self.rotten.contains(inode)))
    }

    /// Returns the values that have a flipped bit in `file`.
    pub(crate) fn rotten_values_in(&self, file: &str) -> impl Iterator<Item = &RottenValue> {
        self.rotten_values.iter().filter(move |value| *value.file == *file)
    }

    /// Returns whether the member has left a marker that it needs a value which nobody has any more.
    pub(crate) fn has_lost_value(&self) -> bool {
        self.had_value_fault() && self.files().any(|file| file.ends_with(".lost"))
    }
}
