//! Calls `Node::step` and performs the resulting effects: peer messages, disk I/O, reads and replies.

use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use detcd_core::api::Caller;
use detcd_core::proto::detcdpeer;
use detcd_core::proto::etcdserverpb::watch_request::RequestUnion;
use detcd_core::types::DiskOp;
use detcd_core::{
    DiskAction, DiskError, DiskReply, Effect, Input, Instant, NodeStatus, Note, Outputs, Phase, StoreView, StreamOp,
};
use prost::Message as _;

use super::host::without_reads;
use crate::describe;
use crate::disk::{Durable, WalReader};
use crate::facts::Io;
use crate::machine::MachineId;
use crate::mark::Mark;
use crate::network::Activity;
use crate::observe::{
    DecodedFrame, Delay, IoEvent, KernelEvent, Notes, Novelty, Observation, PeerFrame, StepEnd, StepInput, StepOutput,
    Task,
};
use crate::prng::{Domain, below, nth, permille};
use crate::report::MessageKey;
use crate::scenario::FaultKind;
use crate::tag;
use crate::world::World;
use crate::world::event::{Answer, Departure, DiskAnswer, Event, Frame, PendingRead};
use crate::world::run::Run;

impl Run<'_> {
    #[inline(always)]
    pub(super) fn observe_io(&mut self, machine: MachineId, event: IoEvent<'_>) {
        self.observe(Observation::Io { machine, event });
    }

    pub(super) fn report_delay(&mut self, delay: Delay, ns: u64) {
        if self.plan.is_undisturbed() {
            self.report(KernelEvent::Delayed(delay, ns));
        }
    }

    /// Shows the checkers an input that comes from a peer or a client. `frame` is its decoded frame.
    fn observe_input(&mut self, machine: MachineId, input: &Input, frame: Option<&PeerFrame<'_>>) {
        if let Input::Stream { stream, op } = input {
            self.observe_io(machine, IoEvent::StreamInput { stream: *stream, op });
        }
        match input {
            Input::Peer { from, frame: bytes } => {
                if let Some(frame) = frame {
                    self.observe_io(machine, IoEvent::Received { from: *from, frame });
                } else {
                    self.observe_io(machine, IoEvent::ReceivedOther { from: *from });
                    if self.plan.has_low_memory() && reports_shortage(bytes) {
                        self.observe_io(machine, IoEvent::ShortageReported { from: *from });
                    }
                }
            }
            Input::Link { peer, up } => self.observe_io(machine, IoEvent::LinkChanged { peer: *peer, is_up: *up }),
            Input::Call { call, request, .. } => {
                self.observe_io(machine, IoEvent::Called { call: *call, caller: &Caller::Nobody, request });
            }
            Input::CallBy { caller, call, request, .. } => {
                self.observe_io(machine, IoEvent::Called { call: *call, caller, request });
            }
            Input::Memory(memory) => self.observe_io(machine, IoEvent::MemoryMeasured(*memory)),
            Input::Cancel { call } => self.observe_io(machine, IoEvent::Canceled(*call)),
            Input::Stream { op: StreamOp::RequestBy(caller, request), .. } => {
                if let Some(RequestUnion::CreateRequest(create)) = &request.request_union {
                    self.observe_io(machine, IoEvent::WatcherRequested { caller, start: create.start_revision });
                }
            }
            _ => {}
        }
    }
}

fn reports_shortage(frame: &Bytes) -> bool {
    let body = detcdpeer::Frame::decode(frame.clone()).ok().and_then(|frame| frame.body);
    matches!(body, Some(detcdpeer::frame::Body::Hello(hello)) if hello.capacity_bytes.is_some())
}

impl World<'_> {
    /// Steps the node with one input, and performs or schedules its effects.
    pub(in crate::world) fn step(&mut self, machine: MachineId, input: Input) {
        self.step_decoded(machine, input, None);
    }

    /// `decoded` is the frame of `input`, if it has one.
    fn step_decoded(&mut self, machine: MachineId, input: Input, decoded: Option<&DecodedFrame>) {
        let host = &mut self.cluster.hosts[machine];
        let Some(node) = host.process.node.as_mut() else { return };
        let local = host.clock.local(self.run.now());
        if host.clock.rate_ppm() != self.run.plan.clock_ppm[machine] {
            host.hits.record(FaultKind::ClockSkew);
        }
        let mut out = std::mem::take(&mut self.outputs);
        out.clear();
        self.run.record.say(|| describe::input(&input, &self.cluster.members));
        self.run.record.fact(|facts| facts.input(&input));
        let frame = if let Input::Peer { frame, .. } = &input { decoded.map(|it| it.of(frame)) } else { None };
        self.run.observe_input(machine, &input, frame.as_ref());
        if let Some(node) = node.current() {
            self.run.report(KernelEvent::Input(&StepInput {
                machine,
                now: local,
                input: &input,
                frame,
                view: &node.view(),
            }));
        }
        // The adapter of another release executes that release's reads within the step.
        let values = if node.current().is_some() { host.values.as_deref() } else { None };
        let step = AssertUnwindSafe(|| node.step(local, input, &mut out));
        match without_reads(values, || catch_unwind(step)) {
            Ok(()) => self.stepped(machine, &mut out),
            Err(payload) => self.run.report_panic(machine, Task::Step, &*payload),
        }
        self.outputs = out;
        self.verify_invariants(machine);
        self.cluster.occupy(&mut self.run, machine);
    }

    fn verify_invariants(&mut self, machine: MachineId) {
        let process = &mut self.cluster[machine].process;
        let Some(node) = process.node.as_ref().and_then(|node| node.current()) else { return };
        if let Err(payload) = catch_unwind(AssertUnwindSafe(|| process.passes.after_step(node))) {
            self.run.report_panic(machine, Task::Verify, &*payload);
        }
    }

    /// Reports a step to the checkers, and performs its effects. The simulation has one thread, so the view need not be
    /// published: a reader gets it from the node, as this step left it.
    pub(in crate::world) fn stepped(&mut self, machine: MachineId, out: &mut Outputs) {
        let host = &mut self.cluster[machine];
        let node = host.process.node.as_ref().expect("only a living node steps");
        let view = node.view();
        let status = node.status();
        let notes = host.process.classify(&out.notes, &status, &view);
        let wakeup = node.next_wakeup().at;
        let now = host.clock.local(self.run.now());
        self.run.record.status(&status);
        self.run.record.store(&view);
        self.run.record.proposals(machine, || node.current().map(|node| node.proposals()).unwrap_or_default());
        self.report_fsyncs(machine, status.phase);
        if notes.novelty() != Novelty::None {
            self.changed(machine, notes, &status, &view);
        }
        self.run.observe(Observation::Stepped { machine, notes, status: &status, view: &view });
        self.record_for_archive(machine, out, &view);
        self.report_output(machine, out, &view, now, wakeup);
        self.schedule_jobs(machine, out);
        self.perform_all(machine, out);
        if self.cluster[machine].is_up() {
            self.cluster.plan_wakeup_at(&mut self.run, machine, wakeup);
            self.report_step_end(machine, out, &status, &view, now, wakeup);
        }
    }

    /// Shows the checkers the result of a step, before its effects are performed.
    fn report_output(&mut self, machine: MachineId, out: &Outputs, view: &StoreView, now: Instant, wakeup: Instant) {
        let host = &self.cluster.hosts[machine];
        let Some(node) = host.process.node.as_ref().and_then(|node| node.current()) else { return };
        let has_watchers = node.watcher_count() > 0;
        self.run.report(KernelEvent::Output(&StepOutput { machine, now, wakeup, out, view, has_watchers }));
    }

    /// Shows the checkers a member whose effects have been performed, unless one of them has ended it.
    fn report_step_end(
        &mut self,
        machine: MachineId,
        out: &Outputs,
        status: &NodeStatus,
        view: &StoreView,
        now: Instant,
        wakeup: Instant,
    ) {
        let host = &self.cluster.hosts[machine];
        let Some(node) = host.process.node.as_ref().and_then(|node| node.current()) else { return };
        let (log_base, log_bytes) = node.log_in_memory();
        let notes = &out.notes[..];
        let events = &out.activity.events[..];
        let disk = &host.drive.disk;
        let step = StepEnd { now, wakeup, notes, events, status, view, log_base, log_bytes, disk };
        self.run.observe_io(machine, IoEvent::StepEnded(&step));
    }

    /// Shows the checkers the WAL records that have become durable. In each incarnation this starts over once recovery
    /// has ended, because only then is the WAL free of torn records.
    fn report_fsyncs(&mut self, machine: MachineId, phase: Phase) {
        let host = &mut self.cluster.hosts[machine];
        let boot = host.process.boot;
        let drive = &mut host.drive;
        if phase.takes_part() && drive.wal.as_ref().is_none_or(|(since, _)| *since != boot) {
            drive.wal = Some((boot, WalReader::default()));
            let config = self.run.plan.nodes[machine].clone();
            self.run.observe_io(machine, IoEvent::Recovered(&config));
        }
        if let Some((_, reader)) = drive.wal.as_mut().filter(|(since, _)| *since == boot)
            && let records @ [_, ..] = reader.read_new(&drive.disk)
        {
            self.run.observe_io(machine, IoEvent::Fsynced(records));
        }
    }

    /// Updates the kernel's state after a step that changed the member.
    fn changed(&mut self, machine: MachineId, notes: Notes<'_>, status: &NodeStatus, view: &StoreView) {
        self.retire_keys(machine, status.encryption);
        self.cluster.network.set_activity(machine, Activity::of(status));
        self.plan_probe(machine, status);
        self.note_cluster_version(view.version());
        let host = &mut self.cluster[machine];
        let was_serving = host.process.status.phase == Phase::Serving;
        let may_know_others = self.cluster.membership.may_learn(&self.cluster.hosts[machine].process.status, status);
        if status.members != self.cluster[machine].process.status.members {
            self.cluster.membership.record_applied(machine, view);
        }
        self.cluster[machine].process.record_status(self.run.now(), status, view);
        if may_know_others {
            self.membership_changes(machine);
        }
        self.report_commit(status.commit);
        if (status.phase == Phase::Serving) != was_serving {
            self.report_conditions();
        }
        self.cluster[machine].drive.damages.may_lack &= status.phase != Phase::Serving;
        let has_installed = notes.with_rare().iter().any(|note| matches!(note, Note::Installed { .. }));
        if has_installed {
            self.count_snapshot_under_limit(machine);
        }
        if has_installed && view.stored_bytes() < view.logical_bytes().0.unsigned_abs() {
            self.run.mark(Mark::CompressedSnapshotInstalled);
        }
        self.run.stats.note_leader(status);
        self.run.report_revisions(view);
        self.run.report_compactions(notes.with_rare());
        self.run.report_users(notes.with_rare(), view);
        let now = self.run.now();
        let calls = &self.cluster[machine].service.calls;
        self.run.stats.coverage.learn_notes(now, notes.with_rare(), calls);
        self.run.record.notes(notes.all(), &self.cluster.members);
    }

    /// Performs an effect, or schedules it.
    pub(in crate::world) fn perform(&mut self, machine: MachineId, effect: Effect) {
        match effect {
            Effect::Send { to, kind, frame } => {
                let decoded = DecodedFrame::new(&frame);
                if let Some(decoded) = &decoded {
                    self.run.observe_io(machine, IoEvent::Sent { to, frame: &decoded.of(&frame) });
                }
                // After a violation the recipient may not exist, and the panic would hide the checker's message.
                if !self.run.has_failed() || self.cluster.members.machine_of(to).is_some() {
                    self.send(machine, self.cluster.machine_of(to), kind, Frame { bytes: frame, decoded });
                }
            }
            Effect::Reply { call, result } => {
                self.run.observe_io(machine, IoEvent::Answered { call, error: result.as_ref().err().copied() });
                self.reply(machine, call, Answer::Result(Box::new(result)));
            }
            Effect::Read { call, request, view, header } => {
                self.run.observe_io(machine, IoEvent::Answered { call, error: None });
                let boot = self.cluster[machine].process.boot;
                let draw = self.run.prng.draw(Domain::Read, &[machine.word(), self.run.now(), call.0]);
                let wait_ns = if permille(draw, 20) { below(nth(draw, 0), 50_000_000) } else { below(draw, 200_000) };
                let read = Box::new(PendingRead { request, view, header });
                self.run.after(wait_ns, Event::ReadDue { machine, boot, call, read });
            }
            Effect::Push { stream, batch } => self.push(machine, stream, batch),
            Effect::EndStream { stream, status } => self.end_stream(machine, stream, status),
            Effect::Disk { op, action } => self.disk(machine, op, action),
            Effect::Hash(work) => {
                let boot = self.cluster[machine].process.boot;
                let draw = self.run.prng.draw(Domain::Read, &[machine.word(), self.run.now(), work.id.0, 2]);
                // Hashing a long history takes so long that other compactions happen meanwhile.
                let wait_ns =
                    if permille(draw, 50) { below(nth(draw, 0), 5_000_000_000) } else { below(draw, 1_000_000) };
                self.run.after(wait_ns, Event::HashDue { machine, boot, work: Box::new(work) });
            }
            Effect::Discard(garbage) => drop(garbage),
            Effect::Stopped => self.stopped(machine),
            Effect::Halt(reason) => self.halted(machine, &reason),
        }
    }

    fn send(&mut self, from: MachineId, to: MachineId, kind: &str, frame: Frame) {
        self.run.stats.messages += 1;
        self.run.stats.message_bytes += frame.bytes.len() as u64;
        let (mut fate, position) = self.cluster.network.fate(from, to, self.run.now());
        let is_snapshot = kind == "snapshot-chunk";
        let bytes = frame.bytes.len() as u64 * if is_snapshot { self.run.plan.topology.snapshot_scale } else { 1 };
        let queued_ns = self.cluster.network.enqueue(from, to, self.run.now(), bytes);
        fate.lost |= queued_ns.is_none();
        let sent_at = self.run.now() + queued_ns.unwrap_or(0);
        if is_snapshot && sent_at > self.run.now() && self.cluster.needs_for_quorum(from, to) {
            self.run.report(KernelEvent::SnapshotQueued(sent_at));
        }
        if fate.lost {
            self.run.report(KernelEvent::MessageLost);
        } else if sent_at > self.run.now() {
            self.run.report(KernelEvent::MessageQueued(sent_at));
        }
        if is_snapshot || kind == "snapshot" {
            self.run.report(KernelEvent::SnapshotSent(to));
        }
        if let Some(fates) = &mut self.run.stats.fates {
            fates.insert(MessageKey { from, to, ms: self.run.time.now() / 1_000_000, position }, fate);
        }
        if fate.lost || self.cluster.network.blocks(from, to) {
            self.run.record.fact(|facts| facts.lost.push(to));
            self.run.record.fact(|facts| facts.io.push(Io::Dropped));
            self.run.record.say(|| "which is lost".into());
            return;
        }
        self.run.report_delay(Delay::Message, sent_at + fate.delay_ns - self.run.now());
        let departure = self.cluster.departure(from, sent_at, fate.delay_ns);
        if fate.doubled {
            let echo_ns = fate.delay_ns + self.cluster.network.echo_delay_ns(from, to, self.run.now(), fate);
            let again = Event::Frame { from: departure, to, frame: frame.clone() };
            self.run.at(sent_at + echo_ns, again);
        }
        self.run.at(sent_at + fate.delay_ns, Event::Frame { from: departure, to, frame });
    }

    pub(in crate::world) fn frame_arrives(&mut self, from: Departure, to: MachineId, frame: Frame) {
        let arrives = self.cluster[to].is_up()
            && self.cluster[from.machine].process.let_go(&from)
            && !self.cluster.network.blocks(from.machine, to);
        if arrives && self.lost_message.take_if(|event| *event == self.run.record.events + 1).is_none() {
            self.run.begin(tag::FRAME, Some(to));
            self.run.record.fact(|facts| facts.from = Some(from.machine));
            self.run.record.fact(|facts| facts.frame = Some(frame.bytes.clone()));
            // The contents of the frame went into the digest when it was sent.
            self.run.record.numbers([from.machine.word(), from.at, frame.bytes.len() as u64]);
            if self.cluster.membership.has_removed(from.machine) && self.cluster.knows_removed(to, from.machine) {
                return self.dismiss(from.machine, to);
            }
            let input = Input::Peer { from: self.cluster.members.on(from.machine), frame: frame.bytes };
            self.step_decoded(to, input, frame.decoded.as_ref());
        }
    }

    fn disk(&mut self, machine: MachineId, op: DiskOp, action: DiskAction) {
        if self.cluster[machine].faults.trigger.is_some() {
            self.fire_crash_trigger(machine, &action);
        }
        let read_error = self.issue_on_value_file(machine, &action);
        let host = &mut self.cluster[machine];
        if host.drive.kills_at(&action) {
            self.run.after(0, Event::KilledAtDisk { machine, boot: host.process.boot });
        }
        self.run.observe_io(machine, IoEvent::DiskIssued { op, action: &action, disk: &host.drive.disk });
        let is_fsync = matches!(action, DiskAction::Sync { .. } | DiskAction::SyncDir { .. });
        let (done, takes_ns) = host.drive.issue(machine, action, self.run.now(), &self.run.plan.disk, self.run.prng);
        self.run.report_delay(if is_fsync { Delay::Fsync } else { Delay::Write }, takes_ns);
        let boot = host.process.boot;
        let reply = read_error.map_or(done.reply, Err);
        let event = Event::DiskDone { machine, boot, op, reply, durable: done.durable };
        self.run.after(takes_ns, event);
    }

    pub(in crate::world) fn disk_done(
        &mut self,
        machine: MachineId,
        boot: u32,
        op: DiskOp,
        result: DiskAnswer,
        durable: Option<Durable>,
    ) {
        let host = &mut self.cluster[machine];
        if !host.process.is_running_as(boot) {
            return;
        }
        if let Some(until) = host.drive.holds_back(self.run.now()) {
            let at = until + nth(op.0, self.run.now()) % 1_000_000;
            self.run.at(at, Event::DiskDone { machine, boot, op, reply: result, durable });
            return;
        }
        if let Some(durable) = &durable {
            host.drive.disk.complete(durable);
        }
        if host.holds_up_input(self.run.now()) {
            let durable = durable.filter(|durable| matches!(durable, Durable::Dropped { .. }));
            host.faults.deferred.push_back(Event::DiskDone { machine, boot, op, reply: result, durable });
            return;
        }
        let is_failed = matches!(durable, Some(Durable::Dropped { .. }));
        if is_failed {
            self.cluster[machine].process.has_disk_failed = true;
        }
        self.run.begin(tag::DISK_DONE, Some(machine));
        self.run.record.number(op.0);
        match &result {
            Ok(DiskReply::Done) => self.run.record.number(0),
            Ok(DiskReply::Data(bytes)) => self.run.record.bytes(bytes),
            Err(error) => self.run.record.bytes(format!("{error:?}").as_bytes()),
        }
        self.run.observe_io(machine, IoEvent::DiskDone { op, is_refused: matches!(result, Err(DiskError::NoSpace)) });
        self.step(machine, Input::DiskDone { op, result });
        if is_failed {
            let is_running = self.cluster[machine].process.is_running_as(boot);
            self.run.report(KernelEvent::DiskFailed { machine, op, is_running });
        }
    }

    pub(in crate::world) fn wake(&mut self, machine: MachineId, token: u64) {
        let host = &mut self.cluster[machine];
        if !host.wakeups.comes(token) {
            return;
        }
        let Some(node) = host.process.node.as_ref() else { return };
        let wakeup = node.next_wakeup();
        if host.clock.local(self.run.now()) < wakeup.at {
            self.cluster.plan_wakeup_at(&mut self.run, machine, wakeup.at);
            return;
        }
        self.run.begin(tag::WAKEUP, Some(machine));
        self.run.record.say(|| format!("to {}", wakeup.why));
        self.step(machine, Input::Wakeup);
    }
}
