//! The faults that currently keep a machine's member down, paused or busy.

use std::collections::VecDeque;

use crate::prng::below;
use crate::world::event::Event;
use crate::world::faults::crash_trigger::CrashTrigger;

/// The active crash, pause and `slow-member` faults of one machine.
#[derive(Debug, Default)]
pub(in crate::world) struct HostFaults {
    /// The number of faults that keep the member paused.
    pauses: u32,
    /// The longest time that a step takes, and the time until which that holds.
    slowness: (u64, u64),
    /// The end of the last slow step.
    busy_until: u64,
    /// The events that wait until the member resumes.
    pub deferred: VecDeque<Event>,
    /// The number of faults that keep the member down.
    pub downs: u32,
    /// A crash that waits for a certain disk action.
    pub trigger: Option<CrashTrigger>,
}

impl HostFaults {
    pub fn is_paused(&self) -> bool {
        self.pauses > 0
    }

    /// Returns whether inputs have to wait at `now`.
    pub fn is_blocked(&self, now: u64) -> bool {
        self.is_paused() || now < self.busy_until
    }

    /// Lets each step take up to `step_ns`, at least until `until`.
    pub fn slow_down(&mut self, step_ns: u64, until: u64) {
        self.slowness = (step_ns, self.slowness.1.max(until));
    }

    /// Keeps a slow member busy with a step that begins at `now`, and returns when that ends.
    pub fn occupy(&mut self, now: u64, draw: impl FnOnce() -> u64) -> Option<u64> {
        let (step_ns, until) = self.slowness;
        (now < until).then(|| {
            self.busy_until = until.min(now + 1 + below(draw(), step_ns));
            self.busy_until
        })
    }

    /// Adds a fault that pauses the member.
    pub fn pause(&mut self) {
        self.pauses += 1;
    }

    /// Removes such a fault. Returns whether it was the last one.
    pub fn unpause(&mut self) -> bool {
        self.pauses -= 1;
        self.pauses == 0
    }

    /// Drops the deferred events and the crash trigger of a process that has ended.
    pub fn forget(&mut self) {
        self.deferred.clear();
        (self.trigger, self.busy_until) = (None, 0);
    }
}
