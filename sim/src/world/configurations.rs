//! Follows the configurations that members apply, and checks the decisions that depend on them.
//!
//! * A removed member must not exit before one of the remaining voters has applied its removal. Until then, they may
//!   need its vote.
//! * A strict membership change must leave a quorum of voters from which the leader had received a frame within an
//!   election timeout when it accepted the change (contract, section 1.4). Growing from one voter to two is exempt.
//!   Frames of a repairing member do not count, because it does not vote.
//! * A member with a corrupt disk must repair itself if its peers can elect a leader without it, and must otherwise
//!   refuse to start (contract, section 7). What counts is the last configuration that it applied.

use std::collections::BTreeMap;

use detcd_core::Note;
use detcd_core::log::ConfState;
use detcd_core::types::{LogIndex, Term};

use crate::check::ViolationKind;
use crate::machine::{MachineId, PerMachine};
use crate::plan::Plan;
use crate::scenario::{FaultKind, When};
use crate::world::World;

/// What is known about the configurations of a run.
#[derive(Debug)]
pub(super) struct Configurations {
    /// The index and the number of voters of the newest configuration.
    newest: (LogIndex, usize),
    /// For each entry, a bit for each machine that its leader had not heard recently. Empty in a run without
    /// membership changes.
    silent_at: BTreeMap<(LogIndex, Term), u32>,
    /// When each machine last received a frame from each other one.
    heard_at: PerMachine<PerMachine<Option<u64>>>,
    /// The election timeout, by the slowest clock.
    timeout_ns: u64,
    hosts: PerMachine<HostRecord>,
}

#[derive(Clone, Copy, Debug, Default)]
struct HostRecord {
    /// Whether a voter has applied the removal of the member.
    is_released: bool,
    /// When the member last applied a configuration, or a fault on its machine ended.
    quiet_since: u64,
    /// Whether its peers can repair the latest corruption, if the member had the time to record its configuration.
    is_repairable: Option<bool>,
}

impl Configurations {
    pub fn new(plan: &Plan) -> Configurations {
        let skews = plan.faults.iter().filter(|fault| fault.kind == FaultKind::ClockSkew);
        let skewed_ppm = skews.map(|fault| 1_000_000 - fault.strength * 1_000);
        let slowest_ppm = plan.clock_ppm.iter().copied().chain(skewed_ppm).min().unwrap_or(1_000_000);
        let timeout_ns = detcd_core::time::nanos(plan.nodes[MachineId::at(0)].election_timeout);
        let machines = plan.nodes.count();
        Configurations {
            newest: (LogIndex(plan.founders as u64), plan.founders),
            silent_at: BTreeMap::new(),
            heard_at: PerMachine::new(machines, |_| PerMachine::new(machines, |_| None)),
            timeout_ns: (timeout_ns / slowest_ppm + 1) * 1_000_000,
            hosts: PerMachine::new(machines, |_| HostRecord::default()),
        }
    }

    /// Records that a frame of `from` was delivered to `to`.
    pub fn delivered(&mut self, from: MachineId, to: MachineId, now: u64) {
        self.heard_at[to][from] = Some(now);
    }

    /// Records that the member on `machine` has appended an entry. The first to do so is the leader of its term.
    pub fn appended(&mut self, machine: MachineId, entry: (LogIndex, Term), now: u64) {
        let is_silent = |(other, at): &(MachineId, &Option<u64>)| {
            *other != machine && at.is_none_or(|at| at + self.timeout_ns < now)
        };
        let silent = self.heard_at[machine].by_machine().filter(is_silent).map(|(other, _)| 1 << other.place());
        self.silent_at.entry(entry).or_insert_with(|| silent.sum());
    }

    /// Returns the silent machines of the entry that a step with these `notes` applied at `index`. It need not be the
    /// one with the newest term (Raft, figure 8). Recovery reports no terms, so there the newest is assumed.
    fn silent_for(&self, index: LogIndex, notes: &[Note]) -> Option<u32> {
        let applied = notes.iter().find_map(|note| match note {
            Note::Applied { index: at, term, .. } if *at == index => Some(*term),
            _ => None,
        });
        let entries = (index, Term(0))..=(index, applied.unwrap_or(Term(u64::MAX)));
        self.silent_at.range(entries).next_back().map(|(_, silent)| *silent)
    }

    /// Records that the member on `machine` may have had unfinished disk writes until `now`.
    pub fn disturb(&mut self, machine: MachineId, now: u64) {
        self.hosts[machine].quiet_since = now;
    }

    /// Takes whether the member on `machine` is expected to repair its disk, if that is known.
    pub fn take_repairable(&mut self, machine: MachineId) -> Option<bool> {
        self.hosts[machine].is_repairable.take()
    }
}

impl World<'_> {
    /// Handles a configuration that the member on `machine` has applied or recovered in a step with these `notes`.
    pub(super) fn configured(&mut self, machine: MachineId, index: LogIndex, conf: &ConfState, notes: &[Note]) {
        self.configurations.disturb(machine, self.run.now());
        for removed in self.cluster.machines().filter(|other| *other != machine) {
            if self.cluster.knows_removed(machine, removed) {
                // The server closes its connections to a removed member, and tells it why when it reconnects.
                self.dismiss(removed, machine);
                self.configurations.hosts[removed].is_released |=
                    conf.voters.contains(&self.cluster.members.on(machine));
            }
        }
        let (newest, voters_before) = self.configurations.newest;
        if index <= newest {
            return;
        }
        self.configurations.newest = (index, conf.voters.len());
        self.aim_at(When::MembershipChange, machine);
        let Some(silent) = self.configurations.silent_for(index, notes) else { return };
        let is_exempt = |voter: &MachineId| voters_before == 1 && self.cluster[*voter].process.boot == 0;
        let voters = conf.voters.iter().map(|voter| self.cluster.machine_of(*voter));
        let silent = voters.filter(|voter| silent & 1 << voter.place() != 0 && !is_exempt(voter));
        let (silent, voters): (Vec<String>, _) = (silent.map(|voter| voter.to_string()).collect(), conf.voters.len());
        if voters != voters_before && voters - silent.len() <= voters / 2 {
            let silent = silent.join(", ");
            let detail =
                format!("the change at index {index} risks the quorum: of {voters} voters, {silent} were silent");
            self.run.fail(ViolationKind::Safety, "members", detail);
        }
    }

    /// Checks that the removed member on `machine` may exit.
    pub(super) fn check_exit(&mut self, machine: MachineId) {
        let Some(view) = self.cluster[machine].process.node.as_ref().map(|node| node.view()) else { return };
        // One that lags so far that it does not know all members is not needed for a quorum.
        let knows = |other: MachineId| view.members().any(|member| member.id == self.cluster.members.on(other).0);
        let is_current = view.applied() > LogIndex(0) && self.cluster.membership.listed().all(knows);
        if is_current && !self.configurations.hosts[machine].is_released {
            let detail = format!("{machine} exited before any voter had applied its removal");
            self.run.fail(ViolationKind::Safety, "members", detail);
        }
    }

    /// Decides how the member on `machine` must react to the corruption that its disk is about to suffer.
    pub(super) fn expect_repair_or_refusal(&mut self, machine: MachineId) {
        let (host, odds) = (&self.cluster[machine], &self.run.plan.disk);
        let strikes_it = |(index, (at, _)): (&usize, &(MachineId, _))| {
            *at == machine && !self.run.plan.faults[*index].kind.cuts_links()
        };
        // One watermark may be in flight, and the next takes a write and an fsync.
        let recorded_at =
            self.configurations.hosts[machine].quiet_since + 4 * (odds.sync_ns + odds.access_ns + odds.tail_ns);
        let is_settled = recorded_at < self.run.now()
            && !host.drive.damages.may_lack
            && !self.nemesis.uncounted.iter().any(strikes_it);
        let view = host.process.node.as_ref().map(|node| node.view()).filter(|view| view.applied() > LogIndex(0));
        self.configurations.hosts[machine].is_repairable = view.filter(|_| is_settled).map(|view| {
            let voters: Vec<u64> = view.members().filter(|it| !it.is_learner).map(|it| it.id).collect();
            voters.len() > 2 || !voters.contains(&self.cluster.members.on(machine).0)
        });
    }
}
