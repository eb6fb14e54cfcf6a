//! Runs the node's background jobs in order, on a bounded number of the runtime's blocking threads.

use std::collections::VecDeque;
use std::panic::catch_unwind;
use std::sync::{Arc, Mutex, PoisonError};

use detcd_core::Job;

use crate::driver::inbox::Inbox;
use crate::os::tasks::Runtime;

/// The pool. Its queue needs no limit, because the node bounds its outstanding jobs.
pub struct Jobs {
    runtime: Runtime,
    inbox: Arc<Inbox>,
    queue: Mutex<Queue>,
}

struct Queue {
    jobs: VecDeque<Job>,
    free_threads: usize,
}

impl Jobs {
    /// Creates a pool that sends completions to `inbox`.
    pub(super) fn new(runtime: Runtime, inbox: Arc<Inbox>, threads: usize) -> Arc<Jobs> {
        Arc::new(Jobs { runtime, inbox, queue: Mutex::new(Queue { jobs: VecDeque::new(), free_threads: threads }) })
    }

    pub(super) fn start(self: &Arc<Jobs>, job: Job) {
        let mut queue = self.queue.lock().unwrap_or_else(PoisonError::into_inner);
        queue.jobs.push_back(job);
        if queue.free_threads > 0 {
            queue.free_threads -= 1;
            drop(queue);
            let pool = Arc::clone(self);
            self.runtime.spawn_blocking(move || pool.work());
        }
    }

    fn work(&self) {
        while let Some(job) = self.next() {
            let completion = job.completion();
            // After a panic, the node panics, too, when it takes the result.
            drop(catch_unwind(|| job.run()));
            completion.into_iter().for_each(|input| self.inbox.enqueue(input.into()));
        }
    }

    /// Takes the next job, or frees the calling thread if there is none.
    fn next(&self) -> Option<Job> {
        let mut queue = self.queue.lock().unwrap_or_else(PoisonError::into_inner);
        queue.free_threads += usize::from(queue.jobs.is_empty());
        queue.jobs.pop_front()
    }
}
