//! The `Observe` RPC of the Election service, which streams changes of an election's leader.

use std::convert::Infallible;

use bytes::Bytes;

use super::leader::leader_of;
use super::requests::{first, prefix_of, revision_of, watch_key, watch_prefix};
use super::{Ask, Conversation};
use crate::contract::{Request, Response, Status};
use crate::proto::etcdserverpb as pb;
use crate::proto::mvccpb::KeyValue;
use crate::proto::mvccpb::event::EventType;
use crate::proto::v3electionpb::{LeaderRequest, LeaderResponse};
use crate::types::Revision;

/// An `Observe` call. It streams the current leader, each value that it proclaims, and then its successors, until the
/// client cancels. Short-lived leaders that came and went before their predecessor's end was seen may be skipped, but
/// the newest leader never is.
#[derive(Debug)]
pub struct Observe {
    prefix: Bytes,
    /// The key of the current leader, which is being watched, or `None` if there is no leader.
    followed: Option<Bytes>,
    /// The key and mod revision of the last response.
    last: Option<(Bytes, Revision)>,
    /// The responses that the driver has not taken yet.
    pending: Vec<LeaderResponse>,
}

impl Observe {
    /// Creates the conversation for `request`.
    pub fn new(request: &LeaderRequest) -> Observe {
        Observe { prefix: prefix_of(&request.name), followed: None, last: None, pending: Vec::new() }
    }

    /// Removes and returns the responses to send to the client, in order. Call it after each step.
    pub fn take(&mut self) -> Vec<LeaderResponse> {
        std::mem::take(&mut self.pending)
    }

    fn emit(&mut self, header: Option<pb::ResponseHeader>, kv: KeyValue) {
        // After a compaction the leader is read again, which may repeat the last response.
        let state = Some((kv.key.clone(), kv.mod_revision));
        if self.last != state {
            self.last = state;
            self.pending.push(LeaderResponse { header, kv: Some(kv) });
        }
    }

    fn follow(&mut self, key: Bytes, from: Revision) -> Ask<Infallible> {
        let watcher = watch_key(&key, from, None);
        self.followed = Some(key);
        Ask::Watch(vec![watcher])
    }

    /// Handles a watch response while there is no leader: the first put under the prefix elects one.
    fn elected(&mut self, response: pb::WatchResponse) -> Option<Ask<Infallible>> {
        let put = response.events.into_iter().find(|event| event.r#type() == EventType::Put)?;
        let kv = put.kv.expect("every event has a key");
        let (key, revision) = (kv.key.clone(), kv.mod_revision);
        // Use the event's revision: the header's may be later.
        self.emit(response.header.map(|header| pb::ResponseHeader { revision, ..header }), kv);
        Some(self.follow(key, revision + 1))
    }

    /// Handles a watch response for the leader's key: a put proclaims a new value, and a deletion ends the leadership.
    fn proclaimed(&mut self, response: pb::WatchResponse) -> Option<Ask<Infallible>> {
        for event in response.events {
            if event.r#type() == EventType::Delete {
                return Some(self.begin());
            }
            self.emit(response.header, event.kv.expect("every event has a key"));
        }
        None
    }
}

impl Conversation for Observe {
    type Answer = Infallible;

    fn begin(&mut self) -> Ask<Infallible> {
        Ask::Call(Request::Range(first(&self.prefix)))
    }

    fn answered(&mut self, result: Result<Response, Status>) -> Ask<Infallible> {
        let (header, leader) = match result {
            Ok(response) => leader_of(response),
            Err(why) => return Ask::Done(Err(why)),
        };
        let from = revision_of(header.as_ref()) + 1;
        match leader {
            Some(kv) => {
                let key = kv.key.clone();
                self.emit(header, kv);
                self.follow(key, from)
            }
            None => {
                self.followed = None;
                Ask::Watch(vec![watch_prefix(&self.prefix, from)])
            }
        }
    }

    fn watched(&mut self, response: pb::WatchResponse) -> Option<Ask<Infallible>> {
        if response.canceled {
            // A compaction has overtaken the watcher.
            return Some(self.begin());
        }
        if self.followed.is_some() { self.proclaimed(response) } else { self.elected(response) }
    }
}
