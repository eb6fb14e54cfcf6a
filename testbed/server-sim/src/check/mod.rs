//! Passes the events of a run to the checkers, the digest and the trace.
//!
//! The clients' history goes to the checkers of `detcd-sim`. `readiness` is here, and `store` has what is checked
//! against the history of the keys. The other checkers of this level are with their observers: `links`, `leaks` and
//! `convergence` in `ending`, `no-halt` and `shutdown` in `cluster`, and the rest in `clients`. In a run with an
//! operator, `promises` replaces the checkers that assume one cluster. Under overload, the checkers are with the loads
//! in `overload`; the history is not kept, because it would pin every record.

// `locks` requires: 1 v3lockpb.Lock, v3electionpb.Election; 1.7 A waiter that disconnects loses its key
// `readiness` forbids: 1 Readiness; 3 /health; 3 /readyz

mod encounters;
mod leases;
mod mistakes;
mod names;
mod served;
mod store;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use detcd_core::api::Request;
use detcd_core::proto::mvccpb;
use detcd_core::types::{NodeId, Term};
use detcd_core::{NodeStatus, Note, Role, StoreView};
use detcd_history::format::{Header, Line, What};
use detcd_history::operator::Promises;
use detcd_history::streaming::StreamingChecker;
use detcd_sim::check::{Finding, Violation};
use detcd_sim::facts::WARNING;
use detcd_sim::faults::{Deviation, Episode};
use detcd_sim::history::{ClientId, HistoryEvent, Nanos, OpId, Outcome, PROBES};
use detcd_sim::machine::{MachineId, PerMachine};
use detcd_sim::members::Members;
use detcd_sim::plan::Script;
use detcd_sim::record::{Record, Sink};
use detcd_sim::report::Costs;
use detcd_sim::scenario::{FaultKind, Variant};
use detcd_sim::workload::PlannedOp;
use detcd_sim::{RunOptions, RunReport, Scenario, Verdict, describe, tag};

use self::mistakes::Mistakes;
use self::store::Store;
use crate::event::Event;
use crate::flags::founder_id;
use crate::host::tap::FaultKey;
use crate::host::world::{MS, World};

pub(crate) use self::encounters::{Account, Coverage, Encounters};
pub(crate) use self::mistakes::{FORMER_WARNINGS, WARNINGS};
pub(crate) use self::names::seconds;
pub(crate) use self::store::{apply_events, restored_view};

/// The first operation and client ID for the requests that the Lock and Election services make on behalf of clients.
const FIRST_DELEGATED: u32 = 1 << 31;

pub(crate) struct Checkers<'a> {
    record: Record<'a>,
    /// Checks the clients' history. `None` once it has ended, with an operator, and for a user's program.
    history: Option<StreamingChecker>,
    /// `None` unless the run has an operator.
    promises: Option<Promises>,
    is_overloaded: bool,
    /// `None` unless the client is a user's program.
    program: Option<(Mistakes, Rc<RefCell<Encounters>>)>,
    /// The mistakes that the program has made.
    warnings: Vec<String>,
    /// Whether such a mistake fails the run.
    pub denies_warnings: bool,
    /// Set whenever data arrives at the clients' host.
    pub has_client_input: bool,
    store: Store,
    members: PerMachine<Member>,
    violation: Option<Violation>,
    delegated: u32,
    /// Selects the planned operations that the meter accounts for.
    is_assigned: fn(&PlannedOp) -> bool,
    deviations: Vec<Deviation>,
    /// Log lines that go with the next event. They are not in the digest.
    logged: Vec<String>,
    newest_term: Term,
    leader_changes: u64,
    /// Their number when the history ended. The drills and the disaster that follow are not the scenario's.
    final_leader_changes: Option<u64>,
    ops: u64,
    messages: u64,
    message_bytes: u64,
    /// The number and kind of each fault, by its index in the plan and its target.
    faults: BTreeMap<FaultKey, (usize, &'static str)>,
    /// The numbers of the strikes that had no effect.
    idle_faults: Vec<usize>,
    script: Script,
    /// The kinds of the faults that a user's program has met, once it has ended. No others count then.
    met_by_program: Option<Vec<&'static str>>,
    marks: BTreeMap<&'static str, u64>,
}

#[derive(Debug, Default)]
struct Member {
    /// The ID that stands for this member in the history's header, because an added member gets its real ID only later.
    alias: u64,
    id: NodeId,
    started_at: Nanos,
    /// When another node last received a frame from this one.
    heard_at: Option<Nanos>,
    /// The last time at which the member was the only voter, or `Nanos::MAX` while it is.
    alone_until: Option<Nanos>,
}

impl<'a> Checkers<'a> {
    pub fn new(world: &World, options: &RunOptions, sink: Option<Sink<'a>>) -> Checkers<'a> {
        let member = |machine| {
            let alias = founder_id(world, machine);
            Member { alias, id: NodeId(alias), ..Member::default() }
        };
        let members = PerMachine::new(world.plan.nodes.count(), member);
        let config = detcd_sim::run::check_config(&world.plan);
        let header = Header {
            clock_skew_ppm_max: config.clock_skew_ppm_max,
            clock_steps: config.clock_steps,
            txn_ops_max: config.txn_ops_max,
            has_users: world.plan.users.is_some(),
            ..Header::of_real_cluster(members.iter().map(|member| member.alias).collect())
        };
        let has_operator = world.settings.spec.operator.is_some();
        let is_overloaded = world.settings.load.is_some();
        let has_history = !world.settings.is_for_program && !has_operator && !is_overloaded;
        let mut record = Record::new(options, sink);
        if has_history {
            record.meter.add_regions(&world.plan);
        }
        let encounters = || Rc::new(Encounters::new(world.plan.zero()).into());
        Checkers {
            is_overloaded,
            record,
            is_assigned: |_| false,
            deviations: Vec::new(),
            history: has_history.then(|| StreamingChecker::new(&header)),
            promises: has_operator.then(Promises::default),
            program: world.settings.is_for_program.then(|| (Mistakes::default(), encounters())),
            warnings: Vec::new(),
            denies_warnings: false,
            has_client_input: false,
            store: Store::default(),
            members,
            violation: None,
            delegated: FIRST_DELEGATED,
            logged: Vec::new(),
            newest_term: Term(0),
            leader_changes: 0,
            final_leader_changes: None,
            ops: 0,
            messages: 0,
            message_bytes: 0,
            faults: BTreeMap::new(),
            idle_faults: Vec::new(),
            script: world.plan.script.clone(),
            met_by_program: None,
            marks: BTreeMap::new(),
        }
    }

    pub fn has_failed(&self) -> bool {
        self.violation.is_some()
    }

    /// Turns off the warnings with these names, from [`WARNINGS`].
    pub fn allow(&mut self, names: &[String]) {
        self.program.iter_mut().for_each(|(mistakes, _)| mistakes.allowed = names.to_vec());
    }

    /// Returns the warnings about the user's program, and what it has met.
    pub fn findings(&mut self, world: &World) -> (Vec<String>, Account) {
        let mut account = self.encounters().borrow().account();
        account.coverage.add_calls(world);
        account.steps = self.encounters().borrow().steps(world, &mut account.coverage);
        self.met_by_program = Some(account.faults[..account.faults_met].iter().map(|it| it.kind.name()).collect());
        (self.warnings.clone(), account)
    }

    /// Returns the record of the user's program, from which the nemesis learns what the program uses.
    pub fn encounters(&self) -> Rc<RefCell<Encounters>> {
        self.program.as_ref().map(|(_, encounters)| Rc::clone(encounters)).unwrap_or_default()
    }

    /// Returns the events of each revision, from revision 2 on.
    pub fn revisions(&self) -> &[Arc<[mvccpb::Event]>] {
        &self.store.revisions
    }

    pub fn observe(&mut self, now: Nanos, event: Event) {
        if self.has_failed() {
            return;
        }
        self.follow_program(|encounters| encounters.now = now);
        if let Err(violation) = self.check(now, event).and_then(|()| self.warn(now)) {
            self.begin(now, tag::INVOKE, None);
            self.record.say(|| format!("VIOLATION: {}", violation.detail));
            self.violation = Some(violation);
        }
        self.record.end(now);
    }

    /// Updates the record of the user's program, if there is one.
    fn follow_program(&self, update: impl FnOnce(&mut Encounters)) {
        if let Some((_, encounters)) = &self.program {
            update(&mut encounters.borrow_mut());
        }
    }

    fn warn(&mut self, now: Nanos) -> Result<(), Violation> {
        for warning in self.program.as_mut().map(|(mistakes, _)| mistakes.take_found()).unwrap_or_default() {
            // Leave out the pending log lines, so that the event's text starts with `WARNING`.
            self.record.begin(now, tag::PROGRAM, None);
            self.record.say(|| format!("{WARNING}{warning}"));
            self.warnings.push(warning);
        }
        let denied = self.warnings.first().filter(|_| self.denies_warnings);
        denied.map_or(Ok(()), |warning| Err(Violation::safety("mistakes", now, warning.clone())))
    }

    fn begin(&mut self, now: Nanos, tag: u8, machine: Option<MachineId>) {
        self.record.begin(now, tag, machine);
        // The calls and faults of a user's program stand alone in its report.
        if self.program.is_none() || tag == tag::WAKEUP {
            self.logged.drain(..).for_each(|line| self.record.say(|| line));
        }
    }

    fn check(&mut self, now: Nanos, event: Event) -> Result<(), Violation> {
        let violation = |checker| move |detail| Violation::safety(checker, now, detail);
        match event {
            // These are the calls of steps. Those of a program are `Served`.
            Event::History(_) if self.program.is_some() => {}
            Event::History(event) => self.client_event(now, event)?,
            Event::LoadStarted(is_assigned) => self.is_assigned = is_assigned,
            Event::CallAssigned(op, due) => self.record.meter.assign_call(op, due),
            Event::Attempted(op, machine) => self.record.meter.attempt(now, op, machine),
            Event::WatcherAssigned(watcher, due) => self.record.meter.assign_watcher(watcher, due),
            Event::Unconnected(due, request) => self.record.meter.add_unconnected(due, now, &request),
            Event::StepEnded(result) => self.record.step(now, result),
            Event::FaultHadNoEffect(number) => self.idle_faults.push(number),
            Event::Deviated(deviations) => self.deviations = deviations,
            Event::Served(route, event, status) => {
                let machine = route.machine;
                self.follow_program(|encounters| encounters.served.source = Some((route, status)));
                let is_indeterminate = matches!(event, HistoryEvent::Return { outcome: Outcome::Unknown, .. });
                self.client_event(now, event)?;
                self.record.number(machine.word());
                self.record.say(|| match status {
                    Some(status) if is_indeterminate => format!("{machine}: {}", status.message()),
                    _ => format!("at {machine}"),
                });
            }
            Event::Encountered(encounter) => self.follow_program(|encounters| encounters.encounter(encounter)),
            Event::Noted(text) => {
                self.record.begin(now, tag::PROGRAM, None);
                self.record.bytes(text.as_bytes());
                self.record.say(|| text);
            }
            Event::Delivered { to, .. } if self.program.is_some() => self.has_client_input |= to.is_none(),
            Event::Delegated(requests) => requests.into_iter().try_for_each(|it| self.delegate(now, it))?,
            Event::Delivered { to, bytes } => {
                self.begin(now, tag::FRAME, to);
                self.record.number(bytes as u64);
                self.record
                    .say(|| format!("{} {bytes} bytes", if to.is_some() { "receives" } else { "a client receives" }));
            }
            Event::Heard(machine, bytes) => {
                self.members[machine].heard_at = Some(now);
                self.messages += 1;
                self.message_bytes += bytes as u64;
                self.promises.as_ref().map_or(Ok(()), |promises| promises.note_frame(now, machine))?;
            }
            Event::Stepped { machine, status, notes, view } => self.stepped(now, machine, &status, &notes, &view)?,
            Event::Started(machine, arguments) => {
                self.begin(now, tag::START, Some(machine));
                self.record.say(|| format!("starts: detcd {}", arguments.join(" ")));
                self.members[machine].started_at = now;
                self.follow_program(|encounters| encounters.set_status(machine, None));
            }
            Event::Ended(machine, cause) => {
                self.begin(now, tag::FAULT_START, Some(machine));
                self.record.say(|| cause);
                self.record.died(machine);
                self.follow_program(|encounters| encounters.set_status(machine, None));
                self.append(now, What::Died(self.members[machine].alias))?;
            }
            Event::Logged(machine, line) => self.logged.push(format!("{machine} logs: {line}")),
            Event::Seen(seen) => self.promises.as_mut().map_or(Ok(()), |promises| promises.observe(now, seen))?,
            Event::Ready { .. } | Event::BackedUp { .. } if self.promises.is_some() => {}
            Event::Ready { machine, asked_at, claim } => self
                .check_ready(machine, asked_at, claim)
                .map_err(|why| Finding::from(why).about(machine).safety("readiness", now))?,
            Event::Fault { index, fault, variant, machine, is_active, cut } => {
                self.fault(now, (index, machine), (&fault, variant), is_active, cut)
            }
            Event::Acquired(key) => self.store.check_owner(&key).map_err(violation("locks"))?,
            Event::BackedUp { file, not_before } => {
                self.store.check_backup(&file, not_before).map_err(violation("recovery"))?
            }
            Event::Recovered { revision, keys } => {
                self.store.check_keys(revision, keys).map_err(violation("recovery"))?
            }
            Event::HistoryEnded => {
                self.final_leader_changes = Some(self.leader_changes);
                self.program.iter_mut().for_each(|(mistakes, encounters)| mistakes.end(&encounters.borrow().served));
                self.history.take().map_or(Ok(()), |mut history| history.end())?
            }
            Event::Mark(mark) => *self.marks.entry(mark).or_default() += 1,
            Event::Violation(kind, checker, finding) => return Err(finding.violation(kind, checker, now)),
        }
        Ok(())
    }

    fn check_ready(&self, machine: MachineId, asked_at: Option<Nanos>, claim: &str) -> Result<(), String> {
        let Member { started_at, heard_at, alone_until, .. } = self.members[machine];
        if heard_at.max(alone_until) < Some(asked_at.unwrap_or(started_at)) {
            return Err(format!("{machine} {claim}, but no peer has heard from it"));
        }
        Ok(())
    }

    fn fault(
        &mut self,
        now: Nanos,
        key: FaultKey,
        (fault, variant): (&Episode, Option<Variant>),
        is_active: bool,
        cut: Vec<(MachineId, MachineId)>,
    ) {
        let Episode { id, kind, .. } = *fault;
        self.begin(now, tag::FAULT_START, key.1);
        let next = (self.faults.len(), kind.name());
        let (index, _) = *self.faults.entry(key).or_insert(next);
        self.follow_program(|encounters| encounters.fault(key, *fault, is_active, cut.clone()));
        self.promises.iter_mut().filter(|_| kind != FaultKind::Delay).for_each(|it| it.note_fault(now));
        self.record.number(id);
        // The author of a program has no use for a fault's number.
        let is_for_program = self.program.is_some();
        let verb = self.script.verb(fault);
        let title = || format!("{verb}{}", kind.spell_variant(variant));
        let name = || if is_for_program { title() } else { format!("{} (number {id})", title()) };
        self.record.say(|| match is_active {
            true if fault.end == Nanos::MAX || kind.is_instant() => format!("FAULT {}", name()),
            true => format!("FAULT {} for {} ms", name(), (fault.end - fault.start) / MS),
            false => format!("fault {} ends", name()),
        });
        if !cut.is_empty() {
            self.record.say(|| describe::cut(&cut));
        }
        self.record.fault(now, index, kind, is_active);
        if index == next.0 {
            self.record.label_fault(index, verb, &cut);
        }
        self.record.fact(|facts| facts.cut = cut);
        self.record.fact(|facts| facts.variant = variant);
    }

    fn stepped(
        &mut self,
        now: Nanos,
        machine: MachineId,
        status: &NodeStatus,
        notes: &[Note],
        view: &StoreView,
    ) -> Result<(), Violation> {
        self.begin(now, tag::WAKEUP, Some(machine));
        let member = &mut self.members[machine];
        let is_alone = view.conf_state().voters.iter().all(|id| *id == status.member) && view.applied().0 > 0;
        member.alone_until = if is_alone { Some(Nanos::MAX) } else { member.alone_until.map(|until| until.min(now)) };
        // A node reports no ID while it loads or after it halts. Keep the previous one, to name its votes.
        if status.member != NodeId(0) {
            member.id = status.member;
        }
        let names = Members::in_order(self.members.iter().map(|member| member.id));
        self.follow_program(|encounters| encounters.set_status(machine, Some(*status)));
        self.record.status(status);
        self.record.notes(notes, &names);
        self.record.store(view);
        for note in notes {
            match note {
                Note::Mark(mark) => *self.marks.entry(mark).or_default() += 1,
                Note::LeaseGone { lease, .. } => self.follow_program(|encounters| encounters.end_lease(lease.0)),
                _ => {}
            }
        }
        if status.role == Role::Leader && status.term > self.newest_term {
            self.leader_changes += u64::from(std::mem::replace(&mut self.newest_term, status.term).0 > 0);
        }
        if self.promises.is_some() || self.is_overloaded {
            return Ok(());
        }
        for (revision, events) in self.store.follow(view) {
            self.record.say(|| format!("makes revision {revision}: {}", describe::events(&events)));
            self.append(now, What::History(HistoryEvent::Revision { revision, events }))?;
        }
        for note in notes {
            if let Note::Compacted { revision, .. } = *note
                && revision > self.store.compacted
            {
                self.store.compacted = revision;
                self.append(now, What::History(HistoryEvent::Compaction { revision }))?;
            }
        }
        Ok(())
    }

    fn client_event(&mut self, now: Nanos, mut event: HistoryEvent) -> Result<(), Violation> {
        let is_call = matches!(event, HistoryEvent::Invoke { .. } | HistoryEvent::Return { .. });
        self.begin(now, if is_call { tag::INVOKE } else { tag::WATCH_OPEN }, None);
        let (record, mut header) = (&mut self.record, None);
        match &mut event {
            HistoryEvent::Invoke { op, client, request } => {
                record.request(request);
                record.say(|| format!("c{} begins op {}: {}", client.0, op.0, describe::request(request)));
            }
            HistoryEvent::Return { op, outcome } => {
                record.say(|| format!("op {} ends: {}", op.0, describe::outcome(outcome)));
                if let Outcome::Ok(response) = outcome {
                    record.answer(&Ok(response.clone()));
                    (self.ops, header) = (self.ops + 1, response.header_mut().as_mut());
                }
            }
            HistoryEvent::WatchOpen { watcher, client, request } => {
                let (key, from) = (request.key.escape_ascii(), request.start_revision);
                record.say(|| format!("c{} opens watcher {} on {key}, start revision {from}", client.0, watcher.0))
            }
            HistoryEvent::WatchReceive { watcher, response } => {
                record.message(response);
                record.say(|| format!("watcher {} receives {}", watcher.0, describe::watched(response)));
                header = response.header.as_mut();
            }
            HistoryEvent::WatchEnd { watcher } => record.say(|| format!("watcher {} ends", watcher.0)),
            HistoryEvent::Revision { .. } | HistoryEvent::Compaction { .. } => unreachable!("no client reports these"),
        }
        if let Some(header) = header {
            let member = self.members.iter().find(|member| member.id.0 == header.member_id);
            header.member_id = member.map_or(header.member_id, |member| member.alias);
        }
        self.append(now, What::History(event))
    }

    /// Adds a request that a service may make to the history, as one whose outcome is unknown.
    fn delegate(&mut self, now: Nanos, request: Request) -> Result<(), Violation> {
        self.delegated += 1;
        // No client waits for it, so it has no part in the impact.
        let op = OpId(PROBES.start + u64::from(self.delegated));
        let client = ClientId(self.delegated);
        self.client_event(now, HistoryEvent::Invoke { op, client, request })?;
        self.client_event(now, HistoryEvent::Return { op, outcome: Outcome::Unknown })
    }

    fn append(&mut self, at: Nanos, what: What) -> Result<(), Violation> {
        if let What::History(event) = &what
            && (self.history.is_some() || self.program.is_some() || self.promises.is_some() || self.is_overloaded)
        {
            if let Some((mistakes, encounters)) = &mut self.program {
                encounters.borrow_mut().observe(at, event);
                mistakes.observe(at, event, &encounters.borrow());
            }
            self.record.history(at, event);
        }
        self.history.as_mut().map_or(Ok(()), |history| history.take(&Line { at, what }))
    }

    pub fn report(mut self, scenario: &Scenario, seed: u64, world: &World) -> RunReport {
        let mut faults = BTreeMap::new();
        let idle = self.faults.iter().filter(|((number, _), _)| self.idle_faults.contains(number));
        idle.for_each(|(_, (index, _))| self.record.meter.dismiss_fault(*index));
        let met = self.faults.into_iter().filter(|((number, _), _)| !self.idle_faults.contains(number));
        let kinds = self.met_by_program.unwrap_or_else(|| met.map(|(_, (_, kind))| kind).collect());
        kinds.into_iter().for_each(|kind| *faults.entry(kind).or_default() += 1);
        for excuse in self.promises.iter().flat_map(|promises| &promises.excuses) {
            *self.marks.entry(excuse.text()).or_default() += 1;
        }
        let throttle = world.amendments().throttle.clone();
        let is_assigned = |op: &PlannedOp| (self.is_assigned)(op) && throttle.admits(op);
        let report = RunReport {
            scenario: scenario.name.clone(),
            seed,
            digest: self.record.digest,
            trail: self.record.trail,
            events: self.record.events,
            sim_ms: world.now() / MS,
            ops: self.ops,
            ops_planned: world.plan.ops.iter().filter(|op| throttle.admits(op)).count() as u64,
            faults,
            leader_changes: self.final_leader_changes.unwrap_or(self.leader_changes),
            messages: self.messages,
            marks: self.marks,
            states: self.record.states.reached,
            impact: self.record.meter.finish_plan(world.now(), &world.plan, is_assigned),
            costs: Costs::of(
                self.messages,
                self.message_bytes,
                world.lock().machines.iter().map(|it| &it.volume.drive),
            ),
            knobs: world.plan.knobs(),
            verdict: self.violation.map_or(Verdict::Ok, Verdict::Broken),
            parting: self.record.parting,
            ..RunReport::default()
        };
        let mut deviations = self.deviations;
        if world.amendments().steps.has_timed_fault {
            let text = "the fault of a step was still active when the program ended or called `heal`".into();
            deviations.push(Deviation { template: world.plan.templates.len(), text, is_omission: true });
        }
        report.compared_with(scenario, deviations)
    }
}
