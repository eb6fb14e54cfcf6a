//! What happens to an archive from outside: lost and damaged objects, a full store, a clone of the cluster, and the
//! operator's remedy for that.

use bytes::Bytes;
use detcd_core::archive::{Archiver, Backlog, MemberState, Request};
use detcd_core::encryption::Entropy;
use detcd_core::log::{Entry, EntryKind};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::state_machine::{Command, StateMachine};
use detcd_core::types::Revision;
use detcd_core::{Instant, NodeStatus, Note, Outputs, Role};
use prost::Message as _;

use super::AUDITS_TO_NOTICE;
use crate::history::{MS, Nanos};
use crate::key_file::key_bytes;
use crate::mark::Mark;
use crate::observe::ArchiveChange;
use crate::plan::ArchivePlan;
use crate::prng::{Domain, below, nth};
use crate::state_copy::copy_of;
use crate::tag;
use crate::world::World;
use crate::world::event::Event;

const TICK_NS: u64 = 200 * MS;
const TICKS_PER_MINUTE: u64 = 300;
/// The longest time until the operator enlarges a full store.
const FULL_NS_MAX: u64 = 30_000 * MS;

/// A copy of one member that runs as a cluster of its own, with the same archive.
pub(super) struct ClonedCluster {
    state: StateMachine,
    status: NodeStatus,
    archiver: Archiver,
    backlog: Backlog,
    /// The last revision that it shares with the original.
    forked_at: Revision,
    ends_at: Nanos,
}

impl World<'_> {
    /// Schedules the next tick, if the run has accidents.
    pub(in crate::world) fn schedule_archive_tick(&mut self) {
        let accidents = |plan: ArchivePlan| {
            plan.losses_per_minute + plan.damages_per_minute + plan.fills_per_minute + plan.clones_per_minute
        };
        if self.run.plan.archive.map_or(0, accidents) > 0 {
            self.run.after(TICK_NS, Event::ArchiveTick);
        }
    }

    pub(in crate::world) fn tick_archive(&mut self) {
        let plan = self.archive_plan();
        let now = self.run.now();
        let draw = self.run.prng.draw(Domain::Archive, &[now, 0, 0]);
        let has_faults = now < self.run.plan.heal_at;
        let happens = |number, per_minute| has_faults && below(nth(draw, number), TICKS_PER_MINUTE) < per_minute;
        self.run.begin(tag::ARCHIVE, None);
        if happens(0, plan.losses_per_minute) {
            self.lose_object(nth(draw, 1));
        }
        if happens(5, plan.damages_per_minute) {
            self.damage_object(nth(draw, 6));
        }
        let store = &mut self.archiving.store;
        store.limit.take_if(|(_, until)| !has_faults || now >= *until);
        if store.limit.is_none() && happens(7, plan.fills_per_minute) {
            let full_ns = below(nth(draw, 8), FULL_NS_MAX);
            store.limit = Some((store.bytes(), now + full_ns));
        }
        let clone = self.archiving.clone.take().filter(|clone| has_faults && now < clone.ends_at);
        if let Some(mut clone) =
            clone.or_else(|| happens(2, plan.clones_per_minute).then(|| self.clone_member(nth(draw, 3)))?)
        {
            self.run_clone(&mut clone, nth(draw, 4));
            self.archiving.clone = Some(clone);
        } else if let Some(name) = self.archiving.divergence_marker().filter(|_| below(draw, 4) == 0).cloned() {
            self.execute_in_store(Request::Delete { name });
        }
        self.schedule_archive_tick();
    }

    /// Draws one of the newest segments, parts or bases.
    fn recent_object(&self, draw: u64) -> Option<String> {
        let dir = ["/log/0", "/log/0", "/parts/", "/bases/"][below(draw, 4) as usize];
        let mut names = self.archiving.store.objects.keys().rev().filter(|name| name.contains(dir));
        names.nth(below(nth(draw, 0), 3) as usize).cloned()
    }

    fn damage_object(&mut self, draw: u64) {
        let Some(name) = self.recent_object(draw) else { return };
        let objects = &self.archiving.store.objects;
        let mut body = objects[&name].to_vec();
        let at = below(nth(draw, 1), body.len() as u64) as usize;
        let how = match self.recent_object(nth(draw, 2)) {
            Some(other) if other != name && below(nth(draw, 3), 4) == 0 => {
                body = objects[&other].to_vec();
                format!("serves {other} as")
            }
            _ if below(nth(draw, 4), 3) == 0 => {
                body.truncate(at);
                "truncates".into()
            }
            _ => {
                body[at] ^= 1 << below(nth(draw, 5), 8);
                "flips a bit of".into()
            }
        };
        let body = Bytes::from(body);
        self.run.record.say(|| format!("the archive {how} {name}"));
        self.show_archive(ArchiveChange::Damaged(&name, &body));
        self.archiving.store.damaged.insert(name, body);
    }

    fn lose_object(&mut self, draw: u64) {
        let Some(name) = self.recent_object(draw) else { return };
        self.archiving.store.objects.remove(&name);
        self.archiving.store.damaged.remove(&name);
        self.run.record.say(|| format!("the archive loses {name}"));
        self.run.mark(Mark::ArchiveObjectLost);
        self.surprise_archivers();
    }

    fn surprise_archivers(&mut self) {
        self.archiving.members.values_mut().for_each(|member| member.audits_to_notice = AUDITS_TO_NOTICE);
    }

    fn clone_member(&mut self, draw: u64) -> Option<ClonedCluster> {
        let plan = self.archive_plan();
        let machine = self.cluster.drawn(draw);
        self.archiving.members.get(&machine)?.archiver.history()?;
        let host = &self.cluster[machine];
        let view = host.process.node.as_ref()?.view();
        if view.is_unloaded() {
            return None;
        }
        let state = copy_of(&view).expect("a snapshot loads");
        let mut archiver = Archiver::new(plan.config, nth(draw, 0), Entropy::new(key_bytes(nth(draw, 1))));
        archiver.set_keyring(&host.keys.clone().unwrap_or_default().keyring());
        self.run.record.say(|| format!("a clone of {machine} starts"));
        Some(ClonedCluster {
            state,
            status: NodeStatus { role: Role::Leader, ..host.process.status },
            archiver,
            backlog: Backlog::new(plan.buffer_bytes),
            forked_at: view.revision(),
            ends_at: self.run.now() + below(nth(draw, 2), 4_000 * MS),
        })
    }

    /// Lets the clone write, perhaps faster than the original, and make a few requests.
    fn run_clone(&mut self, clone: &mut ClonedCluster, draw: u64) {
        let mut outputs = Outputs::default();
        let term = clone.status.term;
        for _ in 0..=below(draw, 30) {
            let put = pb::PutRequest { key: "clone".into(), value: draw.to_string().into(), ..Default::default() };
            let request = pb::InternalRaftRequest { put: Some(put), ..Default::default() };
            let index = clone.state.applied().next();
            let entry = Entry { term, index, kind: EntryKind::Normal, data: request.encode_to_vec().into() };
            clone.state.apply(index, &Command::from(request));
            outputs.notes.extend([Note::Applying(entry), Note::Applied { index, term, state: clone.state.digest() }]);
        }
        let member = MemberState {
            now: Instant::from_nanos(self.run.now()),
            unix_ms: ArchivePlan::true_unix_ms(self.run.now()),
            view: &clone.state.view(),
            status: &clone.status,
            is_memory_scarce: false,
        };
        clone.backlog.record(&outputs, &member);
        for _ in 0..below(nth(draw, 0), 20) {
            if !clone.archiver.plan(&member, &mut clone.backlog) {
                break;
            }
            let request = clone.archiver.request();
            if let (Request::Put { .. }, Some(history)) = (&request, clone.archiver.history()) {
                self.show_archive(ArchiveChange::Cloned(history, clone.forked_at));
                self.surprise_archivers();
            }
            clone.archiver.complete(member.now, self.execute_in_store(request));
        }
    }
}
