//! Derives the key changes of a recorded cluster: revision by revision where possible, and as one diff of the store
//! across gaps in the recording.

use detcd_core::api::{ReadRequest, Response, read};
use detcd_core::proto::etcdserverpb::RangeRequest;
use detcd_core::proto::mvccpb::{Event, KeyValue, event::EventType};
use detcd_core::types::Revision;
use detcd_core::{Readiness, StoreView};
use detcd_recording::Step;
use detcd_sim::facts::Facts;
use detcd_sim::history::HistoryEvent;
use detcd_sim::machine::MachineId;
use detcd_sim::sorted::SortedMap;

#[derive(Default)]
pub(super) struct Keys {
    /// The store as of the last revision that was emitted as an event.
    emitted: StoreView,
    /// The revision of each member when it was last ready for clients.
    shown: SortedMap<MachineId, Revision>,
}

/// A member's store as of its last step. It is tracked afresh after a gap in the recording or an installed snapshot.
pub(super) struct Followed {
    view: StoreView,
    /// Whether `Keys::emitted` has been taken from this member before, so that the two have the same history.
    was_emitted: bool,
    is_ready: bool,
}

impl Keys {
    /// Adds to `facts` the revisions that a step added to the member's store and that have not been emitted yet.
    pub fn follow(&mut self, machine: MachineId, before: Option<Followed>, step: &Step, facts: &mut Facts) -> Followed {
        let (view, emitted) = (&step.view, self.emitted.revision());
        let is_ready = step.status.readiness == Readiness::Ready || step.since.steps > 0;
        let shown = is_ready.then(|| self.shown.insert(machine, view.revision())).flatten();
        // Revisions repeat if the cluster has been rolled back to older data, or bootstrapped again.
        let is_another = view.founding() != 0 && ![0, view.founding()].contains(&self.emitted.founding());
        let is_founded = is_another && before.as_ref().is_none_or(|it| it.view.founding() != view.founding());
        let is_back = is_ready && before.as_ref().is_none_or(|it| !it.is_ready);
        let is_reset = is_founded || (is_back && (shown > Some(view.revision()) || view.revision() == emitted));
        let (was_emitted, is_emitted) =
            (before.as_ref().is_some_and(|it| it.was_emitted), is_reset || (!is_another && view.revision() > emitted));
        if is_emitted {
            // A step may have compacted revisions that it wrote itself. Their events can no longer be read.
            let had = before.map_or(view.revision(), |it| it.view.revision()).max(view.compacted());
            if is_reset || !was_emitted || had > emitted {
                self.jump(view, facts);
            }
            for revision in had.max(emitted) + 1..=view.revision() {
                let events = view.events_between(revision, revision).collect();
                facts.history.push(HistoryEvent::Revision { revision, events });
            }
            self.emitted = view.clone();
        }
        Followed { view: view.clone(), was_emitted: was_emitted || is_emitted, is_ready }
    }

    fn jump(&self, view: &StoreView, facts: &mut Facts) {
        let event = |kind: EventType, kv| Event { r#type: kind.into(), kv: Some(kv), prev_kv: None };
        let gone = all(&self.emitted).filter(|kv| view.get(&kv.key).is_none()).map(|kv| event(EventType::Delete, kv));
        let new =
            all(view).filter(|kv| self.emitted.get(&kv.key).as_ref() != Some(kv)).map(|kv| event(EventType::Put, kv));
        facts.unreported = gone.chain(new).collect();
    }
}

fn all(view: &StoreView) -> impl Iterator<Item = KeyValue> {
    let range = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
    match read::execute(view, &ReadRequest::Range(range), Default::default()) {
        Ok(Response::Range(range)) => range.kvs.into_iter(),
        other => unreachable!("the newest revision can be read: {other:?}"),
    }
}
