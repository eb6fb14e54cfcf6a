//! The `replicas-agree` checker: all replicas have the same state at every applied index (HASH, and State Machine
//! Safety, SMS).
//!
//! Rules and their sources:
//! * If a member has applied an entry at an index, no other member applies a different entry there (Raft, figure 3,
//!   "State Machine Safety"), and the replicated state is a function of the applied entries. So the state digest and
//!   the entry's term are equal on all members at every index, whether the entry was applied, installed from a snapshot
//!   or replayed after a restart.
//! * A digest could miss a difference, so once the faults have ended, each store is also read and compared with another
//!   one at the same index.
//! * The members' MVCC histories have the same hashes, so a leader's corruption check finds no difference.
//! * Within one incarnation a member applies each index once, in order, and skips indexes only by installing a
//!   snapshot.
//! * After a restart a member may be arbitrarily far behind, because its last checkpoint is older than its applied
//!   index.

// `replicas-agree` requires: 1.5 CORRUPT; 7 Checkpoints
// `replicas-agree` forbids: 7 Corruption is never ignored

use detcd_core::digest::Digest;
use detcd_core::state_machine::StoreView;
use detcd_core::types::{LogIndex, Term};
use detcd_core::{NodeStatus, Note};

use super::recovery::Readable;
use super::window::Window;
use super::{CheckConfig, Checker, Finding, Interest, Source, Topic, Violation};
use crate::machine::{MachineId, PerMachine};
use crate::observe::{KernelEvent, Observation, Observed, Survey};

/// The checker's name.
pub const NAME: &str = "replicas-agree";

/// How many indices behind the newest one stay known. A member that comes back from further behind is judged from where
/// it reaches them.
const WINDOW_INDICES: usize = 200_000;

/// The state at an index, and the member that reported it first.
#[derive(Clone, Copy, Debug)]
struct Point {
    term: Term,
    state: Digest,
    first: MachineId,
    /// The truncated digests of the state's parts, if a step has ended at this index.
    parts: Option<[u32; 5]>,
}

impl Point {
    fn mismatch(&self, machine: MachineId, index: LogIndex, state: Digest) -> Finding {
        let other = if self.first == machine { "it had before".into() } else { self.first.to_string() };
        let [actual, expected] = [state, self.state].map(|digest| digest.0 as u32);
        finding!("at index {index} {machine} has a different state than {other}, with the digest {actual}")
            .instead_of(Source::Applied(self.first, index), expected)
            .about(index)
    }
}

/// Compares the state digests of all replicas at each applied index.
#[derive(Debug)]
pub struct ReplicasAgree {
    points: Window<Point>,
    /// Each member's applied index in its current incarnation.
    applied: PerMachine<Option<LogIndex>>,
    /// Whether the contents of each member's store have been compared.
    is_compared: PerMachine<bool>,
}

impl ReplicasAgree {
    /// Creates the checker for a cluster that starts empty.
    pub fn new(config: &CheckConfig) -> ReplicasAgree {
        ReplicasAgree {
            points: Window::new(WINDOW_INDICES),
            applied: PerMachine::new(config.members.count(), |_| None),
            is_compared: PerMachine::new(config.members.count(), |_| false),
        }
    }

    fn point(&mut self, machine: MachineId, index: LogIndex, term: Term, state: Digest) -> Result<(), Finding> {
        let now = Point { term, state, first: machine, parts: None };
        let Some(point) = self.points.get_or_insert(index.0, now) else { return Ok(()) };
        if point.term != term {
            let first = point.first;
            return Err(finding!(
                "at index {index} {first} applied an entry of term {}, {machine} one of term {term}",
                point.term
            )
            .about(index)
            .about(machine));
        }
        if point.state != state {
            return Err(point.mismatch(machine, index, state));
        }
        Ok(())
    }

    fn note(&mut self, machine: MachineId, note: &Note) -> Result<(), Finding> {
        match note {
            Note::Applied { index, term, state } => {
                if let Some(before) = self.applied[machine]
                    && *index != before.next()
                {
                    return Err(finding!("{machine} applied index {index} after {before}").about(machine).about(index));
                }
                self.applied[machine] = Some(*index);
                self.point(machine, *index, *term, *state)
            }
            Note::Installed { index, term, state } => {
                if let Some(before) = self.applied[machine]
                    && *index < before
                {
                    return Err(finding!("{machine} installed a snapshot of index {index} after applying {before}")
                        .about(machine)
                        .about(index)
                        .about(Topic::Snapshots));
                }
                self.applied[machine] = Some(*index);
                self.point(machine, *index, *term, *state)
            }
            Note::MembersDiffer { revision, .. } => {
                Err(finding!("{machine} found that members have different histories up to revision {revision}")
                    .about(machine)
                    .about_revision(revision))
            }
            Note::StateDiffers { member } => {
                Err(finding!("{machine} was told that m{} has another state", member.0).about(machine))
            }
            _ => Ok(()),
        }
    }

    fn stepped(&mut self, machine: MachineId, notes: &[Note], status: &NodeStatus) -> Result<(), Finding> {
        for note in notes {
            self.note(machine, note)?;
        }
        if !status.phase.takes_part() {
            return Ok(());
        }
        // Its status must agree, too. The state of a loaded checkpoint shows only there.
        match self.points.get(status.applied.0) {
            Some(point) if point.state != status.state => Err(point.mismatch(machine, status.applied, status.state)),
            _ => Ok(()),
        }
    }

    /// Compares the stores that have caught up with the newest one.
    fn compare_stores(&mut self, survey: &Survey<'_>) -> Result<(), Finding> {
        let stores = survey.hosts.iter().filter_map(|host| Some((host.machine, host.view.as_ref()?)));
        let Some((first, newest)) = stores.clone().max_by_key(|(_, view)| view.applied()) else { return Ok(()) };
        let index = newest.applied();
        let mut expected = None;
        for (machine, view) in stores.filter(|(machine, view)| *machine != first && view.applied() == index) {
            if index == LogIndex(0) || self.is_compared[machine] && self.is_compared[first] {
                continue;
            }
            (self.is_compared[machine], self.is_compared[first]) = (true, true);
            let lists =
                [("members", view.members().eq(newest.members())), ("alarms", view.alarms() == newest.alarms())];
            let differs = expected.get_or_insert_with(|| Readable::of(newest)).difference(view);
            if let Some(what) = differs.or(lists.into_iter().find(|(_, is_equal)| !is_equal).map(|(what, _)| what)) {
                return Err(finding!("at index {index} {machine} has different {what} than {first}")
                    .about(index)
                    .about(machine));
            }
        }
        Ok(())
    }

    /// Names the parts in which `view` differs from the state of the first member, if that is known.
    fn differing_parts(&self, view: &StoreView) -> Option<String> {
        let parts = view.digests().into_iter().zip(self.points.get(view.applied().0)?.parts?);
        let names: Vec<_> = parts.filter(|((_, ours), theirs)| ours.0 as u32 != *theirs).map(|it| it.0.0).collect();
        (!names.is_empty())
            .then(|| format!("; at index {} they differ in the {}", view.applied(), names.join(" and the ")))
    }
}

impl Checker for ReplicasAgree {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        Interest::STATES.and(Interest::KERNEL)
    }

    fn observe(&mut self, seen: &Observed<'_>) -> Result<(), Violation> {
        match seen.what {
            Observation::Stepped { machine, notes, status, view } => {
                if let Err(mut finding) = self.stepped(machine, notes.all(), status) {
                    finding.expected.iter_mut().for_each(|it| it.text.extend(self.differing_parts(view)));
                    return Err(finding.safety(NAME, seen.at));
                }
                if let Some(point) = self.points.get_mut(view.applied().0) {
                    point.parts.get_or_insert_with(|| view.digests().map(|(_, digest)| digest.0 as u32));
                }
                Ok(())
            }
            Observation::Crashed { machine } | Observation::Opened { machine } => {
                self.applied[machine] = None;
                Ok(())
            }
            Observation::Kernel(KernelEvent::Surveyed(survey)) => {
                self.compare_stores(survey).map_err(|finding| finding.safety(NAME, seen.at))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::observations::{self, Host, Replica, Script};
    use crate::machine::{M1, M2};
    use crate::observe::HostState;

    fn applied(index: u64, state: u128) -> Note {
        Note::Applied { index: LogIndex(index), term: Term(1), state: Digest(state) }
    }

    fn installed(index: u64, state: u128) -> Note {
        Note::Installed { index: LogIndex(index), term: Term(1), state: Digest(state) }
    }

    fn judge(script: impl FnOnce(&mut Script)) -> Result<(), Violation> {
        observations::judge(ReplicasAgree::new(&CheckConfig::new(3)), script)
    }

    #[test]
    fn another_digest_at_the_same_index_is_a_violation() {
        let checked = |state: u128| {
            judge(|run| {
                run.notes(M1, &[applied(1, 10), applied(2, 20)]).notes(M2, &[applied(1, 10), applied(2, state)]);
            })
        };
        assert!(checked(21).expect_err("they differ").detail.contains("at index 2"));
        assert_eq!(checked(20), Ok(()));
    }

    #[test]
    fn stores_are_compared_by_their_contents_after_the_faults() {
        let checked = |second: &str| {
            let hosts = PerMachine::new(2, Host::new);
            let state = |machine| {
                let mut replica = Replica::new();
                replica.put("k", if machine == M1 { "v" } else { second });
                HostState { view: Some(replica.view()), ..hosts[machine].state() }
            };
            let survey = Survey { hosts: PerMachine::new(2, state), listed: vec![], can_elect: true, pending: None };
            judge(|run| _ = run.kernel(KernelEvent::Surveyed(&survey)))
        };
        assert_eq!(checked("v"), Ok(()));
        assert!(checked("w").expect_err("they differ").detail.contains("different keys"));
    }

    #[test]
    fn another_term_at_the_same_index_is_a_violation() {
        let checked = judge(|run| {
            run.notes(M1, &[applied(1, 10)]);
            run.notes(M2, &[Note::Applied { index: LogIndex(1), term: Term(2), state: Digest(10) }]);
        });
        assert!(checked.expect_err("they differ").detail.contains("of term 2"));
    }

    #[test]
    fn an_entry_left_out_or_applied_twice_is_a_violation() {
        let checked = |index: u64| judge(|run| _ = run.notes(M1, &[applied(1, 10), applied(index, 20)]));
        assert!(checked(3).is_err());
        assert!(checked(1).is_err());
        assert_eq!(checked(2), Ok(()));
    }

    #[test]
    fn applying_again_after_a_restart_has_to_agree_with_the_first_time() {
        let checked = |state: u128| {
            judge(|run| {
                run.notes(M1, &[applied(1, 10), applied(2, 20), applied(3, 30)]);
                run.crash(M1).open(M1);
                run.notes(M1, &[applied(2, state)]);
            })
        };
        assert!(checked(30).is_err());
        assert_eq!(checked(20), Ok(()));
    }

    #[test]
    fn a_snapshot_has_to_agree_and_must_not_lead_back() {
        let checked = |index: u64, state: u128| {
            judge(|run| {
                run.notes(M1, &[applied(1, 10), applied(2, 20), applied(3, 30)]);
                run.notes(M2, &[applied(1, 10), applied(2, 20), installed(index, state)]);
            })
        };
        assert!(checked(3, 31).is_err());
        assert!(checked(1, 10).is_err());
        assert_eq!(checked(3, 30), Ok(()));
    }

    #[test]
    fn a_loaded_checkpoint_that_differs_is_a_violation() {
        let checked = |state: u128| {
            judge(|run| {
                run.notes(M1, &[applied(1, 10), applied(2, 20)]);
                run.crash(M2).open(M2);
                (run.status(M2).applied, run.status(M2).state) = (LogIndex(2), Digest(state));
                run.notes(M2, &[]);
            })
        };
        assert!(checked(99).is_err());
        assert_eq!(checked(20), Ok(()));
    }
}
