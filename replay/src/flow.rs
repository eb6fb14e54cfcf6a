//! Follows operations, log entries and files through a run: from call to proposal, entry, WAL write and apply.
//!
//! The chain of events that triggered each other cannot do this, because entries travel in batches, and a heartbeat or
//! a timer may trigger their next step.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use detcd_core::api::Request;
use detcd_core::digest::Digest;
use detcd_core::effect::FileName;
use detcd_core::proto::mvccpb::{Event, event::EventType};
use detcd_core::types::{CallId, DiskOp, Revision};
use detcd_core::{DiskAction, Note, Role};
use detcd_sim::check::serializability::is_linearizable;
use detcd_sim::contents::Payload;
use detcd_sim::describe;
use detcd_sim::disk::{Loss, LostChange};
use detcd_sim::facts::Io;
use detcd_sim::history::{HistoryEvent, MS, Nanos};
use detcd_sim::machine::MachineId;
use detcd_sim::report::TraceLine;
use detcd_sim::zero::Zero;

use crate::subjects::may_cause;

/// The index and term of a log entry.
type EntryId = (u64, u64);

/// At least this many of the latest operations, and of a member's forwards, are remembered.
const REMEMBERED: usize = 32_768;

/// A message that was sent this shortly before the last event may still be in flight.
const IN_FLIGHT_MAX: Nanos = 500 * MS;

/// The data to follow.
#[derive(Clone, Debug, Default)]
pub(crate) struct Wanted {
    pub ops: BTreeSet<u64>,
    /// Log indexes, in any term.
    pub indexes: BTreeSet<u64>,
    /// Parts of file names.
    pub files: Vec<String>,
}

/// What one event does to the data that is being followed.
#[derive(Debug)]
pub(crate) struct Step {
    pub text: String,
    /// Whether it is the usual replication and persistence, which a summary omits first.
    pub is_routine: bool,
}

/// A wanted entry in a member's log.
#[derive(Default)]
struct Replica {
    term: u64,
    is_durable: bool,
    is_acknowledged: bool,
    is_committed: bool,
}

/// A follower's request about a lease, or else for a read index.
#[derive(Clone, Copy)]
struct Requested {
    at: Nanos,
    zero: Zero,
    lease: Option<i64>,
    /// Empty if it arrives.
    fate: &'static str,
}

impl fmt::Display for Requested {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "its request at {}{}", self.zero.exact(self.at), self.fate)
    }
}

/// The state of a member that is lost when its process ends.
#[derive(Default)]
struct Process {
    /// The operation of each pending call, and whether it is proposed.
    calls: BTreeMap<CallId, (u64, bool)>,
    /// The wanted operations that wait for each forwarded sequence number.
    forwards: BTreeMap<u64, BTreeSet<u64>>,
    /// The requests to the leader, by their sequence numbers.
    requested: BTreeMap<u64, Requested>,
    log: BTreeMap<u64, Replica>,
    fsyncs: BTreeMap<DiskOp, FileName>,
}

/// Follows the wanted data through a run. It has to see every event, in order.
#[derive(Default)]
pub(crate) struct Flow {
    wanted: Wanted,
    zero: Zero,
    /// The request of each operation, and how often it has arrived at a member.
    requests: BTreeMap<u64, (Request, u32)>,
    /// The remembered operations that are not wanted, oldest first. Wanted ones are never forgotten.
    others: Vec<u64>,
    /// The operation that each proposal or entry belongs to, by the digest of its data.
    digests: BTreeMap<Digest, u64>,
    entries: BTreeMap<EntryId, u64>,
    /// The entries that any member has applied, among `entries` and the wanted ones.
    applied: BTreeSet<EntryId>,
    /// The operation that made each revision.
    pub revisions: BTreeMap<Revision, u64>,
    /// The operations whose calls arrived or were answered in the last event, and whether they failed.
    pub served: Vec<(u64, bool)>,
    /// The calls that ended in the last event, with their operations.
    ended: BTreeMap<CallId, u64>,
    processes: BTreeMap<MachineId, Process>,
    /// The wanted entries in the last write to each offset of a file.
    writes: BTreeMap<(MachineId, FileName, u64), Vec<EntryId>>,
    /// The events that have sent a message which never arrives, with its place in their I/O.
    undelivered: BTreeSet<(u64, usize)>,
    /// The failed attempts of each wanted operation, since it last arrived at a member.
    attempts: BTreeMap<u64, Vec<String>>,
    steps: Vec<Step>,
}

impl Flow {
    pub fn new(wanted: Wanted, zero: Zero) -> Flow {
        Flow { wanted, zero, ..Flow::default() }
    }

    /// Looks ahead for the messages that are lost in flight, or sent to a member that is down. No event says that.
    pub fn with_losses(mut self, lines: &[TraceLine]) -> Flow {
        let mut arrivals = BTreeSet::new();
        let mut end = 0;
        let mut next_event = 0;
        for TraceLine { event, at, machine, facts, .. } in lines.iter().rev() {
            if std::mem::replace(&mut next_event, *event) != event + 1 {
                end = *at;
            }
            arrivals.extend(facts.frame.as_ref().map(|frame| (*machine, Digest::of(frame))));
            for (place, io) in facts.io.iter().enumerate() {
                if let Io::Sent(to, frame) = io
                    && at + IN_FLIGHT_MAX < end
                    && !arrivals.contains(&(Some(*to), Digest::of(frame)))
                {
                    self.undelivered.insert((*event, place));
                }
            }
        }
        self
    }

    /// Takes the failed attempts of `op`, as the end of a sentence.
    fn take_attempts(&mut self, op: u64) -> String {
        let Some(mut attempts) = self.attempts.remove(&op) else { return String::new() };
        attempts.dedup();
        format!(", after {}", attempts.join(" and "))
    }

    /// Returns the operations whose calls a member has not answered yet.
    pub fn pending(&self, machine: MachineId) -> Vec<u64> {
        self.processes.get(&machine).iter().flat_map(|it| it.calls.values()).map(|(op, _)| *op).collect()
    }

    /// Returns the operation of a call that is pending at a member, or that has ended in the last event.
    pub fn op_of(&self, machine: MachineId, call: CallId) -> Option<u64> {
        let pending = self.processes.get(&machine).and_then(|process| process.calls.get(&call));
        pending.map(|(op, _)| op).or(self.ended.get(&call)).copied()
    }

    /// Returns the operation in the newest known entry at `index`.
    pub fn op_at(&self, index: u64) -> Option<u64> {
        self.entries.range((index, 0)..(index + 1, 0)).next_back().map(|(_, op)| *op)
    }

    /// Takes the next event, and returns what happens to the wanted data in it.
    pub fn take(&mut self, line @ TraceLine { facts, .. }: &TraceLine) -> Vec<Step> {
        // A client's event concerns a single operation, so keep its own text, which also names the client.
        let own_text = |other: String| if line.machine.is_none() { line.text.clone() } else { other };
        self.served.clear();
        self.ended.clear();
        if self.others.len() >= 2 * REMEMBERED {
            self.forget_oldest();
        }
        for event in &facts.history {
            if let HistoryEvent::Invoke { op, request, .. } = event {
                self.requests.insert(op.0, (request.clone(), 0));
                self.others.extend((!self.wanted.ops.contains(&op.0)).then_some(op.0));
                self.tell(op.0, |op| own_text(format!("{op} begins: {}", describe::request(request))));
            }
        }
        for io in &facts.io {
            if let Io::AttemptFailed(op, machine, error) = io
                && self.wanted.ops.contains(&op.0)
            {
                let result = error.map_or("no response".into(), |error| format!("\"{error}\""));
                self.attempts.entry(op.0).or_default().push(format!("{result} from {machine}"));
            }
        }
        if let Some(machine) = line.machine {
            self.step(machine, line);
        }
        for machine in &facts.died {
            for op in self.pending(*machine) {
                self.tell(op, |op| format!("{machine} goes down without answering {op}"));
            }
            self.processes.remove(machine);
        }
        for io in &facts.io {
            if let Io::Lost(machine, change) = io {
                self.lost(*machine, change);
            }
        }
        for event in &facts.history {
            if let HistoryEvent::Return { op, outcome } = event {
                let attempts = self.take_attempts(op.0);
                self.tell(op.0, |op| own_text(format!("{op} ends: {}", describe::outcome(outcome))) + &attempts);
            }
        }
        std::mem::take(&mut self.steps)
    }

    /// Forgets the oldest operations. They cannot be dropped when they end, because their entries may be applied later,
    /// or again after a restart.
    fn forget_oldest(&mut self) {
        for op in self.others.drain(..REMEMBERED) {
            self.requests.remove(&op);
        }
        let is_kept = |op: &u64| self.requests.contains_key(op) || self.wanted.ops.contains(op);
        self.digests.retain(|_, op| is_kept(op));
        self.entries.retain(|_, op| is_kept(op));
        self.revisions.retain(|_, op| is_kept(op));
        self.applied.retain(|entry| self.entries.contains_key(entry) || self.wanted.indexes.contains(&entry.0));
        self.processes.values_mut().for_each(|process| process.calls.retain(|_, (op, _)| is_kept(op)));
    }

    fn process(&mut self, machine: MachineId) -> &mut Process {
        self.processes.entry(machine).or_default()
    }

    fn tell(&mut self, op: u64, text: impl FnOnce(String) -> String) {
        if self.wanted.ops.contains(&op) {
            self.steps.push(Step { text: text(format!("op {op}")), is_routine: false });
        }
    }

    fn wants(&self, entry: EntryId) -> bool {
        self.wanted.indexes.contains(&entry.0)
            || self.entries.get(&entry).is_some_and(|op| self.wanted.ops.contains(op))
    }

    fn tell_entry(&mut self, entry @ (index, term): EntryId, is_routine: bool, text: impl FnOnce(String) -> String) {
        if self.wants(entry) {
            self.steps.push(Step { text: text(format!("entry {index}/{term}")), is_routine });
        }
    }

    fn step(&mut self, machine: MachineId, line @ TraceLine { facts, .. }: &TraceLine) {
        let wants_messages = !self.wanted.ops.is_empty() || !self.wanted.indexes.is_empty();
        if wants_messages && let Some((from, payload)) = facts.from.zip(facts.frame.as_ref().and_then(Payload::of)) {
            self.received(machine, from, payload);
        }
        facts.io.iter().for_each(|io| self.input(machine, io));
        self.log(machine, line);
        self.apply(line);
        for (at, io) in facts.io.iter().enumerate() {
            match io {
                Io::Sent(to, frame) if wants_messages && let Some(payload) = Payload::of(frame) => {
                    let fate = match facts.io.get(at + 1) {
                        Some(Io::Dropped) => ", which is lost",
                        _ if self.undelivered.contains(&(line.event, at)) => ", which does not arrive",
                        _ => "",
                    };
                    self.sent(machine, *to, line.at, payload, fate);
                }
                Io::Read(call, index) => self.end_call(machine, *call, false, |op| {
                    let is_current = facts.status.is_some_and(|it| it.applied == *index);
                    let revision = is_current.then(|| format!(", revision {}", facts.store[0]));
                    format!("reads for {op} at index {index}{}", revision.unwrap_or_default())
                }),
                Io::Answered(call, None) => self.end_call(machine, *call, false, |op| format!("answers {op}")),
                Io::Answered(call, Some(error)) => {
                    self.end_call(machine, *call, true, |op| format!("fails {op} with \"{error}\""));
                }
                Io::Write(file, offset, len, entries) => {
                    let entries = entries.iter().map(|(index, term)| (index.0, term.0)).collect();
                    self.write(machine, file, *offset, *len, entries);
                }
                Io::Disk(op, action) => self.disk(machine, *op, action),
                _ => {}
            }
        }
        let Process { forwards, requested, .. } = self.process(machine);
        while forwards.len() > REMEMBERED {
            forwards.pop_first();
        }
        while requested.len() > REMEMBERED {
            requested.pop_first();
        }
    }

    fn input(&mut self, machine: MachineId, io: &Io) {
        match io {
            Io::Called(call, op) => {
                self.process(machine).calls.insert(*call, (op.0, false));
                self.served.push((op.0, false));
                let Some((_, attempts)) = self.requests.get_mut(&op.0) else { return };
                *attempts += 1;
                let retry = if *attempts > 1 { ", which has sent it again" } else { "" };
                let failures = self.take_attempts(op.0);
                self.tell(op.0, |op| format!("receives {op} from the client{retry}{failures}"));
            }
            Io::Proposed(call, data) => {
                if let Some((op, is_proposed @ false)) = self.process(machine).calls.get_mut(call) {
                    *is_proposed = true;
                    // The digest of an entry also covers its kind: normal, or a membership change.
                    let (op, data) = (*op, *data);
                    self.digests.extend([data, data.then(Digest(0)), data.then(Digest(1))].map(|it| (it, op)));
                }
            }
            Io::Canceled(call) => self.end_call(machine, *call, false, |op| format!("sees the client cancel {op}")),
            Io::DiskDone(op, is_ok) if let Some(file) = self.process(machine).fsyncs.remove(op) => {
                let text = format!("{} {file}", if *is_ok { "has fsynced" } else { "fails to fsync" });
                self.steps.push(Step { text, is_routine: *is_ok });
            }
            _ => {}
        }
    }

    fn end_call(&mut self, machine: MachineId, call: CallId, has_failed: bool, text: impl FnOnce(String) -> String) {
        if let Some((op, _)) = self.process(machine).calls.remove(&call) {
            self.served.push((op, has_failed));
            self.ended.insert(call, op);
            self.tell(op, text);
        }
    }

    /// Returns the wanted operations for which a member must ask its leader about this lease, or for a read index.
    fn waiting_for_leader(&mut self, machine: MachineId, lease: Option<i64>) -> Vec<u64> {
        let unproposed = self.process(machine).calls.values().filter(|(_, is_proposed)| !is_proposed);
        let mut ops = Vec::from_iter(unproposed.map(|(op, _)| *op));
        ops.retain(|op| self.wanted.ops.contains(op));
        ops.retain(|op| self.requests.get(op).is_some_and(|(request, _)| asks_leader(request, lease)));
        ops
    }

    fn tell_forward(&mut self, follower: MachineId, sequence: u64, text: impl Fn(String) -> String) {
        for op in self.process(follower).forwards.get(&sequence).cloned().unwrap_or_default() {
            self.tell(op, &text);
        }
    }

    fn received(&mut self, machine: MachineId, from: MachineId, payload: Payload) {
        match payload {
            Payload::Proposals(all) => {
                for op in Vec::from_iter(all.iter().filter_map(|(_, digest)| self.digests.get(digest).copied())) {
                    self.tell(op, |op| format!("receives the forwarded {op} from {from}"));
                }
            }
            Payload::Request(sequence, _) => {
                self.tell_forward(from, sequence, |op| format!("receives the request of {from} for {op}"));
            }
            Payload::Reply(sequence, what) => {
                if let Some(request) = self.process(machine).requested.get(&sequence).copied() {
                    for op in self.waiting_for_leader(machine, request.lease) {
                        if !self.process(machine).forwards.get(&sequence).is_some_and(|ops| ops.contains(&op)) {
                            self.tell(op, |op| {
                                format!("receives {} for {request}, from before {op}", describe::terse(&what))
                            });
                        }
                    }
                }
                self.tell_forward(machine, sequence, |op| format!("receives {} for {op}", describe::terse(&what)));
            }
            Payload::Entries(_) | Payload::Acknowledged(_) => {}
        }
    }

    fn sent(&mut self, machine: MachineId, to: MachineId, at: Nanos, payload: Payload, fate: &'static str) {
        match payload {
            Payload::Proposals(all) => {
                for (sequence, digest) in all {
                    let Some(&op) = self.digests.get(&digest).filter(|op| self.wanted.ops.contains(op)) else {
                        continue;
                    };
                    let is_new = self.process(machine).forwards.entry(sequence).or_default().insert(op);
                    self.tell(op, |op| format!("forwards {op} to {to}{}{fate}", if is_new { "" } else { " again" }));
                }
            }
            Payload::Request(sequence, lease) => {
                let what = if lease.is_some() { "the lease" } else { "a read index" };
                let zero = self.zero;
                let requested = &mut self.process(machine).requested;
                let previous = requested.values().rfind(|it| it.lease == lease).copied();
                requested.entry(sequence).or_insert(Requested { at, zero, lease, fate });
                for op in self.waiting_for_leader(machine, lease) {
                    let forwards = &mut self.process(machine).forwards;
                    let retry = match previous {
                        _ if forwards.values().any(|ops| ops.contains(&op)) => " again".into(),
                        Some(previous) if !previous.fate.is_empty() => format!(" (after {previous})"),
                        _ => String::new(),
                    };
                    forwards.entry(sequence).or_default().insert(op);
                    self.tell(op, |op| format!("asks {to} about {what} for {op}{retry}{fate}"));
                }
            }
            Payload::Reply(sequence, _) => {
                self.tell_forward(to, sequence, |op| format!("replies to {to} for {op}{fate}"))
            }
            Payload::Entries(all) => {
                for entry in all {
                    self.tell_entry(entry, fate.is_empty(), |it| format!("sends {it} to {to}{fate}"));
                }
            }
            Payload::Acknowledged(index) => {
                for entry in self.advance(machine, index, |it| &mut it.is_acknowledged) {
                    let is_durable = self.process(machine).log[&entry.0].is_durable;
                    let early = if is_durable { "" } else { " before its fsync" };
                    self.tell_entry(entry, is_durable && fate.is_empty(), |it| {
                        format!("acknowledges {it}{early}{fate}")
                    });
                }
            }
        }
    }

    /// Sets `flag` on a member's wanted entries up to `index`, and returns those on which it was not set before.
    fn advance(&mut self, machine: MachineId, index: u64, flag: fn(&mut Replica) -> &mut bool) -> Vec<EntryId> {
        let log = self.process(machine).log.range_mut(..=index);
        log.filter_map(|(index, it)| (!std::mem::replace(flag(it), true)).then_some((*index, it.term))).collect()
    }

    fn log(&mut self, machine: MachineId, TraceLine { facts, .. }: &TraceLine) {
        let Some(status) = facts.status else { return };
        let leads = status.role == Role::Leader;
        for note in &facts.notes {
            let Note::Appended { index, term, entry: digest } = note else { continue };
            for (index, old) in self.process(machine).log.split_off(&index.0) {
                self.tell_entry((index, old.term), false, |it| format!("truncates {it} from its log"));
            }
            let (entry, op) = ((index.0, term.0), self.digests.get(digest).copied());
            self.entries.extend(op.map(|op| (entry, op)));
            if self.wants(entry) {
                self.process(machine).log.insert(index.0, Replica { term: term.0, ..Replica::default() });
                let what = op.filter(|_| leads).map(|op| format!("op {op} as ")).unwrap_or_default();
                self.tell_entry(entry, !leads, |it| format!("appends {what}{it}"));
            }
        }
        for entry in self.advance(machine, status.durable.0, |it| &mut it.is_durable) {
            self.tell_entry(entry, true, |it| format!("considers {it} durable"));
        }
        for entry in self.advance(machine, status.commit.0, |it| &mut it.is_committed).into_iter().filter(|_| leads) {
            self.tell_entry(entry, true, |it| format!("commits {it}"));
        }
    }

    /// Links the entries that a step applied to the revisions that it created. The step reports them separately, so
    /// they are matched in order.
    fn apply(&mut self, TraceLine { facts, .. }: &TraceLine) {
        let revisions = facts.history.iter().filter_map(|event| match event {
            HistoryEvent::Revision { revision, events } => Some((*revision, &events[..])),
            _ => None,
        });
        let (revisions, events): (Vec<Revision>, Vec<&[Event]>) = revisions.unzip();
        let mut batch = Vec::new();
        for note in &facts.notes {
            let Note::Applied { index, term, .. } = note else { continue };
            let entry = (index.0, term.0);
            if (self.entries.contains_key(&entry) || self.wants(entry)) && !self.applied.insert(entry) {
                self.tell_entry(entry, true, |it| format!("applies {it}"));
            } else {
                batch.push(entry);
            }
        }
        let request = |entry| self.entries.get(entry).and_then(|op| Some((*op, &self.requests.get(op)?.0)));
        let makers = makers(&Vec::from_iter(batch.iter().map(request)), &events);
        for (place, entry) in batch.into_iter().enumerate() {
            let made = makers.get(&place).map(|at| (revisions[*at], events[*at]));
            self.revisions.extend(made.map(|(revision, _)| (revision, self.entries[&entry])));
            self.tell_entry(entry, false, |it| match made {
                Some((revision, events)) => {
                    format!("applies {it} as revision {revision}: {}", describe::events(events))
                }
                None => format!("applies {it}"),
            });
        }
    }

    fn wants_file(&self, name: &str) -> bool {
        self.wanted.files.iter().any(|part| name.contains(part))
    }

    fn write(&mut self, machine: MachineId, file: &FileName, offset: u64, len: usize, mut entries: Vec<EntryId>) {
        entries.retain(|entry| self.wants(*entry));
        for entry in &entries {
            self.tell_entry(*entry, true, |it| format!("writes {it} to {file} at {offset}"));
        }
        if entries.is_empty() {
            self.writes.remove(&(machine, file.clone(), offset));
        } else {
            self.writes.insert((machine, file.clone(), offset), entries);
        }
        if self.wants_file(file) {
            self.steps.push(Step { text: format!("disk: {}", describe::write(file, offset, len)), is_routine: true });
        }
    }

    fn disk(&mut self, machine: MachineId, op: DiskOp, action: &DiskAction) {
        let is_wanted = match action {
            DiskAction::SyncDir { dir } => self.wanted.files.iter().any(|file| file.starts_with(&**dir)),
            _ => !self.wanted.files.is_empty() && self.wants_file(&describe::action(action)),
        };
        match action {
            _ if !is_wanted => {}
            DiskAction::Sync { file } | DiskAction::SyncDir { dir: file } => {
                self.process(machine).fsyncs.insert(op, file.clone());
            }
            _ => {
                let is_routine = matches!(action, DiskAction::Read { .. });
                self.steps.push(Step { text: format!("disk: {}", describe::action(action)), is_routine });
            }
        }
    }

    fn lost(&mut self, machine: MachineId, change @ LostChange { file, loss }: &LostChange) {
        let (first, last) = match loss {
            Loss::Write { offset, .. } => (*offset, *offset),
            Loss::Cached { offset } => (*offset, u64::MAX),
            Loss::Name => (0, u64::MAX),
            Loss::Removal => return,
        };
        let writes =
            self.writes.extract_if((machine, file.clone(), first)..=(machine, file.clone(), last), |_, _| true);
        for entry in Vec::from_iter(writes.flat_map(|(_, entries)| entries)) {
            self.tell_entry(entry, false, |it| format!("the crash of {machine} {change}, which has {it}"));
        }
    }
}

/// Maps positions in a batch of applied entries to those of the revisions that they made. Each entry comes as its
/// operation and request, if known. A revision that more than one operation may have made is left out.
fn makers(batch: &[Option<(u64, &Request)>], revisions: &[&[Event]]) -> BTreeMap<usize, usize> {
    let fits = |place: usize, events: &[Event]| match batch[place] {
        Some((_, request)) => may_cause(request, events),
        // An entry of no known operation may be a lease expiry, which only deletes keys.
        None => events.iter().all(|event| event.r#type() == EventType::Delete),
    };
    // Matching greedily from the front and from the back gives the first and the last entry that can have made each
    // revision.
    let (mut start, mut end, mut found) = (0, batch.len(), BTreeMap::new());
    let earliest =
        revisions.iter().map(|events| (start..end).find(|it| fits(*it, events)).inspect(|it| start = it + 1));
    let earliest: Vec<_> = earliest.collect();
    let op = |place: usize| batch[place].map(|(op, _)| op);
    for (at, events) in revisions.iter().enumerate().rev() {
        let latest = (0..end).rfind(|it| fits(*it, events)).inspect(|it| end = *it);
        if let Some((first, last)) = earliest[at].zip(latest)
            && first <= last
            && op(first).is_some()
            && (first..=last).all(|it| op(it) == op(first) || !fits(it, events))
        {
            found.insert(first, at);
        }
    }
    found
}

/// Returns whether a follower that serves `request` asks its leader about this lease, or without one, for a read index.
fn asks_leader(request: &Request, lease: Option<i64>) -> bool {
    match request {
        Request::LeaseKeepAlive(it) => lease == Some(it.id),
        Request::LeaseTimeToLive(it) => lease == Some(it.id),
        _ => lease.is_none() && is_linearizable(request),
    }
}

#[cfg(test)]
mod tests;
