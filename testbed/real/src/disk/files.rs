//! The FUSE file system. It passes each operation on to another directory, once the [`Disk`] has admitted it.
//!
//! It does not pass on fsyncs: the host never loses power, and their latency is the model's.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File, Metadata, OpenOptions, Permissions};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{DirBuilderExt as _, DirEntryExt as _, FileExt as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, UNIX_EPOCH};

use fuser::{
    Config, FallocateFlags, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, LockOwner,
    Mode, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry,
    ReplyStatfs, ReplyWrite, Request, SecurityContext, SetAttr, WriteFlags,
};

use super::{Access, Disk};

/// Each operation that waits occupies a thread. A member writes few files at once.
const THREADS: usize = 12;
/// How long the kernel may cache names and attributes. Every change passes through it.
const TTL: Duration = Duration::from_secs(3_600);

/// A file or directory that the kernel knows.
struct Node {
    /// It keeps the inode number from being reused.
    file: File,
    /// The length up to which the file has space. Beyond that it is sparse.
    allocated_bytes: AtomicU64,
}

struct Files {
    disk: Arc<Disk>,
    /// By inode number, each with the number of the kernel's references.
    nodes: Mutex<BTreeMap<u64, (Arc<Node>, u64)>>,
}

/// Mounts the file system at the new `directory`, until the result is dropped.
pub(super) fn mount(directory: &Path, disk: Arc<Disk>) -> io::Result<Box<dyn Send>> {
    let backing = directory.with_extension("disk");
    // etcd refuses a data directory that others can read.
    [directory, &backing].into_iter().try_for_each(|path| DirBuilder::new().mode(0o700).create(path))?;
    let root = Node { file: File::open(backing)?, allocated_bytes: 0.into() };
    let files = Files { disk, nodes: BTreeMap::from([(INodeNo::ROOT.0, (root.into(), u64::MAX))]).into() };
    let mut config = Config::default();
    config.n_threads = Some(THREADS);
    Ok(Box::new(fuser::spawn_mount(files, directory, &config)?))
}

impl Node {
    /// Returns a path that follows renames.
    fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.file.as_raw_fd()).into()
    }

    /// Returns how much new space the file needs to reach `end`.
    fn growth(&self, end: u64) -> u64 {
        end.saturating_sub(self.allocated_bytes.load(Relaxed))
    }
}

fn kind_of(is_directory: bool) -> FileType {
    if is_directory { FileType::Directory } else { FileType::RegularFile }
}

fn attributes(ino: INodeNo, metadata: &Metadata) -> FileAttr {
    let modified = metadata.modified().unwrap_or(UNIX_EPOCH);
    FileAttr {
        ino,
        size: metadata.len(),
        blocks: metadata.blocks(),
        atime: modified,
        mtime: modified,
        ctime: modified,
        crtime: modified,
        kind: kind_of(metadata.is_dir()),
        perm: (metadata.mode() & 0o7777) as u16,
        nlink: metadata.nlink() as u32,
        uid: metadata.uid(),
        gid: metadata.gid(),
        rdev: 0,
        blksize: metadata.blksize() as u32,
        flags: 0,
    }
}

fn finish(reply: ReplyEmpty, work: impl FnOnce() -> io::Result<()>) {
    match work() {
        Ok(()) => reply.ok(),
        Err(error) => reply.error(error.into()),
    }
}

fn finish_with_entry(reply: ReplyEntry, work: impl FnOnce() -> io::Result<FileAttr>) {
    match work() {
        Ok(entry) => reply.entry(&TTL, &entry, Generation(0)),
        Err(error) => reply.error(error.into()),
    }
}

impl Files {
    fn nodes(&self) -> MutexGuard<'_, BTreeMap<u64, (Arc<Node>, u64)>> {
        self.nodes.lock().expect("nobody panics with it")
    }

    fn node(&self, ino: INodeNo) -> io::Result<Arc<Node>> {
        self.nodes().get(&ino.0).map(|(node, _)| Arc::clone(node)).ok_or(rustix::io::Errno::STALE.into())
    }

    fn path(&self, parent: INodeNo, name: &OsStr) -> io::Result<PathBuf> {
        Ok(self.node(parent)?.path().join(name))
    }

    /// Gives the kernel a reference to an entry.
    fn enter(&self, path: &Path) -> io::Result<FileAttr> {
        let file = OpenOptions::new().read(true).write(true).open(path).or_else(|_| File::open(path))?;
        let metadata = file.metadata()?;
        let node = Node { file, allocated_bytes: metadata.len().min(512 * metadata.blocks()).into() };
        self.nodes().entry(metadata.ino()).or_insert((node.into(), 0)).1 += 1;
        Ok(attributes(INodeNo(metadata.ino()), &metadata))
    }

    fn change_attributes(&self, ino: INodeNo, changes: &SetAttr) -> io::Result<FileAttr> {
        let node = self.node(ino)?;
        if let Some(size) = changes.size {
            node.file.set_len(size)?;
            self.disk.free(node.allocated_bytes.fetch_min(size, Relaxed).saturating_sub(size));
        }
        if let Some(mode) = changes.mode {
            node.file.set_permissions(Permissions::from_mode(mode.bits().into()))?;
        }
        Ok(attributes(ino, &node.file.metadata()?))
    }

    fn write_at(&self, ino: INodeNo, offset: u64, data: &[u8]) -> io::Result<()> {
        let node = self.node(ino)?;
        let end = offset + data.len() as u64;
        self.disk.admit(Access::Write(node.growth(end)))?;
        node.allocated_bytes.fetch_max(end, Relaxed);
        node.file.write_all_at(data, offset)
    }

    fn list(&self, ino: INodeNo, offset: u64, reply: &mut ReplyDirectory) -> io::Result<()> {
        let mut entries = fs::read_dir(self.node(ino)?.path())?.collect::<io::Result<Vec<_>>>()?;
        // The inode number is a position that stays valid while entries are removed.
        entries.retain(|entry| entry.ino() > offset);
        entries.sort_by_key(fs::DirEntry::ino);
        for entry in entries {
            if reply.add(INodeNo(entry.ino()), entry.ino(), kind_of(entry.file_type()?.is_dir()), entry.file_name()) {
                break;
            }
        }
        Ok(())
    }
}

impl Filesystem for Files {
    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        finish_with_entry(reply, || self.enter(&self.path(parent, name)?));
    }

    fn forget(&self, _: &Request, ino: INodeNo, references: u64) {
        let mut nodes = self.nodes();
        let Some((_, count)) = nodes.get_mut(&ino.0) else { return };
        *count = count.saturating_sub(references);
        // The kernel forgets a file without a name once its last descriptor is closed. Only that frees its space.
        if *count == 0
            && let Some((node, _)) = nodes.remove(&ino.0)
            && node.file.metadata().is_ok_and(|metadata| metadata.nlink() == 0)
        {
            self.disk.free(node.allocated_bytes.load(Relaxed));
        }
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        match self.node(ino).and_then(|node| node.file.metadata()) {
            Ok(metadata) => reply.attr(&TTL, &attributes(ino, &metadata)),
            Err(error) => reply.error(error.into()),
        }
    }

    fn setattr(&self, _: &Request, ino: INodeNo, changes: SetAttr, _: Option<FileHandle>, _: bool, reply: ReplyAttr) {
        match self.change_attributes(ino, &changes) {
            Ok(changed) => reply.attr(&TTL, &changed),
            Err(error) => reply.error(error.into()),
        }
    }

    fn mkdir(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        _umask: Mode,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        finish_with_entry(reply, || {
            let path = self.path(parent, name)?;
            DirBuilder::new().mode(mode.bits().into()).create(&path)?;
            self.enter(&path)
        });
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        _umask: Mode,
        _: OpenFlags,
        _: bool,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let created = self.path(parent, name).and_then(|path| {
            OpenOptions::new().write(true).create_new(true).mode(mode.bits().into()).open(&path)?;
            self.enter(&path)
        });
        match created {
            Ok(entry) => reply.created(&TTL, &entry, Generation(0), FileHandle(0), FopenFlags::empty()),
            Err(error) => reply.error(error.into()),
        }
    }

    fn link(&self, _: &Request, ino: INodeNo, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        finish_with_entry(reply, || {
            let path = self.path(parent, name)?;
            fs::hard_link(fs::read_link(self.node(ino)?.path())?, &path)?;
            self.enter(&path)
        });
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        finish(reply, || fs::remove_file(self.path(parent, name)?));
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        finish(reply, || fs::remove_dir(self.path(parent, name)?));
    }

    fn rename(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        new_parent: INodeNo,
        new_name: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        use rustix::fs::{CWD, renameat_with};
        finish(reply, || {
            let from = self.path(parent, name)?;
            let to = self.path(new_parent, new_name)?;
            let flags = rustix::fs::RenameFlags::from_bits_retain(flags.bits());
            Ok(renameat_with(CWD, &from, CWD, &to, flags)?)
        });
    }

    fn read(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let mut data = vec![0; size as usize];
        match self.node(ino).and_then(|node| node.file.read_at(&mut data, offset)) {
            Ok(length) => reply.data(&data[..length]),
            Err(error) => reply.error(error.into()),
        }
    }

    fn write(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        match self.write_at(ino, offset, data) {
            Ok(()) => reply.written(data.len() as u32),
            Err(error) => reply.error(error.into()),
        }
    }

    fn fallocate(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        length: u64,
        mode: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        finish(reply, || {
            let node = self.node(ino)?;
            let mode = rustix::fs::FallocateFlags::from_bits_retain(mode.bits().cast_unsigned());
            self.disk.admit(Access::Allocate(node.growth(offset + length)))?;
            rustix::fs::fallocate(&node.file, mode, offset, length)?;
            node.allocated_bytes.fetch_max(offset + length, Relaxed);
            Ok(())
        });
    }

    fn fsync(&self, _: &Request, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        finish(reply, || {
            let is_wal = fs::read_link(self.node(ino)?.path())?.extension().is_some_and(|it| it == "wal");
            Ok(self.disk.admit(Access::SyncFile { is_wal })?)
        });
    }

    fn fsyncdir(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        finish(reply, || Ok(self.disk.admit(Access::SyncDirectory)?));
    }

    fn readdir(&self, _: &Request, ino: INodeNo, _: FileHandle, offset: u64, mut reply: ReplyDirectory) {
        match self.list(ino, offset, &mut reply) {
            Ok(()) => reply.ok(),
            Err(error) => reply.error(error.into()),
        }
    }

    fn statfs(&self, _: &Request, ino: INodeNo, reply: ReplyStatfs) {
        match self.node(ino).and_then(|node| Ok(rustix::fs::fstatvfs(&node.file)?)) {
            Ok(it) => {
                let free = self.disk.lock().free_bytes().map_or(it.f_bavail, |bytes| bytes / it.f_frsize);
                let block_bytes = it.f_frsize as u32;
                reply.statfs(it.f_blocks, free, free, it.f_files, it.f_ffree, block_bytes, 255, block_bytes);
            }
            Err(error) => reply.error(error.into()),
        }
    }
}
