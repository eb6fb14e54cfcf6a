//! Tracks enough of the stores' state to generate requests for things that exist, and for near misses.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use detcd_core::api::{Request, Response};
use detcd_core::proto::mvccpb::{Event, KeyValue, event::EventType};

use super::step::Answer;

/// How many watch streams a run keeps open, besides the observer's.
pub(super) const STREAMS: usize = 3;

/// The state of the stores, as far as their responses have shown it.
#[derive(Debug)]
pub(super) struct World {
    /// The newest revision.
    pub head: i64,
    /// The first revision that can be read; −1 before any compaction, as inside etcd.
    pub compacted: i64,
    /// The revisions at which there were compactions.
    pub compactions: Vec<i64>,
    /// All leases, with the TTL in seconds that the grant named.
    pub leases: BTreeMap<i64, i64>,
    /// The existing keys, as of the last revision that the reference watcher has reported.
    pub live: BTreeMap<Bytes, KeyValue>,
    /// Ids of the watchers of each stream.
    pub watchers: Vec<BTreeSet<i64>>,
}

impl World {
    /// Returns the state of two empty stores.
    pub fn new() -> World {
        World {
            head: 1,
            compacted: -1,
            compactions: Vec::new(),
            leases: BTreeMap::new(),
            live: BTreeMap::new(),
            watchers: vec![BTreeSet::new(); STREAMS],
        }
    }

    /// Updates the state from a response on which both servers agree.
    pub fn learn(&mut self, request: &Request, answer: &Answer) {
        let Ok(response) = answer else { return };
        if let Some(header) = response.clone().header_mut() {
            self.head = self.head.max(header.revision);
        }
        match (request, response) {
            (Request::Compact(request), Response::Compact(_)) => {
                self.compacted = request.revision;
                self.compactions.push(request.revision);
            }
            (Request::LeaseGrant(request), Response::LeaseGrant(response)) if request.id != 0 => {
                self.leases.insert(response.id, response.ttl);
            }
            (Request::LeaseRevoke(request), Response::LeaseRevoke(_)) => {
                self.leases.remove(&request.id);
            }
            _ => {}
        }
    }

    /// Updates the state from an event of the reference watcher.
    pub fn observe(&mut self, event: &Event) {
        let Some(pair) = &event.kv else { return };
        if event.r#type() == EventType::Put {
            self.live.insert(pair.key.clone(), pair.clone());
        } else {
            self.live.remove(&pair.key);
        }
    }
}
