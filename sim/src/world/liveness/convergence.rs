//! The `convergence` checker: after all faults have ended, the connected majority must converge, and every client
//! operation must complete.

use std::collections::VecDeque;

use detcd_core::api::Request;
use detcd_core::encryption::EncryptionState;
use detcd_core::proto::etcdserverpb::AlarmType;
use detcd_core::types::{LogIndex, Term};
use detcd_core::wal::WAL_DIR;
use detcd_core::{NodeStatus, Phase, Role};

use crate::check::ViolationKind;
use crate::describe;
use crate::history::{OpId, PROBES};
use crate::machine::MachineId;
use crate::mark::Mark;
use crate::observe::Observation;
use crate::prng::nth;
use crate::tag;
use crate::workload;
use crate::world::World;
use crate::world::clients::call_state::{self, Client};
use crate::world::cluster::host::Host;
use crate::world::event::Event;

const MS: u64 = 1_000_000;
/// How often it is looked whether the core has converged.
const CHECK_EVERY_NS: u64 = 100 * MS;
/// For so long everything has to stay as it is, so that what is on its way arrives.
const SETTLED_NS: u64 = 3_000 * MS;
/// What a leader writes by itself has to be everywhere after this time.
const ARRIVES_WITHIN_NS: u64 = 2_000 * MS;
/// Clients begin what they had not yet begun when faults ended for so long; what is left then is not begun any more.
const BACKLOG_NS: u64 = 10_000 * MS;
/// What has to happen for a client once the core has converged has to happen within this time.
pub(in crate::world) const SETTLE_WITHIN_NS: u64 = 2_500 * MS;

#[derive(Debug, Default)]
pub(in crate::world) struct Convergence {
    probes_made: u64,
    /// Since when everything is as it has to be.
    settled_since: Option<u64>,
    /// When it was looked, and the term and the last entry of the newest leader then.
    heads: VecDeque<(u64, Term, LogIndex)>,
    /// Why nothing has to happen any more, if so.
    pub entitled: Option<String>,
    /// The run has come to its end.
    pub is_over: bool,
}

impl Convergence {
    /// The last entry that this leader had [`ARRIVES_WITHIN_NS`] ago; `None` if it did not lead then.
    fn had(&self, head: &NodeStatus, now: u64) -> Option<LogIndex> {
        let before = self.heads.iter().rfind(|(at, ..)| at + ARRIVES_WITHIN_NS <= now);
        before.filter(|(_, term, _)| *term == head.term).map(|(.., last)| *last)
    }
}

/// Whether a member has what it has to have of the log of the leader of `head`, in which `had` is the last entry that
/// has to be everywhere. If that is the leader's last, it is everything: both are the same.
fn follows(status: &NodeStatus, head: &NodeStatus, had: Option<LogIndex>) -> bool {
    let Some(had) = had else { return false };
    let is_of_it = (status.term, status.leader) == (head.term, head.leader);
    let has_it = status.applied >= had && status.applied <= head.last;
    let is_equal = status.applied != head.applied || status.state == head.state;
    let is_all = had < head.last || (status.applied, status.commit, status.last) == (had, had, had);
    is_of_it && has_it && is_equal && is_all
}

impl World<'_> {
    /// Faults have ended; who is not of the core stays cut off.
    pub(in crate::world) fn heal(&mut self) {
        self.run.begin(tag::HEAL, None);
        self.run.record.say(|| "HEALED: no fault comes any more, and the members have to converge".into());
        // Who was damaged may refuse to start yet, or have no vote until others have repaired it. Nor has one
        // that was added and never started, before a leader has sent it something.
        let is_whole = |host: &Host| !host.refuses() && !host.drive.damages.may_lack && host.process.boot > 0;
        let counts = |machine: MachineId| self.run.plan.core[machine] && is_whole(&self.cluster[machine]);
        // Added members without a log can vote, but cannot campaign. One that is restarting may have none.
        let has_log = |machine: MachineId| match self.cluster.is_healthy(machine) {
            true => !self.cluster.is_empty(machine),
            false => machine.number() <= self.run.plan.founders as u64,
        };
        let has_candidate = self.cluster.membership.voters.iter().any(|voter| counts(*voter) && has_log(*voter));
        if !has_candidate || !self.cluster.can_elect(counts) {
            self.run.plan.core.iter_mut().for_each(|has_to| *has_to = true);
        }
        let left_behind: Vec<MachineId> =
            self.cluster.machines().filter(|machine| !self.run.plan.core[*machine]).collect();
        for left in left_behind {
            // Also from those that join later, through whom it might go on leading a part of the core.
            for other in MachineId::first(self.cluster.hosts.count()).filter(|other| *other != left) {
                self.cluster.network.cut(left, other);
                self.cluster.network.cut(other, left);
                self.run.record.fact(|facts| facts.cut.extend([(left, other), (other, left)]));
            }
            self.run.record.say(|| format!("{left} stays cut off"));
            self.cluster[left].service.cut();
            self.client_side().break_streams_at(left);
        }
        self.core_changes();
        self.run.observe(Observation::Healed);
        self.client_side().read_freely();
        let can_start = |client: &Client| {
            let machine = client.machine;
            self.run.plan.core[machine] && !self.cluster[machine].refuses() && self.cluster.membership.lists(machine)
        };
        let probers = (0u32..).zip(&self.clients.all).filter(|(_, client)| client.role == call_state::Role::Prober);
        self.clients.to_probe = probers.filter(|(_, prober)| can_start(prober)).map(|(n, _)| n).collect();
        for prober in self.clients.to_probe.clone() {
            self.probe(prober);
        }
        self.run.after(CHECK_EVERY_NS, Event::Check);
    }

    /// A member stays down for good: nobody waits for it, and if too many do, nobody waits for anything.
    pub(in crate::world) fn do_without(&mut self, machine: MachineId) {
        let clients = &self.clients.all;
        self.clients.to_probe.retain(|prober| clients[*prober as usize].machine != machine);
        if !self.cluster.is_quorum(|machine| !self.cluster[machine].refuses()) {
            self.end_without_quorum("refuse to start", |host| host.refuses());
        }
    }

    /// A correct system could not go on either: the run is over.
    fn end_without_quorum(&mut self, what: &str, who: impl Fn(&Host) -> bool) {
        let stuck = self.cluster.hosts.by_machine().filter(|(_, host)| who(host));
        let members: Vec<String> = stuck.map(|(machine, _)| machine.to_string()).collect();
        let why = format!("entitled to be stuck: {} {what}, and the others are no quorum", members.join(", "));
        self.run.record.say(|| why.clone());
        self.run.mark(Mark::EntitledToBeStuck);
        self.convergence.entitled = Some(why);
        self.convergence.is_over = true;
    }

    /// The prober writes, which proves that its member can get something committed and applied.
    fn probe(&mut self, prober: u32) {
        self.convergence.probes_made += 1;
        let op = PROBES.start + self.convergence.probes_made;
        let member = self.cluster.members.on(self.clients.all[prober as usize].machine);
        let alarms =
            self.run.plan.workload.mix.alarm > 0 || self.run.plan.has_quota() || self.run.plan.has_low_memory();
        let request = if alarms { workload::probe_alarm(member.0) } else { workload::probe_put(op) };
        let request = self.cluster_probe(prober, self.clients.all[prober as usize].machine).unwrap_or(request);
        self.client_side().begin(prober, OpId(op), nth(op, 0), request);
    }

    pub(in crate::world) fn check_convergence(&mut self) {
        self.note_heads();
        self.end_removed();
        if self.run.now() >= self.run.plan.heal_at + BACKLOG_NS {
            self.clients.all.iter_mut().for_each(|client| client.waiting.clear());
        }
        match self.unsettled() {
            None => {
                let since = *self.convergence.settled_since.get_or_insert(self.run.now());
                if self.run.now() >= since + SETTLED_NS {
                    self.convergence.is_over = true;
                    return;
                }
            }
            Some(why) => {
                self.convergence.settled_since = None;
                if self.run.now() >= self.run.plan.heal_at + self.run.plan.converge_within_ns {
                    // A member in repair has no vote, and if the others elect nobody it gets none.
                    // One that has not been started by now is known to no running member.
                    let is_lost = |host: &Host| {
                        host.refuses() || host.process.boot == 0 || host.process.status.phase == Phase::Repairing
                    };
                    let counts = |machine| self.run.plan.core[machine] && !is_lost(&self.cluster[machine]);
                    if !self.cluster.can_elect(counts) || self.cluster.has_lost_applied_quorums() {
                        self.end_without_quorum("have lost what they had acknowledged", is_lost);
                        return;
                    }
                    let after_ms = self.run.plan.converge_within_ns / MS;
                    self.run.fail(
                        ViolationKind::Liveness,
                        "convergence",
                        format!("{after_ms} ms after all faults: {why}"),
                    );
                    return;
                }
            }
        }
        let (clients, membership) = (&self.clients.all, &self.cluster.membership);
        self.clients.to_probe.retain(|prober| membership.voters.contains(&clients[*prober as usize].machine));
        let probers = self.clients.to_probe.clone();
        for prober in probers {
            if self.clients.all[prober as usize].open.is_none() {
                self.probe(prober);
            }
        }
        self.run.after(CHECK_EVERY_NS, Event::Check);
    }

    /// Whether a leader goes on writing while nobody asks for anything: as long as leases live, it writes down every so
    /// often what remains of them (contract, section 1.3).
    fn writes_down_leases(&self, leader: MachineId) -> bool {
        let interval = self.run.plan.nodes[leader].lease_checkpoint_interval;
        let view = self.cluster[leader].process.node.as_ref().map(|node| node.view());
        interval.as_nanos() <= u128::from(SETTLED_NS) && view.is_some_and(|view| view.leases().next().is_some())
    }

    /// Remembers what the log of the newest leader has now.
    fn note_heads(&mut self) {
        let leaders =
            self.cluster.hosts.iter().map(|host| host.process.status).filter(|status| status.role == Role::Leader);
        if let Some(head) = leaders.max_by_key(|status| status.term) {
            self.convergence.heads.push_back((self.run.now(), head.term, head.last));
        }
        while self.convergence.heads.front().is_some_and(|(at, ..)| at + 2 * ARRIVES_WITHIN_NS < self.run.now()) {
            self.convergence.heads.pop_front();
        }
    }

    /// Describes what a fault has left wrong with a member that has caught up, if anything.
    fn lasting_damage(&self, machine: MachineId) -> Option<String> {
        let (host, config) = (&self.cluster[machine], &self.run.plan.nodes[machine]);
        let view = host.process.node.as_ref()?.view();
        let listed = view.members().find(|member| member.id == config.node_id.0)?;
        let own = config.members.iter().find(|member| member.id == config.node_id)?;
        if listed.name != own.name || listed.client_ur_ls != config.client_urls {
            let [is, own] = [(&listed.name, &listed.client_ur_ls), (&own.name, &config.client_urls)]
                .map(|(name, urls)| format!("\"{name}\" at \"{}\"", urls.join(",")));
            return Some(format!("is in the member list as {is} instead of {own}"));
        }
        if view.alarms().iter().any(|alarm| alarm.alarm == i32::from(AlarmType::Nomemory)) {
            return Some("has a NOMEMORY alarm, although no member is low on memory".into());
        }
        let encryption = host.process.status.encryption;
        if encryption.state == EncryptionState::Rewriting
            || host.keys.as_ref().is_some_and(|keys| keys.active_id() != encryption.key)
        {
            return Some("has not rewritten its files for its encryption key".into());
        }
        let is_preallocated = |file: &&str| file.starts_with(WAL_DIR) && file.ends_with(".tmp");
        let preallocated = host.drive.disk.files().filter(is_preallocated).count();
        (preallocated > 1).then(|| "keeps a WAL segment that it will never use".into())
    }

    /// The first thing that is not yet as it has to be.
    fn unsettled(&self) -> Option<String> {
        let waits_for = |machine: &MachineId| self.run.plan.core[*machine] && !self.cluster[*machine].refuses();
        let core: Vec<MachineId> = self.cluster.membership.listed().filter(waits_for).collect();
        for &machine in &core {
            let phase = self.cluster[machine].process.status.phase;
            if phase != Phase::Serving {
                return Some(format!("{machine} is {}", describe::phase(phase)));
            }
        }
        let leads = |machine: &MachineId| self.cluster[*machine].process.status.role == Role::Leader;
        let Some(leader) =
            core.iter().copied().filter(leads).max_by_key(|machine| self.cluster[*machine].process.status.term)
        else {
            return Some("nobody leads".into());
        };
        let head = self.cluster[leader].process.status;
        let had =
            if self.writes_down_leases(leader) { self.convergence.had(&head, self.run.now()) } else { Some(head.last) };
        for &machine in &core {
            let status = self.cluster[machine].process.status;
            if !follows(&status, &head, had) {
                let told = |status: &NodeStatus| describe::status(status, &self.cluster.members);
                let (its, theirs) = (told(&status), told(&head));
                return Some(format!(
                    "{machine} differs from the leader {leader}: it is {its}, and {leader} is {theirs}"
                ));
            }
            if let Some(flaw) =
                self.lasting_damage(machine).or_else(|| self.missing_identity(machine).map(String::from))
            {
                return Some(format!("{machine} {flaw}"));
            }
        }
        if let Some(prober) = self.clients.to_probe.first() {
            let machine = self.clients.all[*prober as usize].machine;
            let what = match self.cluster_probe(*prober, machine) {
                None => "write",
                Some(Request::Range(_)) => "read",
                Some(_) => "change the cluster",
            };
            return Some(format!("nobody can {what} at {machine}"));
        }
        let busy = self.clients.all.iter().position(|client| !client.is_idle());
        if let Some(client) = busy {
            let op = self.clients.all[client].open.as_ref().map_or(0, |open| open.op.0);
            return Some(format!("client {client} still waits for operation {op}"));
        }
        if let Some(worker) = self.clients.workers.iter().position(|worker| worker.is_at_work(self.run.now())) {
            return Some(format!("lock worker {worker} has not ended its session"));
        }
        if let Some(machine) = core.iter().find(|machine| self.cluster[**machine].service.conversations.has_to_end()) {
            return Some(format!("{machine} has not ended all conversations about locks"));
        }
        let deaf = self.clients.sessions.iter().find(|session| session.is_waiting());
        deaf.map(|session| format!("nobody confirmed the watch of operation {}", session.op()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use detcd_core::Readiness;
    use detcd_core::digest::Digest;
    use detcd_core::types::NodeId;

    fn status(applied: u64, last: u64, state: u128) -> NodeStatus {
        NodeStatus {
            phase: Phase::Serving,
            member: NodeId(1),
            role: Role::Follower,
            term: Term(3),
            leader: NodeId(1),
            commit: LogIndex(applied),
            applied: LogIndex(applied),
            last: LogIndex(last),
            durable: LogIndex(last),
            state: Digest(state),
            unheard: None,
            version: 2,
            members: Digest(0),
            readiness: Readiness::Ready,
            is_disk_full: false,
            encryption: Default::default(),
        }
    }

    #[test]
    fn where_nobody_writes_everybody_has_everything() {
        let head = status(10, 10, 7);
        assert!(follows(&status(10, 10, 7), &head, Some(LogIndex(10))));
        assert!(!follows(&status(9, 10, 7), &head, Some(LogIndex(10))), "it lags");
        assert!(!follows(&status(10, 11, 7), &head, Some(LogIndex(10))), "it has something else");
        assert!(!follows(&status(10, 10, 8), &head, Some(LogIndex(10))), "it differs");
        assert!(!follows(&NodeStatus { term: Term(2), ..head }, &head, Some(LogIndex(10))), "of another term");
        let lags = status(9, 10, 7);
        assert!(!follows(&lags, &lags, Some(LogIndex(10))), "a leader has to have applied it, too");
    }

    /// A leader writes down what remains of leases for as long as they live.
    #[test]
    fn where_a_leader_goes_on_writing_everybody_has_what_it_had() {
        let head = status(11, 12, 7);
        for behind in [status(10, 10, 1), status(10, 12, 1), status(11, 12, 7), status(12, 12, 9)] {
            assert!(follows(&behind, &head, Some(LogIndex(10))), "{behind:?}");
        }
        assert!(!follows(&status(9, 12, 1), &head, Some(LogIndex(10))), "it had that before");
        assert!(!follows(&status(11, 12, 8), &head, Some(LogIndex(10))), "it differs");
        assert!(!follows(&status(13, 13, 8), &head, Some(LogIndex(10))), "nobody wrote that");
        assert!(!follows(&head, &head, None), "the leader is new");
    }

    #[test]
    fn what_a_leader_had_is_known_only_if_it_led() {
        let mut convergence = Convergence::default();
        convergence.heads.extend([(0, Term(2), LogIndex(5)), (100 * MS, Term(3), LogIndex(6))]);
        convergence.heads.push_back((3_000 * MS, Term(3), LogIndex(9)));
        let head = status(9, 9, 1);
        assert_eq!(convergence.had(&head, 1_000 * MS), None, "too early");
        assert_eq!(convergence.had(&head, 2_050 * MS), None, "another led");
        assert_eq!(convergence.had(&head, 3_000 * MS), Some(LogIndex(6)));
    }
}
