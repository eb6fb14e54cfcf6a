//! Compares the revisions that the members deliver to their reference watchers.

use std::collections::BTreeMap;
use std::sync::Arc;

use detcd_core::proto::mvccpb::Event;
use detcd_core::types::Revision;
use detcd_sim::check::{Finding, Violation, replicas_agree};
use detcd_sim::describe;
use detcd_sim::history::Nanos;
use detcd_sim::machine::MachineId;

/// The events of a revision, from the member that has delivered it first.
struct First {
    machine: MachineId,
    at: Nanos,
    events: Arc<[Event]>,
}

#[derive(Default)]
pub struct Replicas {
    revisions: BTreeMap<Revision, First>,
    /// The newest revision that each member has delivered.
    reached: BTreeMap<MachineId, Revision>,
}

impl Replicas {
    /// Takes a revision of `machine`. The time of a violation is that at which the revision was first delivered.
    pub(crate) fn take(
        &mut self,
        at: Nanos,
        machine: MachineId,
        revision: Revision,
        events: &Arc<[Event]>,
    ) -> Result<(), Violation> {
        self.reached.insert(machine, revision.max(self.reached(machine)));
        let first = self.revisions.entry(revision).or_insert(First { machine, at, events: Arc::clone(events) });
        // A watch that loses events of a revision is wrong, but it does not show that its member's data differs.
        let is_part = |part: &[Event], whole: &[Event]| part.iter().all(|event| whole.contains(event));
        if first.events == *events || is_part(events, &first.events) || is_part(&first.events, events) {
            return Ok(());
        }
        let mut sides = [(first.machine, &first.events), (machine, events)];
        sides.sort_by_key(|(machine, _)| *machine);
        let [(one, ones), (other, others)] = sides.map(|(machine, events)| (machine, describe::events(events)));
        let text = format!("members differ: revision {revision} is {ones} on {one}, and {others} on {other}");
        Err(Finding::from(text).about_revision(revision).safety(replicas_agree::NAME, first.at))
    }

    /// Returns the newest revision that `machine` has delivered.
    pub(crate) fn reached(&self, machine: MachineId) -> Revision {
        self.reached.get(&machine).copied().unwrap_or(1)
    }
}

#[cfg(test)]
mod tests {
    use detcd_core::proto::mvccpb::KeyValue;

    use super::*;

    #[test]
    fn members_differ_if_each_has_an_event_that_the_other_lacks() {
        let put = |key: &&'static str| Event {
            kv: Some(KeyValue { key: (*key).into(), mod_revision: 2, ..Default::default() }),
            ..Default::default()
        };
        let mut replicas = Replicas::default();
        let mut take = |at, place, keys: &[&'static str]| {
            replicas.take(at, MachineId::at(place), 2, &keys.iter().map(put).collect())
        };
        assert_eq!([take(5, 2, &["a", "b"]), take(6, 1, &["b"])], [Ok(()), Ok(())]);
        let violation = take(7, 0, &["c"]).expect_err("it has another key");
        assert!(violation.detail.starts_with("members differ: revision 2") && violation.detail.ends_with("on m3"));
        assert_eq!(violation.at, 5);
    }
}
