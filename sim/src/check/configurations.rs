//! The history of Raft configurations (voters and learners) by log index, as the members report it.

use super::{Finding, Topic};
use crate::sorted::SortedMap;

use detcd_core::log::ConfState;
use detcd_core::types::{LogIndex, NodeId};

/// The configurations of a cluster, each with the index of the entry that created it.
#[derive(Clone, Debug)]
pub(super) struct Configurations {
    /// The configuration that is assumed until a member reports one.
    assumed: ConfState,
    since: SortedMap<LogIndex, ConfState>,
}

impl Configurations {
    pub fn new(assumed: ConfState) -> Configurations {
        Configurations { assumed, since: SortedMap::new() }
    }

    /// Records that a member has the configuration `conf` after applying the entry at `index`. Returns whether that is
    /// now the newest configuration, and was not known before.
    ///
    /// # Errors
    /// Another member reported a different configuration.
    pub fn learn(&mut self, index: LogIndex, conf: &ConfState) -> Result<bool, Finding> {
        if conf.voters.is_empty() {
            // The member has just been added, and has no log yet.
            return Ok(false);
        }
        let is_newest = self.since.range(index..).next().is_none();
        match self.since.range(..=index).next_back() {
            Some((_, known)) if known == conf => Ok(false),
            Some((_, known)) if !is_newest => {
                Err(finding!("after index {index} the members are {}, and elsewhere {}", show(conf), show(known))
                    .about(index)
                    .about(Topic::Membership))
            }
            _ => {
                self.since.insert(index, conf.clone());
                Ok(is_newest)
            }
        }
    }

    /// Returns the newest configuration that a member has reported, and the index at which it took effect.
    pub fn newest(&self) -> Option<(LogIndex, &ConfState)> {
        self.since.last_key_value().map(|(since, conf)| (*since, conf))
    }

    /// Returns the configuration after the entry at `index`, as far as members have reported.
    pub fn at(&self, index: LogIndex) -> Option<&ConfState> {
        self.since.range(..=index).next_back().map(|(_, conf)| conf)
    }

    /// Returns the configurations that took effect at `index` or later.
    pub fn since(&self, index: LogIndex) -> impl Iterator<Item = &ConfState> {
        self.since.range(index..).map(|(_, conf)| conf)
    }

    /// Returns the configurations before and after the entry at `index`, if that entry changed the members.
    pub fn change_at(&self, index: LogIndex) -> Option<(&ConfState, &ConfState)> {
        Some((self.since.range(..index).next_back()?.1, self.since.get(&index)?))
    }

    /// Returns whether `id` was a member once, but is none after the entry at `index`.
    pub fn was_removed(&self, id: NodeId, index: LogIndex) -> bool {
        let mut newest_first = self.since.range(..=index).rev().map(|(_, conf)| conf.has(id));
        newest_first.next() == Some(false) && newest_first.any(|was_member| was_member)
    }

    /// Returns the configurations under which the entries from `first` to `last` may have been committed. A change
    /// takes effect when it is applied, which may be after the next entry was committed.
    pub fn committing(&self, first: LogIndex, last: LogIndex) -> impl Iterator<Item = &ConfState> {
        let before = self.since.range(..first).rev().take(2);
        let reported = before.chain(self.since.range(first..=last)).map(|(_, conf)| conf);
        reported.chain(self.since.is_empty().then_some(&self.assumed))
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
