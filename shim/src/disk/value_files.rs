//! Reads value files for responses, watch events, backups and tools. The node's own reads are disk actions.
//!
//! A file is opened on its first read, and the most recently opened ones stay open. A file that the node removes stays
//! open for as long as a view refers to it. If too many do, as during a slow backup, it is *parked* instead: it gets a
//! temporary name, and is removed with its last view, or by the next start.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::io;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use detcd_core::NodeConfig;
use detcd_core::snapshot::CHECKPOINT_DIR;
use detcd_core::types::Revision;
use detcd_core::value_disk::{ValueDisk, ValueReader};

use super::scratch::{PAGE_BYTES, ScratchFile};
use crate::os::durable;
use crate::os::fs::{File, FileSystem, OpenMode, fs};
use crate::os::host::Host;
use crate::os::memory::limit_bytes;

/// How many files stay open: of those that have a name, and of those that were removed.
const OPEN_FILES_MAX: usize = 32;

/// How often `Defragment` checks whether the parked files are gone.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// By default, the store may take this percentage of the memory limit before values move to disk.
const BUDGET_PERCENT: u64 = 40;

/// A value file is this fraction of the budget, within the limits below, because a member holds several in memory.
const FILES_PER_BUDGET: u64 = 16;
const FILE_BYTES_MIN: u64 = 1 << 20;
const FILE_BYTES_MAX: u64 = 32 << 20;

/// Receives the revision and the sub-revision of a value that could not be read.
type Report = Box<dyn Fn(Revision, u32) + Send + Sync>;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The value files of one data directory. Cheap to clone.
#[derive(Clone)]
pub(crate) struct ValueFiles(Arc<Shared>);

struct Shared {
    /// That of the thread that created this, because any thread may read.
    fs: AssertUnwindSafe<Arc<dyn FileSystem>>,
    data_dir: PathBuf,
    report: AssertUnwindSafe<Report>,
    readers: Mutex<BTreeMap<String, Weak<Reader>>>,
    opened: Mutex<VecDeque<Arc<File>>>,
    /// The number of files that are open and removed.
    removed: AtomicUsize,
    parked: Mutex<BTreeSet<String>>,
    spool_dir: PathBuf,
    /// A tool's temporary file, and the offset of its next write.
    spool: Mutex<Option<(Arc<ScratchFile>, u64)>>,
}

struct Reader {
    shared: Arc<Shared>,
    name: String,
    handle: Mutex<Handle>,
}

enum Handle {
    /// The file is closed if this is dangling.
    Cached(Weak<File>),
    /// The same under its temporary name.
    Parked(Weak<File>),
    Removed(Arc<File>),
}

/// A part of the temporary file.
#[derive(Debug)]
struct Spooled {
    file: AssertUnwindSafe<Arc<ScratchFile>>,
    start: u64,
}

impl ValueFiles {
    /// Creates the readers of a member, which passes the values that cannot be read to `report`.
    pub fn of_member(data_dir: &Path, report: impl Fn(Revision, u32) + Send + Sync + 'static) -> ValueFiles {
        ValueFiles::new(data_dir, data_dir, Box::new(report))
    }

    /// Creates the readers of a tool, which keeps the values that do not fit into memory in `spool_dir`.
    pub fn of_tool(data_dir: &Path, spool_dir: &Path) -> ValueFiles {
        ValueFiles::new(data_dir, spool_dir, Box::new(|_, _| {}))
    }

    fn new(data_dir: &Path, spool_dir: &Path, report: Report) -> ValueFiles {
        ValueFiles(Arc::new(Shared {
            fs: AssertUnwindSafe(fs()),
            data_dir: data_dir.into(),
            report: AssertUnwindSafe(report),
            readers: Mutex::default(),
            opened: Mutex::default(),
            removed: AtomicUsize::new(0),
            parked: Mutex::default(),
            spool_dir: spool_dir.into(),
            spool: Mutex::default(),
        }))
    }

    /// Returns `node` with these files, and with the budget of `--value-memory-bytes` under this memory limit.
    pub fn configure(&self, node: NodeConfig, flag: i64, limit_bytes: Option<u64>) -> NodeConfig {
        let value_budget_bytes = match flag {
            0 => limit_bytes.map(|bytes| bytes / 100 * BUDGET_PERCENT),
            _ => u64::try_from(flag).ok(),
        };
        let file_bytes = value_budget_bytes.unwrap_or(u64::MAX) / FILES_PER_BUDGET;
        let value_file_bytes = file_bytes.clamp(FILE_BYTES_MIN, FILE_BYTES_MAX);
        NodeConfig { value_budget_bytes, value_file_bytes, value_disk: Some(Arc::new(self.clone())), ..node }
    }

    /// Keeps a file readable that is about to be removed, if a view still refers to it.
    pub(super) fn keep_readable(&self, name: &str) -> io::Result<()> {
        let reader = lock(&self.0.readers).remove(name).as_ref().and_then(Weak::upgrade);
        let Some(reader) = reader else { return Ok(()) };
        let mut handle = lock(&reader.handle);
        if self.0.removed.load(Ordering::SeqCst) < OPEN_FILES_MAX
            && let Ok(file) = reader.open(&mut handle)
        {
            *handle = Handle::Removed(file);
            self.0.removed.fetch_add(1, Ordering::SeqCst);
            return Ok(());
        }
        match self.0.fs.rename(&self.0.data_dir.join(name), &reader.parked_path()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            renamed => renamed?,
        }
        *handle = Handle::Parked(handle.file().as_ref().map_or_else(Weak::new, Arc::downgrade));
        lock(&self.0.parked).insert(name.into());
        Ok(())
    }

    /// Waits until the files that are parked now are gone, and makes their removal durable.
    pub(crate) async fn outlast_parked(&self, host: &Host) -> io::Result<()> {
        let earlier = lock(&self.0.parked).clone();
        while !lock(&self.0.parked).is_disjoint(&earlier) {
            host.sleep(POLL_INTERVAL).await;
        }
        let dir = self.0.data_dir.join(CHECKPOINT_DIR);
        host.spawn_blocking(move || durable::sync_dir(&dir)).await
    }
}

/// Returns `node` for a tool that has no flags for memory, and reads the directory `data_dir`, if any. What exceeds
/// the default budget goes to the system's temporary directory.
pub(crate) fn for_tool(node: NodeConfig, data_dir: Option<&Path>) -> NodeConfig {
    let spool_dir = std::env::temp_dir();
    ValueFiles::of_tool(data_dir.unwrap_or(&spool_dir), &spool_dir).configure(node, 0, limit_bytes(0))
}

impl Shared {
    /// Creates a file without a name. It is encrypted, because the store may be.
    fn create_spool(&self) -> io::Result<ScratchFile> {
        let host = Host::start();
        let path = self.spool_dir.join(format!("detcd-{:016x}.tmp", host.seed()?));
        self.fs.create_dir_all(&self.spool_dir)?;
        let file = self.fs.open(&path, OpenMode::CreateNew)?;
        self.fs.remove_file(&path)?;
        Ok(ScratchFile::new(file, Some(host.entropy()?)))
    }

    fn spool(&self, bytes: Vec<u8>) -> io::Result<Spooled> {
        let mut spool = lock(&self.spool);
        if spool.is_none() {
            *spool = Some((Arc::new(self.create_spool()?), 0));
        }
        let (file, end) = spool.as_mut().expect("it was just created");
        let start = *end;
        *end += bytes.len().next_multiple_of(PAGE_BYTES) as u64;
        file.write(bytes, start)?;
        Ok(Spooled { file: AssertUnwindSafe(Arc::clone(file)), start })
    }
}

impl ValueDisk for ValueFiles {
    fn open(&self, file: &str) -> Arc<dyn ValueReader> {
        let mut readers = lock(&self.0.readers);
        if let Some(reader) = readers.get(file).and_then(Weak::upgrade) {
            return reader;
        }
        let handle = Mutex::new(Handle::Cached(Weak::new()));
        let reader = Arc::new(Reader { shared: Arc::clone(&self.0), name: file.into(), handle });
        readers.insert(file.into(), Arc::downgrade(&reader));
        reader
    }

    fn spool(&self, bytes: Vec<u8>) -> Result<Arc<dyn ValueReader>, String> {
        match self.0.spool(bytes) {
            Ok(spooled) => Ok(Arc::new(spooled)),
            Err(error) => Err(format!("{}: {error}", self.0.spool_dir.display())),
        }
    }
}

impl Reader {
    fn parked_path(&self) -> PathBuf {
        self.shared.data_dir.join(format!("{}.tmp", self.name))
    }

    fn open(&self, handle: &mut Handle) -> io::Result<Arc<File>> {
        if let Some(file) = handle.file() {
            return Ok(file);
        }
        let shared = &self.shared;
        let (path, cached) = match handle {
            Handle::Cached(cached) => (shared.data_dir.join(&self.name), cached),
            Handle::Parked(cached) => (self.parked_path(), cached),
            Handle::Removed(_) => unreachable!("a removed file stays open"),
        };
        let file = Arc::new(shared.fs.open(&path, OpenMode::Read)?);
        *cached = Arc::downgrade(&file);
        let mut opened = lock(&shared.opened);
        opened.push_back(Arc::clone(&file));
        let oldest = if opened.len() > OPEN_FILES_MAX { opened.pop_front() } else { None };
        drop(opened);
        drop(oldest);
        Ok(file)
    }
}

impl Handle {
    fn file(&self) -> Option<Arc<File>> {
        match self {
            Handle::Cached(file) | Handle::Parked(file) => file.upgrade(),
            Handle::Removed(file) => Some(Arc::clone(file)),
        }
    }
}

impl ValueReader for Reader {
    fn read(&self, offset: u64, len: usize) -> Result<Vec<u8>, String> {
        let file = self.open(&mut lock(&self.handle));
        file.and_then(|file| file.read_vec_at(len, offset)).map_err(|error| error.to_string())
    }

    fn report(&self, revision: Revision, sub: u32) {
        (self.shared.report.0)(revision, sub);
    }
}

/// Closes the file, so that its removal frees its space.
impl Drop for Reader {
    fn drop(&mut self) {
        // A file that got no values is never removed.
        let mut readers = lock(&self.shared.readers);
        if readers.get(&self.name).is_some_and(|known| known.strong_count() == 0) {
            readers.remove(&self.name);
        }
        drop(readers);
        let handle = lock(&self.handle);
        if let Some(file) = handle.file() {
            lock(&self.shared.opened).retain(|opened| !Arc::ptr_eq(opened, &file));
        }
        match *handle {
            Handle::Cached(_) => {}
            Handle::Removed(_) => _ = self.shared.removed.fetch_sub(1, Ordering::SeqCst),
            Handle::Parked(_) => {
                if let Err(error) = self.shared.fs.remove_file(&self.parked_path()) {
                    tracing::warn!(%error, path = %self.parked_path().display(), "failed to remove a value file");
                }
                lock(&self.shared.parked).remove(&self.name);
            }
        }
    }
}

impl ValueReader for Spooled {
    fn read(&self, offset: u64, len: usize) -> Result<Vec<u8>, String> {
        self.file.read(self.start + offset, len).map_err(|error| error.to_string())
    }
}

impl fmt::Debug for ValueFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ValueFiles").field(&self.0.data_dir).finish()
    }
}

impl fmt::Debug for Reader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Reader").field(&self.name).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removed_files_stay_readable_although_more_are_removed_and_read_than_stay_open() {
        let dir = tempfile::tempdir().unwrap();
        let files = ValueFiles::of_tool(dir.path(), dir.path());
        let create = |number: usize| {
            std::fs::write(dir.path().join(number.to_string()), format!("{number:04}")).unwrap();
            files.open(&number.to_string())
        };
        let readers: Vec<_> = (0..4 * OPEN_FILES_MAX).map(create).collect();
        for number in 0..3 * OPEN_FILES_MAX {
            files.keep_readable(&number.to_string()).unwrap();
            let is_unlinked = std::fs::remove_file(dir.path().join(number.to_string())).is_ok();
            assert_eq!(is_unlinked, number < OPEN_FILES_MAX);
        }
        for (number, reader) in readers.iter().enumerate().chain(readers.iter().enumerate()) {
            assert_eq!(reader.read(0, 4).unwrap(), format!("{number:04}").into_bytes());
        }
        assert_eq!(lock(&files.0.opened).len(), OPEN_FILES_MAX);
        drop(readers);
        assert!(lock(&files.0.opened).is_empty() && lock(&files.0.readers).is_empty());
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), OPEN_FILES_MAX);
    }

    #[test]
    fn the_spool_has_no_name_and_returns_each_part() {
        let dir = tempfile::tempdir().unwrap();
        let files = ValueFiles::of_tool(dir.path(), dir.path());
        let parts = [vec![1; PAGE_BYTES + 1], vec![2; 7], vec![3; 3 * PAGE_BYTES]];
        let readers = parts.clone().map(|part| files.spool(part).unwrap());
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
        for (part, reader) in parts.iter().zip(readers) {
            assert_eq!(reader.read(1, part.len() - 1).unwrap(), part[1..]);
        }
    }
}
