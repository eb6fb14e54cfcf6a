//! Membership changes: clients add, promote and remove members, and a simulated operator starts and stops them.

use detcd_core::api::Request;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::{Input, Member};

use super::membership::MachineState;
use super::start_stop::Death;
use super::upgrades::{UNKNOWN_ID, finalize};
use crate::faults::swarm::one_of;
use crate::machine::MachineId;
use crate::mark::Mark;
use crate::prng::{Domain, below, nth, permille};
use crate::scenario::When;
use crate::tag;
use crate::world::World;
use crate::world::clients::ClientSide;
use crate::world::event::Event;

const MS: u64 = 1_000_000;
/// How long it takes until somebody starts a member that was added, at most.
const STARTED_WITHIN_MS: u64 = 2_000;

impl ClientSide<'_, '_> {
    /// What a client wants of the members that there are: the cluster is to have another size, or other members.
    pub(in crate::world) fn change_of_members(&self, draw: u64) -> Option<Request> {
        let (membership, spec) = (&self.cluster.membership, self.run.plan.members.as_ref()?);
        if self.run.plan.rollout.holds_version && permille(nth(draw, 7), 200) {
            return Some(finalize());
        } else if permille(nth(draw, 8), 80) {
            return Some(self.mistaken_change(nth(draw, 9)));
        }
        let (size, wanted) = (membership.listed().count() as u64, spec.size.pick(nth(draw, 0)));
        let number = |machine: &MachineId| machine.number();
        let pick =
            |machines: &[MachineId], n| machines.get(below(nth(draw, n), machines.len() as u64) as usize).map(number);
        if let Some(id) = pick(&membership.learners, 1).filter(|_| permille(nth(draw, 2), 600)) {
            return Some(Request::MemberPromote(pb::MemberPromoteRequest { id }));
        }
        if size > wanted || size == wanted && permille(nth(draw, 3), 500) {
            let listed: Vec<MachineId> = membership.listed().collect();
            // Whoever is down for good goes first, if somebody looks.
            let lost = listed.iter().find(|machine| self.cluster[**machine].refuses()).map(number);
            let id = lost.filter(|_| permille(nth(draw, 4), 700)).or(pick(&listed, 5))?;
            return Some(Request::MemberRemove(pb::MemberRemoveRequest { id }));
        }
        let id = membership.free()?.number();
        let is_learner = permille(nth(draw, 6), spec.learners_permille.into());
        let peer_ur_ls = vec![format!("http://m{id}.sim:2380")];
        Some(Request::MemberAdd(pb::MemberAddRequest { peer_ur_ls, is_learner, id }))
    }

    /// Draws a membership request that names the wrong member, or URLs that are missing or in use.
    fn mistaken_change(&self, draw: u64) -> Request {
        let membership = &self.cluster.membership;
        let [id, other] = [0, 1].map(|n| self.cluster.drawn(nth(draw, n)).number());
        let removed = MachineId::first(self.cluster.hosts.count()).find(|machine| membership.has_removed(*machine));
        let removed = removed.map(|machine| machine.number());
        let unknown = one_of(nth(draw, 2), &[0, UNKNOWN_ID, removed.unwrap_or(UNKNOWN_ID)]);
        let urls_of = |id| [2380, 2381].map(|port| format!("http://m{id}.sim:{port}")).to_vec();
        let add = |id, peer_ur_ls| {
            Request::MemberAdd(pb::MemberAddRequest { peer_ur_ls, is_learner: permille(nth(draw, 3), 500), id })
        };
        let update = |id, peer_ur_ls| Request::MemberUpdate(pb::MemberUpdateRequest { id, peer_ur_ls });
        let unused = membership.free().map_or(id, |machine| machine.number());
        match below(nth(draw, 4), 9) {
            0 => Request::MemberRemove(pb::MemberRemoveRequest { id: unknown }),
            1 => Request::MemberPromote(pb::MemberPromoteRequest { id: unknown }),
            2 => Request::MemberPromote(pb::MemberPromoteRequest { id }),
            3 => add(removed.unwrap_or(id), urls_of(UNKNOWN_ID)),
            4 => add(id, urls_of(UNKNOWN_ID)),
            5 => add(unused, urls_of(other)),
            6 => add(unused, one_of(nth(draw, 5), &[Vec::new(), vec![String::new()]])),
            7 => update(unknown, urls_of(UNKNOWN_ID)),
            _ => update(id, urls_of(other)),
        }
    }

    /// Draws an operator's request. The member that it names may be a learner, may have been removed, or be down.
    pub(in crate::world) fn admin_request(&self, draw: u64) -> Request {
        let id = self.cluster.drawn(nth(draw, 0)).number();
        if self.run.plan.rollout.releases.is_some_and(|releases| permille(nth(draw, 6), releases.finalize_permille)) {
            return finalize();
        }
        if permille(nth(draw, 4), 200) {
            return self.mistaken_change(nth(draw, 5));
        }
        match below(nth(draw, 1), 12) {
            0 => Request::Status(pb::StatusRequest::default()),
            1 => Request::Defragment(pb::DefragmentRequest::default()),
            2 => Request::Hash(pb::HashRequest::default()),
            3 => Request::MemberList(pb::MemberListRequest { linearizable: false }),
            4 => {
                let peer_ur_ls = vec![format!("http://m{id}.sim:{}", 2380 + below(nth(draw, 2), 2))];
                Request::MemberUpdate(pb::MemberUpdateRequest { id, peer_ur_ls })
            }
            5 => {
                let version = ["3.5", "3.6", "3.6.1", "new"][below(nth(draw, 2), 4) as usize].into();
                Request::Downgrade(pb::DowngradeRequest { action: below(nth(draw, 3), 3) as i32, version })
            }
            _ => Request::MoveLeader(pb::MoveLeaderRequest { target_id: id }),
        }
    }
}

impl World<'_> {
    /// The member on this machine knows other members than before its last step.
    pub(in crate::world) fn membership_changes(&mut self, machine: MachineId) {
        let view = self.cluster[machine].process.node.as_ref().expect("it has just stepped").view();
        let new = self.cluster.membership.learn(&self.cluster.members, &view);
        drop(view);
        for machine in new {
            let draw = self.run.prng.draw(Domain::Client, &[machine.word(), 7]);
            self.run.after(below(draw, STARTED_WITHIN_MS * MS), Event::Join { machine });
        }
        self.report_conditions();
    }

    /// Somebody starts a member that was added, and tells it who the others are, as one of them knows it.
    pub(in crate::world) fn join(&mut self, machine: MachineId) {
        if !self.cluster.membership.lists(machine) {
            // It was removed before it ever came.
            return;
        }
        let own = self.cluster.members.on(machine);
        let fetched = self.cluster.machines().find_map(|other| {
            let view = self.cluster[other].process.node.as_ref()?.view();
            let members: Vec<Member> = view.members().map(Member::from).collect();
            members.iter().any(|member| member.id == own).then_some(members)
        });
        let Some(mut members) = fetched else {
            self.run.after(STARTED_WITHIN_MS / 4 * MS, Event::Join { machine });
            return;
        };
        // A replacement often gets the name of its predecessor, which may or may not have been removed yet.
        let draw = self.run.prng.draw(Domain::Client, &[machine.word(), 8]);
        let namesake = if permille(draw, 300) { MachineId::drawn(nth(draw, 0), machine.place()) } else { machine };
        members.iter_mut().filter(|member| member.id == own).for_each(|member| member.name = namesake.to_string());
        self.run.plan.nodes[machine].members = members;
        self.cluster.membership.machine_states[machine] = MachineState::Taken;
        self.run.mark(Mark::MemberJoined);
        self.start(machine, 0);
        self.aim_at(When::Join, machine);
    }

    /// A member hears from one that was removed, and tells it so instead of taking what it says. That is the network's.
    pub(in crate::world) fn dismiss(&mut self, removed: MachineId, by: MachineId) {
        let draw = self.run.prng.draw(Domain::Message, &[removed.word(), by.word(), self.run.now(), 1]);
        self.run.after(MS + below(draw, 20 * MS), Event::Dismissed { machine: removed, by });
    }

    /// A member is told that it was removed, if it can be.
    pub(in crate::world) fn dismissed(&mut self, machine: MachineId, by: MachineId) {
        if self.cluster[machine].is_up() && !self.cluster.network.is_cut(by, machine) {
            self.run.begin(tag::REMOVED, Some(machine));
            let by = self.cluster.members.on(by);
            self.step(machine, Input::Removed { by });
        }
    }

    /// Whoever removed a member ends it if it is still there when all others know: if those that it knew are gone, too,
    /// nobody tells it.
    pub(in crate::world) fn end_removed(&mut self) {
        for machine in self.cluster.machines() {
            if !self.cluster.membership.has_removed(machine) {
                continue;
            }
            let mut voters = self.cluster.membership.voters.iter().filter(|voter| !self.cluster[**voter].refuses());
            if voters.all(|voter| self.cluster.knows_removed(*voter, machine)) {
                self.leaves(machine);
            }
        }
    }

    /// The member says that it was removed, and goes for good.
    pub(in crate::world) fn leaves(&mut self, machine: MachineId) {
        self.run.record.say(|| format!("{machine} leaves the cluster"));
        self.run.mark(Mark::MemberLeft);
        self.cluster.membership.machine_states[machine] = MachineState::Left;
        self.kill(machine, Death::Process);
        self.report_conditions();
    }
}
