//! The `members` checker: membership changes one member at a time, and all members agree on it (MEMB).
//!
//! Rules and their sources:
//! * The configuration is a function of the log (Raft thesis, section 4.1): all members have the same configuration
//!   after the same entry.
//! * It changes by one member at a time, so the quorums of consecutive configurations overlap (section 4.1; contract,
//!   section 1.4). It always has at least one voter.
//! * A removed member never returns (contract, section 1.4: IDs are not reused).
//! * The member list that clients see consists of exactly the voters and learners.

use std::collections::BTreeSet;

use detcd_core::log::ConfState;
use detcd_core::types::{LogIndex, NodeId};
use detcd_core::{Note, StoreView};

use super::configurations::{Configurations, show};
use super::{CheckConfig, Checker, Interest, Violation};
use crate::machine::MachineId;
use crate::observe::{Observation, Observed};

/// The checker's name.
pub const NAME: &str = "members";

/// Checks the sequence of cluster configurations.
#[derive(Debug, Default)]
pub struct MembersAgree {
    known: Configurations,
    newest: (LogIndex, ConfState),
    gone: BTreeSet<NodeId>,
}

impl MembersAgree {
    /// Creates the checker.
    pub fn new(_: &CheckConfig) -> MembersAgree {
        MembersAgree::default()
    }

    fn configured(&mut self, index: LogIndex, conf: &ConfState) -> Result<(), String> {
        self.known.learn(index, conf)?;
        let (newest, before) = &self.newest;
        if index <= *newest || conf == before || conf.voters.is_empty() {
            return Ok(());
        }
        let roles = |conf: &ConfState| -> BTreeSet<(NodeId, bool)> {
            let learners = conf.learners.iter().map(|id| (*id, true));
            conf.voters.iter().map(|id| (*id, false)).chain(learners).collect()
        };
        let (old, new) = (roles(before), roles(conf));
        let changed: BTreeSet<NodeId> = old.symmetric_difference(&new).map(|(id, _)| *id).collect();
        if !before.voters.is_empty() && changed.len() > 1 {
            return Err(format!("index {index} changes the members from {} to {} at once", show(before), show(conf)));
        }
        if let Some(back) = new.iter().find(|(id, _)| self.gone.contains(id)) {
            return Err(format!("index {index} brings m{} back, which was removed", back.0));
        }
        self.gone.extend(old.iter().map(|(id, _)| *id).filter(|id| !conf.has(*id)));
        self.newest = (index, conf.clone());
        Ok(())
    }

    fn stepped(&mut self, machine: MachineId, notes: &[Note], view: &StoreView) -> Result<(), String> {
        let mut last = None;
        for note in notes {
            if let Note::Configured { index, conf } = note {
                self.configured(*index, conf)?;
                last = Some(conf).filter(|conf| !conf.voters.is_empty());
            }
        }
        let Some(conf) = last else { return Ok(()) };
        let listed = |learn| view.members().filter(move |member| member.is_learner == learn).map(|m| NodeId(m.id));
        if listed(false).ne(conf.voters.iter().copied()) || listed(true).ne(conf.learners.iter().copied()) {
            return Err(format!("{machine} tells clients of other members than {}", show(conf)));
        }
        Ok(())
    }
}

impl Checker for MembersAgree {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        Interest::MEMBERS
    }

    fn observe(&mut self, seen: &Observed<'_>) -> Result<(), Violation> {
        let Observation::Stepped { machine, notes, view, .. } = seen.what else { return Ok(()) };
        self.stepped(machine, notes.with_rare(), view).map_err(|detail| Violation::safety(NAME, seen.at, detail))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::observations::judge;
    use crate::machine::{M1, M2};

    fn configured(index: u64, voters: &[u64], learners: &[u64]) -> Note {
        let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect();
        let conf = ConfState { voters: ids(voters), learners: ids(learners), ..ConfState::default() };
        Note::Configured { index: LogIndex(index), conf }
    }

    /// What is wrong with these configurations, told by members whose lists have nobody.
    fn told(notes: &[(MachineId, Note)]) -> Option<String> {
        let mut checker = MembersAgree::default();
        notes.iter().find_map(|(_, note)| match note {
            Note::Configured { index, conf } => checker.configured(*index, conf).err(),
            _ => None,
        })
    }

    #[test]
    fn members_change_one_at_a_time_and_are_the_same_everywhere() {
        let founders = (M1, configured(3, &[1, 2, 3], &[]));
        let next = |voters: &[u64], learners: &[u64]| told(&[founders.clone(), (M1, configured(9, voters, learners))]);
        for (voters, learners) in [(&[1, 2, 3, 4][..], &[][..]), (&[1, 2, 3], &[4]), (&[1, 3], &[]), (&[1, 2, 3], &[])]
        {
            assert_eq!(next(voters, learners), None, "{voters:?} {learners:?}");
        }
        for (voters, learners) in [(&[1, 2][..], &[4][..]), (&[1, 2, 4], &[]), (&[1, 2, 3, 4, 5], &[])] {
            assert!(next(voters, learners).expect("two at once").contains("at once"));
        }
        let differ = [founders.clone(), (M1, configured(9, &[1, 2], &[])), (M2, configured(9, &[1, 3], &[]))];
        assert!(told(&differ).expect("they differ").contains("and elsewhere"));
        let lags = [founders.clone(), (M1, configured(9, &[1, 2], &[])), (M2, configured(5, &[1, 2, 3], &[]))];
        assert_eq!(told(&lags), None);
    }

    #[test]
    fn a_member_that_was_removed_stays_removed() {
        let notes = [(3, &[1, 2, 3][..]), (9, &[1, 2]), (12, &[1, 2, 3])].map(|(i, v)| (M1, configured(i, v, &[])));
        assert!(told(&notes).expect("it is back").contains("brings m3 back"));
    }

    #[test]
    fn clients_are_told_of_those_who_vote() {
        let why = judge(MembersAgree::default(), |run| _ = run.notes(M1, &[configured(3, &[1, 2, 3, 4], &[])]));
        assert!(why.expect_err("the list has others").detail.contains("tells clients of other members"));
    }
}
