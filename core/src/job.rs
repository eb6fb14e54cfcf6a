//! CPU-bound work that a node hands to its driver's background threads.
//!
//! A job is a pure function of immutable data. Whoever gets to it first runs it: a thread of the driver, or the node
//! when it needs the result. The node cannot observe which, so its outputs depend only on its inputs, and a replay
//! needs no threads and no recorded results.
#![expect(clippy::disallowed_types, reason = "the mutex makes a job run once; no result depends on who runs it")]

use std::fmt;
use std::panic::RefUnwindSafe;
use std::sync::{Arc, Mutex};

use crate::config::NodeConfig;
use crate::input::Input;
use crate::types::JobId;

/// Work for a background thread. A node emits none unless [`NodeConfig::background_threads`] is set.
#[derive(Clone)]
pub struct Job {
    id: Option<JobId>,
    work: Arc<dyn Run>,
}

impl Job {
    /// Does the work, at any time and on any thread.
    pub fn run(self) {
        self.work.run();
    }

    /// Returns the input that the node must get after [`Job::run`], if it waits for one.
    pub fn completion(&self) -> Option<Input> {
        self.id.map(|id| Input::JobDone { id })
    }
}

impl fmt::Debug for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Job").field("id", &self.id).finish_non_exhaustive()
    }
}

trait Run: Send + Sync + RefUnwindSafe {
    fn run(&self);
}

struct Work<T> {
    function: Option<Box<dyn FnOnce() -> T + Send>>,
    result: Option<T>,
}

impl<T: Send> Run for Mutex<Work<T>> {
    fn run(&self) {
        let mut work = self.lock().expect("a job has panicked");
        if let Some(function) = work.function.take() {
            work.result = Some(function());
        }
    }
}

/// The node's handle on the result of a job.
#[derive(Clone)]
pub(crate) struct Pending<T> {
    /// The completion that has not arrived yet.
    outstanding: Option<JobId>,
    work: Arc<Mutex<Work<T>>>,
}

impl<T: Send + 'static> Pending<T> {
    /// Creates a job without a completion, for the stages of a pipeline.
    pub(crate) fn new(function: impl FnOnce() -> T + Send + 'static) -> Pending<T> {
        let work = Work { function: Some(Box::new(function)), result: None };
        Pending { outstanding: None, work: Arc::new(Mutex::new(work)) }
    }

    /// Returns the driver's handle.
    pub(crate) fn job(&self) -> Job {
        Job { id: self.outstanding, work: self.work.clone() }
    }

    /// Records a completion, which may be that of another job.
    pub(crate) fn on_done(&mut self, id: JobId) {
        self.outstanding.take_if(|outstanding| *outstanding == id);
    }

    /// Returns whether no completion is outstanding.
    pub(crate) fn is_ready(&self) -> bool {
        self.outstanding.is_none()
    }

    /// Returns the result. Runs the job if no thread has begun it, and waits for a thread that has.
    pub(crate) fn finish(self) -> T {
        self.try_finish().expect("this handle has no clone")
    }

    /// Like [`Pending::finish`], but returns `None` if a clone of this handle has taken the result.
    pub(crate) fn try_finish(self) -> Option<T> {
        self.work.run();
        self.work.lock().expect("a job has panicked").result.take()
    }
}

impl<T> fmt::Debug for Pending<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pending").field("outstanding", &self.outstanding).finish_non_exhaustive()
    }
}

/// The jobs that the current step has started.
#[derive(Default)]
pub(crate) struct JobQueue {
    has_threads: bool,
    last_id: JobId,
    started: Vec<Job>,
}

impl JobQueue {
    pub(crate) fn new(config: &NodeConfig) -> JobQueue {
        JobQueue { has_threads: config.background_threads > 0, ..JobQueue::default() }
    }

    /// Starts a job. Without background threads it is ready at once, and [`Pending::finish`] runs it.
    pub(crate) fn start<T: Send + 'static>(&mut self, function: impl FnOnce() -> T + Send + 'static) -> Pending<T> {
        let mut pending = Pending::new(function);
        if self.has_threads {
            self.last_id.0 += 1;
            pending.outstanding = Some(self.last_id);
            self.started.push(pending.job());
        }
        pending
    }

    /// Passes the started jobs to the driver.
    pub(crate) fn drain(&mut self, jobs: &mut Vec<Job>) {
        if !self.started.is_empty() {
            jobs.append(&mut self.started);
        }
    }
}
