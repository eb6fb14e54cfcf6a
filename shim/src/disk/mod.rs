//! Performs the node's disk actions on real files in the data directory.
//!
//! Each subdirectory has its own worker thread, which performs actions strictly in the order in which they were issued.
//! This keeps the order of actions on each file, makes a `Sync` cover exactly the writes issued before it, and prevents
//! a slow checkpoint from delaying the WAL. The durability watermark file (`durable.marks`) is fsynced often, so it has
//! a separate worker too. So have the reads of single values, for which apply may be waiting.

pub(crate) mod database_copy;
pub(crate) use data_dir::lock;
mod data_dir;
pub(crate) mod etcd_files;
pub(crate) mod lost;
pub(crate) mod marks_link;
pub(crate) mod own_directories;
mod read_only;
mod reclaim;
pub(crate) mod scratch;
mod sync_pace;
pub(crate) mod value_files;
pub mod wal_dir;
mod wal_reserve;
mod worker;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use detcd_core::types::DiskOp;
use detcd_core::wal::MARKS_FILE;
use detcd_core::{DiskAction, DiskError, DiskReply};
use tokio::sync::mpsc;

pub use data_dir::{DataDir, DataDirError};
pub(crate) use data_dir::{Marker, is_incidental};
pub use read_only::ReadOnlyDir;
use reclaim::SpaceReclaimer;
use value_files::ValueFiles;
use worker::Worker;

use crate::os::host::Host;
use crate::os::tasks::block_on;

/// The callback that receives the result of a disk action. It runs on a worker thread.
pub type Done = Arc<dyn Fn(DiskOp, Result<DiskReply, DiskError>) + Send + Sync>;

/// The kind of fsync, or write, whose latency was measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Synced {
    /// A WAL segment.
    Log,
    /// The durability watermark file, `durable.marks`.
    Marks,
    /// A checkpoint or a received snapshot.
    Checkpoint,
    /// A write to a WAL segment. A large one includes an fsync.
    LogWrite {
        /// The number of bytes written.
        bytes: usize,
    },
}

/// The callback that receives the duration of an fsync. It runs on a worker thread.
pub type Measure = Arc<dyn Fn(Synced, Duration) + Send + Sync>;

/// The maximum number of workers. Further directories share the last one.
const WORKERS_MAX: usize = 5;
/// Selects the worker for the reads from value files that are no longer than this. Such a file never changes.
const VALUE_READS: (&str, u64) = ("values", 2 << 20);
/// How often to check whether the workers have ended.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

type Issued = (DiskOp, DiskAction);

/// The worker threads that perform I/O in a data directory.
pub struct Disk {
    host: Host,
    dir: Arc<DataDir>,
    reclaimer: SpaceReclaimer,
    done: Done,
    measure: Measure,
    /// The worker index for each directory, and for the watermark file.
    worker_of: BTreeMap<String, usize>,
    workers: Vec<mpsc::UnboundedSender<Issued>>,
    /// Each worker holds a clone until it ends.
    running: Arc<()>,
    value_files: Option<ValueFiles>,
}

impl Disk {
    /// Creates the disk without starting any thread. Each worker starts with the first action for its directory.
    pub fn new(host: Host, dir: Arc<DataDir>, done: Done, measure: Measure) -> Disk {
        Disk {
            reclaimer: SpaceReclaimer::new(host.clone()),
            host,
            dir,
            done,
            measure,
            worker_of: BTreeMap::new(),
            workers: Vec::new(),
            running: Arc::default(),
            value_files: None,
        }
    }

    /// Makes the readers of `files` outlast the removal of their files.
    pub(crate) fn with_value_files(self, files: ValueFiles) -> Disk {
        Disk { value_files: Some(files), ..self }
    }

    /// Queues an action without blocking. Its result, or the error from starting a worker, goes to the `done` callback.
    pub fn issue(&mut self, op: DiskOp, action: DiskAction) {
        match self.worker_for(worker_key(&action)) {
            Ok(worker) => self.workers[worker].send((op, action)).expect("a worker runs as long as its sender exists"),
            Err(error) => (self.done)(op, Err(DiskError::Io(format!("cannot start a disk thread: {error}")))),
        }
    }

    fn worker_for(&mut self, worker_key: &str) -> io::Result<usize> {
        if let Some(worker) = self.worker_of.get(worker_key) {
            return Ok(*worker);
        }
        if self.workers.len() < WORKERS_MAX {
            let (sender, mut issued) = mpsc::unbounded_channel::<Issued>();
            let mut worker = Worker::new(self.host.clone(), Arc::clone(&self.dir), self.reclaimer.clone());
            worker.value_files.clone_from(&self.value_files);
            let (done, measure, host) = (Arc::clone(&self.done), Arc::clone(&self.measure), self.host.clone());
            let (name, running) = (format!("disk-{}", self.workers.len()), Arc::clone(&self.running));
            self.host.dedicated(&name, async move {
                let mut results = Vec::new();
                while let Some(first) = issued.recv().await {
                    let mut next = Some(first);
                    while let Some((op, action)) = next {
                        let is_append = matches!(action, DiskAction::Append { .. });
                        let begun = syncs(&action).map(|what| (what, host.now()));
                        let result = worker.perform(action).await;
                        host.blocked().await;
                        begun.into_iter().for_each(|(what, begun)| measure(what, host.now() - begun));
                        next = (is_append && result.is_ok()).then(|| issued.try_recv().ok()).flatten();
                        results.push((op, result));
                        // A write is reported with the fsync that follows it, so that the node wakes up once for both.
                        if !matches!(next, Some((_, DiskAction::Sync { .. }))) {
                            results.drain(..).for_each(|(op, result)| done(op, result));
                        }
                    }
                }
                drop((worker, running));
            })?;
            self.workers.push(sender);
        }
        let worker = self.workers.len() - 1;
        self.worker_of.insert(worker_key.to_string(), worker);
        Ok(worker)
    }

    /// Waits for all issued actions to finish, but at most `timeout`, and stops the workers. It may block the thread.
    pub async fn close(self, timeout: Option<Duration>) {
        let Disk { host, workers, running, .. } = self;
        let deadline = timeout.map(|timeout| host.now() + timeout);
        drop(workers);
        while Arc::strong_count(&running) > 1 {
            if deadline.is_some_and(|deadline| host.now() >= deadline) {
                tracing::warn!("timed out waiting for pending disk writes; exiting without them. Check the disk");
                return;
            }
            host.pause(POLL_INTERVAL).await;
        }
    }
}

/// Returns a function that performs disk actions synchronously on the calling thread, for use before a node runs.
pub fn performer(dir: Arc<DataDir>) -> impl FnMut(DiskAction) -> Result<DiskReply, DiskError> {
    let host = Host::start();
    let mut worker = Worker::new(host.clone(), dir, SpaceReclaimer::new(host));
    move |action| block_on(worker.perform(action))
}

/// Returns the key that selects the action's worker: the file's directory, or the watermark file under any of its
/// names.
fn worker_key(action: &DiskAction) -> &str {
    let file = match action {
        DiskAction::Read { file, len, .. } if is_value_file(file) && *len <= VALUE_READS.1 => return VALUE_READS.0,
        DiskAction::Allocate { file, .. }
        | DiskAction::Append { file, .. }
        | DiskAction::Read { file, .. }
        | DiskAction::Rename { from: file, .. }
        | DiskAction::Remove { file }
        | DiskAction::Sync { file } => file,
        DiskAction::SyncDir { dir } => return dir,
    };
    if file.starts_with(MARKS_FILE) {
        return MARKS_FILE;
    }
    file.rsplit_once('/').map_or("", |(folder, _)| folder)
}

fn is_value_file(name: &str) -> bool {
    name.ends_with(".val")
}

/// Returns the latency metric that the action counts towards, if any.
fn syncs(action: &DiskAction) -> Option<Synced> {
    match action {
        DiskAction::Sync { file } if file.ends_with(".wal") => Some(Synced::Log),
        DiskAction::Sync { file } if **file == *MARKS_FILE => Some(Synced::Marks),
        DiskAction::Sync { file } if file.contains(".ckpt") => Some(Synced::Checkpoint),
        DiskAction::Append { file, bytes, .. } if file.ends_with(".wal") => {
            Some(Synced::LogWrite { bytes: bytes.len() })
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests;
