//! The virtual time, and what is to happen.

use super::event::Event;
use crate::queue::Queue;

/// Time passes from one event to the next.
#[derive(Debug, Default)]
pub(super) struct Timeline {
    now: u64,
    queue: Queue<Event>,
}

impl Timeline {
    pub fn now(&self) -> u64 {
        self.now
    }

    /// Plans something for a time; for a time that is over, it comes next.
    pub fn plan(&mut self, at: u64, event: Event) {
        self.queue.push(at, event);
    }

    /// As [`Queue::counts`].
    pub fn counts(&self) -> (u64, u64) {
        self.queue.counts()
    }

    /// Lets the time pass until something is to happen.
    pub fn pass(&mut self) -> Option<Event> {
        let (at, event) = self.queue.pop()?;
        self.now = at;
        Some(event)
    }
}
