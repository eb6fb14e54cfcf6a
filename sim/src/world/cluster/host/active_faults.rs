//! The faults that currently keep a machine's member down or paused.

use std::collections::VecDeque;

use crate::world::event::Event;
use crate::world::faults::crash_trigger::CrashTrigger;

/// The active crash and pause faults of one machine.
#[derive(Debug, Default)]
pub(in crate::world) struct HostFaults {
    /// The number of faults that keep the member paused.
    pauses: u32,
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
        self.trigger = None;
    }
}
