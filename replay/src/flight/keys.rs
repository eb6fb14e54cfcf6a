//! How the keys of a recorded cluster change: revision by revision, or all at once where those are not recorded.

use detcd_core::StoreView;
use detcd_core::api::{ReadRequest, Response, read};
use detcd_core::proto::etcdserverpb::RangeRequest;
use detcd_core::proto::mvccpb::{Event, KeyValue, event::EventType};
use detcd_sim::facts::Facts;
use detcd_sim::history::HistoryEvent;

/// The store as far as events have told of it.
#[derive(Default)]
pub(super) struct Keys(StoreView);

impl Keys {
    /// Tells what is new in a member's store. `before` is what that came from by applying entries, if it did.
    pub fn follow(&mut self, before: Option<&StoreView>, view: &StoreView, facts: &mut Facts) {
        // A cluster that was restored or begun anew has its revisions a second time.
        let is_another = view.founding() != 0 && ![0, view.founding()].contains(&self.0.founding());
        match before {
            _ if is_another && before.is_none_or(|it| it.founding() != view.founding()) => self.jump(view, facts),
            _ if is_another || view.revision() <= self.0.revision() => return,
            Some(before) if before.revision() <= self.0.revision() => {
                for revision in self.0.revision() + 1..=view.revision() {
                    let events = view.events_between(revision, revision).collect();
                    facts.history.push(HistoryEvent::Revision { revision, events });
                }
            }
            _ => self.jump(view, facts),
        }
        self.0 = view.clone();
    }

    fn jump(&self, view: &StoreView, facts: &mut Facts) {
        let event = |kind: EventType, kv| Event { r#type: kind.into(), kv: Some(kv), prev_kv: None };
        let gone = all(&self.0).filter(|kv| view.get(&kv.key).is_none()).map(|kv| event(EventType::Delete, kv));
        let new = all(view).filter(|kv| self.0.get(&kv.key).as_ref() != Some(kv)).map(|kv| event(EventType::Put, kv));
        facts.untold = gone.chain(new).collect();
    }
}

fn all(view: &StoreView) -> impl Iterator<Item = KeyValue> {
    let range = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
    match read::execute(view, &ReadRequest::Range(range), Default::default()) {
        Ok(Response::Range(range)) => range.kvs.into_iter(),
        other => unreachable!("the newest revision can be read: {other:?}"),
    }
}
