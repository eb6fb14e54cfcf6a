//! Records which changes to a disk are durable, and computes the files that a crash leaves.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Files;
use crate::DiskAction;
use crate::types::DiskOp;

/// A power loss keeps or loses each sector of a write atomically.
const SECTOR_BYTES: usize = 512;

/// A part of an unsynced change, which a power loss keeps or loses independently of all others. Where there is an `op`,
/// it is the operation that made the change, unless that has completed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unsynced {
    /// The size that an allocation gave a file.
    Size { op: Option<DiskOp> },
    /// One sector of a write. The sectors of a write are listed together, in ascending order.
    Sector { op: Option<DiskOp>, is_first: bool, is_last: bool },
    /// The creation, renaming or removal of a file. These are listed in the order in which they were issued.
    Name,
    /// A rename survives, but the change that gave the file its old name does not. If this survives, the new name still
    /// refers to that file. Otherwise the rename applies to whichever file has the old name, if any.
    RenamedInode,
}

/// The position of an operation among all that were issued. Unlike a [`DiskOp`], it does not restart with the node. A
/// file's inode number is the sequence number of its creation.
type Sequence = u64;
type Names = BTreeMap<String, Sequence>;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Write {
    Grow { size: usize },
    Data { offset: usize, bytes: Bytes },
}

impl Write {
    fn apply(&self, content: &mut Vec<u8>) {
        match self {
            Write::Grow { size } => content.resize(content.len().max(*size), 0),
            Write::Data { offset, bytes } => {
                content.resize(content.len().max(offset + bytes.len()), 0);
                content[*offset..][..bytes.len()].copy_from_slice(bytes);
            }
        }
    }

    /// Splits the write into the parts that a power loss keeps or loses atomically.
    fn parts(self, op: Option<DiskOp>) -> Vec<(Unsynced, Write)> {
        let Write::Data { offset, bytes } = self else { return vec![(Unsynced::Size { op }, self)] };
        let end = offset + bytes.len();
        let part = |sector: usize| {
            let (from, to) = (offset.max(sector * SECTOR_BYTES), end.min((sector + 1) * SECTOR_BYTES));
            let write = Write::Data { offset: from, bytes: bytes.slice(from - offset..to - offset) };
            (Unsynced::Sector { op, is_first: from == offset, is_last: to == end }, write)
        };
        (offset / SECTOR_BYTES..end.div_ceil(SECTOR_BYTES)).map(part).collect()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Inode {
    durable: Vec<u8>,
    /// After a failed fsync: `durable` with the writes that were dropped, which the page cache still has.
    stale_cache: Option<Vec<u8>>,
    unsynced: Vec<(Sequence, Write)>,
}

impl Inode {
    /// Returns what reads see.
    fn content(&self) -> Vec<u8> {
        let mut content = self.stale_cache.as_ref().unwrap_or(&self.durable).clone();
        self.unsynced.iter().for_each(|(_, write)| write.apply(&mut content));
        content
    }

    fn sync(&mut self, before: Sequence) {
        for (_, write) in self.unsynced.extract_if(.., |(sequence, _)| *sequence < before) {
            write.apply(&mut self.durable);
            self.stale_cache.iter_mut().for_each(|cache| write.apply(cache));
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum NameChange {
    Create { name: String, inode: Sequence },
    Rename { from: String, to: String, inode: Sequence },
    Remove { name: String },
}

impl NameChange {
    /// `follows_inode` decides the case of [`Unsynced::RenamedInode`].
    fn apply(&self, names: &mut Names, follows_inode: impl FnOnce() -> bool) {
        match self {
            NameChange::Create { name, inode } => drop(names.insert(name.clone(), *inode)),
            NameChange::Rename { from, to, inode } => {
                let named = names.remove(from);
                let moved = if named == Some(*inode) || follows_inode() { Some(*inode) } else { named };
                names.extend(moved.map(|inode| (to.clone(), inode)));
            }
            NameChange::Remove { name } => drop(names.remove(name)),
        }
    }

    fn directory(&self) -> &str {
        let (NameChange::Create { name, .. } | NameChange::Rename { to: name, .. } | NameChange::Remove { name }) =
            self;
        name.rsplit_once('/').map_or("", |(directory, _)| directory)
    }
}

/// What an operation makes durable when it completes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Syncs {
    Nothing,
    File(String),
    Directory(String),
}

/// The durable state of a disk, and the changes since.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::testing) struct Journal {
    inodes: BTreeMap<Sequence, Inode>,
    names: Names,
    durable_names: Names,
    unsynced_names: Vec<(Sequence, NameChange)>,
    in_flight: BTreeMap<DiskOp, (Sequence, Syncs)>,
    last: Sequence,
}

impl Journal {
    /// Creates the journal of a disk on which `files` are durable.
    pub fn of(files: &Files) -> Journal {
        let mut journal = Journal::default();
        files.iter().for_each(|(file, content)| journal.put(file, content));
        journal
    }

    /// Records an action that was applied to the page cache.
    pub fn issue(&mut self, op: DiskOp, action: &DiskAction) {
        self.last += 1;
        let mut syncs = Syncs::Nothing;
        match action {
            DiskAction::Allocate { file, size_bytes } => {
                if !self.names.contains_key(&**file) {
                    self.inodes.insert(self.last, Inode::default());
                    self.change_name(NameChange::Create { name: file.to_string(), inode: self.last });
                }
                self.write(file, Write::Grow { size: *size_bytes as usize });
            }
            DiskAction::Append { file, offset, bytes } => {
                self.write(file, Write::Data { offset: *offset as usize, bytes: bytes.clone() });
            }
            DiskAction::Rename { from, to } => {
                let inode = self.names[&**from];
                self.change_name(NameChange::Rename { from: from.to_string(), to: to.to_string(), inode });
            }
            DiskAction::Remove { file } if self.names.contains_key(&**file) => {
                self.change_name(NameChange::Remove { name: file.to_string() });
            }
            DiskAction::Sync { file } => syncs = Syncs::File(file.to_string()),
            DiskAction::SyncDir { dir } => syncs = Syncs::Directory(dir.to_string()),
            DiskAction::Remove { .. } | DiskAction::Read { .. } => {}
        }
        self.in_flight.insert(op, (self.last, syncs));
    }

    fn write(&mut self, file: &str, write: Write) {
        self.inodes.get_mut(&self.names[file]).expect("every name has an inode").unsynced.push((self.last, write));
    }

    fn change_name(&mut self, change: NameChange) {
        change.apply(&mut self.names, || true);
        self.unsynced_names.push((self.last, change));
    }

    /// Completes an operation. An fsync that succeeds makes the changes durable that were issued before it.
    pub fn complete(&mut self, op: DiskOp, succeeds: bool) {
        match self.in_flight.remove(&op).filter(|_| succeeds) {
            Some((sequence, Syncs::File(file))) => {
                if let Some(inode) = self.names.get(&file).and_then(|inode| self.inodes.get_mut(inode)) {
                    inode.sync(sequence);
                }
            }
            Some((sequence, Syncs::Directory(directory))) => {
                let is_covered = |(issued, change): &mut (Sequence, NameChange)| {
                    *issued < sequence && change.directory() == directory
                };
                for (_, change) in self.unsynced_names.extract_if(.., is_covered) {
                    change.apply(&mut self.durable_names, || false);
                }
            }
            Some((_, Syncs::Nothing)) | None => {}
        }
    }

    /// Keeps the durable state and the changes that `survives` accepts. Returns the resulting files.
    pub fn lose_power(&mut self, mut survives: impl FnMut(Unsynced) -> bool) -> Files {
        for inode in self.inodes.values_mut() {
            for (sequence, write) in inode.unsynced.drain(..) {
                let op = self.in_flight.iter().find(|(_, (issued, _))| *issued == sequence).map(|(op, _)| *op);
                let kept = write.parts(op).into_iter().filter(|(part, _)| survives(*part));
                kept.for_each(|(_, write)| write.apply(&mut inode.durable));
            }
            inode.stale_cache = None;
        }
        for (_, change) in &self.unsynced_names {
            if survives(Unsynced::Name) {
                change.apply(&mut self.durable_names, || survives(Unsynced::RenamedInode));
            }
        }
        let files = self.files(&self.durable_names);
        *self = Journal::of(&files);
        files
    }

    /// Undoes each change of an operation in flight unless `took_place` returns true. Returns the resulting files.
    pub fn kill(&mut self, mut took_place: impl FnMut() -> bool) -> Files {
        let in_flight = std::mem::take(&mut self.in_flight);
        let mut stays = |sequence: Sequence| in_flight.values().all(|(issued, _)| *issued != sequence) || took_place();
        for inode in self.inodes.values_mut() {
            inode.unsynced.retain(|(sequence, _)| stays(*sequence));
        }
        self.unsynced_names.retain(|(sequence, _)| stays(*sequence));
        self.names = self.durable_names.clone();
        self.unsynced_names.iter().for_each(|(_, change)| change.apply(&mut self.names, || false));
        self.files(&self.names)
    }

    /// Forgets the operations in flight. Their changes stay in the page cache, and no fsync among them takes effect.
    pub fn abandon_in_flight(&mut self) {
        self.in_flight.clear();
    }

    /// Drops the unsynced data of all files without changing the page cache. File sizes are metadata, and are kept.
    pub fn fail_syncs(&mut self) {
        self.abandon_in_flight();
        for inode in self.inodes.values_mut().filter(|inode| !inode.unsynced.is_empty()) {
            inode.stale_cache = Some(inode.content());
            inode.unsynced.retain(|(_, write)| matches!(write, Write::Grow { .. }));
        }
    }

    /// Sets the durable contents of a file. A new file also gets a durable name.
    pub fn put(&mut self, file: &str, content: &[u8]) {
        if !self.names.contains_key(file) {
            self.last += 1;
            self.names.insert(file.to_owned(), self.last);
            self.durable_names.insert(file.to_owned(), self.last);
        }
        self.inodes.insert(self.names[file], Inode { durable: content.to_vec(), ..Inode::default() });
    }

    /// Removes a name durably.
    pub fn remove(&mut self, file: &str) {
        self.names.remove(file);
        self.durable_names.remove(file);
    }

    fn files(&self, names: &Names) -> Files {
        names.iter().map(|(name, inode)| (name.clone(), self.inodes[inode].content())).collect()
    }
}
