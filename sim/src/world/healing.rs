//! The last phase of a run. The faults have ended, a prober tests each member, and the checkers get a survey of the
//! cluster at short intervals until they let the run end.

use detcd_core::api::Request;

use crate::check::Ending;
use crate::history::{MS, OpId, PROBES};
use crate::machine::{MachineId, PerMachine};
use crate::mark::Mark;
use crate::observe::{KernelEvent, Observation, Pending, Survey};
use crate::prng::nth;
use crate::world::World;
use crate::world::clients::call_state::{self, Client};
use crate::world::cluster::host::Host;
use crate::world::event::Event;
use crate::{tag, workload};

const SURVEY_INTERVAL_NS: u64 = 100 * MS;
/// For this long after the faults, clients work off the operations that they have queued. Then they drop the rest.
const BACKLOG_NS: u64 = 10_000 * MS;

/// The state of the last phase.
#[derive(Debug, Default)]
pub(super) struct Healing {
    probes_made: u64,
    /// Why the cluster has no quorum, if corrupt disks have cost it.
    pub quorum_loss: Option<String>,
    /// Whether the run has ended.
    pub is_over: bool,
}

impl World<'_> {
    /// Ends the faults. The members outside the connected majority stay cut off.
    pub(in crate::world) fn heal(&mut self) {
        self.run.begin(tag::HEAL, None);
        self.run.record.say(|| "HEALED: no fault comes any more, and the members have to converge".into());
        // A member with a corrupt disk may still refuse to start, or have no vote until it is repaired. An added member
        // that has never started has no vote until a leader has sent it entries.
        // One with a damaged value needs a peer that has that value.
        let is_whole = |host: &Host| {
            let is_intact = !host.drive.damages.may_lack && host.drive.disk.rotten_value_files().next().is_none();
            !host.refuses() && is_intact && host.process.boot > 0
        };
        let counts = |machine: MachineId| self.run.plan.core[machine] && is_whole(&self.cluster[machine]);
        // Added members without a log can vote, but cannot campaign. One that is restarting may have none.
        let has_log = |machine: MachineId| match self.cluster.is_healthy(machine) {
            true => !self.cluster.is_empty(machine),
            false => machine.number() <= self.run.plan.founders as u64,
        };
        // As in etcd, a change takes effect when it is applied. Only the minority may know that it is committed.
        let has_own_quorum = |machine: MachineId| {
            let known = self.cluster.membership.voters_known_to(machine);
            let connected = known.iter().filter(|id| self.run.plan.core[self.cluster.machine_of(**id)]);
            known.is_empty() || connected.count() > known.len() / 2
        };
        let is_candidate = |voter: &MachineId| counts(*voter) && has_log(*voter) && has_own_quorum(*voter);
        let has_candidate = self.cluster.membership.voters.iter().any(is_candidate);
        if !has_candidate || !self.cluster.can_elect(counts) {
            self.run.plan.core.iter_mut().for_each(|has_to| *has_to = true);
        }
        let left_behind: Vec<MachineId> =
            self.cluster.machines().filter(|machine| !self.run.plan.core[*machine]).collect();
        for left in left_behind {
            // This includes the members that join later, through which it might keep leading a part of the majority.
            for other in MachineId::first(self.cluster.hosts.count()).filter(|other| *other != left) {
                self.cluster.network.cut(left, other);
                self.cluster.network.cut(other, left);
                self.run.record.fact(|facts| facts.cut.extend([(left, other), (other, left)]));
            }
            self.run.record.say(|| format!("{left} stays cut off"));
            self.cluster[left].service.cut();
            self.client_side().break_streams_at(left);
        }
        self.report_conditions();
        self.archiving.healed_at = self.cluster.commit;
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
        self.run.after(SURVEY_INTERVAL_NS, Event::Survey);
    }

    /// Stops waiting for a member that refuses to start. Ends the run if the others are no quorum.
    pub(in crate::world) fn do_without(&mut self, machine: MachineId) {
        let clients = &self.clients.all;
        self.clients.to_probe.retain(|prober| clients[*prober as usize].machine != machine);
        if !self.cluster.is_quorum(|machine| !self.cluster[machine].refuses()) {
            let refusing: Vec<MachineId> =
                self.cluster.hosts.machines().filter(|it| self.cluster[*it].refuses()).collect();
            self.end_without_quorum("refuse to start", &refusing);
        }
    }

    /// Ends a run that has no quorum without the `lost` members, of which `what` is true.
    fn end_without_quorum(&mut self, what: &str, lost: &[MachineId]) {
        let members: Vec<String> = lost.iter().map(MachineId::to_string).collect();
        let why = format!("entitled to be stuck: {} {what}, and the others are no quorum", members.join(", "));
        self.run.record.say(|| why.clone());
        self.run.mark(Mark::EntitledToBeStuck);
        self.healing.quorum_loss = Some(why);
        self.healing.is_over = true;
    }

    /// Starts a prober's request, which proves that its member can get an entry committed and applied.
    fn probe(&mut self, prober: u32) {
        self.healing.probes_made += 1;
        let op = PROBES.start + self.healing.probes_made;
        let member = self.cluster.members.on(self.clients.all[prober as usize].machine);
        let alarms = self.run.plan.raises_alarms() || self.run.plan.has_quota() || self.run.plan.has_low_memory();
        let request = if alarms { workload::probe_alarm(member.0) } else { workload::probe_put(op) };
        let request = self.cluster_probe(prober, self.clients.all[prober as usize].machine).unwrap_or(request);
        self.client_side().begin(prober, OpId(op), nth(op, 0), request);
    }

    /// Surveys the cluster, and ends the run or repeats the probes that have not succeeded.
    pub(in crate::world) fn survey(&mut self) {
        self.end_removed();
        if self.run.now() >= self.run.plan.heal_at + BACKLOG_NS {
            self.clients.all.iter_mut().for_each(|client| client.waiting.clear());
        }
        let pending = self.pending();
        let hosts =
            PerMachine::new(self.cluster.hosts.count(), |machine| self.cluster.state_of(machine, &self.run.plan));
        let lost: Vec<MachineId> = hosts.iter().filter(|host| host.is_lost()).map(|host| host.machine).collect();
        let can_elect = self.cluster.can_elect(|machine| hosts[machine].is_connected && !lost.contains(&machine));
        let survey = Survey { hosts, listed: self.cluster.membership.listed().collect(), can_elect, pending };
        self.run.checkers.report(&mut self.run.record, self.run.time.now(), KernelEvent::Surveyed(&survey));
        drop(survey);
        match self.run.checkers.ending() {
            Some(Ending::Converged) => self.healing.is_over = true,
            Some(Ending::QuorumLost) => self.end_without_quorum("have lost what they had acknowledged", &lost),
            None if self.run.has_failed() => {}
            None => {
                self.repeat_probes();
                self.run.after(SURVEY_INTERVAL_NS, Event::Survey);
            }
        }
    }

    fn repeat_probes(&mut self) {
        let (clients, membership) = (&self.clients.all, &self.cluster.membership);
        self.clients.to_probe.retain(|prober| membership.voters.contains(&clients[*prober as usize].machine));
        for prober in self.clients.to_probe.clone() {
            if self.clients.all[prober as usize].open.is_none() {
                self.probe(prober);
            }
        }
    }

    /// Returns the first thing that a client still waits for.
    fn pending(&self) -> Option<Pending> {
        if let Some(prober) = self.clients.to_probe.first() {
            let machine = self.clients.all[*prober as usize].machine;
            return Some(match self.cluster_probe(*prober, machine) {
                None => Pending::WriteProbe(machine),
                Some(Request::Range(_)) => Pending::ReadProbe(machine),
                Some(_) => Pending::ClusterProbe(machine),
            });
        }
        if let Some(client) = self.clients.all.iter().position(|client| !client.is_idle()) {
            return Some(Pending::Operation(client, self.clients.all[client].open.as_ref().map(|open| open.op)));
        }
        if let Some(worker) = self.clients.workers.iter().position(|worker| worker.is_at_work(self.run.now())) {
            return Some(Pending::LockSession(worker));
        }
        let serves_locks = |machine: &MachineId| {
            let host = &self.cluster[*machine];
            self.run.plan.core[*machine] && !host.refuses() && host.service.conversations.has_to_end()
        };
        if let Some(machine) = self.cluster.membership.listed().find(serves_locks) {
            return Some(Pending::LockCall(machine));
        }
        let watch = self.clients.sessions.iter().find(|session| session.is_waiting());
        watch.map(|session| Pending::Watch(session.op())).or_else(|| self.waits_for_archive().map(Pending::Archive))
    }
}
