//! Hashes every event, its effects and the resulting state into the rolling digest, measures the impact of faults, and
//! optionally emits trace lines.

use std::ops::Range;
use std::panic::AssertUnwindSafe;

use bytes::{BufMut, Bytes};
use detcd_core::api::{Request, Response, Status};
use detcd_core::digest::Digest;
use detcd_core::types::CallId;
use detcd_core::{DiskAction, Effect, NodeStatus, Note, Readiness, Role, StoreView};
use prost::Message;

use crate::abstract_state::States;
use crate::disk::Disk;
use crate::facts::{Facts, Io, SharedView, kind_of};
use crate::history::HistoryEvent;
use crate::impact::{Meter, StepResult};
use crate::machine::MachineId;
use crate::members::Members;
use crate::options::RunOptions;
use crate::report::{Parting, TraceLine};
use crate::scenario::FaultKind;
use crate::sorted::{SortedMap, SortedSet};
use crate::trail::DigestTrail;

/// Longer data is replaced by its digest, because one event may send megabytes to each of many watchers.
const BUFFERED_BYTES_MAX: usize = 4 << 10;

/// The callback that receives trace lines.
pub type Sink<'a> = &'a mut dyn FnMut(&TraceLine);

/// The digest and the trace of a run. [`crate::facts::KINDS`] lists the tags of events.
pub struct Record<'a> {
    /// The rolling digest.
    pub digest: Digest,
    /// Samples of the rolling digest.
    pub trail: DigestTrail,
    /// The number of events so far.
    pub events: u64,
    /// Where the run diverged from the expected digests.
    pub parting: Option<Parting>,
    /// Measures the impact of the faults.
    pub meter: Meter,
    /// The abstract states so far.
    pub states: States,
    now: u64,
    expected: Option<DigestTrail>,
    sink: Option<Sink<'a>>,
    buffer: Vec<u8>,
    machine: Option<MachineId>,
    /// The window of virtual time in which events get a trace text. `has_text` says whether the current one does.
    worded: Range<u64>,
    unworded: Vec<Range<u64>>,
    viewed: Range<u64>,
    /// Whether the run is traced, or has an overview.
    has_facts: bool,
    has_text: bool,
    text: String,
    facts: Facts,
    /// The calls whose proposals were pending after the last step of each member, in a traced run.
    proposed: SortedMap<MachineId, SortedSet<CallId>>,
    /// For each sequence number of the queue, the event that scheduled it. `cause` is that of the next event.
    causes: Vec<Option<u64>>,
    cause: Option<u64>,
}

impl<'a> Record<'a> {
    /// Creates an empty record. With a `sink`, the run is traced.
    pub fn new(options: &RunOptions, sink: Option<Sink<'a>>) -> Record<'a> {
        Record {
            digest: Digest::default(),
            trail: DigestTrail::default(),
            events: 0,
            parting: None,
            meter: if options.has_overview { Meter::with_overview() } else { Meter::default() },
            states: States::default(),
            now: 0,
            expected: options.expected.clone(),
            worded: if sink.is_some() { options.worded.clone().unwrap_or(0..u64::MAX) } else { 0..0 },
            unworded: options.unworded.clone(),
            viewed: options.viewed.clone(),
            has_facts: sink.is_some() || options.has_overview,
            has_text: false,
            sink,
            buffer: Vec::new(),
            machine: None,
            text: String::new(),
            facts: Facts::default(),
            proposed: SortedMap::new(),
            causes: Vec::new(),
            cause: None,
        }
    }

    /// Tracks which event caused the next one, in a traced run. `planned` and `taken` are the event queue's counts of
    /// pushed events and the sequence number of the one just popped. A client operation has no cause, because the plan
    /// schedules it.
    pub fn comes(&mut self, (planned, taken): (u64, u64), is_operation: bool) {
        if self.sink.is_some() {
            self.causes.resize(planned as usize + 1, self.cause);
            self.cause = self.causes[taken as usize].filter(|_| !is_operation);
        }
    }

    /// Lets `add` attach structured data to the current event, if anything reads that. It does not affect the digest.
    pub fn fact(&mut self, add: impl FnOnce(&mut Facts)) {
        if self.has_facts {
            std::hint::cold_path();
            add(&mut self.facts);
        }
    }

    /// Adds a member's store after the current event to its facts.
    pub fn store(&mut self, view: &StoreView) {
        if self.has_facts {
            std::hint::cold_path();
            self.facts.has_store(view);
            let is_viewed = self.viewed.contains(&view.applied().0);
            self.facts.view = is_viewed.then(|| SharedView(AssertUnwindSafe(view.clone()).into()));
        }
    }

    /// Notes those of a member's `pending` proposals that are new, if the run is traced.
    pub fn proposals(&mut self, machine: MachineId, pending: impl FnOnce() -> Vec<(CallId, Bytes)>) {
        if self.sink.is_some() {
            std::hint::cold_path();
            let pending = pending();
            let known =
                self.proposed.insert(machine, pending.iter().map(|(call, _)| *call).collect()).unwrap_or_default();
            self.facts.proposals(pending.into_iter().filter(|(call, _)| !known.contains(call)));
        }
    }

    /// Adds an event of the client history to the current event.
    pub fn history(&mut self, now: u64, event: &HistoryEvent) {
        self.meter.history(now, event);
        if self.sink.is_some() {
            self.facts.history.push(event.clone());
        }
    }

    /// Records the end of a step as an event.
    pub fn step(&mut self, now: u64, step: StepResult) {
        self.begin(now, crate::tag::STEP, None);
        self.say(|| format!("STEP `{}` in line {}: {}", step.step, step.line, step.result));
        self.meter.add_step(step);
    }

    /// Notes that the current event starts or ends the fault with this number.
    pub fn fault(&mut self, now: u64, number: usize, kind: FaultKind, is_active: bool) {
        self.meter.fault(now, (number, kind, is_active), self.machine);
        self.fact(|facts| facts.fault = Some((number, kind, is_active)));
    }

    /// Gives the fault that starts in the current event its label.
    pub fn label_fault(&mut self, number: usize, verb: &str, cut: &[(MachineId, MachineId)]) {
        let label = crate::describe::fault(verb, self.machine, cut);
        self.meter.label_fault(number, &label);
        self.fact(|facts| facts.fault_label = Some(label));
    }

    /// Notes that the member on `machine` crashes or stops in the current event.
    pub fn died(&mut self, machine: MachineId) {
        self.states.update(self.now, machine, None);
        self.proposed.remove(&machine);
        self.fact(|facts| facts.died.push(machine));
    }

    /// Runs `crash`, which simulates a power loss on the disk of `machine`. A traced run records what the disk lost.
    pub fn power_loss(&mut self, machine: MachineId, disk: &mut Disk, crash: impl FnOnce(&mut Disk)) {
        let before = self.sink.is_some().then(|| disk.clone());
        crash(disk);
        for change in before.iter().flat_map(|before| disk.lost_since(before)) {
            self.say(|| format!("the crash of {machine} {change}"));
            self.fact(|facts| facts.io.push(Io::Lost(machine, change)));
        }
    }

    /// Ends the previous event, and begins one of the kind `tag` at `now`.
    pub fn begin(&mut self, now: u64, tag: u8, machine: Option<MachineId>) {
        self.end(now);
        let mut head = [0; 33];
        head[..16].copy_from_slice(&self.digest.0.to_le_bytes());
        head[16..24].copy_from_slice(&now.to_le_bytes());
        head[24] = tag;
        head[25..].copy_from_slice(&machine.map_or(u64::MAX, |machine| machine.word()).to_le_bytes());
        self.buffer.put_slice(&head);
        self.now = now;
        self.machine = machine;
        self.has_text = self.worded.contains(&now) && !self.unworded.iter().any(|gap| gap.contains(&now));
        let kind = kind_of(tag);
        self.fact(|facts| facts.kind = kind);
    }

    /// Adds a number to the digest of the current event.
    pub fn number(&mut self, number: u64) {
        self.buffer.put_u64_le(number);
    }

    /// Like [`Record::number`] for several numbers, but faster, because the buffer is extended only once.
    pub fn numbers<const N: usize>(&mut self, numbers: [u64; N]) {
        self.buffer.extend_from_slice(numbers.map(u64::to_le_bytes).as_flattened());
    }

    /// Adds a member's status after the current event to the digest, the trace and the abstract states.
    pub fn status(&mut self, status: &NodeStatus) {
        self.fact(|facts| facts.status = Some(*status));
        if status.readiness == Readiness::Ready {
            self.meter.start(self.now);
        }
        if let Some(machine) = self.machine {
            self.states.update(self.now, machine, Some(status));
        }
        let leads = u64::from(status.role == Role::Leader);
        let (state_low, state_high) = (status.state.0 as u64, (status.state.0 >> 64) as u64);
        let state_bytes = size_of_val(&status.state.0) as u64;
        self.numbers([leads, status.term.0, status.commit.0, status.applied.0, state_bytes, state_low, state_high]);
    }

    /// Adds bytes to the digest of the current event.
    pub fn bytes(&mut self, bytes: &[u8]) {
        self.buffer.put_u64_le(bytes.len() as u64);
        if bytes.len() > BUFFERED_BYTES_MAX {
            self.buffer.put_u128_le(Digest::of(bytes).0);
        } else {
            self.buffer.extend_from_slice(bytes);
        }
    }

    /// Appends to the trace text of the current event, if it gets one. It does not affect the digest.
    pub fn say(&mut self, text: impl FnOnce() -> String) {
        if self.has_text {
            self.append_text(text);
        }
    }

    /// Not inlined, because most runs are not traced, and the code of the hot path should fit into the instruction
    /// cache.
    #[cold]
    #[inline(never)]
    fn append_text(&mut self, text: impl FnOnce() -> String) {
        if !self.text.is_empty() {
            self.text.push_str("; ");
        }
        self.text.push_str(&text());
    }

    /// Adds the notes of a member's step to the trace and the abstract states. They do not affect the digest.
    pub fn notes(&mut self, notes: &[Note], members: &Members) {
        if let Some(machine) = self.machine {
            self.states.add_marks(self.now, machine, notes);
        }
        if self.has_facts {
            std::hint::cold_path();
            notes.iter().for_each(|note| self.facts.note(note, members));
            notes.iter().for_each(|note| self.say(|| crate::describe::note(note, members)));
        }
    }

    /// Ends the current event, if there is one: updates the digest and emits the trace line.
    pub fn end(&mut self, now: u64) {
        if !self.buffer.is_empty() {
            self.commit_event(now);
        }
    }

    fn commit_event(&mut self, now: u64) {
        self.digest = Digest::of(&self.buffer);
        self.buffer.clear();
        self.events += 1;
        self.trail.push(self.events, self.digest);
        if let Some(expected) = &self.expected
            && self.parting.is_none()
            && !expected.agrees(self.events, self.digest)
        {
            self.parting = Some(Parting { event: self.events, at_ms: now / 1_000_000 });
        }
        if !self.has_facts {
            return;
        }
        std::hint::cold_path();
        let facts = Facts { cause: self.cause.replace(self.events), ..std::mem::take(&mut self.facts) };
        self.meter.event(self.now, self.machine, &facts);
        if let Some(sink) = &mut self.sink {
            let text = std::mem::take(&mut self.text);
            let node = self.machine.map(MachineId::place);
            sink(&TraceLine {
                event: self.events,
                at: now,
                machine: self.machine,
                node,
                text,
                facts,
                digest: self.digest,
            });
        }
    }

    /// Adds an encoded protobuf message to the digest of the current event.
    pub fn message(&mut self, message: &impl Message) {
        self.encoded(|buffer| message.encode(buffer).expect("a vector has room"));
    }

    /// Adds the bytes that `encode` appends, preceded by their length, to the digest of the current event.
    fn encoded(&mut self, encode: impl FnOnce(&mut Vec<u8>)) {
        let start = self.buffer.len();
        self.buffer.put_u64_le(0);
        encode(&mut self.buffer);
        // Filling in the length afterwards saves a separate pass to compute it.
        let (len, encoded) = self.buffer[start..].split_at_mut(8);
        len.copy_from_slice(&(encoded.len() as u64).to_le_bytes());
        if self.buffer.len() > BUFFERED_BYTES_MAX {
            let digest = Digest::of(&self.buffer);
            self.buffer.clear();
            self.buffer.put_u128_le(digest.0);
        }
    }

    /// Appends an encoded request to the event's record.
    pub fn request(&mut self, request: &Request) {
        self.encoded(|buffer| request.encode(buffer));
    }

    /// Appends an encoded response, or the error's message, to the event's record.
    pub fn answer(&mut self, answer: &Result<Response, Status>) {
        match answer {
            Ok(answer) => self.encoded(|buffer| answer.encode(buffer)),
            Err(status) => self.bytes(status.message().as_bytes()),
        }
    }

    /// Adds an effect of a node to the digest and the trace of the current event.
    pub fn effect(&mut self, effect: &Effect, members: &Members) {
        if self.sink.is_some() {
            self.facts.effect(effect, members);
        }
        if self.has_text
            && let Some(text) = crate::describe::effect(effect, members)
        {
            self.append_text(|| text);
        }
        match effect {
            Effect::Send { to, frame, .. } => {
                self.numbers([1, to.0]);
                self.bytes(frame);
            }
            Effect::Reply { call, result } => {
                self.numbers([2, call.0]);
                self.answer(result);
            }
            Effect::Read { call, view, .. } => {
                self.numbers([3, call.0, view.applied().0]);
            }
            Effect::Push { stream, batch } => {
                self.numbers([4, stream.0]);
                batch.iter().for_each(|response| self.message(response));
            }
            Effect::Disk { op, action } => {
                self.numbers([5, op.0]);
                self.action(action);
            }
            Effect::EndStream { stream, status } => {
                self.numbers([6, stream.0]);
                self.bytes(status.message().as_bytes());
            }
            Effect::Discard(_) => self.number(7),
            Effect::Hash(work) => {
                self.numbers([10, work.id.0]);
            }
            Effect::Stopped => {
                self.number(8);
            }
            Effect::Halt(_) => {
                self.number(9);
            }
        }
    }

    fn action(&mut self, action: &DiskAction) {
        match action {
            DiskAction::Allocate { file, size_bytes } => {
                self.bytes(file.as_bytes());
                self.number(*size_bytes);
            }
            DiskAction::Append { file, offset, bytes } => {
                self.bytes(file.as_bytes());
                self.number(*offset);
                self.bytes(bytes);
            }
            DiskAction::Read { file, offset, len } => {
                self.bytes(file.as_bytes());
                self.number(*offset);
                self.number(*len);
            }
            DiskAction::Rename { from, to } => {
                self.bytes(from.as_bytes());
                self.bytes(to.as_bytes());
            }
            DiskAction::Remove { file } | DiskAction::Sync { file } => self.bytes(file.as_bytes()),
            DiskAction::SyncDir { dir } => self.bytes(dir.as_bytes()),
        }
    }
}
