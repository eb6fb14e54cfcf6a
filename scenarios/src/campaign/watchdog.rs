//! Gives up on a run whose simulated time stands still, as in an endless loop.

use std::panic::resume_unwind;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

/// The timeout is counted in polls, so that a suspended process does not reach it.
const POLLS: u32 = 20;

/// Runs `work` on a thread of its own. Returns `None` if `progress` has not changed for `timeout`. A thread cannot be
/// killed, so that one is left running.
pub(crate) fn watch<T: Send + 'static>(
    timeout: Duration,
    progress: impl Fn() -> u64,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let (sender, result) = mpsc::channel();
    let builder = thread::Builder::new().name(thread::current().name().unwrap_or("run").into());
    let worker = builder.spawn(move || drop(sender.send(work()))).expect("the system starts a thread");
    let mut last = progress();
    let mut idle_polls = 0;
    while idle_polls < POLLS {
        match result.recv_timeout(timeout / POLLS) {
            Ok(value) => return Some(value),
            Err(RecvTimeoutError::Disconnected) => resume_unwind(worker.join().expect_err("it has sent nothing")),
            Err(RecvTimeoutError::Timeout) => {}
        }
        let now = progress();
        idle_polls = if now == last { idle_polls + 1 } else { 0 };
        last = now;
    }
    None
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(20);

    #[test]
    fn work_without_progress_is_abandoned() {
        let (_never, blocked) = mpsc::channel::<()>();
        assert_eq!(watch(TIMEOUT, || 7, move || blocked.recv()), None);
    }

    #[test]
    fn work_that_makes_progress_may_take_many_timeouts() {
        let (release, blocked) = mpsc::channel();
        let polls = Cell::new(0);
        let progress = || {
            polls.set(polls.get() + 1);
            if polls.get() == 5 * POLLS {
                release.send("done").expect("it waits");
            }
            u64::from(polls.get() / (POLLS / 2))
        };
        assert_eq!(watch(TIMEOUT, progress, move || blocked.recv()), Some(Ok("done")));
    }
}
