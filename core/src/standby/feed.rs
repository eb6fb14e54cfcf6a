//! Divides the responses of a watch of all keys into whole, consecutive revisions.

use prost::Message as _;

use crate::proto::etcdserverpb::{self as pb, watch_request::RequestUnion};
use crate::proto::mvccpb::Event;
use crate::types::Revision;

/// A revision is one log entry, which must fit into a peer frame.
const REVISION_BYTES_MAX: usize = 32 << 20;
/// The most that an event's tag and length add to its entry.
const EVENT_OVERHEAD_BYTES: usize = 6;

/// The position in one watch of the source.
#[derive(Debug)]
pub struct Feed {
    /// The revision that is being collected.
    next: Revision,
    events: Vec<Event>,
    bytes: usize,
}

impl Feed {
    /// Begins after the standby's `revision`. Also returns the request that creates the watcher. It asks for no
    /// fragments, because etcd's CPU time for a fragment is quadratic in its events.
    pub fn after(revision: Revision) -> (Feed, pb::WatchRequest) {
        let create = pb::WatchCreateRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            start_revision: revision + 1,
            ..Default::default()
        };
        let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        (Feed { next: revision + 1, events: Vec::new(), bytes: 0 }, request)
    }

    /// Appends the revisions that `response` completes to `whole`.
    ///
    /// # Errors
    /// Returns why the standby can never get beyond those revisions.
    pub fn take(&mut self, response: pb::WatchResponse, whole: &mut Vec<pb::SourceRevision>) -> Result<(), String> {
        for event in response.events {
            let revision = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
            if revision > self.next {
                self.finish(whole);
            }
            if revision != self.next {
                return Err(format!("the source has sent revision {revision} instead of {}", self.next));
            }
            self.bytes += event.encoded_len() + EVENT_OVERHEAD_BYTES;
            if self.bytes > REVISION_BYTES_MAX {
                return Err(format!("revision {revision} has more than {} MiB of events", REVISION_BYTES_MAX >> 20));
            }
            self.events.push(event);
        }
        if !response.fragment {
            self.finish(whole);
        }
        Ok(())
    }

    fn finish(&mut self, whole: &mut Vec<pb::SourceRevision>) {
        if !self.events.is_empty() {
            let events = std::mem::take(&mut self.events);
            whole.push(pb::SourceRevision { revision: self.next, events, written_after_ms: 0 });
            self.next += 1;
            self.bytes = 0;
        }
    }
}
