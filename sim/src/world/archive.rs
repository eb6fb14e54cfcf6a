//! Runs each member's archiver against a shared object store that fails, delays requests and loses replies.

use std::collections::BTreeMap;

use bytes::Bytes;
use detcd_core::archive::{Archiver, Backlog, Event as ArchiverEvent, LIST_NAMES_MAX, MemberState, Request};
use detcd_core::encryption::Entropy;
use detcd_core::time::nanos;
use detcd_core::types::LogIndex;
use detcd_core::{Node, Outputs, Role, StoreView};

use super::World;
use super::cluster::host::Host;
use super::event::{ArchiveStep, Event};
use crate::history::{MS, Nanos};
use crate::key_file::key_bytes;
use crate::machine::MachineId;
use crate::mark::Mark;
use crate::observe::{ArchiveChange, KernelEvent};
use crate::prng::{Domain, below, nth, permille};
use crate::tag;

/// An idle archiver is asked this many times within its lag.
const POLLS_PER_LAG: u64 = 20;

/// The object store, and the archivers of the running members.
#[derive(Default)]
pub(super) struct Archiving {
    objects: BTreeMap<String, Bytes>,
    members: BTreeMap<MachineId, (Archiver, Backlog)>,
    /// The commit index when the faults ended. All members have to see it archived.
    pub healed_at: LogIndex,
}

/// Returns the state of a member. Its wall clock is the virtual time.
fn state_of<'a>(host: &Host, node: &Node, view: &'a StoreView, now: Nanos) -> MemberState<'a> {
    let (is_leader, is_memory_scarce) = (host.process.status.role == Role::Leader, node.is_memory_scarce());
    MemberState { now: host.clock.local(now), unix_ms: now / MS, view, is_leader, is_memory_scarce }
}

impl World<'_> {
    /// Starts the archiver of a member that is starting.
    pub(super) fn start_archiver(&mut self, machine: MachineId, draw: u64) {
        let Some(plan) = self.run.plan.archive else { return };
        let archiver = Archiver::new(plan.config, nth(draw, 0), Entropy::new(key_bytes(nth(draw, 1))));
        self.archiving.members.insert(machine, (archiver, Backlog::new(plan.buffer_bytes)));
        let boot = self.cluster[machine].process.boot;
        self.run.after(MS, Event::Archiver { machine, boot, step: ArchiveStep::Poll });
    }

    /// Adds the entries of a step to the member's backlog.
    pub(super) fn record_for_archive(&mut self, machine: MachineId, out: &Outputs, view: &StoreView) {
        let host = &self.cluster[machine];
        if let Some((_, backlog)) = self.archiving.members.get_mut(&machine)
            && let Some(node) = host.process.node.as_ref().and_then(|node| node.current())
        {
            backlog.record(out, &state_of(host, node, view, self.run.now()));
        }
    }

    /// Passes a reply to an archiver, if there is one, and starts its next request.
    pub(super) fn run_archiver(&mut self, machine: MachineId, boot: u32, step: ArchiveStep) {
        let host = &self.cluster[machine];
        let node = host.process.node.as_ref().and_then(|node| node.current());
        let Some((node, plan)) = node.filter(|_| host.process.boot == boot).zip(self.run.plan.archive) else { return };
        let (archiver, backlog) = self.archiving.members.get_mut(&machine).expect("it starts with its member");
        let view = node.view();
        let member = state_of(host, node, &view, self.run.now());
        if let ArchiveStep::Reply(result) = step {
            archiver.complete(member.now, result);
        }
        let keyring = host.keys.as_ref().map(|keys| keys.keyring()).unwrap_or_default();
        archiver.set_keyring(&keyring);
        archiver.expire(&member);
        let before = archiver.restorable();
        let request = archiver.plan(&member, backlog).then(|| archiver.request());
        let (restorable, events) = (archiver.restorable().filter(|now| Some(*now) != before), archiver.take_events());
        if let Some(point) = restorable {
            self.run.report(KernelEvent::Archive(&self.archiving.objects, ArchiveChange::Restorable(machine, point)));
        }
        for event in events {
            match event {
                ArchiverEvent::BaseStored(_) => {}
                ArchiverEvent::BaseAbandoned => self.run.mark(Mark::ArchiveBaseAbandoned),
                ArchiverEvent::Gap(_) => self.run.mark(Mark::ArchiveGap),
                ArchiverEvent::Diverged(name) => {
                    let change = ArchiveChange::Refused(machine, &name);
                    self.run.report(KernelEvent::Archive(&self.archiving.objects, change));
                }
            }
        }
        match request {
            Some(request) => self.send_to_store(machine, boot, request, keyring.active.is_some()),
            None => {
                let poll = Event::Archiver { machine, boot, step: ArchiveStep::Poll };
                self.run.after(nanos(plan.config.lag_max) / POLLS_PER_LAG, poll);
            }
        }
    }

    /// Draws the fate of a request.
    fn send_to_store(&mut self, machine: MachineId, boot: u32, request: Request, has_key: bool) {
        let (plan, now) = (self.run.plan.archive.expect("the run has an archive"), self.run.now());
        let draw = self.run.prng.draw(Domain::Archive, &[machine.word(), now]);
        let period = self.run.prng.draw(Domain::Archive, &[now / plan.outage_ns]);
        let is_cut = permille(nth(period, 0), plan.outage_permille) && self.cluster.drawn(nth(period, 1)) == machine;
        let has_faults = now < self.run.plan.heal_at;
        let is_down = has_faults && (is_cut || permille(period, plan.outage_permille));
        let fails = is_down || has_faults && permille(draw, plan.failure_permille);
        let (mut latency_ns, lag_ns) = (1 + below(nth(draw, 0), plan.latency_ns), nanos(plan.config.lag_max));
        if fails {
            let error_ns = 1 + below(nth(draw, 1), lag_ns / 2);
            self.run.after(error_ns, Event::Archiver { machine, boot, step: ArchiveStep::Reply(None) });
            match below(nth(draw, 2), 3) {
                0 if !is_down => self.run.mark(Mark::ArchiveReplyLost),
                1 if !is_down => latency_ns = error_ns + below(nth(draw, 3), lag_ns),
                _ => return,
            }
        }
        let reply_to = (!fails).then_some(boot);
        self.run.after(latency_ns, Event::StoreRequest { machine, reply_to, has_key, request: Box::new(request) });
    }

    /// Executes a request, even if its member has crashed since.
    pub(super) fn serve_store(&mut self, machine: MachineId, reply_to: Option<u32>, has_key: bool, request: Request) {
        let (objects, mut names) = (&mut self.archiving.objects, Vec::new());
        self.run.begin(tag::ARCHIVE, Some(machine));
        match request {
            Request::List { dir, after } => {
                self.run.record.say(|| format!("lists the archive after {after}"));
                let listed = objects.range(after.clone()..format!("{dir}0")).map(|(name, _)| name);
                names.extend(listed.filter(|name| **name > after).take(LIST_NAMES_MAX).cloned());
            }
            Request::Put { name, body } => {
                self.run.record.say(|| format!("stores {name} in the archive"));
                self.run.record.bytes(name.as_bytes());
                objects.insert(name.clone(), body);
                self.run.report(KernelEvent::Archive(objects, ArchiveChange::Stored { name: &name, has_key }));
            }
            Request::Delete { name } => {
                self.run.record.say(|| format!("deletes {name} from the archive"));
                self.run.record.bytes(name.as_bytes());
                self.run.mark(Mark::ArchiveObjectExpired);
                objects.remove(&name);
                self.run.report(KernelEvent::Archive(objects, ArchiveChange::Deleted));
            }
        }
        if let Some(boot) = reply_to {
            self.run.after(MS, Event::Archiver { machine, boot, step: ArchiveStep::Reply(Some(names)) });
        }
    }

    /// Returns a member of the connected majority that has not seen the log archived up to the end of the faults.
    pub(super) fn waits_for_archive(&self) -> Option<MachineId> {
        let is_behind = |machine: &MachineId| {
            let restorable = self.archiving.members.get(machine).map(|(archiver, _)| archiver.restorable());
            restorable.is_some_and(|point| point.is_none_or(|point| point.index < self.archiving.healed_at))
        };
        let counts = |machine: &MachineId| self.run.plan.core[*machine] && self.cluster.is_healthy(*machine);
        self.cluster.membership.voters.iter().copied().filter(counts).find(is_behind)
    }

    /// Shows the checkers the archive at the end of the run.
    pub(super) fn report_archive(&mut self) {
        if self.run.plan.archive.is_some() {
            self.run.report(KernelEvent::Archive(&self.archiving.objects, ArchiveChange::RunEnded));
        }
    }
}
