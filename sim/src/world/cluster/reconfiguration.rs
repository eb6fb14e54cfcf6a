//! Membership changes: clients add, promote and remove members, and a simulated operator starts and stops them.

use detcd_core::api::Request;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::{Input, Member};

use super::membership::MachineState;
use super::start_stop::Death;
use super::upgrades::{UNKNOWN_ID, finalize};
use crate::faults::swarm::one_of;
use crate::history::MS;
use crate::machine::MachineId;
use crate::mark::Mark;
use crate::observe::KernelEvent;
use crate::prng::{Domain, below, nth, permille};
use crate::scenario::When;
use crate::tag;
use crate::world::World;
use crate::world::clients::ClientSide;
use crate::world::event::Event;

/// The longest time until the operator starts an added member.
const STARTED_WITHIN_MS: u64 = 2_000;

impl ClientSide<'_, '_> {
    /// Draws a membership request that moves the cluster towards a drawn size, or replaces a member.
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
            // An operator usually removes a member first that refuses to start.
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
    /// Adopts the membership that the member on `machine` has just applied, and schedules the start of new members.
    pub(in crate::world) fn membership_changes(&mut self, machine: MachineId) {
        let view = self.cluster[machine].process.node.as_ref().expect("it has just stepped").view();
        let mut new = self.cluster.membership.learn(&self.cluster.members, &view);
        new.retain(|machine| !self.run.plan.script.added.contains(machine));
        for other in self.cluster.hosts.machines() {
            let (id, directory) = (self.cluster.members.on(other), self.cluster[other].drive.disk.directory_id());
            self.cluster.membership.is_excluded[other] = !view.binding_of(id).counts(directory, view.version());
        }
        drop(view);
        for machine in new {
            let draw = self.run.prng.draw(Domain::Client, &[machine.word(), 7]);
            self.run.after(below(draw, STARTED_WITHIN_MS * MS), Event::Join { machine });
        }
        self.report_conditions();
    }

    /// Starts an added member, with the member list of a running member that knows it.
    pub(in crate::world) fn join(&mut self, machine: MachineId) {
        if !self.cluster.membership.lists(machine) {
            // It was removed before it started.
            return;
        }
        let own = self.cluster.members.on(machine);
        let Some(mut members) = self.fetch_members(machine) else {
            self.run.after(STARTED_WITHIN_MS / 4 * MS, Event::Join { machine });
            return;
        };
        // A replacement often gets the name of its predecessor, which may or may not have been removed yet.
        let draw = self.run.prng.draw(Domain::Client, &[machine.word(), 8]);
        let is_renamed = self.run.plan.members.is_some() && permille(draw, 300);
        let namesake = if is_renamed { MachineId::drawn(nth(draw, 0), machine.place()) } else { machine };
        members.iter_mut().filter(|member| member.id == own).for_each(|member| member.name = namesake.to_string());
        self.run.plan.nodes[machine].members = members;
        self.cluster.membership.machine_states[machine] = MachineState::Taken;
        self.run.mark(Mark::MemberJoined);
        self.start(machine, 0);
        self.aim_at(When::Join, machine);
    }

    /// Returns the member list of a running member that knows the one on `machine`.
    fn fetch_members(&self, machine: MachineId) -> Option<Vec<Member>> {
        let own = self.cluster.members.on(machine);
        self.cluster.machines().filter(|other| *other != machine).find_map(|other| {
            let view = self.cluster[other].process.node.as_ref()?.view();
            let members: Vec<Member> = view.members().map(Member::from).collect();
            members.iter().any(|member| member.id == own).then_some(members)
        })
    }

    /// Restarts a wiped member as a joiner, as `--auto-replace` does for most machines. Returns whether it did.
    pub(super) fn replace_directory(&mut self, machine: MachineId) -> bool {
        let membership = &self.cluster.membership;
        let has_flag = !self.cluster[machine].drive.damages.stays_down && membership.binds && membership.lists(machine);
        let Some(mut members) = self.fetch_members(machine).filter(|_| has_flag) else { return false };
        self.run.record.say(|| format!("{machine} moves its data aside, and joins again"));
        self.run.mark(Mark::DirectoryReplaced);
        self.report_before_damage(machine);
        self.take_down(machine, Death::Power);
        self.wipe_again(machine);
        let config = &mut self.run.plan.nodes[machine];
        let own = config.members.iter().find(|member| member.id == config.node_id).expect("it is a member").clone();
        members.iter_mut().filter(|member| member.id == own.id).for_each(|member| member.name.clone_from(&own.name));
        (config.members, config.joins, config.may_found, config.replaces_directory) = (members, true, false, true);
        self.bring_up(machine);
        true
    }

    /// Schedules the notice of its removal with which `by` rejects a removed member. In the server, the peer transport
    /// sends it.
    pub(in crate::world) fn dismiss(&mut self, removed: MachineId, by: MachineId) {
        let draw = self.run.prng.draw(Domain::Message, &[removed.word(), by.word(), self.run.now(), 1]);
        self.run.after(MS + below(draw, 20 * MS), Event::Dismissed { machine: removed, by });
    }

    /// Delivers the notice of its removal to a member that is up and reachable.
    pub(in crate::world) fn dismissed(&mut self, machine: MachineId, by: MachineId) {
        if self.cluster[machine].is_up() && !self.cluster.network.is_cut(by, machine) {
            self.run.begin(tag::REMOVED, Some(machine));
            let by = self.cluster.members.on(by);
            self.run.report(KernelEvent::Dismissed { machine, by });
            self.step(machine, Input::Removed { by });
        }
    }

    /// Stops the removed members whose removal all voters have applied, as an operator would. If all peers that such a
    /// member knows are gone, too, it would never get a notice.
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

    /// Stops a removed member for the rest of the run.
    pub(in crate::world) fn leaves(&mut self, machine: MachineId) {
        self.run.record.say(|| format!("{machine} leaves the cluster"));
        self.run.mark(Mark::MemberLeft);
        self.cluster.membership.machine_states[machine] = MachineState::Left;
        self.kill(machine, Death::Process);
        self.report_conditions();
    }
}
