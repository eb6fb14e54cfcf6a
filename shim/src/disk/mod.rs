//! The disk: real files under the data directory.
//!
//! Each folder has a thread of its own, a lane, which performs actions strictly in the order in which they were issued;
//! so the order of actions on one file is kept, a `Sync` covers exactly what was issued before it, and a slow
//! checkpoint does not stand in the way of the log. Nor do the log's own marks, which are synced again and again: they
//! have a lane, too.

mod data_dir;
mod read_only;
mod reclaim;
mod worker;

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use detcd_core::types::DiskOp;
use detcd_core::wal::MARKS_FILE;
use detcd_core::{DiskAction, DiskError, DiskReply};

pub use data_dir::{DataDir, DataDirError};
pub use read_only::ReadOnlyDir;
use reclaim::SpaceReclaimer;
use worker::Worker;

use crate::runtime::host::Host;

/// Takes the result of an operation; called on a lane's thread.
pub type Done = Arc<dyn Fn(DiskOp, Result<DiskReply, DiskError>) + Send + Sync>;

/// Of what a sync is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Synced {
    /// The log.
    Log,
    /// Its marks, which stand beside it.
    Marks,
}

/// Learns how long a sync took; called on a lane's thread.
pub type Measure = Arc<dyn Fn(Synced, Duration) + Send + Sync>;

/// More folders than this share the last lane.
const WORKERS_MAX: usize = 4;
/// How often it is looked whether the threads have ended.
const LOOK_EVERY: Duration = Duration::from_millis(10);

type Issued = (DiskOp, DiskAction);

/// The threads that work on a data directory.
pub struct Disk {
    host: Host,
    dir: Arc<DataDir>,
    reclaimer: SpaceReclaimer,
    done: Done,
    measure: Measure,
    /// The lane of each folder, or file that has one.
    worker_of: BTreeMap<String, usize>,
    workers: Vec<(mpsc::Sender<Issued>, JoinHandle<()>)>,
}

impl Disk {
    /// A disk without threads yet; they start with the first action in a folder.
    pub fn new(host: Host, dir: Arc<DataDir>, done: Done, measure: Measure) -> Disk {
        let (reclaimer, worker_of) = (SpaceReclaimer::new(host.clone()), BTreeMap::new());
        Disk { reclaimer, host, dir, done, measure, worker_of, workers: Vec::new() }
    }

    /// Issues an action. Never blocks; the result goes to `done`, an error of starting a thread too.
    pub fn issue(&mut self, op: DiskOp, action: DiskAction) {
        match self.worker_for(worker_key(&action)) {
            Ok(worker) => self.workers[worker].0.send((op, action)).expect("a lane lives as long as its sender"),
            Err(error) => (self.done)(op, Err(DiskError::Io(format!("cannot start a disk thread: {error}")))),
        }
    }

    fn worker_for(&mut self, worker_key: &str) -> io::Result<usize> {
        if let Some(worker) = self.worker_of.get(worker_key) {
            return Ok(*worker);
        }
        if self.workers.len() < WORKERS_MAX {
            let (sender, issued) = mpsc::channel::<Issued>();
            let mut worker = Worker::new(self.host.clone(), Arc::clone(&self.dir), self.reclaimer.clone());
            let (done, measure, host) = (Arc::clone(&self.done), Arc::clone(&self.measure), self.host.clone());
            let name = format!("disk-{}", self.workers.len());
            let thread = self.host.thread(&name, move || {
                for (op, action) in issued {
                    let begun = syncs(&action).map(|what| (what, host.now()));
                    let result = worker.perform(action);
                    begun.into_iter().for_each(|(what, begun)| measure(what, host.now() - begun));
                    done(op, result);
                }
            })?;
            self.workers.push((sender, thread));
        }
        let worker = self.workers.len() - 1;
        self.worker_of.insert(worker_key.to_string(), worker);
        Ok(worker)
    }

    /// Performs what was issued and ends the threads.
    pub fn close(self) {
        for thread in self.stop_workers() {
            // A lane that panicked has told so on stderr; there is nothing left to do for it.
            let _ = thread.join();
        }
    }

    /// As [`Disk::close`], but leaves threads alone that take longer than `timeout`: a disk may never answer.
    pub fn close_within(self, timeout: Duration) {
        let host = self.host.clone();
        let deadline = host.now() + timeout;
        let threads = self.stop_workers();
        while !threads.iter().all(JoinHandle::is_finished) {
            if host.now() >= deadline {
                tracing::warn!("the disk has not answered yet; it is not waited for any longer");
                return;
            }
            host.pause_thread(LOOK_EVERY);
        }
    }

    /// Issues nothing more.
    fn stop_workers(self) -> Vec<JoinHandle<()>> {
        self.workers.into_iter().map(|(_sender, thread)| thread).collect()
    }
}

/// Performs one action after the other, for whoever has nothing else to do.
pub fn performer(dir: Arc<DataDir>) -> impl FnMut(DiskAction) -> Result<DiskReply, DiskError> {
    let host = Host::start();
    let mut worker = Worker::new(host.clone(), dir, SpaceReclaimer::new(host));
    move |action| worker.perform(action)
}

/// What has the lane that performs the action: a folder, relative to the data directory, or the file of the marks under
/// any of its names.
fn worker_key(action: &DiskAction) -> &str {
    let file = match action {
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

/// What the action syncs, if that is measured.
fn syncs(action: &DiskAction) -> Option<Synced> {
    match action {
        DiskAction::Sync { file } if file.ends_with(".wal") => Some(Synced::Log),
        DiskAction::Sync { file } if **file == *MARKS_FILE => Some(Synced::Marks),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
