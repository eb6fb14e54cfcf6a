//! The faults that currently keep a machine's member down or paused.

use std::collections::VecDeque;

use crate::world::event::Event;
use crate::world::faults::crash_trigger::CrashTrigger;

/// The active crash and pause faults of one machine.
#[derive(Debug, Default)]
pub(in crate::world) struct HostFaults {
    /// How many keep its member paused.
    pauses: u32,
    /// What happens to the member while it stands still.
    pub deferred: VecDeque<Event>,
    /// How many keep the member down.
    pub downs: u32,
    /// A crash that waits for the member to do something.
    pub trigger: Option<CrashTrigger>,
}

impl HostFaults {
    pub fn is_paused(&self) -> bool {
        self.pauses > 0
    }

    /// One fault more lets it stand still.
    pub fn pause(&mut self) {
        self.pauses += 1;
    }

    /// One fault less does. Says whether it was the last one.
    pub fn unpause(&mut self) -> bool {
        self.pauses -= 1;
        self.pauses == 0
    }

    /// Forgets what was to happen to a process that is dead.
    pub fn forget(&mut self) {
        self.deferred.clear();
        self.trigger = None;
    }
}
