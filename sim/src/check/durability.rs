//! The `durability` checker: acknowledged writes survive (DUR).
//!
//! Rules and their sources, each checked by the function of the same name:
//! * **Durable on a majority.** Before a client receives the acknowledgement of a write, a majority of the members
//!   have fsynced its entry (thesis 3.8 and 10.2.1; contract, section 7: followers reply after
//!   fsync, and a single member does not acknowledge before its own fsync). The majority is taken in any configuration
//!   under which the entry may have been committed.
//! * **Entry is durable.** A write that creates no revision is checked at its member: that has applied an entry since
//!   the call arrived, and a majority has all that it has applied.
//! * **Leader completeness.** A leader that has applied an entry of its own term has applied everything that was
//!   acknowledged under earlier leaders (Raft, figure 3), so its store is at least at the newest revision acknowledged
//!   by then. This checks every recovery as soon as there is a leader again. A leader that has been deposed without
//!   knowing it need not have what a newer leader acknowledged.
//! * **Applied has acknowledged.** A member that has applied up to the index at which an acknowledged revision first
//!   appeared has that revision, in every incarnation.
//!
//! In the simulator, the WALs show what is fsynced. Elsewhere, the durable indexes that members report stand in for
//! them. [`super::revisions`] and [`super::replicas_agree`] check that a revision keeps its contents.

// `durability` requires: 7 Acknowledged writes are durable

use detcd_core::api::Request;
use detcd_core::log::ConfState;
use detcd_core::types::{CallId, LogIndex, NodeId, Revision, Term};
use detcd_core::{Note, Role};

use super::by_term::ByTerm;
use super::cluster_model::{ClusterModel, MemberModel};
use super::lineage::Position;
use super::model::has_effect;
use super::recent::Recent;
use super::serializability::{header_revision, may_write};
use super::{
    CheckConfig, Excuse, Excuses, Finding, FromConfig, Interest, ModelChecker, Source, Standalone, Topic, Violation,
};
use crate::history::{HistoryEvent, OpId, Outcome};
use crate::machine::{MachineId, PerMachine};
use crate::observe::{IoEvent, Observation, Observed};
use crate::sorted::SortedMap;

/// The checker's name.
pub const NAME: &str = "durability";

/// How many revisions and acknowledgements stay known.
const WINDOW: usize = 50_000;

/// The log indexes applied in the step in which a revision first appeared. The revision's entry is one of them.
#[derive(Clone, Copy, Debug)]
struct Reached {
    first: LogIndex,
    last: LogIndex,
    /// The term of the entry at `first`, if the member's disk is observed.
    term: Option<Term>,
}

impl Reached {
    fn at(cluster: &ClusterModel, member: &MemberModel, first: LogIndex) -> Reached {
        let term = cluster.logs.term_at(member.log_end, first).filter(|_| member.has_recovered);
        Reached { first, last: member.status.applied, term }
    }
}

/// Checks that acknowledged writes are durable on a majority and are never lost.
pub type Durability = Standalone<DurabilityCheck>;

#[derive(Debug)]
pub struct DurabilityCheck {
    /// The end of the durable log of each member, which stays while it is down.
    durable: PerMachine<Position>,
    /// The logs that were durable on a machine when its disk was corrupted or wiped. They still count.
    lost: Vec<(MachineId, Position)>,
    /// The pending writes of each member that may create no revision, each with the applied index at its arrival.
    writes: PerMachine<SortedMap<CallId, (&'static str, LogIndex)>>,
    /// The steps in which revisions first appeared, keyed by the store's revision after the step.
    reached: Recent<Revision, Reached>,
    /// For a log index, the acknowledged revision that a member must have once it has applied that index.
    required_revision: Recent<LogIndex, Revision>,
    newest_leader: Term,
    /// For a term, the newest write that was acknowledged while no later term had a leader.
    newest_ack_by_term: ByTerm<(Revision, OpId)>,
    /// The largest value in `required_revision`. A member that has reached it needs no lookup.
    required_revision_max: Revision,
    excuses: Excuses,
}

impl FromConfig for DurabilityCheck {
    fn new(config: &CheckConfig) -> DurabilityCheck {
        let machines = config.members.count();
        DurabilityCheck {
            durable: PerMachine::new(machines, |_| Position::default()),
            lost: Vec::new(),
            writes: PerMachine::new(machines, |_| SortedMap::new()),
            reached: Recent::new(WINDOW),
            required_revision: Recent::new(WINDOW),
            newest_leader: Term(0),
            newest_ack_by_term: ByTerm::default(),
            required_revision_max: 0,
            excuses: Excuses::default(),
        }
    }
}

impl DurabilityCheck {
    fn stepped(
        &mut self,
        cluster: &ClusterModel,
        machine: MachineId,
        notes: &[Note],
        revision: Revision,
    ) -> Result<(), Finding> {
        let member @ MemberModel { status, status_before: before, .. } = &cluster[machine];
        for note in notes {
            if let Note::Role { role: Role::Leader, term, .. } = note {
                self.newest_leader = self.newest_leader.max(*term);
            }
        }
        if !member.has_status {
            return Ok(());
        }
        self.durable[machine] = if member.has_recovered { member.disk_end } else { (status.durable, Term(0)) };
        if self.reached.newest().is_none_or(|(newest, _)| *newest < revision) && revision > 1 {
            self.reached.get_or_insert(revision, Reached::at(cluster, member, before.applied.next()));
        }
        self.check_applied_has_acknowledged(machine, status.applied, revision)?;
        self.check_leader_completeness(machine, member, revision)
    }

    fn check_applied_has_acknowledged(
        &self,
        machine: MachineId,
        applied: LogIndex,
        revision: Revision,
    ) -> Result<(), Finding> {
        if revision < self.required_revision_max
            && let Some(needed) = self.required_revision.at_or_before(applied)
            && revision < *needed
        {
            return Err(finding!("{machine} has applied index {applied} and is at revision {revision}")
                .but(Source::History, format!("revision {needed} was acknowledged and lies before that index"))
                .about(applied)
                .about_revision(needed));
        }
        Ok(())
    }

    fn check_leader_completeness(
        &self,
        machine: MachineId,
        MemberModel { status, applied_term, .. }: &MemberModel,
        revision: Revision,
    ) -> Result<(), Finding> {
        if status.role == Role::Leader
            && *applied_term == status.term
            && let Some((needed, op)) = self.newest_ack_by_term.before(status.term)
            && revision < *needed
        {
            return Err(finding!("{machine} leads term {} at revision {revision}", status.term)
                .but(Source::History, format!("revision {needed} of operation {} was acknowledged before", op.0))
                .about_revision(needed)
                .about(op)
                .about(Topic::Votes));
        }
        Ok(())
    }

    /// Records that a client received the acknowledgement of a write, and checks that the write is durable.
    fn record_ack(&mut self, cluster: &ClusterModel, op: OpId, revision: Revision) -> Result<(), Finding> {
        let ack = (revision, op);
        let of_older_terms = self.newest_ack_by_term.before(self.newest_leader).copied();
        let newest = self.newest_ack_by_term.get_or_insert(self.newest_leader, ack);
        *newest = ack.max(*newest);
        // The value of a term also covers all older terms, so that a leader needs only one lookup.
        if let Some(older) = of_older_terms {
            *newest = older.max(*newest);
        }
        // The other two rules need the log index of the write. It is unknown, and they are skipped, if no member was
        // seen to reach the revision, as in a recorded history, which has no steps of members.
        let Some(reached) = self.reached.at_or_after(revision).copied() else { return Ok(()) };
        if let Some(at_least) = self.required_revision.get_or_insert(reached.last, revision) {
            *at_least = (*at_least).max(revision);
        }
        self.required_revision_max = self.required_revision_max.max(revision);
        self.check_durable_on_a_majority(cluster, reached).map_err(|lack| {
            let index = reached.first;
            let acknowledged = finding!(
                "operation {} was acknowledged with revision {revision}, which lies at index {index} or later",
                op.0
            );
            acknowledged.but(Source::Disk, lack).about(op).about(index)
        })
    }

    fn check_entry_is_durable(
        &mut self,
        cluster: &ClusterModel,
        machine: MachineId,
        event: IoEvent<'_>,
    ) -> Result<(), Finding> {
        let applied = cluster[machine].status.applied;
        match event {
            IoEvent::Called { call, request, .. } if may_create_no_revision(request) => {
                self.writes[machine].insert(call, (request.name(), applied));
            }
            IoEvent::Answered { call, error: None }
                if let Some((name, before)) = self.writes[machine].remove(&call) =>
            {
                let checked = match applied > before {
                    true => self.check_durable_on_a_majority(cluster, Reached::at(cluster, &cluster[machine], applied)),
                    false => Err("has applied nothing since it arrived".into()),
                };
                let name = || name.replace('_', " ");
                return checked.map_err(|lack| {
                    finding!("{machine} acknowledges a {} request at index {applied}", name())
                        .but(Source::Disk, lack)
                        .about(applied)
                });
            }
            IoEvent::Answered { call, .. } | IoEvent::Canceled(call) => drop(self.writes[machine].remove(&call)),
            _ => {}
        }
        Ok(())
    }

    /// Returns the number of holders and of voters, for each configuration that may have committed the entry.
    fn holders(
        &self,
        cluster: &ClusterModel,
        reached: Reached,
        counts_lost: bool,
    ) -> impl Iterator<Item = (usize, usize)> {
        let has_entry = move |log: Position| match reached.term {
            Some(term) => cluster.logs.has(log, (reached.first, term)),
            None => log.0 >= reached.first,
        };
        let holds = move |machine: MachineId| {
            has_entry(self.durable[machine])
                || counts_lost && self.lost.iter().any(|(on, log)| *on == machine && has_entry(*log))
        };
        let is_holder = move |id: &&NodeId| cluster.ids.machine_of(**id).is_some_and(holds);
        let count = move |conf: &ConfState| (conf.voters.iter().filter(is_holder).count(), conf.voters.len());
        cluster.configurations.committing(reached.first, reached.last).map(count)
    }

    fn check_durable_on_a_majority(&mut self, cluster: &ClusterModel, reached: Reached) -> Result<(), Finding> {
        let is_majority = |(holders, voters): (usize, usize)| holders > voters / 2;
        if self.holders(cluster, reached, false).any(is_majority) {
            return Ok(());
        }
        if self.holders(cluster, reached, true).any(is_majority) {
            self.excuses.count(Excuse::DamagedCopyCounts);
            return Ok(());
        }
        let (holders, voters) = self.holders(cluster, reached, true).next().unwrap_or_default();
        Err(finding!("only {holders} of {voters} members have it in their durable log"))
    }
}

/// Returns whether `request` always needs a log entry, but may leave the keys as they are.
fn may_create_no_revision(request: &Request) -> bool {
    match request {
        Request::Put(_) => false,
        Request::Txn(_) => may_write(request),
        Request::Alarm(alarm) => alarm.action != 0,
        _ => request.is_write(),
    }
}

impl ModelChecker for DurabilityCheck {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        Interest::CHANGES.and(Interest::RETURNS).and(Interest::CALLS)
    }

    fn excuses(&self) -> Option<&Excuses> {
        Some(&self.excuses)
    }

    fn check(&mut self, seen: &Observed<'_>, cluster: &ClusterModel) -> Result<(), Violation> {
        let result = match seen.what {
            Observation::Stepped { machine, notes, view, .. } => {
                self.stepped(cluster, machine, notes.with_rare(), view.revision())
            }
            Observation::Opened { machine } | Observation::Crashed { machine } => {
                self.writes[machine].clear();
                Ok(())
            }
            Observation::Damaged { machine, .. } => {
                self.lost.push((machine, std::mem::take(&mut self.durable[machine])));
                Ok(())
            }
            Observation::History(HistoryEvent::Return { op, outcome: Outcome::Ok(response) })
                if has_effect(response) =>
            {
                self.record_ack(cluster, *op, header_revision(response).unwrap_or(0))
            }
            Observation::Io { machine, event } => self.check_entry_is_durable(cluster, machine, event),
            _ => Ok(()),
        };
        result.map_err(|finding| finding.safety(NAME, seen.at))
    }
}

#[cfg(test)]
mod tests {
    use detcd_core::digest::Digest;
    use detcd_core::types::NodeId;

    use super::*;
    use crate::check::observations::{Replica, Script, appended, entry_record, put_answered};
    use crate::machine::{M1, M2, M3};

    fn applied(index: u64, term: u64) -> Note {
        Note::Applied { index: LogIndex(index), term: Term(term), state: Digest(0) }
    }

    #[test]
    fn a_write_without_a_revision_needs_a_new_entry_that_a_majority_has() {
        for (index, holders, is_allowed) in [(1, &[M1, M2][..], true), (1, &[M1], false), (0, &[M1, M2], false)] {
            let mut run = Script::new(Box::new(Durability::new(&CheckConfig::new(3))));
            run.call(M1, &Request::LeaseGrant(Default::default()));
            holders.iter().for_each(|holder| _ = run.notes(*holder, &[durable(1)]));
            assert_eq!(run.notes(M1, &[applied(index, 1)]).answer(M1, None).verdict().is_ok(), is_allowed);
        }
    }

    fn durable(index: u64) -> Note {
        Note::Durable { index: LogIndex(index), term: Term(1), vote: NodeId(0) }
    }

    fn leads(machine: MachineId, term: u64) -> Note {
        Note::Role { role: Role::Leader, term: Term(term), leader: NodeId(machine.number()) }
    }

    fn script() -> Script {
        Script::new(Box::new(Durability::new(&CheckConfig::new(3))))
    }

    #[test]
    fn an_acknowledgement_before_a_majority_is_durable_is_a_violation() {
        let checked = |holders: usize| {
            let mut run = script();
            let mut replica = Replica::new();
            for machine in MachineId::first(1 + holders).skip(1) {
                run.notes(machine, &[durable(1)]);
            }
            run.notes(M1, &[leads(M1, 1)]);
            replica.put("k", "v");
            run.view(M1, replica.view()).notes(M1, &[applied(1, 1)]);
            run.history(&put_answered(7, 2));
            run.verdict()
        };
        assert!(checked(1).expect_err("one of three").detail.contains("only 1 of 3"));
        // The leader's own write may still be on its way.
        assert_eq!(checked(2), Ok(()));
    }

    #[test]
    fn in_the_simulator_only_the_same_entry_in_a_wal_counts() {
        for term in [1, 2] {
            let (mut run, mut replica) = (script(), Replica::new());
            run.load(M2, &[entry_record(1, term)]).notes(M2, &[durable(1)]);
            run.recover(M1, &[1, 2, 3]).notes(M1, &[appended(1, 2)]).fsync(M1, &[entry_record(1, 2)]);
            replica.put("k", "v");
            run.view(M1, replica.view()).notes(M1, &[applied(1, 2)]).history(&put_answered(7, 2));
            assert_eq!(run.verdict().is_ok(), term == 2);
        }
    }

    #[test]
    fn what_a_member_held_before_its_disk_was_damaged_counts() {
        let checked = |damaged: bool| {
            let mut run = script();
            let mut replica = Replica::new();
            run.notes(M2, &[durable(1)]).notes(M3, &[durable(1)]).notes(M1, &[leads(M1, 1)]);
            replica.put("k", "v");
            run.view(M1, replica.view()).notes(M1, &[applied(1, 1)]).crash(M3);
            if damaged {
                run.tell(Observation::Damaged { machine: M3, is_emptied: false, is_known: true });
            }
            run.open(M3).notes(M3, &[durable(0)]).history(&put_answered(7, 2));
            run.verdict()
        };
        assert_eq!(checked(true), Ok(()));
        assert!(checked(false).expect_err("it lost it").detail.contains("only 1 of 3"));
    }

    #[test]
    fn a_new_leader_without_an_acknowledged_revision_is_a_violation() {
        let checked = |kept: bool, term: u64| {
            let mut run = script();
            let mut replica = Replica::new();
            let empty = replica.view();
            run.notes(M2, &[durable(1)]).notes(M3, &[durable(1)]).notes(M1, &[leads(M1, 2)]);
            replica.put("k", "v");
            run.view(M1, replica.view()).notes(M1, &[applied(1, 2)]);
            run.history(&put_answered(7, 2));
            run.crash(M1).crash(M2).open(M2);
            run.view(M2, if kept { replica.view() } else { empty }).term(M2, term);
            run.notes(M2, &[leads(M2, term)]).notes(
                M2,
                &[Note::Applied { index: LogIndex(if kept { 2 } else { 0 }), term: Term(term), state: Digest(0) }],
            );
            run.verdict()
        };
        assert!(checked(false, 3).expect_err("lost").detail.contains("was acknowledged before"));
        assert_eq!(checked(true, 3), Ok(()));
        // A leader of an older term that does not know yet that it is deposed.
        assert_eq!(checked(false, 1), Ok(()));
    }

    #[test]
    fn a_member_that_applied_as_far_without_the_revision_is_a_violation() {
        let checked = |index: u64| {
            let mut run = script();
            let mut replica = Replica::new();
            let empty = replica.view();
            run.notes(M2, &[durable(1)]).notes(M3, &[durable(1)]);
            replica.put("k", "v");
            run.view(M1, replica.view()).notes(M1, &[applied(1, 1)]);
            run.history(&put_answered(7, 2));
            run.view(M2, empty).notes(M2, &[applied(index, 1)]);
            run.verdict()
        };
        assert!(checked(1).expect_err("lost").detail.contains("lies before that index"));
        assert_eq!(checked(0), Ok(()));
    }
}
