//! The checkers that a test adds, and the state that they see.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use bytes::Bytes;
use detcd_core::proto::mvccpb::{Event, KeyValue};
use detcd_sim::sorted::SortedMap;

use crate::nemesis::SCRATCH_KEY;

/// The committed keys at one revision, whatever any member or client believes.
#[derive(Debug, Default)]
pub struct Keys {
    revisions: usize,
    live: SortedMap<Bytes, KeyValue>,
    events: Arc<[Event]>,
}

impl Keys {
    /// Returns the revision.
    pub fn revision(&self) -> i64 {
        self.revisions as i64 + 1
    }

    /// Returns a key with its value, revisions, version and lease, if it exists.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Option<&KeyValue> {
        self.live.get(key.as_ref())
    }

    /// Returns the keys that start with `prefix`, in order.
    pub fn with_prefix(&self, prefix: impl AsRef<[u8]>) -> impl Iterator<Item = &KeyValue> {
        let prefix = Bytes::copy_from_slice(prefix.as_ref());
        self.live.range(prefix.clone()..).map(|(_, kv)| kv).take_while(move |kv| kv.key.starts_with(&prefix))
    }

    /// Returns the keys that this revision has changed. A deleted one has version 0.
    pub fn changed(&self) -> impl Iterator<Item = &KeyValue> {
        self.events.iter().flat_map(|event| &event.kv)
    }

    fn apply(&mut self, events: &Arc<[Event]>) {
        crate::check::apply_events(&mut self.live, events);
        (self.revisions, self.events) = (self.revisions + 1, Arc::clone(events));
    }
}

type Checker = Box<dyn FnMut(&Keys)>;

#[derive(Default)]
pub(super) struct Invariants {
    pub checkers: RefCell<Vec<Checker>>,
    keys: RefCell<Keys>,
}

impl Invariants {
    /// Calls the checkers for each of `revisions` that they have not seen yet, other than those of a fault.
    pub fn check(&self, revisions: &[Arc<[Event]>]) {
        let keys = &mut *self.keys.borrow_mut();
        for events in &revisions[keys.revisions..] {
            keys.apply(events);
            if keys.changed().all(|kv| kv.key == SCRATCH_KEY) {
                continue;
            }
            // The panic hook has already reported a checker's panic as a violation.
            let _ = catch_unwind(AssertUnwindSafe(|| self.checkers.borrow_mut().iter_mut().for_each(|it| it(keys))));
        }
    }
}
