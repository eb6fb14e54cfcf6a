//! The statistics that a run collects for its report.

use std::collections::BTreeMap;

use detcd_core::types::Term;
use detcd_core::{NodeStatus, Role};

use super::coverage_marks::CoverageMarks;
use crate::report::{MessageFate, MessageKey};

/// The counters of a run.
#[derive(Debug, Default)]
pub(super) struct Stats {
    newest_term: Term,
    pub leader_changes: u64,
    pub ops_acknowledged: u64,
    pub messages: u64,
    pub message_bytes: u64,
    pub coverage: CoverageMarks,
    /// The fate of each message, if the options ask for it.
    pub fates: Option<BTreeMap<MessageKey, MessageFate>>,
}

impl Stats {
    /// Creates counters that are all zero.
    pub fn new(records_fates: bool) -> Stats {
        Stats { fates: records_fates.then(BTreeMap::new), ..Stats::default() }
    }

    /// Counts a leader change if `status` is that of a new leader.
    pub fn note_leader(&mut self, status: &NodeStatus) {
        if status.role == Role::Leader && status.term > self.newest_term {
            self.leader_changes += u64::from(self.newest_term.0 > 0);
            self.newest_term = status.term;
        }
    }
}
