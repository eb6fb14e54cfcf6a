//! A machine's file system, on the simulator's disk.
//!
//! The disk only has files. A directory or symlink is therefore a file whose name has a suffix, so that its name, like
//! any other, is durable only after an fsync of its parent.

use std::io::{self, ErrorKind};
use std::path::{Component, Path, PathBuf};

use bytes::Bytes;
use detcd::environment::{FileKind, LockMode, Metadata};
use detcd_core::digest::Digest;
use detcd_core::{DiskAction, DiskError, DiskReply};
use detcd_sim::disk::{Disk, Durable};
use detcd_sim::drive::Drive;
use detcd_sim::history::Nanos;
use detcd_sim::machine::MachineId;
use detcd_sim::plan::DiskOdds;
use detcd_sim::prng::Prng;
use detcd_sim::sorted::SortedMap;

pub(super) const DIR: &str = "\0dir";
pub(crate) const LINK: &str = "\0link";

/// The descriptors that a member keeps from its clients.
const HANDLES_MAX: usize = 512;

pub(crate) struct Volume {
    pub drive: Drive,
    machine: MachineId,
    odds: DiskOdds,
    /// The open files of the running process.
    pub(super) handles: SortedMap<u64, Handle>,
    /// How many it may have.
    pub handles_max: usize,
    /// The number of times that each provisioned file has been replaced.
    versions: SortedMap<String, i128>,
    call: Call,
    /// When an action last failed.
    pub failed_at: Option<Nanos>,
    /// The number of changes after which the process is interrupted, and how.
    pub interrupt: Option<(u64, Interrupt)>,
    /// A disk that was mounted over this one. The running process keeps using the hidden files, and can tell only by
    /// the device numbers of its paths. The next process gets the mounted disk.
    pub mounted_over: Option<Disk>,
    /// What the fsyncs of the WAL take in addition, in turn.
    pub sync_delays: [Nanos; 2],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Interrupt {
    Kill,
    PowerLoss,
    Sigterm,
}

pub(super) struct Handle {
    pub target: Target,
    pub lock: Option<LockMode>,
}

/// The file of a handle.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum Target {
    Named(String),
    /// The inode of a file that has lost its name.
    Unlinked(u64),
}

/// The blocking calls that the running task has made since it last yielded.
#[derive(Debug, Default)]
pub(crate) struct Call {
    pub takes_ns: Nanos,
    pub uses_disk: bool,
    /// The last call, if it is an fsync. It takes effect when it returns.
    pub fsync: Option<Durable>,
}

impl Volume {
    pub fn new(machine: MachineId, odds: DiskOdds) -> Volume {
        let (drive, handles, versions, call) = Default::default();
        Volume {
            drive,
            machine,
            odds,
            handles,
            handles_max: HANDLES_MAX,
            versions,
            call,
            failed_at: None,
            interrupt: None,
            mounted_over: None,
            sync_delays: [0; 2],
        }
    }

    /// Issues an action, and adds its latency to the running task's call.
    pub(super) fn issue(&mut self, action: DiskAction, now: Nanos, prng: Prng) -> io::Result<DiskReply> {
        let earlier = self.call.fsync.take();
        self.complete(earlier);
        if matches!(&action, DiskAction::Sync { file } if file.ends_with(".wal")) {
            self.sync_delays.reverse();
            self.block(self.sync_delays[0]);
        }
        let (done, takes_ns) = self.drive.issue(self.machine, action, now, &self.odds, prng);
        self.call = Call { takes_ns: self.call.takes_ns + takes_ns, uses_disk: true, fsync: done.durable };
        self.failed_at = done.reply.is_err().then_some(now).or(self.failed_at);
        done.reply.map_err(|error| match error {
            DiskError::NoSpace => ErrorKind::StorageFull.into(),
            other => io::Error::other(format!("{other:?}")),
        })
    }

    pub fn block(&mut self, duration: Nanos) {
        self.call.takes_ns += duration;
    }

    pub fn take_call(&mut self) -> Call {
        std::mem::take(&mut self.call)
    }

    pub fn complete(&mut self, fsync: Option<Durable>) {
        fsync.iter().for_each(|durable| self.drive.disk.complete(durable));
    }

    /// Completes the calls for which the task has not waited. They take no time.
    pub fn return_from_call(&mut self) {
        let call = self.take_call();
        self.complete(call.fsync);
    }

    /// Closes all files. If `power_loss` has a random number, also simulates a power loss with it.
    pub fn release(&mut self, power_loss: Option<u64>) {
        self.return_from_call();
        (self.handles, self.interrupt) = (SortedMap::new(), None);
        self.close_unlinked();
        let Some(draw) = power_loss else { return };
        self.drive.disk.crash(self.odds.crash, draw);
        let is_orphan = |volume: &Volume, name: &str| volume.kind(parent(name)).is_none();
        while let Some(orphan) = self.names().into_iter().find(|name| is_orphan(self, name)) {
            self.durably(DiskAction::Remove { file: orphan.as_str().into() });
            self.durably(DiskAction::SyncDir { dir: parent(&orphan).into() });
        }
    }

    /// Keeps the contents of a file that is about to lose its name, if it is open. Returns the target of its handles.
    pub(super) fn keep_open(&mut self, name: &str) -> Option<Target> {
        let is_open = self.handles.values().any(|handle| matches!(&handle.target, Target::Named(own) if own == name));
        is_open.then(|| self.drive.disk.keep_open(name)).flatten().map(Target::Unlinked)
    }

    /// Points the handles of the file `from` at `to`.
    pub(super) fn retarget(&mut self, from: &str, to: Option<Target>) {
        let Some(to) = to else { return };
        let from = Target::Named(from.into());
        self.handles.values_mut().filter(|handle| handle.target == from).for_each(|handle| handle.target = to.clone());
    }

    /// Frees the files that have neither a name nor a handle.
    pub(super) fn close_unlinked(&mut self) {
        let handles = &self.handles;
        self.drive.disk.close_unlinked(|inode| handles.values().any(|handle| handle.target == Target::Unlinked(inode)));
    }

    /// Performs an action at once, whatever faults are active.
    pub(super) fn durably(&mut self, action: DiskAction) -> DiskReply {
        let failing = self.drive.disk.fail_next(None);
        let reply = self.drive.disk.perform(action).expect("the file exists");
        self.drive.disk.fail_next(failing);
        reply
    }

    /// Durably creates or replaces a file in the root directory, as an operator would.
    pub fn provision(&mut self, name: &str, contents: &[u8]) {
        *self.versions.entry(name.into()).or_default() += 1;
        self.durably(DiskAction::Remove { file: name.into() });
        self.durably(DiskAction::Allocate { file: name.into(), size_bytes: 0 });
        self.durably(DiskAction::Append { file: name.into(), offset: 0, bytes: Bytes::copy_from_slice(contents) });
        self.durably(DiskAction::Sync { file: name.into() });
        self.durably(DiskAction::SyncDir { dir: "".into() });
    }

    /// Durably deletes everything below the top-level directory `dir`.
    pub fn empty(&mut self, dir: &str) {
        for name in self.names().into_iter().filter(|name| name.starts_with(&format!("{dir}/"))) {
            self.durably(DiskAction::Remove { file: name.as_str().into() });
            self.durably(DiskAction::SyncDir { dir: parent(&name).into() });
        }
    }

    /// Renames a directory that has no open files. The disk renames one file at a time, so this is made atomic by
    /// making all the new names durable at once.
    pub(super) fn rename_dir(&mut self, from: &str, to: &str) -> io::Result<()> {
        let names = self.names();
        if names.iter().any(|name| parent(name) == to) {
            return Err(ErrorKind::DirectoryNotEmpty.into());
        }
        for name in names {
            let Some(rest) = name.strip_prefix(from).filter(|it| *it == DIR || it.starts_with('/')) else { continue };
            let renamed = format!("{to}{rest}");
            self.durably(DiskAction::SyncDir { dir: parent(&name).into() });
            self.durably(DiskAction::Rename { from: name.as_str().into(), to: renamed.as_str().into() });
            self.durably(DiskAction::SyncDir { dir: parent(&renamed).into() });
        }
        Ok(())
    }

    /// Flips the lowest bit of a byte of a file.
    pub fn flip_bit(&mut self, name: &str, offset: u64) {
        let bytes = self.drive.disk.peek(name, offset, 1).iter().map(|byte| byte ^ 1).collect();
        self.durably(DiskAction::Append { file: name.into(), offset, bytes });
        self.durably(DiskAction::Sync { file: name.into() });
    }

    /// Returns the contents of a file, if it exists.
    pub fn contents(&mut self, name: &str) -> Option<Bytes> {
        let len = self.drive.disk.size_of(name)?;
        match self.durably(DiskAction::Read { file: name.into(), offset: 0, len }) {
            DiskReply::Data(bytes) => Some(bytes),
            DiskReply::Done => None,
        }
    }

    /// Reads the entry `name` as a copy of its directory would. Returns its name in the copy, and its contents.
    pub fn copy_of(&mut self, name: &str) -> Option<(String, Bytes)> {
        let name = name.trim_end_matches(LINK);
        let source = if name.ends_with(DIR) { name.into() } else { self.resolve(name.as_ref(), true).ok()? };
        Some((name.into(), self.contents(&source)?))
    }

    pub fn names(&self) -> Vec<String> {
        self.drive.disk.files().map(String::from).collect()
    }

    pub(super) fn kind(&self, name: &str) -> Option<FileKind> {
        let exists = |name: &str| self.drive.disk.size_of(name).is_some();
        let is_dir = || name.is_empty() || exists(&[name, DIR].concat());
        if exists(name) { Some(FileKind::File) } else { is_dir().then_some(FileKind::Dir) }
    }

    /// Returns the metadata of a file. Each top-level directory counts as a file system of its own.
    pub(super) fn metadata(&self, name: &str) -> io::Result<Metadata> {
        let number = |text: &str| Digest::of(text.as_bytes()).0 as u64;
        Ok(Metadata {
            kind: self.kind(name).ok_or(ErrorKind::NotFound)?,
            len: self.drive.disk.size_of(name).unwrap_or(0),
            device: number(name.split('/').next().unwrap_or_default()),
            inode: number(name),
            links: 1,
            changed_ns: self.versions.get(name).copied().unwrap_or(0),
        })
    }

    pub(super) fn link_target(&mut self, name: &str) -> Option<PathBuf> {
        self.contents(&[name, LINK].concat()).map(|target| String::from_utf8_lossy(&target).into_owned().into())
    }

    /// Returns the name on the disk of `path`, whose parents must exist. Follows a final symlink only if `follows`.
    pub(super) fn resolve(&mut self, path: &Path, follows: bool) -> io::Result<String> {
        let mut name = String::new();
        let mut components = path.components().peekable();
        while let Some(component) = components.next() {
            if self.kind(&name) != Some(FileKind::Dir) {
                return Err(ErrorKind::NotFound.into());
            }
            match component {
                Component::Normal(part) if name.is_empty() => name = part.to_string_lossy().into_owned(),
                Component::Normal(part) => name.extend(["/", &part.to_string_lossy()]),
                Component::ParentDir => name = parent(&name).into(),
                _ => {}
            }
            if let Some(target) = self.link_target(&name).filter(|_| follows || components.peek().is_some()) {
                name = self.resolve(&Path::new(parent(&name)).join(target), true)?;
            }
        }
        Ok(name)
    }
}

pub(super) fn parent(name: &str) -> &str {
    name.rsplit_once('/').map_or("", |(dir, _)| dir)
}
