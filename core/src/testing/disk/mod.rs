//! An in-memory disk that guarantees only what [`DiskAction`] specifies.
//!
//! [`Files`] is the page cache: what reads return. A journal beside it records which changes are not fsynced yet, and
//! computes the files that a crash leaves. [`Disk`] combines the two, and so does the test cluster for each member.

mod journal;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::seed::draw_below;
use crate::types::DiskOp;
use crate::{DiskAction, DiskError, DiskReply, Listing};
pub(super) use journal::Journal;
pub use journal::Unsynced;

/// The name and contents of each file.
pub type Files = BTreeMap<String, Vec<u8>>;

/// Stands for an operation that completes as soon as it is issued. Nodes count theirs from 1.
pub(super) const IMMEDIATE: DiskOp = DiskOp(0);

/// Returns the names and sizes of the files.
pub fn listing(files: &Files) -> Listing {
    Listing { files: files.iter().map(|(name, bytes)| (name.clone(), bytes.len() as u64)).collect() }
}

/// Returns a function that reads a range of a file, as far as the file has it.
pub fn reader(files: &Files) -> impl Fn(&str, u64, u64) -> Result<Bytes, DiskError> {
    |file, offset, len| {
        let bytes = files.get(file).ok_or_else(|| DiskError::Io(format!("{file}: no such file")))?;
        let end = offset.saturating_add(len).min(bytes.len() as u64);
        Ok(Bytes::copy_from_slice(&bytes[offset.min(end) as usize..end as usize]))
    }
}

/// Applies an action to the page cache.
///
/// # Panics
/// Panics if the action needs a file that does not exist, or writes beyond the allocated size.
pub(super) fn apply(files: &mut Files, action: &DiskAction) -> DiskReply {
    match action {
        DiskAction::Allocate { file, size_bytes } => {
            let bytes = files.entry(file.to_string()).or_default();
            bytes.resize(bytes.len().max(*size_bytes as usize), 0);
        }
        DiskAction::Append { file, offset, bytes } => {
            let range = *offset as usize..*offset as usize + bytes.len();
            let allocated = files.get_mut(&**file).and_then(|content| content.get_mut(range));
            allocated.unwrap_or_else(|| panic!("{file} is written beyond its allocated size")).copy_from_slice(bytes);
        }
        DiskAction::Read { file, offset, len } => {
            return DiskReply::Data(reader(files)(file, *offset, *len).expect("only existing files are read"));
        }
        DiskAction::Rename { from, to } => {
            let bytes = files.remove(&**from).unwrap_or_else(|| panic!("{from} is renamed, but does not exist"));
            files.insert(to.to_string(), bytes);
        }
        DiskAction::Remove { file } => drop(files.remove(&**file)),
        DiskAction::Sync { file } => assert!(files.contains_key(&**file), "{file} is fsynced, but does not exist"),
        DiskAction::SyncDir { .. } => {}
    }
    DiskReply::Done
}

/// A disk that can fill up, fail and crash. Reads see an action as soon as it is issued, but an fsync takes effect only
/// when it completes.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Disk {
    /// Whether an allocation that needs more space fails.
    pub is_full: bool,
    /// Whether the next write fails, without any effect.
    pub fails_next_write: bool,
    files: Files,
    journal: Journal,
}

impl Disk {
    /// Creates a disk on which `files` are durable.
    pub fn of(files: Files) -> Disk {
        Disk { journal: Journal::of(&files), files, ..Disk::default() }
    }

    /// Creates a disk that has no files and no free space.
    pub fn full() -> Disk {
        Disk { is_full: true, ..Disk::default() }
    }

    /// Returns the files as reads see them.
    pub fn files(&self) -> &Files {
        &self.files
    }

    /// Returns the names and sizes of the files.
    pub fn listing(&self) -> Listing {
        listing(&self.files)
    }

    /// Returns a copy of a file's contents, which is empty if the file does not exist.
    pub fn content(&self, file: &str) -> Vec<u8> {
        self.files.get(file).cloned().unwrap_or_default()
    }

    /// Starts an operation, and returns the result with which it will complete.
    pub fn issue(&mut self, op: DiskOp, action: &DiskAction) -> Result<DiskReply, DiskError> {
        match action {
            DiskAction::Allocate { file, size_bytes }
                if self.is_full && self.files.get(&**file).is_none_or(|bytes| (bytes.len() as u64) < *size_bytes) =>
            {
                Err(DiskError::NoSpace)
            }
            DiskAction::Append { .. } if std::mem::take(&mut self.fails_next_write) => {
                Err(DiskError::Io("input/output error".to_owned()))
            }
            _ => {
                let reply = apply(&mut self.files, action);
                self.journal.issue(op, action);
                Ok(reply)
            }
        }
    }

    /// Completes an operation. An fsync makes the changes durable that were issued before it.
    pub fn complete(&mut self, op: DiskOp) {
        self.journal.complete(op, true);
    }

    /// Issues an action, and completes it at once.
    pub fn perform(&mut self, action: &DiskAction) -> Result<DiskReply, DiskError> {
        let result = self.issue(IMMEDIATE, action);
        self.complete(IMMEDIATE);
        result
    }

    /// Simulates a power loss. `survives` decides about each unsynced change.
    pub fn lose_power(&mut self, survives: impl FnMut(Unsynced) -> bool) {
        self.files = self.journal.lose_power(survives);
    }

    /// Simulates a power loss in which `seed` decides what survives. Each write is kept, lost or torn. The changes to
    /// directories are all kept, all lost, or decided one by one.
    pub fn lose_power_at_random(&mut self, seed: u64) {
        let mut below = draws(seed);
        let (names, mut sectors) = (below(3), 0);
        self.lose_power(|change| match change {
            Unsynced::Size { .. } | Unsynced::RenamedInode => below(2) == 0,
            Unsynced::Sector { is_first, .. } => {
                sectors = if is_first { below(4) } else { sectors };
                sectors == 0 || sectors > 1 && below(2) == 0
            }
            Unsynced::Name => names == 0 || names == 1 && below(2) == 0,
        });
    }

    /// Simulates the death of the process. `seed` decides which of the operations in flight never took place. All other
    /// changes stay in the page cache, and are as durable as before.
    pub fn kill(&mut self, seed: u64) {
        let mut below = draws(seed);
        self.files = self.journal.kill(|| below(2) == 0);
    }

    /// Simulates a failed fsync of every file, and the exit of the process. The unsynced writes never become durable,
    /// although reads still return them and later fsyncs succeed.
    pub fn fail_syncs(&mut self) {
        self.journal.fail_syncs();
    }

    /// Replaces the contents of a file, or creates it. The result is durable.
    pub fn put(&mut self, file: &str, content: Vec<u8>) {
        self.journal.put(file, &content);
        self.files.insert(file.to_owned(), content);
    }

    /// Flips the bits of `mask` in one byte of a file, and makes the file's contents durable.
    pub fn rot(&mut self, file: &str, offset: u64, mask: u8) {
        let mut content = self.content(file);
        content[offset as usize] ^= mask;
        self.put(file, content);
    }

    /// Removes a file. The result is durable.
    pub fn remove(&mut self, file: &str) {
        self.journal.remove(file);
        self.files.remove(file);
    }
}

/// Returns a function that draws one number after another, each below its argument.
fn draws(seed: u64) -> impl FnMut(u64) -> u64 {
    let mut count = 0;
    move |bound| {
        count += 1;
        draw_below(seed, &[count], bound)
    }
}
