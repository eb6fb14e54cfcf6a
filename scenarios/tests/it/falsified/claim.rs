//! The table of falsifications, and a way to add one for each kind of observation.
//!
//! A falsification is a function that changes a copy of an observation. It does not apply if it returns `None`, or if
//! it leaves a copy that can be compared as it was.

use std::rc::Rc;

use detcd_core::api::{Request, Response, Status};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::proto::mvccpb::Event;
use detcd_core::watch::WatchMessage;
use detcd_core::{Effect, Instant, NodeStatus, Note, Outputs, StoreView};
use detcd_sim::check::drills::{self, DrillObservation};
use detcd_sim::history::{HistoryEvent, Outcome};
use detcd_sim::machine::MachineId;
use detcd_sim::observe::{ExecutedRead, IoEvent, KernelEvent, Notes, Observation, StepEnd, StepOutput};

use super::facts::{Call, Facts, Operation};

/// `Some` if a falsification applies.
pub type Applied = Option<()>;
/// Shows the checker an observation in place of the true one, and returns `Some`.
pub type Show<'a> = &'a mut dyn FnMut(Observation<'_>) -> Applied;
pub type RunEdit = Box<dyn Fn(&Facts, &Observation<'_>, Show<'_>) -> Applied>;
pub type DrillEdit = Rc<dyn Fn(DrillObservation<'_>) -> Applied>;
/// Adds some falsifications to a table.
pub type Part = fn(&mut Table);

/// Lets a falsification apply only if the condition holds.
pub fn only(holds: bool) -> Applied {
    holds.then_some(())
}

/// Replaces a value, as the last step of a falsification.
pub fn set<T>(place: &mut T, value: T) -> Applied {
    *place = value;
    Some(())
}

/// Returns a copy of `original` if `edit` changes it.
pub fn edited<T: Clone + PartialEq>(original: &T, edit: impl FnOnce(&mut T) -> Applied) -> Option<T> {
    let mut copy = original.clone();
    edit(&mut copy)?;
    (copy != *original).then_some(copy)
}

/// What a falsification shows, and where.
#[derive(Clone, Copy, Default)]
pub struct Label {
    /// The rules that it breaks, separated by semicolons.
    pub rules: &'static str,
    pub direction: &'static str,
    pub description: &'static str,
    pub checker: &'static str,
    /// The fields of a scenario, or the name of a drill.
    pub source: &'static str,
    pub is_repeated: bool,
}

#[derive(Default)]
pub struct Table {
    pub runs: Vec<(Label, RunEdit)>,
    pub drills: Vec<(Label, DrillEdit)>,
    selected: Label,
}

impl Table {
    pub fn new(parts: &[Part]) -> Table {
        let mut table = Table::default();
        parts.iter().for_each(|add| add(&mut table));
        table
    }

    pub fn labels(&self) -> impl Iterator<Item = Label> {
        self.runs.iter().map(|it| it.0).chain(self.drills.iter().map(|it| it.0))
    }

    /// Selects the checker and the scenario of the following falsifications.
    pub fn select(&mut self, checker: &'static str, source: &'static str) {
        self.selected = Label { checker, source, ..Label::default() };
    }

    pub fn select_drill(&mut self, name: &'static str) {
        self.select(drills::NAME, name);
    }

    /// Begins a falsification in which a due success becomes an error or a wrong result.
    pub fn requires(&mut self, rules: &'static str, description: &'static str) -> Claim<'_> {
        Claim { label: Label { rules, direction: "requires", description, ..self.selected }, table: self }
    }

    /// Begins a falsification in which something forbidden happens.
    pub fn forbids(&mut self, rules: &'static str, description: &'static str) -> Claim<'_> {
        Claim { label: Label { rules, direction: "forbids", description, ..self.selected }, table: self }
    }
}

/// A step of a member, with copies of what it reports.
pub struct Step<'a> {
    pub machine: MachineId,
    pub before: NodeStatus,
    pub status: NodeStatus,
    pub notes: Vec<Note>,
    pub view: &'a StoreView,
}

/// A copy of the outputs of a step, and of its time by the member's clock.
pub struct Output {
    pub machine: MachineId,
    pub now: Instant,
    pub out: Outputs,
}

/// A falsification that still lacks its function.
#[must_use]
pub struct Claim<'a> {
    table: &'a mut Table,
    label: Label,
}

impl Claim<'_> {
    /// Falsifies every observation to which the function applies, instead of the first.
    pub fn repeated(mut self) -> Self {
        self.label.is_repeated = true;
        self
    }

    /// Falsifies what a drill observes. The function gets the original, so it must change nothing unless it applies.
    pub fn drill(self, edit: impl Fn(DrillObservation<'_>) -> Applied + 'static) {
        self.table.drills.push((self.label, Rc::new(edit)));
    }

    /// Falsifies any observation. If the function applies and shows nothing, the observation is omitted.
    pub fn observation(self, edit: impl Fn(&Facts, &Observation<'_>, Show<'_>) -> Applied + 'static) {
        self.table.runs.push((self.label, Box::new(edit)));
    }

    pub fn history(self, edit: impl Fn(&Facts, &mut HistoryEvent) -> Applied + 'static) {
        self.observation(move |facts, what, show| {
            let event = variant!(Observation::History, *what);
            show(Observation::History(&edited(event, |event| edit(facts, event))?))
        });
    }

    /// Falsifies what a client asks for. The outcome stays that of the true request.
    pub fn request(self, edit: impl Fn(&Facts, &mut Request) -> Applied + 'static) {
        self.history(move |facts, event| {
            let HistoryEvent::Invoke { request, .. } = event else { return None };
            edit(facts, request)
        });
    }

    pub fn outcome(self, edit: impl Fn(&Facts, &Operation, &mut Outcome) -> Applied + 'static) {
        self.history(move |facts, event| {
            let HistoryEvent::Return { op, outcome } = event else { return None };
            edit(facts, facts.operations.get(op)?, outcome)
        });
    }

    /// Falsifies the response that a client gets.
    pub fn response(self, edit: impl Fn(&Facts, &Operation, &mut Response) -> Applied + 'static) {
        self.outcome(move |facts, op, outcome| edit(facts, op, variant!(Outcome::Ok, outcome)));
    }

    /// Turns a client's success into `error`.
    pub fn fail(self, error: Status, applies: impl Fn(&Facts, &Operation) -> Applied + 'static) {
        self.outcome(move |facts, op, outcome| {
            only(matches!(outcome, Outcome::Ok(_)))?;
            applies(facts, op)?;
            set(outcome, Outcome::Failed(error))
        });
    }

    /// Turns a client's `error` into a response, at a time when it is certain which revision its header must have.
    pub fn succeed(self, error: Status, respond: impl Fn(&Facts, &Operation) -> Option<Response> + 'static) {
        self.outcome(move |facts, op, outcome| {
            let revision = facts.view.revision();
            only(*outcome == Outcome::Failed(error) && op.view.revision() == revision)?;
            let mut response = respond(facts, op)?;
            *response.header_mut() = Some(pb::ResponseHeader { revision, ..Default::default() });
            set(outcome, Outcome::Ok(response))
        });
    }

    /// Falsifies the events of a new revision.
    pub fn revision(self, edit: impl Fn(&Facts, &mut Vec<Event>) -> Applied + 'static) {
        self.history(move |facts, event| {
            let HistoryEvent::Revision { events, .. } = event else { return None };
            set(events, edited(&events.to_vec(), |events| edit(facts, events))?.into())
        });
    }

    /// Replaces the error, or the success, with which a member answers a call.
    pub fn answer(self, from: Option<Status>, to: Option<Status>, applies: fn(&Facts, &Call) -> bool) {
        self.observation(move |facts, what, show| {
            let Observation::Io { machine, event: IoEvent::Answered { call, error } } = *what else { return None };
            only(error == from && applies(facts, facts.calls.get(&(machine, call))?))?;
            show(Observation::Io { machine, event: IoEvent::Answered { call, error: to } })
        });
    }

    /// Falsifies the watch responses that a member sends.
    pub fn batch(self, edit: impl Fn(&mut Vec<WatchMessage>) -> Applied + 'static) {
        self.observation(move |_, what, show| {
            let Observation::Io { machine, event: IoEvent::Pushed { stream, batch, now } } = *what else { return None };
            let mut batch = batch.to_vec();
            edit(&mut batch)?;
            show(Observation::Io { machine, event: IoEvent::Pushed { stream, batch: &batch, now } })
        });
    }

    pub fn step(self, edit: impl Fn(&Facts, &mut Step<'_>) -> Applied + 'static) {
        self.observation(move |facts, what, show| {
            let Observation::Stepped { machine, notes, status, view } = *what else { return None };
            let before = facts.status(machine);
            let mut step = Step { machine, before, status: *status, notes: notes.all().to_vec(), view };
            edit(facts, &mut step)?;
            only(step.status != *status || step.notes != notes.all())?;
            show(Observation::Stepped { machine, notes: Notes::new(&step.notes), status: &step.status, view })
        });
    }

    /// Falsifies the status that a member has once the outputs of its step are performed.
    pub fn step_end(self, edit: fn(&mut NodeStatus) -> Applied) {
        self.observation(move |_, what, show| {
            let Observation::Io { machine, event: IoEvent::StepEnded(end) } = *what else { return None };
            let status = &edited(end.status, edit)?;
            show(Observation::Io { machine, event: IoEvent::StepEnded(&StepEnd { status, ..*end }) })
        });
    }

    pub fn output(self, edit: impl Fn(&Facts, &mut Output) -> Applied + 'static) {
        self.observation(move |facts, what, show| {
            let Observation::Kernel(KernelEvent::Output(step)) = *what else { return None };
            let mut copy = Output { machine: step.machine, now: step.now, out: step.out.clone() };
            edit(facts, &mut copy)?;
            show(Observation::Kernel(KernelEvent::Output(&StepOutput { now: copy.now, out: &copy.out, ..*step })))
        });
    }

    /// Falsifies a reply among the outputs of a step.
    pub fn reply(self, edit: impl Fn(&Facts, &Call, &mut Result<Response, Status>) -> Applied + 'static) {
        self.output(move |facts, step| {
            step.out.effects.iter_mut().find_map(|effect| {
                let Effect::Reply { call, result } = effect else { return None };
                let call = facts.calls.get(&(step.machine, *call))?;
                set(result, edited(result, |result| edit(facts, call, result))?)
            })
        });
    }

    /// Omits an answer with this error, or without one, from the outputs of a step.
    pub fn withhold(self, error: Option<Status>, applies: fn(&Call) -> bool) {
        self.output(move |facts, step| {
            let is_selected = |call| facts.calls.get(&(step.machine, call)).is_some_and(applies);
            let place = step.out.effects.iter().position(|effect| match effect {
                Effect::Reply { call, result } => result.as_ref().err() == error.as_ref() && is_selected(*call),
                Effect::Read { call, .. } => error.is_none() && is_selected(*call),
                _ => false,
            })?;
            step.out.effects.remove(place);
            Some(())
        });
    }

    /// Falsifies the result of a read at its member.
    pub fn read(self, edit: fn(&Facts, &mut Response) -> Applied) {
        self.observation(move |facts, what, show| {
            let Observation::Kernel(KernelEvent::Read(read)) = *what else { return None };
            let result = &edited(read.result, |result| edit(facts, result.as_mut().ok()?))?;
            show(Observation::Kernel(KernelEvent::Read(&ExecutedRead { result, ..*read })))
        });
    }
}
