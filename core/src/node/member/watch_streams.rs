//! Passes operations on watch streams to the watch hub, after deferring and authorizing them as necessary.

use crate::contract::{Caller, Status};
use crate::effect::{Effect, Outputs};
use crate::input::StreamOp;
use crate::node::clients::deferred::Deferred;
use crate::node::clients::reads::Waiter;
use crate::node::member::Member;
use crate::proto::etcdserverpb::WatchRequest;
use crate::proto::etcdserverpb::watch_request::RequestUnion;
use crate::types::StreamId;

impl Member {
    /// Handles an operation on a watch stream. Defers watch requests until the member has caught up.
    pub(super) fn on_stream_op(&mut self, stream: StreamId, op: StreamOp, out: &mut Outputs) {
        match op {
            StreamOp::Request(_) | StreamOp::RequestBy(..) if self.clients.deferred.holds_streams() => {
                if self.clients.deferred.len() < self.ctx.config.calls_waiting_max {
                    self.clients.deferred.push(Deferred::Stream(stream, op));
                } else {
                    self.store.watches.end(stream, Status::TooManyRequests, out);
                }
            }
            StreamOp::Close => {
                self.clients.deferred.retain(|deferred| !matches!(deferred, Deferred::Stream(of, _) if *of == stream));
                self.stream_now(stream, op, out);
            }
            StreamOp::Open | StreamOp::Credit(_) | StreamOp::Request(_) | StreamOp::RequestBy(..) => {
                self.stream_now(stream, op, out);
            }
        }
    }

    /// Executes an operation on a watch stream without deferring it.
    pub(super) fn stream_now(&mut self, stream: StreamId, op: StreamOp, out: &mut Outputs) {
        let header = self.store.header(&self.ctx, &self.log);
        match op {
            StreamOp::Open if self.is_learner() => {
                out.effects.push(Effect::EndStream { stream, status: Status::NotForLearner });
            }
            StreamOp::Open if self.leaving.is_some() => {
                out.effects.push(Effect::EndStream { stream, status: Status::Stopped });
            }
            StreamOp::Open => self.store.watches.open(stream),
            StreamOp::Close => {
                self.store.unverified_watchers.forget(stream);
                self.store.watches.close(stream);
            }
            StreamOp::Credit(bytes) => {
                self.store.watches.credit(stream, bytes, self.store.state.as_view(), &header, self.ctx.now, out);
            }
            // The stream was opened before the first snapshot showed that this member is a learner.
            StreamOp::Request(_) | StreamOp::RequestBy(..)
                if self.is_learner() && self.store.watches.is_open(stream) =>
            {
                self.store.watches.end(stream, Status::NotForLearner, out);
            }
            StreamOp::Request(_) | StreamOp::RequestBy(..)
                if self.is_known_to_differ() && self.store.watches.is_open(stream) =>
            {
                self.store.watches.end(stream, Status::Corrupt, out);
            }
            StreamOp::Request(request) => self.watch(stream, &Caller::Nobody, request, out),
            StreamOp::RequestBy(caller, request) => self.watch(stream, &caller, request, out),
        }
    }

    /// Executes a watch request. Only a create request is authorized (contract, section 1.2), and only it counts as a
    /// use of the stream's token.
    fn watch(&mut self, stream: StreamId, caller: &Caller, request: WatchRequest, out: &mut Outputs) {
        let (view, header) = (self.store.state.as_view(), self.store.header(&self.ctx, &self.log));
        // A negative start revision is rejected as invalid before any permission is checked.
        if let Some(RequestUnion::CreateRequest(create)) = &request.request_union
            && create.start_revision >= 0
            && self.store.watches.is_open(stream)
        {
            self.maintenance.tokens.record_use(view, caller);
            if let Err(refusal) = view.permits_watcher(caller, create) {
                return self.store.watches.forbid(stream, refusal, view, &header, out);
            }
            if let Caller::Token(hash) = caller
                && view.auth().is_enabled()
                && self.store.unverified_watchers.begin(stream, hash)
            {
                self.clients.reads.enqueue(Waiter::Watchers);
            }
        }
        let owner = view.auth().identify(caller);
        self.store.watches.request_by(stream, (owner, request), view, &header, self.ctx.now, out);
    }
}
