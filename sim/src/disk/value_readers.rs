//! Gives a member's store access to its value files, as a server's driver does.
//!
//! A view outlives its member and its files, and the checkers read it at any time. So each reader keeps the bytes that
//! were written, and only the driver's reads meet the faults. A read from within a step is a violation.

#![expect(clippy::disallowed_types, reason = "the core's readers must be `Sync`, although one thread uses these")]

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use detcd_core::DiskAction;
use detcd_core::types::Revision;
use detcd_core::value_disk::{ValueDisk, ValueReader};

use super::{Disk, is_value_file};
use crate::prng::{nth, permille};
use crate::sorted::SortedMap;

/// Who is running, and so would be the one to read.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Reading {
    /// A checker or a tool, which gets what was written.
    #[default]
    Checker,
    /// A step or a job, which must not read.
    Step,
    /// The driver, which gets what is on the disk. This many of 1,000 reads fail.
    Driver { failing_permille: u64, draw: u64 },
}

/// What the driver's reads have met.
#[derive(Debug, Default)]
pub(crate) struct Met {
    /// The positions of the values that could not be read.
    pub reports: Vec<(Revision, u32)>,
    /// Whether a read has failed with an I/O error.
    pub has_failed: bool,
}

#[derive(Debug, Default)]
struct Shared {
    reading: Reading,
    met: Met,
}

#[derive(Debug)]
struct Reader {
    shared: Arc<Mutex<Shared>>,
    contents: Mutex<Contents>,
}

#[derive(Debug, Default)]
struct Contents {
    written: Bytes,
    on_disk: Bytes,
    /// A file is remembered after its removal, because a crash may undo that.
    is_removed: bool,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The readers of the value files on one disk.
#[derive(Debug, Default)]
pub(crate) struct ValueReaders {
    shared: Arc<Mutex<Shared>>,
    readers: Mutex<SortedMap<String, Arc<Reader>>>,
}

impl ValueReaders {
    /// Takes the files as they are on `disk`, before a member starts on it.
    pub fn follow(&self, disk: &Disk) {
        let mut former = std::mem::take(&mut *lock(&self.readers));
        for file in disk.files().filter(|file| is_value_file(file)) {
            let on_disk = disk.peek(file, 0, u64::MAX);
            let written = former.remove(file).map_or(on_disk.clone(), |reader| lock(&reader.contents).written.clone());
            let reader = self.reader(Contents { written, on_disk, is_removed: false });
            lock(&self.readers).insert(file.into(), reader);
        }
    }

    /// Follows an action that is about to be issued on `disk`.
    pub fn issued(&self, action: &DiskAction, disk: &Disk) {
        match action {
            DiskAction::Append { file, bytes, .. } if is_value_file(file) => {
                let contents = Contents { written: bytes.clone(), on_disk: bytes.clone(), is_removed: false };
                *lock(&self.find(file).contents) = contents;
            }
            DiskAction::Remove { file } if is_value_file(file) => {
                let mut readers = lock(&self.readers);
                readers.retain(|name, reader| !lock(&reader.contents).is_removed || !disk.is_name_durable(name));
                readers.get(&**file).inspect(|reader| lock(&reader.contents).is_removed = true);
            }
            _ => {}
        }
    }

    /// Changes what the driver reads of `file`, and returns what it read before.
    pub fn replace(&self, file: &str, on_disk: Bytes) -> Bytes {
        std::mem::replace(&mut lock(&self.find(file).contents).on_disk, on_disk)
    }

    /// Runs `work` as this reader.
    pub fn during<T>(&self, reading: Reading, work: impl FnOnce() -> T) -> (T, Met) {
        lock(&self.shared).reading = reading;
        let result = work();
        (result, std::mem::take(&mut *lock(&self.shared)).met)
    }

    fn reader(&self, contents: Contents) -> Arc<Reader> {
        Arc::new(Reader { shared: Arc::clone(&self.shared), contents: Mutex::new(contents) })
    }

    /// Returns the reader of `file`, or a new one if that name is free.
    fn find(&self, file: &str) -> Arc<Reader> {
        let mut readers = lock(&self.readers);
        let known = readers.get(file).filter(|reader| !lock(&reader.contents).is_removed).cloned();
        let reader = known.unwrap_or_else(|| self.reader(Contents::default()));
        readers.insert(file.into(), Arc::clone(&reader));
        reader
    }
}

impl ValueDisk for ValueReaders {
    fn open(&self, file: &str) -> Arc<dyn ValueReader> {
        self.find(file)
    }

    fn spool(&self, bytes: Vec<u8>) -> Result<Arc<dyn ValueReader>, String> {
        let written = Bytes::from(bytes);
        Ok(self.reader(Contents { on_disk: written.clone(), written, is_removed: false }))
    }
}

impl ValueReader for Reader {
    fn read(&self, offset: u64, len: usize) -> Result<Vec<u8>, String> {
        let reading = lock(&self.shared).reading;
        let bytes = match reading {
            Reading::Checker => lock(&self.contents).written.clone(),
            Reading::Step => panic!("it waits for a read of a value file"),
            Reading::Driver { failing_permille, draw } if permille(nth(draw, offset), failing_permille) => {
                lock(&self.shared).met.has_failed = true;
                return Err("input/output error".into());
            }
            Reading::Driver { .. } => lock(&self.contents).on_disk.clone(),
        };
        let rest = usize::try_from(offset).ok().and_then(|start| bytes.get(start..)).unwrap_or_default();
        Ok(rest[..len.min(rest.len())].to_vec())
    }

    fn report(&self, revision: Revision, sub: u32) {
        let mut shared = lock(&self.shared);
        if matches!(shared.reading, Reading::Driver { .. }) {
            shared.met.reports.push((revision, sub));
        }
    }
}
