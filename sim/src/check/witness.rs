//! The `witness` checker: the first member to reach a revision still has its events.
//!
//! Clients and members only compact revisions that they have seen. So the reference watcher, which reads the events of
//! each revision from the first member that applies it, misses none.
//!
//! Nothing rests on that member being right. [`super::serializability`] checks each event against a sequential model
//! and the operation that caused it, and [`super::revisions`] against every other member.

// `witness` forbids: 1.1 Compact

use detcd_core::types::Revision;

use super::{Checker, Interest, Topic, Violation};
use crate::observe::{Observation, Observed};

const NAME: &str = "witness";

/// Checks that no revision is compacted in the step that creates it.
#[derive(Debug, Default)]
pub(super) struct CompleteHistory {
    /// The newest revision of any member.
    newest: Revision,
}

impl Checker for CompleteHistory {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        Interest::STATES
    }

    fn observe(&mut self, seen: &Observed<'_>) -> Result<(), Violation> {
        let Observation::Stepped { machine, view, .. } = seen.what else { return Ok(()) };
        // An empty store is at revision 1.
        let first = self.newest.max(1) + 1;
        self.newest = self.newest.max(view.revision());
        if view.revision() >= first && view.compacted() > first {
            let finding = finding!("{machine} compacted revision {first} before anybody saw it")
                .about_revision(first)
                .about(Topic::Compaction);
            return Err(finding.safety(NAME, seen.at));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use detcd_core::proto::etcdserverpb as pb;

    use super::*;
    use crate::check::observations::{Replica, judge};
    use crate::machine::{M1, M2};

    #[test]
    fn a_revision_may_be_compacted_only_after_a_member_has_shown_it() {
        for is_shown in [true, false] {
            let verdict = judge(CompleteHistory::default(), |run| {
                let mut replica = Replica::new();
                replica.put("k", "1");
                replica.put("k", "2");
                if is_shown {
                    run.view(M1, replica.view()).notes(M1, &[]);
                }
                let compaction = Some(pb::CompactionRequest { revision: 3, physical: false });
                replica.apply(pb::InternalRaftRequest { compaction, ..Default::default() }).expect("it exists");
                run.view(M2, replica.view()).notes(M2, &[]);
            });
            assert_eq!(verdict.is_ok(), is_shown, "{verdict:?}");
        }
    }
}
