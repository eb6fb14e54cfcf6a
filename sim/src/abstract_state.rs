//! Abstract states of a cluster, which measure how much new behaviour a run adds to a search.
//!
//! Each member is reduced to a class: down, loading, repairing, or its role with four flags. These say whether another
//! member has a newer term, whether another has a longer log, and whether it has entries that are not durable, or not
//! committed. A state is the set of the classes that occur, so it depends on no name, index, term or cluster size. A
//! coverage mark together with the class of the member that reaches it is a state, too.

use std::collections::BTreeMap;

use detcd_core::digest::Digest;
use detcd_core::{NodeStatus, Note, Phase, Role};

use crate::history::Nanos;
use crate::machine::MachineId;

/// Identifies an abstract state. It is the same in every run and on every machine.
pub type StateId = u64;

const STALE_TERM: u8 = 1;
const SHORT_LOG: u8 = 2;
const UNSYNCED: u8 = 4;
const UNCOMMITTED: u8 = 8;
const FOLLOWER: u8 = 0;
const CANDIDATE: u8 = 16;
const LEADER: u8 = 32;
/// The first of the classes without flags. The classes below it are the roles with their flags.
const DOWN: u8 = 48;
const LOADING: u8 = 49;
const REPAIRING: u8 = 50;
/// The bit that distinguishes the state of a coverage mark from a set of classes.
const MARKED: StateId = 1 << 63;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Member {
    /// The member's class, without the flags that depend on other members.
    class: u8,
    term: u64,
    last: u64,
}

const ABSENT: Member = Member { class: DOWN, term: 0, last: 0 };

/// Collects the abstract states of one run.
#[derive(Debug, Default)]
pub struct States {
    /// When each state was first reached. A [`crate::run::Turn`] just after that time branches from the state.
    pub reached: BTreeMap<StateId, Nanos>,
    members: Vec<Member>,
    current: StateId,
}

impl States {
    /// Takes the status of a member after a step, or `None` if it has gone down.
    pub fn update(&mut self, now: Nanos, machine: MachineId, status: Option<&NodeStatus>) {
        let member = status.map_or(ABSENT, |it| Member { class: class_of(it), term: it.term.0, last: it.last.0 });
        if self.members.len() <= machine.place() {
            self.members.resize(machine.place() + 1, ABSENT);
        }
        if std::mem::replace(&mut self.members[machine.place()], member) == member {
            return;
        }
        let state = self.classes().fold(0, |set, class| set | 1 << class);
        if std::mem::replace(&mut self.current, state) != state {
            self.reached.entry(state).or_insert(now);
        }
    }

    /// Takes the coverage marks among the notes of a step, after [`States::update`].
    pub fn add_marks(&mut self, now: Nanos, machine: MachineId, notes: &[Note]) {
        for note in notes {
            if let Note::Mark(mark) = note {
                let class = self.classes().nth(machine.place()).unwrap_or(DOWN);
                let state = MARKED | (Digest::of(mark.as_bytes()).0 as u64) << 8 | u64::from(class);
                self.reached.entry(state).or_insert(now);
            }
        }
    }

    fn classes(&self) -> impl Iterator<Item = u8> {
        let (term, last) = self.members.iter().fold((0, 0), |max, it| (it.term.max(max.0), it.last.max(max.1)));
        self.members.iter().map(move |it| match it.class {
            DOWN.. => it.class,
            class => class + STALE_TERM * u8::from(it.term < term) + SHORT_LOG * u8::from(it.last < last),
        })
    }
}

fn class_of(status: &NodeStatus) -> u8 {
    let role = match (status.phase, status.role) {
        (Phase::Halted, _) => return DOWN,
        (Phase::Loading { .. }, _) => return LOADING,
        (Phase::Repairing, _) => return REPAIRING,
        (_, Role::Follower) => FOLLOWER,
        (_, Role::PreCandidate | Role::Candidate) => CANDIDATE,
        (_, Role::Leader) => LEADER,
    };
    role + UNSYNCED * u8::from(status.durable < status.last) + UNCOMMITTED * u8::from(status.commit < status.last)
}

#[cfg(test)]
mod tests {
    use detcd_core::types::{LogIndex, Term};

    use super::*;

    /// Returns the state of two members, each given by its role, term, last index and durable index.
    fn state(members: [(Role, u64, u64, u64); 2]) -> StateId {
        let mut states = States::default();
        for (machine, (role, term, last, durable)) in MachineId::first(2).zip(members) {
            let (term, last, durable) = (Term(term), LogIndex(last), LogIndex(durable));
            let status = NodeStatus { role, term, last, durable, ..NodeStatus::of_phase(Phase::Serving) };
            states.update(0, machine, Some(&status));
        }
        states.current
    }

    #[test]
    fn a_state_depends_on_how_members_relate_and_not_on_names_or_numbers() {
        let leader = (Role::Leader, 2, 7, 7);
        let lagging = state([leader, (Role::Follower, 2, 6, 6)]);
        assert_eq!(lagging, state([(Role::Follower, 9, 50, 50), (Role::Leader, 9, 80, 80)]));
        for (term, last, durable) in [(1, 6, 6), (2, 7, 7), (2, 6, 5)] {
            assert_ne!(lagging, state([leader, (Role::Follower, term, last, durable)]));
        }
    }
}
