//! Runs the node's background jobs in order, on a bounded number of the runtime's blocking threads.

use std::collections::VecDeque;
use std::panic::catch_unwind;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use detcd_core::Job;

use crate::driver::inbox::Inbox;
use crate::os::tasks::Runtime;

/// A thread waits this long for another job. The runtime would give each job to another of its threads, and each
/// thread's heap keeps megabytes of freed buffers.
const KEEP_THREAD_FOR: Duration = Duration::from_millis(500);

/// The pool. Its queue needs no limit, because the node bounds its outstanding jobs.
pub struct Jobs {
    runtime: Runtime,
    inbox: Arc<Inbox>,
    queue: Mutex<Queue>,
    filled: Condvar,
}

struct Queue {
    jobs: VecDeque<Job>,
    /// How many more threads may be started.
    free_threads: usize,
    waiting_threads: usize,
}

impl Jobs {
    /// Creates a pool that sends completions to `inbox`.
    pub(super) fn new(runtime: Runtime, inbox: Arc<Inbox>, threads: usize) -> Arc<Jobs> {
        let queue = Mutex::new(Queue { jobs: VecDeque::new(), free_threads: threads, waiting_threads: 0 });
        Arc::new(Jobs { runtime, inbox, queue, filled: Condvar::new() })
    }

    pub(super) fn start(self: &Arc<Jobs>, job: Job) {
        let mut queue = self.queue.lock().unwrap_or_else(PoisonError::into_inner);
        queue.jobs.push_back(job);
        if queue.waiting_threads >= queue.jobs.len() {
            self.filled.notify_one();
        } else if queue.free_threads > 0 {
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

    /// Takes the next job, or frees the calling thread if none comes.
    fn next(&self) -> Option<Job> {
        let mut queue = self.queue.lock().unwrap_or_else(PoisonError::into_inner);
        if matches!(self.runtime, Runtime::Real(_)) {
            queue.waiting_threads += 1;
            let woken = self.filled.wait_timeout_while(queue, KEEP_THREAD_FOR, |queue| queue.jobs.is_empty());
            queue = woken.unwrap_or_else(PoisonError::into_inner).0;
            queue.waiting_threads -= 1;
        }
        queue.free_threads += usize::from(queue.jobs.is_empty());
        queue.jobs.pop_front()
    }
}
