//! The context that all parts of the kernel share: the plan, the PRNG, virtual time, the checkers and the statistics.

use std::any::Any;

use super::clients::watch_state::Session;
use super::event::Event;
use super::reference_watcher::ReferenceWatcher;
use super::stats::Stats;
use super::timeline::Timeline;
use crate::check::Suite;
use crate::describe;
use crate::history::HistoryEvent;
use crate::machine::MachineId;
use crate::mark::Mark;
use crate::observe::{KernelEvent, Observation, Observed, Task};
use crate::plan::{Plan, Throttle};
use crate::prng::{Domain, Prng};
use crate::record::Record;

/// The state of a run that belongs to no machine or client.
pub(super) struct Run<'a> {
    pub plan: Plan,
    pub throttle: Throttle,
    pub prng: Prng,
    pub time: Timeline,
    pub record: Record<'a>,
    pub checkers: Suite<'a>,
    pub reference: ReferenceWatcher,
    pub stats: Stats,
}

impl Run<'_> {
    /// The virtual time, in nanoseconds.
    pub fn now(&self) -> u64 {
        self.time.now()
    }

    /// Schedules `event` at the time `at`.
    pub fn at(&mut self, at: u64, event: Event) {
        self.time.plan(at, event);
    }

    /// Schedules `event` after a delay of `wait_ns`.
    pub fn after(&mut self, wait_ns: u64, event: Event) {
        self.time.plan(self.time.now() + wait_ns, event);
    }

    /// Starts recording an event in the digest. `tag` is one of [`crate::tag`].
    pub fn begin(&mut self, tag: u8, machine: Option<MachineId>) {
        self.record.begin(self.time.now(), tag, machine);
    }

    /// Passes an observation to the checkers.
    #[inline(always)]
    pub fn observe(&mut self, what: Observation<'_>) {
        if let Observation::Crashed { machine } = what {
            self.record.died(machine);
        }
        self.checkers.dispatch(&Observed { at: self.time.now(), what });
    }

    /// Appends an event to the client history, and passes it to the checkers.
    pub fn history(&mut self, event: &HistoryEvent) {
        self.stats.coverage.learn_history(event);
        self.record.history(self.time.now(), event);
        if let HistoryEvent::Revision { revision, events } = event {
            self.record.say(|| format!("makes revision {revision}: {}", describe::events(events)));
        }
        self.observe(Observation::History(event));
    }

    /// Records a hit of a coverage mark.
    pub fn mark(&mut self, mark: Mark) {
        self.stats.coverage.mark(mark);
    }

    /// Passes an observation of the kernel to the checkers.
    #[inline(always)]
    pub fn report(&mut self, event: KernelEvent<'_>) {
        self.checkers.report(&mut self.record, self.time.now(), event);
    }

    /// Reports a panic in the code of the member on `machine`.
    #[cold]
    pub fn report_panic(&mut self, machine: MachineId, task: Task, payload: &(dyn Any + Send)) {
        self.report(KernelEvent::Panicked { machine, task, message: &describe::panic(payload) });
    }

    /// Returns whether a checker has found a violation. The run then ends after the current event.
    pub fn has_failed(&self) -> bool {
        self.checkers.violation.is_some()
    }

    /// Schedules the operation at `index` in the plan. Each operation schedules the next, which keeps the queue short.
    pub fn plan_op(&mut self, index: usize) {
        if let Some(op) = self.plan.ops.get(index) {
            self.time.plan(op.at, Event::OpDue { index });
        }
    }

    /// Returns the latency between a member and a client of the Lock service.
    pub fn watch_delay_ns(&self, client: u32, machine: MachineId, direction: u64) -> u64 {
        self.stream_delay_ns(client, client, machine, direction)
    }

    /// Returns the latency between a member and a watch client.
    pub fn session_delay_ns(&self, session: &Session, machine: MachineId, direction: u64) -> u64 {
        self.stream_delay_ns(session.client, session.owner, machine, direction)
    }

    /// Draws a latency for `client`, which is in the region of `owner`.
    fn stream_delay_ns(&self, client: u32, owner: u32, machine: MachineId, direction: u64) -> u64 {
        let words = [u64::from(client), machine.word(), direction, self.now()];
        let is_response = matches!(direction, 1 | 2 | 7);
        self.plan.topology.client_delay_ns(owner, machine, is_response, self.prng.draw(Domain::ClientLink, &words))
    }
}

impl Suite<'_> {
    /// Passes on an observation of the kernel. If it reveals a violation, the trace shows that in its place.
    ///
    /// Unlike [`Run::report`], this takes an event that borrows from the plan.
    #[inline(always)]
    pub(super) fn report(&mut self, record: &mut Record<'_>, at: u64, event: KernelEvent<'_>) {
        let had_failed = self.violation.is_some();
        self.dispatch(&Observed { at, what: Observation::Kernel(event) });
        if let Some(violation) = self.violation.as_ref().filter(|_| !had_failed) {
            record.say(|| format!("VIOLATION: {}", violation.detail));
        }
    }
}
