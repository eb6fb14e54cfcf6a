//! The history of Raft configurations (voters and learners) by log index, as the members report it.

use std::collections::BTreeMap;

use detcd_core::log::ConfState;
use detcd_core::types::{LogIndex, NodeId};

/// The configurations of a cluster, each with the index of the entry that created it.
#[derive(Clone, Debug, Default)]
pub(super) struct Configurations {
    since: BTreeMap<LogIndex, ConfState>,
}

impl Configurations {
    /// Creates the history of a cluster with these voters and no changes so far.
    pub fn fixed(members: impl Iterator<Item = NodeId>) -> Configurations {
        let conf = ConfState { voters: members.collect(), ..ConfState::default() };
        Configurations { since: BTreeMap::from([(LogIndex(0), conf)]) }
    }

    /// Records that a member has the configuration `conf` after applying the entry at `index`.
    ///
    /// # Errors
    /// Another member reported a different configuration.
    pub fn learn(&mut self, index: LogIndex, conf: &ConfState) -> Result<(), String> {
        if conf.voters.is_empty() {
            // It has just been added, and knows nothing yet.
            return Ok(());
        }
        match self.at(index) {
            Some((_, known)) if known == conf => Ok(()),
            Some((since, known)) if since == index || self.since.range(index..).next().is_some() => {
                Err(format!("after index {index} the members are {}, and elsewhere {}", show(conf), show(known)))
            }
            _ => {
                self.since.insert(index, conf.clone());
                Ok(())
            }
        }
    }

    /// Returns the configuration after the entry at `index`, and the index at which it took effect.
    pub fn at(&self, index: LogIndex) -> Option<(LogIndex, &ConfState)> {
        self.since.range(..=index).next_back().map(|(since, conf)| (*since, conf))
    }

    /// Returns the configurations under which the entries from `first` to `last` may have been committed. A change
    /// takes effect when it is applied, which may be after the next entry was committed.
    pub fn committing(&self, first: LogIndex, last: LogIndex) -> impl Iterator<Item = &ConfState> {
        let before = self.since.range(..first).rev().take(2);
        before.chain(self.since.range(first..=last)).map(|(_, conf)| conf)
    }
}

/// Formats a configuration for a violation message.
pub(super) fn show(conf: &ConfState) -> String {
    let ids = |ids: &[NodeId]| ids.iter().map(|id| format!("m{}", id.0)).collect::<Vec<_>>().join(" ");
    if conf.learners.is_empty() {
        ids(&conf.voters)
    } else {
        format!("{} + {}", ids(&conf.voters), ids(&conf.learners))
    }
}
