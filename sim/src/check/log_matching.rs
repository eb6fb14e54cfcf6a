//! The `log-matching` checker: Raft's Log Matching, Leader Append-Only and Leader Completeness (LOGM, LC).
//!
//! Rules and their sources:
//! * Two entries with the same index and term are identical, and so are their predecessors (Raft, figure 3, "Log
//!   Matching"). Each entry is checked against its direct predecessor, and the rest follows by induction.
//! * A leader only appends to its log (figure 3, "Leader Append-Only"). The notes of a step do not show whether a
//!   member stepped down before it accepted a newer leader's entries, so the rule applies only to steps after which it
//!   still leads the same term.
//! * An entry committed in a term is in the logs of the leaders of all later terms (figure 3, "Leader Completeness").
//!   An entry that any member has applied was committed in a term no newer than that of the newest leader so far, so
//!   every leader of a newer term must have it. A stale candidate that wins an older term late need not.
//! * The entry that a member applies is the entry at that index in its log.
//! * The durable index that a member reports refers to its current log, and never exceeds it (figure 2, "log[]"). An
//!   old write that completes late does not make entries durable that have been overwritten since.
//! * A crash loses only entries that were not durable (figure 2, "Persistent state"). A member whose disk was corrupted
//!   discards more, once, and only for a repair (ARCHITECTURE.md, "Recovery"). A wiped member loses everything.
//!   [`super::reports`] checks that the log is then that of the WAL. A single member leads before its term is
//!   durable. If a crash loses that term, no one has seen it, and it may be used again.
//! * A snapshot replaces a log that conflicts with it (Raft, section 7). After a crash during the replacement, the
//!   log is the snapshot if the WAL has its record, and otherwise the former log.
//!
//! The checker keeps a shadow copy of each member's log, built from the appends that the member reports. After a crash,
//! the part that was not durable is unknown until it is appended again or a check no longer needs it.

// `log-matching` requires: 7 Acknowledged writes are durable
// `log-matching` forbids: 7 Corruption is never ignored

use detcd_core::digest::Digest;
use detcd_core::types::{LogIndex, Term};
use detcd_core::{Note, Phase, Role};

use super::by_term::ByTerm;
use super::cluster_model::{ClusterModel, MemberModel};
use super::lineage::Position;
use super::log_terms::LogTerms;
use super::recent::Recent;
use super::{CheckConfig, Finding, FromConfig, Interest, ModelChecker, Source, Standalone, Topic, Violation};
use crate::machine::{MachineId, PerMachine};
use crate::observe::{Observation, Observed};

/// The checker's name.
pub const NAME: &str = "log-matching";

/// How many entries of each log, and of the entries known at all, are kept behind the newest one.
const WINDOW_ENTRIES: u64 = 50_000;

/// The contents of an entry, on which all members must agree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Known {
    entry: Digest,
    /// The term of its predecessor, if that was known on any member.
    previous: Option<Term>,
}

/// One member's log as far as it is known.
#[derive(Debug, Default)]
struct Shadow {
    /// The terms of its entries. Those that a crash may have lost are unknown.
    terms: LogTerms,
    /// The log is durable up to here at least.
    durable: u64,
    /// Its newest durable term.
    durable_term: Term,
    /// Whether it has restarted, and has yet to show that the durable part survived.
    reopened: bool,
    /// Whether its disk was corrupted since. It may then have lost durable entries if it enters repair.
    damaged: bool,
    /// Whether its disk was wiped. It has then lost everything, and cannot know that.
    emptied: bool,
    /// The end of a snapshot that is taking the log's place.
    installing: Option<Position>,
    leads: Option<Term>,
}

impl Shadow {
    fn last(&self) -> u64 {
        self.terms.last()
    }

    fn term(&self, index: u64) -> Option<Term> {
        self.terms.get(index)
    }

    /// Makes the log end at `index`. The terms of added entries are unknown.
    fn end_at(&mut self, index: u64) {
        self.terms.end_at(index, WINDOW_ENTRIES);
    }
}

/// Checks the Raft logs of all members against each other.
pub type LogMatching = Standalone<LogMatchingCheck>;

#[derive(Debug)]
pub struct LogMatchingCheck {
    logs: PerMachine<Shadow>,
    entries: Recent<(LogIndex, Term), Known>,
    /// The newest applied entry and its term.
    applied: (LogIndex, Term),
    /// The newest leader's term so far.
    newest_leader: Term,
    /// For each term, the newest entry that was applied while no later term had a leader.
    committed: ByTerm<(LogIndex, Term)>,
}

impl FromConfig for LogMatchingCheck {
    fn new(config: &CheckConfig) -> LogMatchingCheck {
        LogMatchingCheck {
            logs: PerMachine::new(config.members.count(), |_| Shadow::default()),
            entries: Recent::new(2 * WINDOW_ENTRIES as usize),
            applied: (LogIndex(0), Term(0)),
            newest_leader: Term(0),
            committed: ByTerm::default(),
        }
    }
}

impl LogMatchingCheck {
    fn note(&mut self, cluster: &ClusterModel, machine: MachineId, note: &Note) -> Result<(), Finding> {
        match note {
            Note::Appended { index, term, entry } => self.appended(machine, *index, *term, *entry),
            Note::Applied { index, term, .. } => self.applied(machine, *index, *term),
            Note::Installing { index, term } => {
                let log = &mut self.logs[machine];
                log.installing = (log.term(index.0) != Some(*term)).then_some((*index, *term));
                Ok(())
            }
            Note::Installed { index, term, .. } => {
                let log = &mut self.logs[machine];
                log.installing = None;
                // A snapshot that the log already contains leaves the rest of the log as it is (thesis 5.1).
                if log.term(index.0) != Some(*term) {
                    log.terms = LogTerms::beginning_with(index.0, *term);
                }
                log.durable = log.durable.min(log.last());
                self.applied(machine, *index, *term)
            }
            Note::Durable { index, term, .. } => {
                let log = &mut self.logs[machine];
                if index.0 > log.last() {
                    let last = log.last();
                    return Err(finding!("{machine} has a log up to {last}")
                        .but(Source::State, format!("says that it is durable up to {index}")));
                }
                log.durable = index.0;
                log.durable_term = *term;
                Ok(())
            }
            Note::Role { role: Role::Leader, term, .. } => self.elected(cluster, machine, *term),
            Note::Role { .. } => {
                self.logs[machine].leads = None;
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn appended(&mut self, machine: MachineId, index: LogIndex, term: Term, entry: Digest) -> Result<(), Finding> {
        let log = &mut self.logs[machine];
        if log.leads.is_some() && index.0 <= log.last() {
            return Err(finding!("{machine} leads and overwrites index {index} of its own log").about(index));
        }
        let previous = log.term(index.0 - 1);
        if previous.is_some_and(|previous| previous > term) {
            return Err(finding!("{machine} has term {term} at index {index} after a newer term").about(index));
        }
        // Most entries go where the log ends.
        if log.last() != index.0 - 1 {
            log.end_at(index.0 - 1);
        }
        log.durable = log.durable.min(index.0 - 1);
        log.terms.push(term, WINDOW_ENTRIES);
        // Most of the time there is one entry at each index.
        let newer = self.entries.newest().map_or(0, |((newest, _), _)| newest.0.saturating_sub(index.0));
        let now = Known { entry, previous };
        // An entry that is too old to be kept is also outside the window of every log.
        let Some(known) = self.entries.get_or_insert_near((index, term), newer, now) else { return Ok(()) };
        if known.entry != entry {
            return Err(
                finding!("index {index} of term {term} is another entry on {machine} than elsewhere").about(index)
            );
        }
        match (known.previous, previous) {
            (Some(theirs), Some(ours)) if theirs != ours => {
                return Err(finding!(
                    "index {index} of term {term} follows term {ours} on {machine}, term {theirs} elsewhere"
                )
                .about(index));
            }
            (None, _) => known.previous = previous,
            _ => {}
        }
        Ok(())
    }

    fn applied(&mut self, machine: MachineId, index: LogIndex, term: Term) -> Result<(), Finding> {
        if let Some(stands) = self.logs[machine].term(index.0)
            && stands != term
        {
            return Err(finding!("{machine} applied index {index} of term {term}")
                .but(Source::Log, format!("its log has term {stands}"))
                .about(index));
        }
        if index > self.applied.0 {
            self.applied = (index, term);
            *self.committed.get_or_insert(self.newest_leader, self.applied) = self.applied;
        }
        Ok(())
    }

    fn elected(&mut self, cluster: &ClusterModel, machine: MachineId, term: Term) -> Result<(), Finding> {
        let log = &mut self.logs[machine];
        log.leads = Some(term);
        self.newest_leader = self.newest_leader.max(term);
        let Some((index, of_term)) = self.committed.before(term) else { return Ok(()) };
        if log.last() < index.0 {
            return Err(finding!("{machine} leads term {term} without index {index}, which was applied")
                .about(index)
                .about(Topic::Votes));
        }
        match log.term(index.0).or_else(|| cluster.logs.leaders_term_at(term, *index)) {
            Some(stands) if stands != *of_term => Err(finding!(
                "{machine} leads term {term} with term {stands} at index {index}, where term {of_term} was applied"
            )
            .about(index)
            .about(Topic::Votes)),
            None if cluster[machine].has_recovered => {
                Err(finding!("{machine} leads term {term} without an entry of it").about(Topic::Votes))
            }
            _ => Ok(()),
        }
    }

    fn stepped(&mut self, cluster: &ClusterModel, machine: MachineId, notes: &[Note]) -> Result<(), Finding> {
        let member @ MemberModel { status, .. } = &cluster[machine];
        if member.has_status && self.logs[machine].reopened {
            self.reopened(machine, notes, member)?;
        }
        if status.role != Role::Leader || self.logs[machine].leads != Some(status.term) {
            self.logs[machine].leads = None;
        }
        notes.iter().try_for_each(|note| self.note(cluster, machine, note))
    }

    /// Checks a log in the first step after a restart. It must have the durable entries, and may have the others.
    fn reopened(&mut self, machine: MachineId, notes: &[Note], member: &MemberModel) -> Result<(), Finding> {
        let status = &member.status;
        // The entries that this step has appended were not recovered.
        let appended = notes.iter().find_map(|note| match note {
            Note::Appended { index, .. } | Note::Installed { index, .. } => Some(LogIndex(index.0 - 1)),
            _ => None,
        });
        let log = &mut self.logs[machine];
        log.reopened = false;
        let may_have_lost = std::mem::take(&mut log.emptied) || status.phase == Phase::Repairing;
        if std::mem::take(&mut log.damaged) && may_have_lost && status.last.0 < log.durable {
            log.durable = status.last.0;
        }
        let last = appended.unwrap_or(status.last).0;
        let is_in_wal =
            |snapshot: &Position| snapshot.0.0 == last && (!member.has_recovered || member.disk_end == *snapshot);
        if let Some((index, term)) = log.installing.take().filter(is_in_wal) {
            (log.terms, log.durable) = (LogTerms::beginning_with(index.0, term), index.0);
        }
        if appended.is_none() && last < log.durable {
            let durable = log.durable;
            return Err(finding!("{machine} has a log up to {last} after a crash")
                .but(Source::Disk, format!("{durable} was durable"))
                .about(LogIndex(durable)));
        }
        log.end_at(log.durable.min(last));
        log.end_at(last);
        Ok(())
    }

    fn crashed(&mut self, machine: MachineId, is_alone: bool) {
        let log = &mut self.logs[machine];
        log.reopened = true;
        log.leads = None;
        if is_alone {
            let durable_term = self.logs[machine].durable_term;
            self.entries.retain(|(_, term)| term <= durable_term);
        }
    }
}

impl ModelChecker for LogMatchingCheck {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        Interest::CHANGES
    }

    fn check(&mut self, seen: &Observed<'_>, cluster: &ClusterModel) -> Result<(), Violation> {
        match seen.what {
            Observation::Stepped { machine, notes, .. } => {
                self.stepped(cluster, machine, notes.all()).map_err(|finding| finding.safety(NAME, seen.at))
            }
            Observation::Crashed { machine } | Observation::Opened { machine } => {
                self.crashed(machine, cluster[machine].conf().is_alone());
                Ok(())
            }
            Observation::Damaged { machine, is_emptied, .. } => {
                self.logs[machine].damaged = true;
                self.logs[machine].emptied |= is_emptied;
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use detcd_core::types::NodeId;

    use super::*;
    use crate::check::observations::{self, Script};
    use crate::disk::WalRecord;
    use crate::machine::{M1, M2};

    fn appended(index: u64, term: u64, entry: u128) -> Note {
        Note::Appended { index: LogIndex(index), term: Term(term), entry: Digest(entry) }
    }

    fn applied(index: u64, term: u64) -> Note {
        Note::Applied { index: LogIndex(index), term: Term(term), state: Digest(0) }
    }

    fn leads(machine: MachineId, term: u64) -> Note {
        Note::Role { role: Role::Leader, term: Term(term), leader: NodeId(machine.number()) }
    }

    fn durable(index: u64) -> Note {
        Note::Durable { index: LogIndex(index), term: Term(1), vote: NodeId(0) }
    }

    fn judge(script: impl FnOnce(&mut Script)) -> Result<(), Violation> {
        observations::judge(LogMatching::new(&CheckConfig::new(3)), script)
    }

    #[test]
    fn another_entry_under_the_same_index_and_term_is_a_violation() {
        let checked = |term: u64, entry: u128| {
            judge(|run| {
                run.notes(M1, &[appended(1, 1, 11)]).notes(M2, &[appended(1, term, entry)]);
            })
        };
        assert!(checked(1, 12).is_err());
        assert_eq!(checked(1, 11), Ok(()));
        assert_eq!(checked(2, 12), Ok(()));
    }

    #[test]
    fn another_predecessor_under_the_same_index_and_term_is_a_violation() {
        let checked = |before: u64| {
            judge(|run| {
                run.notes(M1, &[appended(1, 1, 11), appended(2, 3, 23)]);
                run.notes(M2, &[appended(1, before, 10 + u128::from(before)), appended(2, 3, 23)]);
            })
        };
        assert!(checked(2).expect_err("differs").detail.contains("follows term 2"));
        assert_eq!(checked(1), Ok(()));
    }

    #[test]
    fn a_leader_that_overwrites_its_log_is_a_violation_and_a_follower_is_not() {
        let checked = |leader: bool| {
            judge(|run| {
                run.notes(M1, &[appended(1, 1, 11), appended(2, 1, 12)]);
                if leader {
                    run.notes(M1, &[leads(M1, 2)]);
                }
                run.notes(M1, &[appended(2, 2, 22)]);
            })
        };
        assert!(checked(true).expect_err("overwrote").detail.contains("its own log"));
        assert_eq!(checked(false), Ok(()));
    }

    #[test]
    fn a_leader_that_is_deposed_in_the_step_in_which_it_takes_other_entries_is_legal() {
        let checked = judge(|run| {
            run.notes(M1, &[appended(1, 1, 11)]).notes(M1, &[leads(M1, 2)]).notes(M1, &[appended(2, 2, 22)]);
            let follows = Note::Role { role: Role::Follower, term: Term(3), leader: NodeId(2) };
            run.notes(M1, &[appended(2, 3, 23), follows]);
        });
        assert_eq!(checked, Ok(()));
    }

    #[test]
    fn a_later_leader_without_an_applied_entry_is_a_violation() {
        let checked = |log: &[Note], term: u64| {
            judge(|run| {
                run.notes(M1, &[leads(M1, 2), appended(1, 2, 12), appended(2, 2, 22), applied(1, 2), applied(2, 2)]);
                run.notes(M2, log).notes(M2, &[leads(M2, term)]);
            })
        };
        let short = [appended(1, 2, 12)];
        let other = [appended(1, 1, 11), appended(2, 1, 21)];
        let whole = [appended(1, 2, 12), appended(2, 2, 22)];
        assert!(checked(&short, 3).expect_err("too short").detail.contains("without index 2"));
        assert!(checked(&other, 3).expect_err("other entry").detail.contains("with term 1"));
        assert_eq!(checked(&whole, 3), Ok(()));
        // Its votes were on their way while term 2 had begun elsewhere.
        assert_eq!(checked(&short, 1), Ok(()));
    }

    #[test]
    fn an_applied_entry_that_does_not_stand_in_the_log_is_a_violation() {
        let checked = |term: u64| judge(|run| _ = run.notes(M1, &[appended(1, 2, 12), applied(1, term)]));
        assert!(checked(1).is_err());
        assert_eq!(checked(2), Ok(()));
    }

    #[test]
    fn a_crash_may_take_what_was_not_durable_and_nothing_else() {
        let checked = |last: u64| {
            judge(|run| {
                run.notes(M1, &[appended(1, 1, 11), appended(2, 1, 12), durable(2), appended(3, 1, 13)]);
                run.crash(M1).open(M1);
                run.status(M1).last = LogIndex(last);
                run.notes(M1, &[]);
            })
        };
        assert!(checked(1).expect_err("lost").detail.contains("was durable"));
        assert_eq!(checked(2), Ok(()));
        assert_eq!(checked(3), Ok(()));
    }

    #[test]
    fn a_crash_leaves_the_log_or_the_snapshot_that_was_taking_its_place() {
        let checked = |last: u64| {
            judge(|run| {
                run.notes(M1, &[appended(1, 1, 11), appended(2, 1, 12), appended(3, 1, 13), appended(4, 1, 14)]);
                run.notes(M1, &[durable(4), Note::Installing { index: LogIndex(3), term: Term(2) }]);
                run.crash(M1).open(M1);
                run.status(M1).last = LogIndex(last);
                run.notes(M1, &[]).notes(M1, &[applied(last, if last == 3 { 2 } else { 1 })]);
            })
        };
        assert_eq!(checked(3), Ok(()));
        assert_eq!(checked(4), Ok(()));
        assert!(checked(2).expect_err("neither").detail.contains("was durable"));
    }

    #[test]
    fn the_wal_says_whether_a_snapshot_has_taken_the_place_of_the_log() {
        let checked = |wal: WalRecord| {
            judge(|run| {
                run.notes(M1, &[appended(1, 1, 11), appended(2, 1, 12), appended(3, 1, 13), durable(3)]);
                run.notes(M1, &[Note::Installing { index: LogIndex(2), term: Term(2) }]).crash(M1).open(M1);
                run.status(M1).last = LogIndex(2);
                run.load(M1, &[wal]).notes(M1, &[]);
            })
        };
        assert_eq!(checked(WalRecord::Snapshot(LogIndex(2), Term(2))), Ok(()));
        assert!(
            checked(WalRecord::Entry(LogIndex(2), Term(1))).expect_err("it lost one").detail.contains("was durable")
        );
    }

    #[test]
    fn a_damaged_disk_may_have_lost_more_if_the_member_is_in_repair() {
        let checked_with = |damaged: bool, is_emptied: bool, phase: Phase| {
            judge(|run| {
                run.notes(M1, &[appended(1, 1, 11), appended(2, 1, 12), durable(2)]).crash(M1);
                if damaged {
                    run.tell(Observation::Damaged { machine: M1, is_emptied, is_known: true });
                }
                run.open(M1);
                (run.status(M1).last, run.status(M1).phase) = (LogIndex(1), phase);
                run.notes(M1, &[]);
            })
        };
        let checked = |damaged, phase| checked_with(damaged, false, phase);
        assert_eq!(checked_with(true, true, Phase::Serving), Ok(()), "it cannot know");
        assert!(checked(true, Phase::Serving).expect_err("it does not know").detail.contains("was durable"));
        assert!(checked(false, Phase::Repairing).is_err());
        assert_eq!(checked(true, Phase::Repairing), Ok(()));
    }

    #[test]
    fn alone_a_member_may_lead_a_term_again_if_nothing_of_it_was_durable() {
        let checked = |durable_index: u64| {
            let mut run = Script::new(Box::new(LogMatching::new(&CheckConfig::new(1))));
            run.notes(M1, &[leads(M1, 2), appended(1, 2, 12), durable(durable_index)]);
            run.crash(M1).open(M1);
            run.status(M1).last = LogIndex(durable_index);
            run.notes(M1, &[leads(M1, 2), appended(durable_index + 1, 2, 99)]).verdict()
        };
        assert_eq!(checked(0), Ok(()));
        assert_eq!(checked(1), Ok(()));
        let several = judge(|run| {
            run.notes(M1, &[leads(M1, 2), appended(1, 2, 12), durable(0)]);
            run.crash(M1).open(M1);
            run.status(M1).last = LogIndex(0);
            run.notes(M1, &[leads(M1, 2), appended(1, 2, 99)]);
        });
        assert!(several.is_err());
    }

    #[test]
    fn what_was_overwritten_but_not_durably_may_be_there_or_not_after_a_crash() {
        let checked = judge(|run| {
            run.notes(M1, &[appended(1, 1, 11), appended(2, 1, 12), appended(3, 1, 13), durable(3)]);
            run.notes(M1, &[appended(2, 2, 22)]);
            run.crash(M1).open(M1);
            run.status(M1).last = LogIndex(3);
            // The disk kept the old tail: the leader of term 2 sends its entry again.
            run.notes(M1, &[]).notes(M1, &[appended(2, 2, 22)]);
        });
        assert_eq!(checked, Ok(()));
    }

    #[test]
    fn an_old_write_that_is_done_late_makes_nothing_durable_of_what_was_overwritten() {
        let checked = |durable_index: u64, last: u64| {
            judge(|run| {
                run.notes(M1, &[appended(1, 1, 11), appended(2, 1, 12), appended(3, 1, 13)]);
                run.notes(M1, &[appended(2, 2, 22)]).notes(M1, &[durable(durable_index)]);
                run.crash(M1).open(M1);
                run.status(M1).last = LogIndex(last);
                run.notes(M1, &[]);
            })
        };
        assert!(checked(3, 3).expect_err("3 is in its log no longer").detail.contains("says that it is durable"));
        assert_eq!(checked(1, 3), Ok(()));
        assert_eq!(checked(1, 2), Ok(()), "the crash kept what overwrote the rest, though it was not durable");
        assert!(checked(1, 0).expect_err("lost").detail.contains("was durable"));
    }

    #[test]
    fn a_member_that_is_alone_may_lead_a_term_again_that_was_not_durable() {
        let checked = |durably: bool| {
            let mut run = Script::new(Box::new(LogMatching::new(&CheckConfig::new(1))));
            run.notes(M1, &[leads(M1, 1), appended(1, 1, 11)]);
            if durably {
                run.notes(M1, &[durable(0)]);
            }
            run.crash(M1).open(M1);
            run.status(M1).last = LogIndex(0);
            run.notes(M1, &[]).notes(M1, &[leads(M1, 1), appended(1, 1, 12)]);
            run.verdict()
        };
        assert!(checked(true).is_err());
        assert_eq!(checked(false), Ok(()));
    }

    #[test]
    fn a_snapshot_takes_the_place_of_the_log() {
        let checked = judge(|run| {
            run.notes(M1, &[leads(M1, 1), appended(1, 1, 11), appended(2, 1, 12), applied(1, 1), applied(2, 1)]);
            run.notes(M2, &[appended(1, 1, 11)]);
            run.notes(M2, &[Note::Installed { index: LogIndex(2), term: Term(1), state: Digest(0) }]);
            run.notes(M2, &[appended(3, 2, 23)]).notes(M2, &[leads(M2, 3)]);
        });
        assert_eq!(checked, Ok(()));
    }
}
