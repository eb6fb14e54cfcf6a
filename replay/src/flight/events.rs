//! Converts the steps of recorded members into the simulator's trace events. Calls and watchers appear at the time when
//! the member handled them, not when the client did.

use std::collections::BTreeMap;

use detcd_core::api::{Response, Status, read};
use detcd_core::types::{CallId, DiskOp, NodeId, StreamId};
use detcd_core::{Effect, Input, Note, Role, StreamOp};
use detcd_recording::{Done, Happening, Step, Watchers, fingerprint};
use detcd_sim::describe;
use detcd_sim::facts::{Facts, Io};
use detcd_sim::history::{ClientId, HistoryEvent, OpId, Outcome, WatcherId, says_nothing_was_done};
use detcd_sim::machine::MachineId;
use detcd_sim::members::Members;
use detcd_sim::report::TraceLine;

use super::keys::{Followed, Keys};

/// Limit on the sent frames that are remembered until they arrive. The receiver may have no recording.
const SENT_MAX: usize = 100_000;

/// Builds trace events from recorded steps, and holds the state that all members share.
pub(super) struct EventBuilder {
    members: Members,
    events: u64,
    /// The last number that was assigned to an operation or a watcher.
    number: u64,
    keys: Keys,
    /// The events that sent frames, by receiver and fingerprint.
    sent: BTreeMap<(NodeId, u64), u64>,
}

/// One member's pending disk operations, calls and watchers.
pub(super) struct MemberTrack {
    pub machine: MachineId,
    role: Role,
    /// The member's store after its last step, or `None` if its next step does not continue from there.
    store: Option<Followed>,
    disk: BTreeMap<DiskOp, u64>,
    calls: BTreeMap<CallId, OpId>,
    watchers: BTreeMap<(StreamId, i64), WatcherId>,
}

impl MemberTrack {
    pub fn new(machine: MachineId) -> MemberTrack {
        let (role, store, disk, calls, watchers) = Default::default();
        MemberTrack { machine, role, store, disk, calls, watchers }
    }

    /// Ends the member's incarnation at this event; its open calls and watchers end with it.
    pub fn dies(&mut self, line: &mut TraceLine) {
        let MemberTrack { calls, watchers, machine, .. } = std::mem::replace(self, MemberTrack::new(self.machine));
        line.facts.history.extend(calls.into_values().map(|op| HistoryEvent::Return { op, outcome: Outcome::Unknown }));
        line.facts.history.extend(watchers.into_values().map(|watcher| HistoryEvent::WatchEnd { watcher }));
        line.facts.died.push(machine);
        line.text += &format!("; the recording of this incarnation of {machine} ends");
    }

    fn end_watchers(&mut self, stream: StreamId) -> impl Iterator<Item = HistoryEvent> {
        let ended = self.watchers.extract_if((stream, i64::MIN)..=(stream, i64::MAX), |_, _| true);
        ended.map(|(_, watcher)| HistoryEvent::WatchEnd { watcher })
    }

    fn answer(&mut self, call: CallId, result: Result<Response, Status>) -> Option<HistoryEvent> {
        let failed = |status| if says_nothing_was_done(status) { Outcome::Failed(status) } else { Outcome::Unknown };
        Some(HistoryEvent::Return { op: self.calls.remove(&call)?, outcome: result.map_or_else(failed, Outcome::Ok) })
    }
}

impl EventBuilder {
    pub fn new(members: Members) -> EventBuilder {
        EventBuilder { members, events: 0, number: 0, keys: Keys::default(), sent: BTreeMap::new() }
    }

    pub fn line(
        &mut self,
        lane: &mut MemberTrack,
        step: &Step,
        watchers: &Watchers,
        at: u64,
        has_text: bool,
    ) -> TraceLine {
        self.events += 1;
        let status = step.status;
        let mut facts = Facts { status: Some(status), missing: step.missing, ..Facts::default() };
        facts.has_store(&step.view);
        step.out.notes.iter().for_each(|note| facts.note(note, &self.members));
        facts.kind =
            if let Happening::Input(input) = &step.what { self.input(lane, input, &mut facts) } else { "start" };
        if std::mem::replace(&mut lane.role, status.role) != status.role
            && step.since.steps > 0
            && status.phase.takes_part()
        {
            facts.notes.push(Note::Role { role: status.role, term: status.term, leader: status.leader });
        }
        for done in &step.was.done {
            match done {
                Done::Sent(to, frame) => self.sent.extend([((*to, *frame), self.events)]),
                Done::Disk(op, _) => lane.disk.extend([(*op, self.events)]),
                Done::Installed => lane.store = None,
                _ => {}
            }
        }
        if self.sent.len() > SENT_MAX {
            self.sent.retain(|_, event| self.events - *event < 1_000);
        }
        let before = lane.store.take().filter(|_| step.missing == 0);
        if status.phase.takes_part() && status.applied == step.view.applied() {
            if step.since.steps > 0 && (before.is_none() || !step.out.notes.is_empty()) {
                facts
                    .has_voters(step.view.members().filter(|it| !it.is_learner).map(|it| NodeId(it.id)), &self.members);
            }
            lane.store = Some(self.keys.follow(lane.machine, before, step, &mut facts));
        }
        facts.proposals(step.proposals.iter().cloned());
        step.out.effects.iter().for_each(|effect| facts.effect(effect, &self.members));
        step.out.effects.iter().for_each(|effect| self.effect(lane, effect, watchers, &mut facts.history));
        for done in &step.was.done {
            if let Done::Ended(stream) = done {
                facts.history.extend(lane.end_watchers(*stream));
            }
        }
        let mut text = if has_text { self.words(step, &facts) } else { String::new() };
        for done in &step.was.done {
            if let Done::Read(call, _) = done
                && let Some(op) = lane.calls.remove(call)
            {
                text += &format!("; operation {} ends; its response needs a replay from the member's start", op.0);
                facts.history.push(HistoryEvent::Return { op, outcome: Outcome::Unknown });
            }
        }
        if step.missing > 0 {
            (facts.kind, text) = ("fault", format!("GAP: {} steps are not recorded; {text}", step.missing));
        }
        let (machine, node) = (Some(lane.machine), Some(lane.machine.place()));
        TraceLine { event: self.events, at, machine, node, text, facts, digest: status.state }
    }

    /// Records the input in `facts`, and returns the kind of its event.
    fn input(&mut self, lane: &mut MemberTrack, input: &Input, facts: &mut Facts) -> &'static str {
        facts.input(input);
        match input {
            Input::Peer { from, frame } => {
                (facts.from, facts.frame) = (self.members.machine_of(*from), Some(frame.clone()));
                facts.cause = self.sent.remove(&(self.members.on(lane.machine), fingerprint(frame)));
                "message"
            }
            Input::Call { call, request, .. } | Input::CallBy { call, request, .. } => {
                self.number += 1;
                let (op, client) = (OpId(self.number), ClientId(0));
                lane.calls.insert(*call, op);
                facts.io.push(Io::Called(*call, op));
                facts.history.push(HistoryEvent::Invoke { op, client, request: request.clone() });
                "call"
            }
            Input::Cancel { call } => {
                facts.history.extend(lane.answer(*call, Err(Status::Stopped)));
                "call"
            }
            Input::DiskDone { op, .. } => {
                facts.cause = lane.disk.remove(op);
                "disk"
            }
            Input::Link { .. } | Input::Removed { .. } => "message",
            Input::Stream { stream, op: StreamOp::Close } => {
                facts.history.extend(lane.end_watchers(*stream));
                "stream"
            }
            Input::Stream { .. } => "stream",
            Input::Hashed { .. } | Input::Unreadable { .. } => "call",
            Input::Wakeup | Input::JobDone { .. } | Input::Memory(_) | Input::ActiveKey(_) => "timer",
            Input::HandOn | Input::Stop => "fault",
        }
    }

    fn effect(
        &mut self,
        lane: &mut MemberTrack,
        effect: &Effect,
        watchers: &Watchers,
        history: &mut Vec<HistoryEvent>,
    ) {
        match effect {
            Effect::Reply { call, result } => history.extend(lane.answer(*call, result.clone())),
            Effect::Read { call, request, view, header } => {
                history.extend(lane.answer(*call, read::execute(view, request, *header)));
            }
            Effect::Push { stream, batch } => {
                for response in batch.iter().map(|message| message.clone().into_response()) {
                    let id = (*stream, response.watch_id);
                    if (response.created || !lane.watchers.contains_key(&id))
                        && let Some(request) = watchers.request(id.0, id.1).cloned()
                    {
                        self.number += 1;
                        lane.watchers.insert(id, WatcherId(self.number));
                        history.push(HistoryEvent::WatchOpen {
                            watcher: lane.watchers[&id],
                            client: ClientId(0),
                            request,
                        });
                    }
                    let Some(&watcher) = lane.watchers.get(&id) else { continue };
                    let ended = response.canceled.then(|| lane.watchers.remove(&id)).flatten();
                    history.push(HistoryEvent::WatchReceive { watcher, response });
                    history.extend(ended.map(|watcher| HistoryEvent::WatchEnd { watcher }));
                }
            }
            _ => {}
        }
    }

    fn words(&self, step: &Step, facts: &Facts) -> String {
        let mut words = vec![match &step.what {
            Happening::Start => format!("starts on {} files", step.since.files.len()),
            Happening::End => "its incarnation ends".into(),
            Happening::Input(input) => describe::input(input, &self.members),
        }];
        words.extend(facts.notes.iter().map(|note| describe::note(note, &self.members)));
        // Omit pushes and replies with a definite outcome, which are shown as watch responses and as the ends of
        // operations.
        let effects = step.out.effects.iter().filter(|effect| match effect {
            Effect::Reply { result, .. } => result.as_ref().is_err_and(|status| !says_nothing_was_done(*status)),
            other => !matches!(other, Effect::Push { .. }),
        });
        words.extend(effects.filter_map(|effect| describe::effect(effect, &self.members)));
        words.extend(step.was.done.iter().filter(|_| step.since.steps > 0).filter_map(|done| match done {
            Done::Sent(to, _) => Some(format!("sends to {}", self.members.name(*to))),
            Done::Disk(op, _) => Some(format!("disk {op} begins")),
            Done::Installed => Some("installs a snapshot".into()),
            Done::Over(why) => Some(why.as_ref().map_or("has stopped".into(), |why| format!("halts: {why}"))),
            _ => None,
        }));
        words.extend(facts.history.iter().filter_map(|event| {
            Some(match event {
                HistoryEvent::Invoke { op, .. } => format!("operation {} begins", op.0),
                HistoryEvent::Return { op, outcome: Outcome::Unknown } => format!("operation {} ends", op.0),
                HistoryEvent::Return { op, outcome } => {
                    format!("operation {} ends: {}", op.0, describe::outcome(outcome))
                }
                HistoryEvent::Revision { revision, events } => {
                    format!("makes revision {revision}: {}", describe::events(events))
                }
                HistoryEvent::WatchReceive { watcher, response } => {
                    format!("watcher {} gets {}", watcher.0, describe::watched(response))
                }
                HistoryEvent::WatchEnd { watcher } => format!("watcher {} ends", watcher.0),
                _ => return None,
            })
        }));
        words.extend(step.panic.as_ref().map(|what| format!("PANIC: {what}")));
        words.join("; ")
    }
}
