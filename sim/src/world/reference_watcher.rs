//! The reference watcher of a simulation. The first replica to apply a revision or a compaction reports it to the
//! history, and the checkers take that as the truth.

use std::sync::Arc;

use detcd_core::proto::mvccpb;
use detcd_core::state_machine::Auth;
use detcd_core::types::{LogIndex, Revision};
use detcd_core::{Note, StoreView};

use super::run::Run;
use crate::check::ViolationKind;
use crate::history::HistoryEvent;
use crate::machine::MachineId;

/// What has been reported to the history so far.
#[derive(Debug)]
pub(super) struct ReferenceWatcher {
    /// Every revision up to here.
    told: Revision,
    /// How far any member's store was compacted.
    pub compacted: Revision,
    /// The newest users and roles that any member had, and from which entry on. Operators go by them; no checker does.
    pub auth: Auth,
    auth_since: LogIndex,
}

impl Default for ReferenceWatcher {
    fn default() -> ReferenceWatcher {
        ReferenceWatcher { told: 1, compacted: 0, auth: Auth::default(), auth_since: LogIndex(0) }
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
    pub fn report_revisions(&mut self, machine: MachineId, view: &StoreView) {
        let newest = view.revision();
        if newest <= self.reference.told {
            return;
        }
        let first = self.reference.told + 1;
        if view.compacted() > first {
            // Clients, and members by themselves, only compact what they saw, so what they compact was witnessed.
            let detail = format!("{machine} compacted revision {first} before anybody saw it");
            self.fail(ViolationKind::Safety, "witness", detail);
            return;
        }
        let told = view.records_between(first, newest);
        let mut told = &told[..];
        self.reference.told = newest;
        for revision in first..=newest {
            let records = told.iter().take_while(|record| record.at().revision <= revision).count();
            let (records, behind) = told.split_at(records);
            told = behind;
            let events = match records {
                // Most revisions are one event, which then needs no list to be collected in.
                [record] => Arc::new([record.to_event()]) as Arc<[mvccpb::Event]>,
                _ => records.iter().map(|record| record.to_event()).collect(),
            };
            self.history(&HistoryEvent::Revision { revision, events });
        }
    }
}
