//! Virtual time and the queue of scheduled events.

use super::event::Event;
use crate::queue::Queue;

/// The virtual clock, which jumps from one event to the next.
#[derive(Debug, Default)]
pub(super) struct Timeline {
    now: u64,
    queue: Queue<Event>,
}

impl Timeline {
    pub fn now(&self) -> u64 {
        self.now
    }

    /// Schedules `event` at the time `at`. If that time has passed, the event comes next.
    pub fn plan(&mut self, at: u64, event: Event) {
        self.queue.push(at, event);
    }

    /// As [`Queue::counts`].
    pub fn counts(&self) -> (u64, u64) {
        self.queue.counts()
    }

    /// Advances the time to the next event, and returns that event.
    pub fn pass(&mut self) -> Option<Event> {
        let (at, event) = self.queue.pop()?;
        self.now = at;
        Some(event)
    }
}
