//! Runs each member's archiver against a shared object store that fails, delays requests and loses replies.

mod accidents;
mod store;

use std::collections::BTreeMap;

use detcd_core::archive::{Archiver, Backlog, Event as ArchiverEvent, MemberState, Point, Reply, Request};
use detcd_core::encryption::{Entropy, MasterKey};
use detcd_core::time::nanos;
use detcd_core::types::LogIndex;
use detcd_core::{Node, Outputs, StoreView};

use self::accidents::ClonedCluster;
use self::store::Store;
use super::World;
use super::cluster::host::Host;
use super::event::{ArchiveStep, Event};
use crate::check::Ending;
use crate::history::{MS, Nanos};
use crate::key_file::{KEYS, key_bytes};
use crate::machine::MachineId;
use crate::mark::Mark;
use crate::observe::ArchiveChange;
use crate::plan::ArchivePlan;
use crate::prng::{Domain, below, nth, permille};
use crate::tag;

/// An idle archiver is asked this many times within its lag.
const POLLS_PER_LAG: u64 = 20;

/// A member must know of damage when it begins its third audit after that. Its own base may cut one short.
const AUDITS_TO_NOTICE: u32 = 3;

/// The object store, and the archivers of the running members.
#[derive(Default)]
pub(super) struct Archiving {
    store: Store,
    members: BTreeMap<MachineId, Member>,
    clone: Option<ClonedCluster>,
    /// The commit index when the faults ended. All members have to see it archived.
    pub healed_at: LogIndex,
}

impl Archiving {
    fn divergence_marker(&self) -> Option<&String> {
        self.store.objects.keys().find(|name| name.ends_with("/log/diverged"))
    }
}

/// The archiver of one process.
struct Member {
    archiver: Archiver,
    backlog: Backlog,
    /// The last point that the checkers were shown, and whether the member may have been unaware of damage.
    reported: Option<(Point, bool)>,
    audits_to_notice: u32,
    /// The entry that the operator wants in a base.
    demand: Option<LogIndex>,
    /// The keys that it has asked for. The operator adds them when the faults have ended.
    wanted_keys: Vec<u64>,
}

fn state_of<'a>(host: &'a Host, node: &Node, view: &'a StoreView, now: Nanos, unix_ms: u64) -> MemberState<'a> {
    let status = &host.process.status;
    MemberState { now: host.clock.local(now), unix_ms, view, status, is_memory_scarce: node.is_memory_scarce() }
}

/// All requests may, except for uploads and the listings of recent segments that precede them.
fn may_lead_to_deletion(request: &Request) -> bool {
    match request {
        Request::Put { .. } => false,
        Request::List { after, .. } => !after.contains("/log/0"),
        _ => true,
    }
}

impl World<'_> {
    fn archive_plan(&self) -> ArchivePlan {
        self.run.plan.archive.expect("the run has an archive")
    }

    /// Starts the archiver of a member that is starting.
    pub(super) fn start_archiver(&mut self, machine: MachineId, draw: u64) {
        let Some(plan) = self.run.plan.archive else { return };
        let archiver = Archiver::new(plan.config, nth(draw, 0), Entropy::new(key_bytes(nth(draw, 1))));
        let backlog = Backlog::new(plan.buffer_bytes);
        let member =
            Member { archiver, backlog, reported: None, audits_to_notice: 0, demand: None, wanted_keys: Vec::new() };
        self.archiving.members.insert(machine, member);
        let boot = self.cluster[machine].process.boot;
        self.run.after(MS, Event::Archiver { machine, boot, step: ArchiveStep::Poll });
    }

    /// Adds the entries of a step to the member's backlog.
    pub(super) fn record_for_archive(&mut self, machine: MachineId, out: &Outputs, view: &StoreView) {
        let host = &self.cluster[machine];
        if let Some((member, plan)) = self.archiving.members.get_mut(&machine).zip(self.run.plan.archive.as_ref())
            && let Some(node) = host.process.node.as_ref().and_then(|node| node.current())
        {
            let now = self.run.now();
            member.backlog.record(out, &state_of(host, node, view, now, plan.unix_ms(machine, now)));
        }
    }

    /// Passes a reply to an archiver, if there is one, and starts its next request.
    pub(super) fn run_archiver(&mut self, machine: MachineId, boot: u32, step: ArchiveStep) {
        let plan = self.archive_plan();
        let now = self.run.now();
        let host = &self.cluster[machine];
        let node = host.process.node.as_ref().and_then(|node| node.current());
        let Some(node) = node.filter(|_| host.process.boot == boot) else { return };
        let member = self.archiving.members.get_mut(&machine).expect("it starts with its member");
        let archiver = &mut member.archiver;
        let view = node.view();
        let state = state_of(host, node, &view, now, plan.unix_ms(machine, now));
        if let ArchiveStep::Reply(reply) = step {
            archiver.complete(state.now, reply.map(|reply| *reply));
        }
        let mut keys = host.keys.clone().unwrap_or_default();
        if now >= self.run.plan.heal_at {
            keys.previous.extend(&member.wanted_keys);
        } else if permille(self.run.prng.draw(Domain::Archive, &[machine.word(), now, 1]), 1) {
            member.demand = Some(view.applied());
            member.audits_to_notice = 0;
            archiver.demand_base(member.demand);
        }
        archiver.set_keyring(&keys.keyring());
        archiver.expire(&state);
        let request = archiver.plan(&state, &mut member.backlog).then(|| archiver.request());
        let events = archiver.take_events();
        let may_be_unaware = member.audits_to_notice > 0;
        if let Some((history, point)) = archiver.history().zip(archiver.restorable())
            && archiver.health().is_restorable()
            && member.reported.replace((point, may_be_unaware)) != Some((point, may_be_unaware))
        {
            self.show_archive(ArchiveChange::Restorable { machine, history, point, keys: &keys, may_be_unaware });
        }
        events.into_iter().for_each(|event| self.note_archiver_event(machine, event));
        if let Some(Request::Put { name, body }) = &request {
            self.show_archive(ArchiveChange::Sent { machine, name, body, has_key: keys.active.is_some() });
        }
        match request {
            Some(request) => self.send_to_store(machine, boot, request),
            None => {
                let poll = Event::Archiver { machine, boot, step: ArchiveStep::Poll };
                self.run.after(nanos(plan.config.lag_max) / POLLS_PER_LAG, poll);
            }
        }
    }

    fn note_archiver_event(&mut self, machine: MachineId, event: ArchiverEvent) {
        let member = self.archiving.members.get_mut(&machine).expect("it starts with its member");
        match event {
            ArchiverEvent::BaseAbandoned | ArchiverEvent::BaseUnreadable(_) => {
                self.run.mark(Mark::ArchiveBaseAbandoned)
            }
            ArchiverEvent::Gap(_) => self.run.mark(Mark::ArchiveGap),
            ArchiverEvent::Broken(_) => self.run.mark(Mark::ArchiveBroken),
            ArchiverEvent::Branched(_) => self.run.mark(Mark::ArchiveBranched),
            ArchiverEvent::Diverged(name) => self.show_archive(ArchiveChange::Refused(machine, &name)),
            ArchiverEvent::WrongKey(id) => {
                member.wanted_keys.extend((1..=KEYS).find(|number| MasterKey::new(&key_bytes(*number)).id() == id));
                self.run.mark(Mark::ArchiveWrongKey);
            }
            ArchiverEvent::Verified => {
                if let Some((history, point)) = member.archiver.history().zip(member.archiver.restorable())
                    && member.archiver.health().is_restorable()
                {
                    self.show_archive(ArchiveChange::Verified(machine, history, point));
                } else {
                    self.show_archive(ArchiveChange::VerifiedButUnhealthy);
                }
            }
            ArchiverEvent::DemandMet(base) => {
                member.demand.take_if(|index| *index <= base.index);
                self.run.mark(Mark::ArchiveDemandMet);
            }
            _ => {}
        }
    }

    /// Draws the fate of a request.
    fn send_to_store(&mut self, machine: MachineId, boot: u32, request: Request) {
        let plan = self.archive_plan();
        let now = self.run.now();
        let draw = self.run.prng.draw(Domain::Archive, &[machine.word(), now]);
        let period = self.run.prng.draw(Domain::Archive, &[now / plan.outage_ns]);
        let is_cut = permille(nth(period, 0), plan.outage_permille) && self.cluster.drawn(nth(period, 1)) == machine;
        let has_faults = now < self.run.plan.heal_at;
        let is_down = has_faults && (is_cut || permille(period, plan.outage_permille));
        let fails = is_down || has_faults && permille(draw, plan.failure_permille);
        let mut latency_ns = 1 + below(nth(draw, 0), plan.latency_ns);
        let lag_ns = nanos(plan.config.lag_max);
        if fails && may_lead_to_deletion(&request) {
            self.show_archive(ArchiveChange::Failed(machine));
        }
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
        self.run.after(latency_ns, Event::StoreRequest { machine, reply_to, request: Box::new(request) });
    }

    /// Executes a request, even if its member has crashed since.
    pub(super) fn serve_archiver(&mut self, machine: MachineId, reply_to: Option<u32>, request: Request) {
        self.run.begin(tag::ARCHIVE, Some(machine));
        let lists_bases = matches!(&request, Request::List { after, .. } if after.ends_with("/bases"));
        if let Request::Get { name } = &request
            && reply_to == Some(self.cluster[machine].process.boot)
            && !self.archive_plan().denies_gets
        {
            if self.archiving.store.damaged.contains_key(name) {
                self.run.mark(Mark::ArchiveDamageRead);
            }
            self.show_archive(ArchiveChange::Served(machine, name));
        }
        let is_full = self.archiving.store.lacks_space_for(&request);
        let reply = match request {
            Request::CatchUp => {
                (self.cluster[machine].process.status.applied >= self.cluster.commit).then_some(Reply::Done)
            }
            Request::ReadPeerClock => {
                let peers = self.cluster.membership.listed().filter(|it| *it != machine && self.cluster[*it].is_up());
                peers.map(|peer| self.archive_plan().unix_ms(peer, self.run.now())).max().map(Reply::Time)
            }
            request => self.execute_in_store(request),
        };
        if let Some(boot) = reply_to.filter(|boot| *boot == self.cluster[machine].process.boot) {
            if is_full {
                self.show_archive(ArchiveChange::Full(machine));
            } else if reply.is_none() {
                self.show_archive(ArchiveChange::Failed(machine));
            }
            let member = self.archiving.members.get_mut(&machine).expect("it starts with its member");
            let begins_audit = lists_bases && member.archiver.is_auditing();
            member.audits_to_notice = member.audits_to_notice.saturating_sub(begins_audit.into());
            self.run.after(MS, Event::Archiver { machine, boot, step: ArchiveStep::Reply(reply.map(Box::new)) });
        }
    }

    /// Returns a member of the connected majority that has not seen the log archived up to the end of the faults.
    pub(super) fn waits_for_archive(&self) -> Option<MachineId> {
        let is_done = |member: &Member| {
            member.archiver.restorable().is_some_and(|point| point.index >= self.archiving.healed_at)
                && member.archiver.health().is_restorable()
                && member.audits_to_notice == 0
                && member.demand.is_none()
                && self.archiving.divergence_marker().is_none()
        };
        let is_behind = |machine: &MachineId| self.archiving.members.get(machine).is_some_and(|it| !is_done(it));
        let counts = |machine: &MachineId| self.run.plan.core[*machine] && self.cluster.is_healthy(*machine);
        self.cluster.membership.voters.iter().copied().filter(counts).find(is_behind)
    }

    /// Shows the checkers the archive at the end of the run.
    pub(super) fn report_archive(&mut self) {
        if self.run.plan.archive.is_some() {
            let has_converged = self.run.checkers.ending() == Some(Ending::Converged);
            self.show_archive(ArchiveChange::RunEnded(has_converged.then_some(self.archiving.healed_at)));
        }
    }
}
