//! Tracks a member's active watchers by observing the inputs and effects of its steps.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use detcd_core::proto::etcdserverpb::watch_request::RequestUnion;
use detcd_core::proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use detcd_core::types::StreamId;
use detcd_core::{Effect, Input, StreamOp};

use crate::codec::{Put, Take};

/// The active watchers on all watch streams of a member.
#[derive(Clone, Debug, Default)]
pub struct Watchers(BTreeMap<StreamId, Stream>);

#[derive(Clone, Debug, Default)]
struct Stream {
    /// Create requests that have no response yet. The member responds in this order.
    pending: VecDeque<WatchCreateRequest>,
    created: BTreeMap<i64, WatchCreateRequest>,
}

impl Watchers {
    /// Returns the request that created the watcher `watch_id` on `stream`, or `None` if it is not active.
    pub fn request(&self, stream: StreamId, watch_id: i64) -> Option<&WatchCreateRequest> {
        self.0.get(&stream)?.created.get(&watch_id)
    }

    pub(crate) fn takes(&mut self, input: &Input) {
        let Input::Stream { stream, op } = input else { return };
        match op {
            StreamOp::Open => drop(self.0.insert(*stream, Stream::default())),
            StreamOp::Request(request) | StreamOp::RequestBy(_, request) => {
                if let Some(RequestUnion::CreateRequest(create)) = &request.request_union
                    && let Some(stream) = self.0.get_mut(stream)
                {
                    stream.pending.push_back(create.clone());
                }
            }
            StreamOp::Close => self.ends(*stream),
            StreamOp::Credit(_) => {}
        }
    }

    pub(crate) fn does(&mut self, effect: &Effect) {
        match effect {
            Effect::Push { stream, batch } => {
                batch.iter().for_each(|message| self.observe_response(*stream, message.head()))
            }
            Effect::EndStream { stream, .. } => self.ends(*stream),
            _ => {}
        }
    }

    pub(crate) fn ends(&mut self, stream: StreamId) {
        self.0.remove(&stream);
    }

    pub(crate) fn observe_response(&mut self, stream: StreamId, head: &WatchResponse) {
        let Some(stream) = (head.created || head.canceled).then(|| self.0.get_mut(&stream)).flatten() else { return };
        if !head.created {
            stream.created.remove(&head.watch_id);
        } else if let Some(request) = stream.pending.pop_front().filter(|_| !head.canceled) {
            stream.created.insert(head.watch_id, request);
        }
    }

    pub(crate) fn put(&self, to: &mut Vec<u8>) {
        for (id, Stream { pending, created }) in &self.0 {
            to.numbers([id.0, pending.len() as u64, created.len() as u64]);
            pending.iter().for_each(|request| to.message(request));
            for (watch_id, request) in created {
                to.numbers([watch_id.cast_unsigned()]);
                to.message(request);
            }
        }
    }

    pub(crate) fn take(mut from: Bytes) -> Option<Watchers> {
        let mut all = BTreeMap::new();
        while !from.is_empty() {
            let (id, pending, created) = (StreamId(from.number()?), from.number()?, from.number()?);
            let pending = (0..pending).map(|_| from.message()).collect::<Option<_>>()?;
            let created = (0..created).map(|_| Some((from.number()?.cast_signed(), from.message()?)));
            all.insert(id, Stream { pending, created: created.collect::<Option<_>>()? });
        }
        Some(Watchers(all))
    }
}
