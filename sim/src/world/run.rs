//! What every part of a world works with: what the seed decided, the time, who is told of what happens, and what is
//! counted for the report.

use super::digest_and_trace::Record;
use super::event::Event;
use super::observers::Checkers;
use super::reference_watcher::Witness;
use super::stats::Tally;
use super::timeline::Timeline;
use crate::check::{Violation, ViolationKind};
use crate::history::HistoryEvent;
use crate::machine::MachineId;
use crate::mark::Mark;
use crate::observe::{Observation, Observed};
use crate::plan::Plan;
use crate::weather::{Domain, Weather};

/// A run, whoever takes part in it.
pub(super) struct Run<'a> {
    pub plan: Plan,
    pub weather: Weather,
    pub time: Timeline,
    pub record: Record<'a>,
    pub checkers: Checkers<'a>,
    pub witness: Witness,
    pub tally: Tally,
}

impl Run<'_> {
    /// The virtual time, in nanoseconds.
    pub fn now(&self) -> u64 {
        self.time.now()
    }

    /// Something is to happen at a time.
    pub fn at(&mut self, at: u64, event: Event) {
        self.time.plan(at, event);
    }

    /// Something is to happen after a while.
    pub fn after(&mut self, wait_ns: u64, event: Event) {
        self.time.plan(self.time.now() + wait_ns, event);
    }

    /// An event begins to be recorded. `tag` tells its kind.
    pub fn begin(&mut self, tag: u8, machine: Option<MachineId>) {
        self.record.begin(self.time.now(), tag, machine);
    }

    /// Tells the observers.
    pub fn observe(&mut self, what: Observation<'_>) {
        if let Observation::Crashed { machine } = what {
            self.record.fact(|facts| facts.died.push(machine));
        }
        self.checkers.tell(&Observed { at: self.time.now(), what });
    }

    /// Tells the observers what a client did or saw, or what became of the store.
    pub fn history(&mut self, event: &HistoryEvent) {
        self.tally.rare.learn_history(event);
        self.record.fact(|facts| facts.history.push(event.clone()));
        if let HistoryEvent::Revision { revision, events } = event {
            self.record.say(|| format!("makes revision {revision}: {}", crate::describe::events(events)));
        }
        self.observe(Observation::History(event));
    }

    /// A rare place was reached.
    pub fn mark(&mut self, mark: Mark) {
        self.tally.rare.mark(mark);
    }

    /// The run is broken.
    #[cold]
    pub fn fail(&mut self, kind: ViolationKind, checker: &'static str, detail: String) {
        let at = self.time.now();
        self.record.say(|| format!("VIOLATION: {detail}"));
        self.checkers.violation.get_or_insert(Violation { kind, checker, at, detail });
    }

    /// Plans the operation at this place of the plan's list; each one plans the next, so that few wait in the queue.
    pub fn plan_op(&mut self, index: usize) {
        if let Some(op) = self.plan.ops.get(index) {
            self.time.plan(op.at, Event::OpDue { index });
        }
    }

    /// How long something travels between a client that waits for a member's word, and the member.
    pub fn watch_delay_ns(&self, client: u32, machine: MachineId, direction: u64) -> u64 {
        let words = [u64::from(client), machine.word(), direction, self.now()];
        self.plan.client_links.delay_ns(self.weather.draw(Domain::ClientLink, &words))
    }
}
