//! The queue of a connection's calls that are ready to be polled. All calls run on the connection's task, so their
//! output is written together, and the task is woken only once for all calls that become ready in the meantime.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Wake, Waker};

use futures_util::task::AtomicWaker;

/// The calls that are ready to be polled, in the order in which they were woken.
#[derive(Debug, Default)]
pub(crate) struct Ready {
    call_wakers: Mutex<Vec<Arc<CallWaker>>>,
    task: AtomicWaker,
}

/// The waker of one call. Wakers are reused, so a stale clone may wake a later call spuriously.
#[derive(Debug)]
pub(crate) struct CallWaker {
    number: AtomicU32,
    is_ready: AtomicBool,
    ready: Arc<Ready>,
}

impl Ready {
    /// Registers the connection's task, which is woken when a call becomes ready.
    pub(crate) fn register(&self, task: &Waker) {
        self.task.register(task);
    }

    /// Appends the ready calls to `into`, oldest stream first. tokio's `watch` channels wake their receivers in a
    /// random order, which a simulation could not repeat.
    pub(crate) fn take(&self, into: &mut Vec<Arc<CallWaker>>) {
        let earlier = into.len();
        into.append(&mut self.call_wakers.lock().unwrap_or_else(PoisonError::into_inner));
        into[earlier..].sort_unstable_by_key(|waker| waker.number());
    }
}

impl CallWaker {
    /// Creates a waker for the call on stream `number`.
    pub(crate) fn new(ready: &Arc<Ready>, number: u32) -> Arc<CallWaker> {
        Arc::new(CallWaker { number: number.into(), is_ready: false.into(), ready: Arc::clone(ready) })
    }

    /// Reassigns the waker to the call on stream `number`.
    pub(crate) fn reuse(&self, number: u32) {
        self.number.store(number, Ordering::Relaxed);
    }

    /// Returns the stream ID of the call that owns this waker.
    pub(crate) fn number(&self) -> u32 {
        self.number.load(Ordering::Relaxed)
    }

    /// Clears the ready flag before the call is polled, so that a later wake-up queues it again. Returns its stream ID.
    pub(crate) fn turn(&self) -> u32 {
        self.is_ready.store(false, Ordering::SeqCst);
        self.number()
    }
}

impl Wake for CallWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.is_ready.swap(true, Ordering::SeqCst) {
            return;
        }
        let mut call_wakers = self.ready.call_wakers.lock().unwrap_or_else(PoisonError::into_inner);
        call_wakers.push(Arc::clone(self));
        let is_first = call_wakers.len() == 1;
        drop(call_wakers);
        if is_first {
            self.ready.task.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct Counted(AtomicU32);

    impl Wake for Counted {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    #[test]
    fn the_task_is_woken_once_for_all_calls_that_become_ready() {
        let (ready, task) = (Arc::new(Ready::default()), Arc::new(Counted::default()));
        ready.register(&Waker::from(Arc::clone(&task)));
        let call_wakers: Vec<_> = (1..4).map(|number| CallWaker::new(&ready, number)).collect();
        for call_waker in call_wakers.iter().rev().chain(&call_wakers) {
            call_waker.wake_by_ref();
        }
        assert_eq!(task.0.load(Ordering::SeqCst), 1);
        let mut turns = Vec::new();
        ready.take(&mut turns);
        assert_eq!(turns.iter().map(|call_waker| call_waker.turn()).collect::<Vec<_>>(), [1, 2, 3]);
        ready.register(&Waker::from(Arc::clone(&task)));
        call_wakers[1].wake_by_ref();
        assert_eq!(task.0.load(Ordering::SeqCst), 2);
    }
}
