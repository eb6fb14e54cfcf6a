//! A simulated disk. It tracks both what the running node reads and what would survive a power loss.
//!
//! It guarantees exactly what [`DiskAction`] specifies. Any subset of the unsynced writes may survive a crash, whole or
//! torn at sector boundaries. Each directory change may be undone until its directory has been synced.

mod damage;
mod loss;
mod outcome;
mod rope;
mod unlinked;
mod value_faults;
mod value_readers;
mod wal;

use std::sync::Arc;

use bytes::Bytes;
use detcd_core::effect::FileName;
use detcd_core::{DiskAction, DiskError, DiskReply, Listing};

use crate::prng::{nth, permille};
use crate::sorted::{SortedMap, SortedSet};
pub(crate) use damage::MARKS_FILE;
pub use damage::{Damage, Damaged};
pub use loss::{Loss, LostChange};
pub use outcome::{Image, images};
use rope::Rope;
use value_faults::RottenValue;
pub(crate) use value_faults::is_value_file;
pub(crate) use value_readers::{Reading, ValueReaders};
pub use wal::WalRecord;
pub(crate) use wal::{WalReader, first_record_bytes, written_records};

/// The sector size: the smallest unit that a crash keeps or loses atomically.
pub const SECTOR_BYTES: u64 = 512;

/// The page size, which some simulated disks use as their atomic unit instead of the sector.
pub const PAGE_BYTES: u64 = 4_096;

/// The probabilities that decide what a crash does to unsynced writes.
#[derive(Clone, Copy, Debug)]
pub struct CrashOdds {
    /// Out of 1,000 unsynced changes, how many survive completely.
    pub keeps_permille: u64,
    /// Out of 1,000 of the remaining writes, how many are torn and survive in part.
    pub tears_permille: u64,
    /// The size of the aligned blocks that a torn write keeps or loses atomically.
    pub grain_bytes: u64,
}

/// The change in durability that takes place when a disk operation completes.
#[derive(Clone, Debug)]
pub enum Durable {
    /// The changes to a file that were issued before the fsync become durable.
    File {
        /// The inode of the file, which is not affected by renames.
        inode: u64,
        /// The sequence number of the fsync.
        issue: u64,
    },
    /// The changes to a directory that were issued before its fsync become durable.
    Dir {
        /// The directory.
        dir: FileName,
        /// The sequence number of the fsync.
        issue: u64,
    },
    /// The operation failed. Earlier writes to the file that are not durable yet are lost.
    Dropped {
        /// The inode of the file, which is not affected by renames.
        inode: u64,
        /// The sequence number of the failed operation.
        issue: u64,
        /// If true, reads return the old data again. If false, they keep returning the lost writes, as if from the page
        /// cache.
        reverts: bool,
    },
}

/// An I/O error to inject into the next write or fsync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Failing {
    /// If true, the next fsync of a file fails. If false, the next write fails.
    pub is_sync: bool,
    /// Whether reads return the old data after the failure. See [`Durable::Dropped`].
    pub reverts: bool,
}

/// The result of a disk action, which the simulator delivers when the action completes.
#[derive(Debug)]
pub struct Completion {
    /// The reply to the node.
    pub reply: Result<DiskReply, DiskError>,
    /// The change in durability to pass to [`Disk::complete`].
    pub durable: Option<Durable>,
}

#[derive(Clone, Debug)]
enum Change {
    Grow(u64),
    Write(u64, Bytes),
}

#[derive(Clone, Debug, Default)]
struct Inode {
    /// The contents that reads return, including unsynced writes.
    live: Rope,
    /// The contents that survive any crash.
    durable: Rope,
    /// The changes that a crash may keep or lose, each with the sequence number of its action.
    unsynced: Vec<(u64, Change)>,
}

impl Inode {
    /// Discards the unsynced writes that were issued before a failed operation, because kernels mark pages as clean
    /// after a failed writeback. Size changes are kept, because they are metadata.
    fn drop_writes(&mut self, issue: u64, reverts: bool) {
        let is_dropped = |(number, change): &(u64, Change)| *number < issue && matches!(change, Change::Write(..));
        self.unsynced.retain(|change| !is_dropped(change));
        if reverts {
            let len = self.live.len();
            self.live = self.durable.clone();
            for (_, change) in &self.unsynced {
                apply(&mut self.live, change.clone());
            }
            self.live.grow(len);
        }
    }
}

#[derive(Clone, Debug)]
enum Entry {
    Link(FileName, u64),
    Unlink(FileName),
    Rename(FileName, FileName, u64),
}

/// The simulated disk of one member.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    issued: u64,
    /// The number of completed fsyncs of files and of directories.
    fsyncs: (u64, u64),
    inodes: SortedMap<u64, Inode>,
    names: SortedMap<FileName, u64>,
    durable_names: SortedMap<FileName, u64>,
    unsynced_names: Vec<(u64, FileName, Entry)>,
    failing: Option<Failing>,
    /// The total number of bytes that the member's files may take while the disk is full.
    quota_bytes: u64,
    /// The size of the disk, if it has one.
    size_bytes: Option<u64>,
    /// The contents of the files that are removed but still open, by inode.
    unlinked: SortedMap<u64, Rope>,
    /// While fsyncs are ignored, what a power loss really leaves.
    media: Option<Arc<Disk>>,
    /// The inodes of the value files that have a flipped bit.
    rotten: SortedSet<u64>,
    /// The names of all value files that a fault has affected.
    unreadable: SortedSet<FileName>,
    /// The values in which a bit has flipped, with their files.
    rotten_values: Vec<RottenValue>,
}

impl Disk {
    /// Returns the ID of the data directory, which is the name of a file in it, or 0 if there is none.
    pub(crate) fn directory_id(&self) -> u64 {
        let id = |name: &str| u64::from_str_radix(name.strip_suffix(".directory")?.rsplit('/').next()?, 16).ok();
        self.files().find_map(id).unwrap_or(0)
    }

    /// Simulates other programs filling the disk. If `reuses` is true, the member can allocate again the space that it
    /// frees. Otherwise that space is taken, too. The limit applies to actions that are issued with `has_space` false.
    pub fn fill(&mut self, reuses: bool) {
        self.quota_bytes = if reuses { self.used_bytes() } else { 0 };
    }

    /// Gives the disk a size, beyond which allocations fail.
    pub fn resize(&mut self, size_bytes: Option<u64>) {
        self.size_bytes = size_bytes;
    }

    /// Returns the space that all files take, with those that are removed but still open.
    pub fn used_bytes(&self) -> u64 {
        let named = self.names.values().map(|inode| &self.inodes[inode].live);
        named.chain(self.unlinked.values()).map(Rope::len).sum()
    }

    /// Returns whether the files may grow by `bytes`. If `has_space` is false, other programs have filled the disk.
    fn fits(&self, bytes: u64, has_space: bool) -> bool {
        let limits = self.size_bytes.into_iter().chain((!has_space).then_some(self.quota_bytes));
        limits.min().is_none_or(|limit| self.used_bytes() + bytes <= limit)
    }

    /// Makes the next write or fsync fail. `None` cancels a pending failure. Returns the one that was pending.
    pub fn fail_next(&mut self, failing: Option<Failing>) -> Option<Failing> {
        std::mem::replace(&mut self.failing, failing)
    }

    /// Starts an action. Reads see its effect immediately, but an fsync makes data durable only when [`Disk::complete`]
    /// is called. If `has_space` is false, the disk is full and an allocation may fail.
    pub fn issue(&mut self, action: DiskAction, has_space: bool) -> Completion {
        self.issued += 1;
        if let Some(failed) = self.fail(&action) {
            return failed;
        }
        let mut durable = None;
        let reply = match action {
            DiskAction::Allocate { file, size_bytes }
                if !self.fits(size_bytes.saturating_sub(self.size_of(&file).unwrap_or(0)), has_space) =>
            {
                Err(DiskError::NoSpace)
            }
            DiskAction::Allocate { file, size_bytes } => {
                self.allocate(file, size_bytes);
                Ok(DiskReply::Done)
            }
            DiskAction::Append { file, offset, bytes } => self.append(&file, offset, bytes),
            DiskAction::Read { file, offset, len } => {
                self.inode(&file).map(|(_, inode)| DiskReply::Data(inode.live.read(offset, len)))
            }
            DiskAction::Rename { from, to } => self.rename(from, to),
            DiskAction::Remove { file } => {
                self.remove(file);
                Ok(DiskReply::Done)
            }
            DiskAction::Sync { file } => {
                let issue = self.issued;
                self.inode(&file).map(|(inode, _)| {
                    durable = Some(Durable::File { inode, issue });
                    DiskReply::Done
                })
            }
            DiskAction::SyncDir { dir } => {
                durable = Some(Durable::Dir { dir: normalized(&dir), issue: self.issued });
                Ok(DiskReply::Done)
            }
        };
        Completion { reply, durable }
    }

    /// Applies the change in durability of an fsync that has completed, or of an operation that has failed.
    pub fn complete(&mut self, durable: &Durable) {
        match durable {
            Durable::File { inode, issue } => {
                self.fsyncs.0 += 1;
                if let Some(inode) = self.inodes.get_mut(inode) {
                    let synced = inode.unsynced.partition_point(|(number, _)| number < issue);
                    for (_, change) in inode.unsynced.drain(..synced) {
                        apply(&mut inode.durable, change);
                    }
                }
            }
            Durable::Dir { dir, issue } => {
                self.fsyncs.1 += 1;
                let covered = |(number, parent, _): &(u64, FileName, Entry)| number < issue && parent == dir;
                let (synced, rest) = self.unsynced_names.drain(..).partition(covered);
                self.unsynced_names = rest;
                for (_, _, entry) in Vec::from_iter::<Vec<_>>(synced) {
                    self.enter(entry);
                }
                self.forget_unreachable();
            }
            Durable::Dropped { inode, issue, reverts } => {
                if let Some(inode) = self.inodes.get_mut(inode) {
                    inode.drop_writes(*issue, *reverts);
                }
            }
        }
    }

    /// If the pending injected failure applies to `action`, returns its error. The action is then not performed.
    fn fail(&mut self, action: &DiskAction) -> Option<Completion> {
        let failing = self.failing?;
        let file = match action {
            DiskAction::Append { file, .. } if !failing.is_sync => file,
            DiskAction::Sync { file } if failing.is_sync => file,
            _ => return None,
        };
        let inode = *self.names.get(file)?;
        self.failing = None;
        let durable = Some(Durable::Dropped { inode, issue: self.issued, reverts: failing.reverts });
        Some(Completion { reply: Err(DiskError::Io(format!("{file}: input/output error"))), durable })
    }

    /// Keeps all further changes in a volatile cache, although their fsyncs succeed.
    pub(crate) fn ignore_syncs(&mut self) {
        if self.media.is_none() {
            self.media = Some(Arc::new(self.only_durable()));
        }
    }

    /// Returns whether a power loss would undo an fsync that has completed.
    pub(crate) fn has_ignored_sync(&self) -> bool {
        self.media.as_ref().is_some_and(|media| media.fsyncs != self.fsyncs)
    }

    /// Ends [`Disk::ignore_syncs`]. What was fsynced becomes durable.
    pub(crate) fn flush_cache(&mut self) {
        self.media = None;
    }

    /// Simulates a power loss. The random number `draw` and `odds` decide which unsynced changes survive.
    pub fn crash(&mut self, odds: CrashOdds, draw: u64) {
        if let Some(media) = &self.media {
            self.inodes = media.inodes.clone();
            self.durable_names = media.durable_names.clone();
            self.unsynced_names.clear();
        }
        let mut position = 0;
        let mut next = || {
            position += 1;
            nth(draw, position)
        };
        for (_, _, entry) in std::mem::take(&mut self.unsynced_names) {
            if permille(next(), 500) {
                self.enter(entry);
            }
        }
        self.names = self.durable_names.clone();
        self.forget_unreachable();
        for inode in self.inodes.values_mut() {
            for (_, change) in std::mem::take(&mut inode.unsynced) {
                let fate = next();
                if permille(nth(fate, 0), odds.keeps_permille) {
                    apply(&mut inode.durable, change);
                } else if permille(nth(fate, 1), odds.tears_permille) {
                    tear(&mut inode.durable, change, odds.grain_bytes, nth(fate, 2));
                }
            }
            inode.live = inode.durable.clone();
        }
    }

    /// Returns the disk as it would be after a power loss that keeps no unsynced change.
    #[doc(hidden)]
    pub fn only_durable(&self) -> Disk {
        let mut disk = Disk { unsynced_names: Vec::new(), media: None, ..self.clone() };
        disk.crash(CrashOdds { keeps_permille: 0, tears_permille: 0, grain_bytes: SECTOR_BYTES }, 0);
        disk
    }

    /// Returns the names and sizes of all files, which a node receives at startup.
    pub fn listing(&self) -> Listing {
        let size = |inode: &u64| self.inodes[inode].live.len();
        Listing { files: self.names.iter().map(|(name, inode)| (name.to_string(), size(inode))).collect() }
    }

    /// Issues an action and completes it at once, on a disk that has space.
    pub fn perform(&mut self, action: DiskAction) -> Result<DiskReply, DiskError> {
        let done = self.issue(action, true);
        done.durable.iter().for_each(|durable| self.complete(durable));
        done.reply
    }

    /// Returns the names of all files, in ascending order.
    pub fn files(&self) -> impl Iterator<Item = &str> {
        self.names.keys().map(|name| &**name)
    }

    /// Reads what the running system sees of a file, which is nothing if it does not exist.
    pub fn peek(&self, file: &str, offset: u64, len: u64) -> Bytes {
        self.names.get(file).map(|inode| self.inodes[inode].live.read(offset, len)).unwrap_or_default()
    }

    /// Like [`Disk::peek`], but reads only the contents that every crash leaves.
    pub fn peek_durable(&self, file: &str, offset: u64, len: u64) -> Bytes {
        self.names.get(file).map(|inode| self.inodes[inode].durable.read(offset, len)).unwrap_or_default()
    }

    /// Returns whether the last creation, rename or removal of this name is durable.
    pub fn is_name_durable(&self, file: &str) -> bool {
        self.names.get(file) == self.durable_names.get(file)
    }

    /// Returns whether a file exists, and every crash leaves it as it is.
    pub(crate) fn is_durable(&self, file: &str) -> bool {
        self.is_name_durable(file) && self.names.get(file).is_some_and(|inode| self.inodes[inode].unsynced.is_empty())
    }

    /// Returns the size of a file in bytes, if it exists.
    pub fn size_of(&self, file: &str) -> Option<u64> {
        self.names.get(file).map(|inode| self.inodes[inode].live.len())
    }

    fn inode(&self, file: &FileName) -> Result<(u64, &Inode), DiskError> {
        let number = self.names.get(file).ok_or_else(|| DiskError::Io(format!("{file}: no such file")))?;
        Ok((*number, &self.inodes[number]))
    }

    fn allocate(&mut self, file: FileName, size_bytes: u64) {
        let number = match self.names.get(&file) {
            Some(number) => *number,
            None => {
                let number = self.issued;
                self.inodes.insert(number, Inode::default());
                self.names.insert(file.clone(), number);
                self.change_names(parent(&file), Entry::Link(file, number));
                number
            }
        };
        let inode = self.inodes.get_mut(&number).expect("a name leads to its file");
        if inode.live.len() < size_bytes {
            inode.live.grow(size_bytes);
            inode.unsynced.push((self.issued, Change::Grow(size_bytes)));
        }
    }

    fn append(&mut self, file: &FileName, offset: u64, bytes: Bytes) -> Result<DiskReply, DiskError> {
        let (number, _) = self.inode(file)?;
        let inode = self.inodes.get_mut(&number).expect("a name leads to its file");
        if offset > inode.live.len() {
            return Err(DiskError::Io(format!("{file}: write at {offset} would leave a hole")));
        }
        inode.live.write(offset, bytes.clone());
        inode.unsynced.push((self.issued, Change::Write(offset, bytes)));
        Ok(DiskReply::Done)
    }

    fn rename(&mut self, from: FileName, to: FileName) -> Result<DiskReply, DiskError> {
        let number = self.names.remove(&from).ok_or_else(|| DiskError::Io(format!("{from}: no such file")))?;
        self.names.insert(to.clone(), number);
        self.change_names(parent(&to), Entry::Rename(from, to, number));
        Ok(DiskReply::Done)
    }

    fn remove(&mut self, file: FileName) {
        if self.names.remove(&file).is_some() {
            self.change_names(parent(&file), Entry::Unlink(file));
        }
    }

    fn change_names(&mut self, dir: FileName, entry: Entry) {
        self.unsynced_names.push((self.issued, dir, entry));
    }

    /// Makes a directory change durable.
    fn enter(&mut self, entry: Entry) {
        match entry {
            Entry::Link(name, inode) => {
                self.durable_names.insert(name, inode);
            }
            Entry::Unlink(name) => {
                self.durable_names.remove(&name);
            }
            Entry::Rename(from, to, inode) => {
                // A crash may or may not have kept the old name. Either way, the file has only the new one now.
                if self.durable_names.get(&from) == Some(&inode) {
                    self.durable_names.remove(&from);
                }
                self.durable_names.insert(to, inode);
            }
        }
    }

    /// Drops files that have no name now and cannot have one after a crash.
    fn forget_unreachable(&mut self) {
        let mut reachable: Vec<u64> = self.names.values().chain(self.durable_names.values()).copied().collect();
        reachable.extend(self.unsynced_names.iter().filter_map(|(_, _, entry)| match entry {
            Entry::Link(_, inode) | Entry::Rename(_, _, inode) => Some(*inode),
            Entry::Unlink(_) => None,
        }));
        reachable.sort_unstable();
        self.inodes.retain(|inode, _| reachable.binary_search(inode).is_ok());
    }
}

fn apply(rope: &mut Rope, change: Change) {
    match change {
        Change::Grow(len) => rope.grow(len),
        Change::Write(offset, bytes) => rope.write(offset, bytes),
    }
}

/// Applies a torn write: a random subset of the blocks of `grain_bytes` that it touches.
fn tear(rope: &mut Rope, change: Change, grain_bytes: u64, draw: u64) {
    let Change::Write(offset, bytes) = change else { return };
    for (at, piece) in pieces(offset, &bytes, grain_bytes) {
        if permille(nth(draw, at / grain_bytes), 500) {
            rope.write(at, piece);
        }
    }
}

/// Splits a write at multiples of `grain_bytes`, and returns each piece with its offset.
fn pieces(offset: u64, bytes: &Bytes, grain_bytes: u64) -> impl Iterator<Item = (u64, Bytes)> {
    let mut from = 0;
    std::iter::from_fn(move || {
        let at = offset + from as u64;
        let block_rest = grain_bytes - at % grain_bytes;
        let to = bytes.len().min(from + usize::try_from(block_rest).expect("a piece is small"));
        let piece = (from < bytes.len()).then(|| (at, bytes.slice(from..to)));
        from = to;
        piece
    })
}

/// Returns the directory of a file: the part before the last `/`, or the empty string.
fn parent(file: &FileName) -> FileName {
    Arc::from(file.rsplit_once('/').map_or("", |(dir, _)| dir))
}

/// Normalizes a directory name to the form that [`parent`] returns.
fn normalized(dir: &FileName) -> FileName {
    match dir.trim_end_matches('/') {
        "." | "" => Arc::from(""),
        name => Arc::from(name),
    }
}

#[cfg(test)]
mod tests;
