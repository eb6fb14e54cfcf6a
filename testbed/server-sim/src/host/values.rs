//! Stands between a member's store and the server's readers of value files, because the checkers share that store.
//!
//! A checker reads a view at any time, also after its process has died, and must not touch the disk. So only the
//! process reads through the server's reader; everybody else gets a copy of what was written. A checker may also drop a
//! view while the world is locked, so the process closes the server's readers later.

use std::collections::BTreeMap;
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};

use bytes::Bytes;
use detcd_core::StoreView;
use detcd_core::state_machine::value_file_name;
use detcd_core::types::Revision;
use detcd_core::value_disk::{ValueDisk, ValueReader};

use super::process::Process;

/// The value files of one process.
pub(super) struct Values {
    this: Weak<Values>,
    process: AssertUnwindSafe<Weak<Process>>,
    server: Arc<dyn ValueDisk>,
    files: Mutex<BTreeMap<String, File>>,
}

struct File {
    of_server: Arc<dyn ValueReader>,
    shared: Weak<Reader>,
}

struct Reader {
    values: Weak<Values>,
    name: String,
    written: OnceLock<Bytes>,
}

impl Values {
    pub fn new(process: &Arc<Process>, server: Arc<dyn ValueDisk>) -> Arc<Values> {
        let process = AssertUnwindSafe(Arc::downgrade(process));
        Arc::new_cyclic(|this| Values { this: this.clone(), process, server, files: Mutex::default() })
    }

    fn files(&self) -> MutexGuard<'_, BTreeMap<String, File>> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Copies the files to which `view` refers, unless that is done.
    pub fn follow(&self, view: &StoreView) {
        for name in view.value_files().map(|(number, _)| value_file_name(number)) {
            let reader = self.files().get(&name).and_then(|file| file.shared.upgrade());
            if let Some(reader) = reader.filter(|reader| reader.written.get().is_none())
                && let Some(contents) = self.contents(&name)
            {
                reader.written.get_or_init(|| contents);
            }
        }
    }

    /// Drops the server's readers of the files to which no view refers.
    pub fn close_unused(&self) {
        let unused: Vec<_> = self.files().extract_if(.., |_, file| file.shared.strong_count() == 0).collect();
        drop(unused);
    }

    fn contents(&self, file: &str) -> Option<Bytes> {
        let contents = self.process.upgrade()?.on_machine(|machine| {
            let name = machine.volume.resolve(&Path::new("/data").join(machine.cluster).join(file), true).ok()?;
            let disk = &machine.volume.drive.disk;
            disk.size_of(&name).map(|size_bytes| disk.peek(&name, 0, size_bytes))
        });
        contents.flatten()
    }
}

impl ValueDisk for Values {
    fn open(&self, file: &str) -> Arc<dyn ValueReader> {
        if let Some(reader) = self.files().get(file).and_then(|file| file.shared.upgrade()) {
            return reader;
        }
        let reader = Arc::new(Reader { values: self.this.clone(), name: file.into(), written: OnceLock::new() });
        let opened = File { of_server: self.server.open(file), shared: Arc::downgrade(&reader) };
        let former = self.files().insert(file.into(), opened);
        drop(former);
        reader
    }

    fn spool(&self, bytes: Vec<u8>) -> Result<Arc<dyn ValueReader>, String> {
        self.server.spool(bytes)
    }
}

impl Reader {
    /// Returns the server's reader, if its process is the one that runs.
    fn of_server(&self) -> Option<Arc<dyn ValueReader>> {
        let values = self.values.upgrade()?;
        let is_own = Process::current().is_some_and(|current| Arc::as_ptr(&current) == values.process.as_ptr());
        values.files().get(&self.name).filter(|_| is_own).map(|file| Arc::clone(&file.of_server))
    }
}

impl ValueReader for Reader {
    fn read(&self, offset: u64, len: usize) -> Result<Vec<u8>, String> {
        if let Some(reader) = self.of_server() {
            return reader.read(offset, len);
        }
        let rest = self.written.get().and_then(|bytes| bytes.get(offset as usize..)).unwrap_or_default();
        Ok(rest[..len.min(rest.len())].to_vec())
    }

    fn report(&self, revision: Revision, sub: u32) {
        self.of_server().inspect(|reader| reader.report(revision, sub));
    }
}

impl fmt::Debug for Values {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.server.fmt(f)
    }
}

impl fmt::Debug for Reader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Reader").field(&self.name).finish()
    }
}
