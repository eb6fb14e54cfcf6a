//! The history of the keys, as the first replica to apply each revision reported it. Locks, backups and recovered
//! clusters are checked against it.

use std::sync::Arc;

use bytes::Bytes;
use detcd_core::backup::{self, Revisions};
use detcd_core::proto::mvccpb::{Event, KeyValue, event::EventType};
use detcd_core::types::{ClusterId, NodeId, Revision};
use detcd_core::{Member, NodeConfig, StoreView};
use detcd_sim::sorted::SortedMap;

#[derive(Debug, Default)]
pub(super) struct Store {
    /// The events of each revision, from revision 2 on.
    pub revisions: Vec<Arc<[Event]>>,
    /// The newest compaction that any replica has applied.
    pub compacted: Revision,
}

/// Reads a backup file as `detcd restore` does.
pub(crate) fn restored_view(file: &[u8]) -> Result<StoreView, String> {
    let member = Member { id: NodeId(1), name: "m".into(), peer_urls: vec!["http://m:2380".into()] };
    let config = NodeConfig::with_etcd_defaults(ClusterId(1), NodeId(1), vec![member], 0);
    let read = |offset: u64, bytes: usize| Some(file.get(usize::try_from(offset).ok()?..)?.get(..bytes)?.to_vec());
    let restored = backup::restore(&read, &config, Revisions::default());
    restored.map(|state| state.view()).map_err(|error| format!("a backup cannot be restored: {error}"))
}

pub(crate) fn apply_events(keys: &mut SortedMap<Bytes, KeyValue>, events: &[Event]) {
    for event in events {
        let kv = event.kv.clone().unwrap_or_default();
        match event.r#type() {
            EventType::Put => keys.insert(kv.key.clone(), kv),
            EventType::Delete => keys.remove(&kv.key),
        };
    }
}

impl Store {
    fn revision(&self) -> Revision {
        self.revisions.len() as Revision + 1
    }

    /// Records and returns the revisions that `view` is the first to have.
    pub fn follow(&mut self, view: &StoreView) -> Vec<(Revision, Arc<[Event]>)> {
        let new = (self.revision() + 1..=view.revision()).take_while(|revision| *revision >= view.compacted());
        let new: Vec<(Revision, Arc<[Event]>)> = new.map(|it| (it, view.events_between(it, it).collect())).collect();
        self.revisions.extend(new.iter().map(|(_, events)| Arc::clone(events)));
        new
    }

    fn keys_at(&self, revision: Revision) -> SortedMap<Bytes, KeyValue> {
        let mut keys = SortedMap::new();
        self.revisions.iter().take(revision as usize - 1).for_each(|events| apply_events(&mut keys, events));
        keys
    }

    /// Checks the key that `Lock` or `Campaign` has just returned: it was written, and no older contender is left.
    pub fn check_owner(&self, key: &Bytes) -> Result<(), String> {
        let mut written = self.revisions.iter().rev().flat_map(|events| events.iter()).filter_map(|it| it.kv.as_ref());
        let name = String::from_utf8_lossy(key);
        let own =
            written.find(|kv| kv.key == key && kv.create_revision > 0).ok_or(format!("{name} was never written"))?;
        let prefix = &key[..=key.iter().rposition(|byte| *byte == b'/').unwrap_or(0)];
        let keys = self.keys_at(self.revision());
        match keys.values().find(|kv| kv.key.starts_with(prefix) && kv.create_revision < own.create_revision) {
            Some(older) => Err(format!("{name} was granted while {} is ahead", String::from_utf8_lossy(&older.key))),
            None => Ok(()),
        }
    }

    pub fn check_backup(&self, file: &[u8], not_before: Revision) -> Result<(), String> {
        let view = restored_view(file)?;
        let (revision, expected) = (view.revision(), self.keys_at(view.revision()));
        if revision < not_before {
            return Err(format!("a backup has revision {revision}, but its member had served {not_before}"));
        }
        if revision > self.revision() {
            return Err(format!("a backup has revision {revision}, which no member has reached"));
        }
        let differs =
            |at: &Revision| !view.events_between(*at, *at).eq(self.revisions[*at as usize - 2].iter().cloned());
        if let Some(at) = (view.compacted().max(1) + 1..=revision).find(differs) {
            return Err(format!("a backup has other events at revision {at}, which it has not compacted"));
        }
        if view.key_count() > expected.len() as u64 {
            return Err(format!("a backup has keys that revision {revision} did not have"));
        }
        self.check_keys(revision, expected.keys().filter_map(|key| view.get(key)).collect())
    }

    /// Checks that `keys`, which are sorted, are exactly those of `revision`.
    pub fn check_keys(&self, revision: Revision, keys: Vec<KeyValue>) -> Result<(), String> {
        let expected: Vec<KeyValue> = self.keys_at(revision).into_values().collect();
        let differing = expected.iter().find(|kv| !keys.contains(kv)).or(keys.iter().find(|kv| !expected.contains(kv)));
        differing.map_or(Ok(()), |kv| {
            Err(format!(
                "the recovered key {} is not as it was at revision {revision}",
                String::from_utf8_lossy(&kv.key)
            ))
        })
    }
}
