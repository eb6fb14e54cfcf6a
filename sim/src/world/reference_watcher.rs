//! The reference watcher of a simulation. The first replica to apply a revision or a compaction reports it to the
//! history, and the checkers take that as the truth.

use std::sync::Arc;

use detcd_core::proto::mvccpb;
use detcd_core::state_machine::Auth;
use detcd_core::types::{LogIndex, Revision};
use detcd_core::{Note, StoreView};

use super::run::Run;
use crate::history::HistoryEvent;

/// What has been reported to the history so far.
#[derive(Debug)]
pub(super) struct ReferenceWatcher {
    /// The newest revision.
    pub reported: Revision,
    /// How far any member's store was compacted.
    pub compacted: Revision,
    /// The newest users and roles of any member. Only the simulated operators use them, and no checker.
    pub auth: Auth,
    /// The index at which `auth` was copied.
    auth_since: LogIndex,
}

impl Default for ReferenceWatcher {
    fn default() -> ReferenceWatcher {
        ReferenceWatcher { reported: 1, compacted: 0, auth: Auth::default(), auth_since: LogIndex(0) }
    }
}

impl Run<'_> {
    /// Reports the compactions that this replica is the first to apply.
    pub fn report_compactions(&mut self, notes: &[Note]) {
        for note in notes {
            if let Note::Compacted { revision, .. } = *note
                && revision > self.reference.compacted
            {
                self.reference.compacted = revision;
                self.history(&HistoryEvent::Compaction { revision });
            }
        }
    }

    /// Copies the users and roles from a replica that is the first to apply a change to them.
    pub fn report_users(&mut self, notes: &[Note], view: &StoreView) {
        if notes.iter().any(|note| matches!(note, Note::Judged { index, .. } if *index > self.reference.auth_since)) {
            (self.reference.auth, self.reference.auth_since) = (view.auth().clone(), view.applied());
        }
    }

    /// Reports the events of the revisions that this replica is the first to reach.
    pub fn report_revisions(&mut self, view: &StoreView) {
        let (first, newest) = (self.reference.reported + 1, view.revision());
        // If some of them are already compacted, the `witness` checker fails the run.
        if newest < first || view.compacted() > first {
            return;
        }
        let all = view.records_between(first, newest);
        let mut rest = &all[..];
        self.reference.reported = newest;
        for revision in first..=newest {
            let count = rest.iter().take_while(|record| record.at().revision <= revision).count();
            let records;
            (records, rest) = rest.split_at(count);
            let events = match records {
                // Most revisions are one event, which then needs no list to be collected in.
                [record] => Arc::new([record.to_event()]) as Arc<[mvccpb::Event]>,
                _ => records.iter().map(|record| record.to_event()).collect(),
            };
            self.history(&HistoryEvent::Revision { revision, events });
        }
    }
}
