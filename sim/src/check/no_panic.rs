//! The `no-panic` checker: no input makes a member panic, or breaks an invariant that its passes verify.

// `no-panic` requires: 1 Encoding; 7 Corruption is never ignored
// `no-panic` forbids: 1 Encoding

use super::{Checker, Interest, Violation};
use crate::observe::{KernelEvent, Observation, Observed, Task};

const NAME: &str = "no-panic";

/// Reports every panic.
#[derive(Debug)]
pub(super) struct NoPanic;

impl Checker for NoPanic {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        Interest::KERNEL
    }

    fn observe(&mut self, seen: &Observed<'_>) -> Result<(), Violation> {
        let Observation::Kernel(KernelEvent::Panicked { machine, task, message }) = seen.what else { return Ok(()) };
        let when = match task {
            Task::Open => " when opened",
            Task::Step => "",
            Task::Read => " while it executed a read",
            Task::Job => " in a background job",
            Task::Hash => " while it hashed",
            Task::Verify => " at a broken invariant",
        };
        Err(finding!("{machine} panicked{when}: {message}").about(machine).crash(NAME, seen.at))
    }
}
