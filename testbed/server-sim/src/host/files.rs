//! The file system calls of a process, as actions on its machine's volume.

use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use detcd::environment::{File, FileKind, FileSystem, LockMode, Metadata, OpenFile, OpenMode};
use detcd_core::{DiskAction, DiskReply};
use detcd_sim::disk::Disk;

use super::process::{Death, Process};
use super::volume::{DIR, Handle, Interrupt, LINK, Target, Volume, parent};

impl Process {
    /// Calls `work` with the volume. All calls of a dead process fail.
    fn on_volume<T>(&self, work: impl FnOnce(&mut Volume) -> io::Result<T>) -> io::Result<T> {
        self.on_machine(|machine| work(&mut machine.volume)).unwrap_or_else(|| Err(ErrorKind::Interrupted.into()))
    }

    fn resolve(&self, path: &Path, follows: bool) -> io::Result<String> {
        self.on_volume(|volume| volume.resolve(path, follows))
    }

    fn issue(&self, action: DiskAction) -> io::Result<DiskReply> {
        self.on_machine(|machine| {
            if machine.volume.drive.kills_at(&action) {
                machine.volume.interrupt = Some((0, Interrupt::Kill));
            }
        });
        if !matches!(action, DiskAction::Read { .. }) {
            self.interrupt_if_due();
        }
        let (now, prng) = (self.world.now(), self.world.lock().draws.prng);
        self.on_volume(|volume| volume.issue(action, now, prng))
    }

    fn interrupt_if_due(&self) {
        let due = self.on_machine(|machine| {
            let (changes_left, _) = machine.volume.interrupt.as_mut()?;
            *changes_left = changes_left.saturating_sub(1);
            machine.volume.interrupt.take_if(|(changes_left, _)| *changes_left == 0)
        });
        let kill = |death, cause| Process::kill(&self.world, self.owner.machine, death, cause);
        match due.flatten() {
            Some((_, Interrupt::Kill)) => kill(Death::Exit, "killed between two file system calls"),
            Some((_, Interrupt::PowerLoss)) => kill(Death::PowerLoss, "lost power between two file system calls"),
            Some((_, Interrupt::Sigterm)) => _ = self.on_machine(|machine| machine.terminate(self.world.now())),
            None => {}
        }
    }

    fn create(&self, name: &str) -> io::Result<()> {
        self.issue(DiskAction::Allocate { file: name.into(), size_bytes: 0 }).map(drop)
    }

    fn unlink(&self, name: &str) -> io::Result<()> {
        self.on_volume(|volume| volume.drive.disk.size_of(name).ok_or(ErrorKind::NotFound.into()))?;
        self.displace(name, DiskAction::Remove { file: name.into() })
    }

    /// Performs an action that takes `name` from its file. The handles of that file stay usable.
    fn displace(&self, name: &str, action: DiskAction) -> io::Result<()> {
        let unlinked = self.on_volume(|volume| Ok(volume.keep_open(name)))?;
        let result = self.issue(action).map(drop);
        self.on_volume(|volume| {
            volume.retarget(name, unlinked.filter(|_| result.is_ok()));
            volume.close_unlinked();
            result
        })
    }
}

impl FileSystem for Process {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<File> {
        let name = self.resolve(path, true)?;
        if self.on_volume(|volume| Ok(volume.handles.len() >= volume.handles_max))? {
            return Err(io::Error::other("Too many open files"));
        }
        match (self.on_volume(|volume| Ok(volume.kind(&name)))?, mode) {
            (None, OpenMode::Read | OpenMode::Write) => return Err(ErrorKind::NotFound.into()),
            (None, _) => self.create(&name)?,
            (Some(_), OpenMode::CreateNew) => return Err(ErrorKind::AlreadyExists.into()),
            // The simulated disk cannot truncate a file, so replace it.
            (Some(_), OpenMode::Truncate) => self.unlink(&name).and_then(|()| self.create(&name))?,
            (Some(_), _) => {}
        }
        let number = self.on_volume(|volume| {
            let number = volume.handles.last_key_value().map_or(0, |(number, _)| number + 1);
            volume.handles.insert(number, Handle { target: Target::Named(name), lock: None });
            Ok(number)
        })?;
        Ok(Box::new(Opened { process: self.arc(), number }))
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        if let Some(text) = self.kernel_file(path).or_else(|| self.routing_table(path)) {
            return Ok(text.into());
        }
        let name = self.resolve(path, true)?;
        self.on_volume(|volume| volume.contents(&name).map(Vec::from).ok_or(ErrorKind::NotFound.into()))
    }

    fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        let name = self.resolve(path, true)?;
        self.on_volume(|volume| {
            let hidden = volume.metadata(&name)?;
            Ok(Metadata { device: hidden.device ^ u64::from(volume.mounted_over.is_some()), ..hidden })
        })
    }

    fn read_dir(&self, path: &Path) -> io::Result<Vec<io::Result<OsString>>> {
        let dir = self.resolve(path, true)?;
        let names = self.on_volume(|volume| volume.metadata(&dir).map(|_| volume.names()))?;
        let entry = |name: &String| Some(name.split('\0').next()?.rsplit('/').next()?.into());
        Ok(names.iter().filter(|name| parent(name) == dir).filter_map(entry).map(Ok).collect())
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        if self.is_dir(path) {
            return Ok(());
        }
        path.parent().map_or(Ok(()), |parent| self.create_dir_all(parent))?;
        if self.exists(path) || self.is_symlink(path) {
            return Err(ErrorKind::AlreadyExists.into());
        }
        self.create(&(self.resolve(path, false)? + DIR))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let suffix = if self.is_symlink(from) { LINK } else { "" };
        let from = self.resolve(from, false)? + suffix;
        let to = self.resolve(to, false)? + suffix;
        if self.on_volume(|volume| Ok(volume.kind(&from)))? == Some(FileKind::Dir) {
            return self.on_volume(|volume| volume.rename_dir(&from, &to));
        }
        self.displace(&to, DiskAction::Rename { from: from.as_str().into(), to: to.as_str().into() })?;
        self.on_volume(|volume| {
            volume.retarget(&from, Some(Target::Named(to)));
            Ok(())
        })
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.unlink(&(self.resolve(path, false)? + if self.is_symlink(path) { LINK } else { "" }))
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        if !self.read_dir(path)?.is_empty() {
            return Err(ErrorKind::DirectoryNotEmpty.into());
        }
        self.unlink(&(self.resolve(path, false)? + DIR))
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        for entry in self.read_dir(path)?.into_iter().flatten().map(|name| path.join(name)) {
            let is_dir = self.is_dir(&entry) && !self.is_symlink(&entry);
            if is_dir { self.remove_dir_all(&entry) } else { self.remove_file(&entry) }?;
        }
        self.remove_dir(path)
    }

    fn symlink(&self, target: &Path, link: &Path) -> io::Result<()> {
        let name = self.resolve(link, false)? + LINK;
        self.create(&name)?;
        // The target is part of the directory entry, so it needs no fsync of its own.
        let bytes = Bytes::from(target.display().to_string());
        self.on_volume(|volume| {
            volume.durably(DiskAction::Append { file: name.as_str().into(), offset: 0, bytes });
            volume.durably(DiskAction::Sync { file: name.as_str().into() });
            Ok(())
        })
    }

    /// The disk has no hard links. In a scratch cluster a symlink stands in, which is alike while the original stays.
    fn hard_link(&self, original: &Path, link: &Path) -> io::Result<()> {
        if self.world.scratch.is_some() { self.symlink(original, link) } else { Err(ErrorKind::Unsupported.into()) }
    }

    fn read_link(&self, link: &Path) -> io::Result<PathBuf> {
        let name = self.resolve(link, false)?;
        self.on_volume(|volume| volume.link_target(&name).ok_or(ErrorKind::InvalidInput.into()))
    }

    fn canonicalize(&self, path: &Path) -> io::Result<PathBuf> {
        self.metadata(path)?;
        Ok(Path::new("/").join(self.resolve(path, true)?))
    }

    fn check_writable(&self, dir: &Path) -> io::Result<()> {
        self.metadata(dir).map(drop)
    }
}

#[derive(Debug)]
struct Opened {
    process: Arc<Process>,
    number: u64,
}

impl Opened {
    fn target(&self) -> io::Result<Target> {
        self.process.on_volume(|volume| Ok(volume.handles[&self.number].target.clone()))
    }

    /// Calls `work` on the disk of a file that has lost its name. A disk that was replaced no longer has the file.
    fn on_unlinked<T>(&self, work: impl FnOnce(&mut Disk) -> Option<T>) -> io::Result<T> {
        self.process.on_volume(|volume| work(&mut volume.drive.disk).ok_or(ErrorKind::NotFound.into()))
    }

    fn set_lock(&self, lock: Option<LockMode>) -> io::Result<()> {
        let target = self.target()?;
        self.process.on_volume(|volume| {
            let is_other = |(number, handle): &(&u64, &Handle)| **number != self.number && handle.target == target;
            let mut held = volume.handles.iter().filter(is_other).filter_map(|(_, handle)| handle.lock.zip(lock));
            if held.any(|modes| modes != (LockMode::Shared, LockMode::Shared)) {
                return Err(ErrorKind::WouldBlock.into());
            }
            volume.handles.entry(self.number).and_modify(|handle| handle.lock = lock);
            Ok(())
        })
    }
}

impl OpenFile for Opened {
    fn metadata(&self) -> io::Result<Metadata> {
        match self.target()? {
            Target::Named(name) => self.process.on_volume(|volume| volume.metadata(&name)),
            Target::Unlinked(inode) => {
                let len = self.on_unlinked(|disk| disk.size_of_unlinked(inode))?;
                Ok(Metadata { kind: FileKind::File, len, device: 0, inode, links: 0, changed_ns: 0 })
            }
        }
    }

    fn read_exact_at(&self, into: &mut [u8], offset: u64) -> io::Result<()> {
        let len = into.len() as u64;
        let reply = match self.target()? {
            Target::Named(name) => self.process.issue(DiskAction::Read { file: name.into(), offset, len })?,
            Target::Unlinked(inode) => {
                DiskReply::Data(self.on_unlinked(|disk| disk.read_unlinked(inode, offset, len))?)
            }
        };
        match reply {
            DiskReply::Data(bytes) if bytes.len() == into.len() => into.copy_from_slice(&bytes),
            _ => return Err(ErrorKind::UnexpectedEof.into()),
        }
        Ok(())
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let bytes = Bytes::copy_from_slice(bytes);
        match self.target()? {
            Target::Named(name) => {
                self.process.issue(DiskAction::Append { file: name.into(), offset, bytes }).map(drop)
            }
            Target::Unlinked(inode) => self.on_unlinked(|disk| disk.write_unlinked(inode, offset, bytes)),
        }
    }

    fn grow(&self, _: u64, to: u64) -> io::Result<()> {
        let Target::Named(name) = self.target()? else { return Err(ErrorKind::Unsupported.into()) };
        self.process.issue(DiskAction::Allocate { file: name.into(), size_bytes: to }).map(drop)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        if self.metadata()?.len == len { Ok(()) } else { Err(ErrorKind::Unsupported.into()) }
    }

    fn sync_data(&self) -> io::Result<()> {
        let Target::Named(name) = self.target()? else { return Ok(()) };
        let name = name.into();
        let is_dir = self.metadata()?.kind == FileKind::Dir;
        self.process.issue(if is_dir { DiskAction::SyncDir { dir: name } } else { DiskAction::Sync { file: name } })?;
        Ok(())
    }

    fn sync_all(&self) -> io::Result<()> {
        self.sync_data()
    }

    fn try_lock(&self, mode: LockMode) -> io::Result<()> {
        self.set_lock(Some(mode))
    }

    fn unlock(&self) -> io::Result<()> {
        self.set_lock(None)
    }
}

impl Drop for Opened {
    fn drop(&mut self) {
        self.process.on_machine(|machine| {
            machine.volume.handles.remove(&self.number);
            machine.volume.close_unlinked();
        });
    }
}
