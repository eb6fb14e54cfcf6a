//! The entry point for client requests: validates each one, and dispatches it as the table of requests in
//! `contract/requests.rs` specifies.
//!
//! A request passes `validate_and_accept`, `check_learner_restriction`, `authorize_and_dispatch` and `dispatch`. The
//! macros at the end of this file generate `dispatch`, which sends a write such as `Request::Put` to `queue_proposal`.

use crate::api::read::{self, Reading};
use crate::contract::validate::Limits;
use crate::contract::{Caller, ReadRequest, Request, Response, Status, requests};
use crate::effect::{Effect, Outputs};
use crate::node::clients::calls::Kind;
use crate::node::clients::deferred::Deferred;
use crate::node::clients::reads::{LeaseOp, Waiter};
use crate::node::member::Member;
use crate::node::store::hashes::HashRequester;
use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::downgrade_request::DowngradeAction;
use crate::time::Instant;
use crate::types::{CallId, LeaseId, LogIndex};

impl Member {
    /// Registers a client's call with its deadline, and validates the request. Fails the call if the member is
    /// stopping, has too many pending calls, or finds the request invalid. Defers it if the member is not ready to
    /// serve it.
    pub(super) fn validate_and_accept(
        &mut self,
        call: CallId,
        caller: Caller,
        deadline: Instant,
        request: Request,
        out: &mut Outputs,
    ) {
        if self.ctx.is_stopping {
            out.effects.push(Effect::Reply { call, result: Err(Status::Stopped) });
            return;
        }
        if self.clients.calls.len() >= self.ctx.config.calls_waiting_max {
            out.effects.push(Effect::Reply { call, result: Err(Status::TooManyRequests) });
            return;
        }
        let deadline = deadline.min(self.ctx.now + self.ctx.config.request_timeout());
        let kind = match &request {
            Request::LeaseKeepAlive(_) => Kind::KeepAlive,
            _ if request.is_write() => Kind::Write { begun: self.ctx.now },
            _ => Kind::Read,
        };
        self.clients.calls.begin(call, caller, deadline, kind);
        match request.check(&Limits::of(&self.ctx.config)) {
            Ok(()) if self.must_defer(&request) => self.deferred.push(Deferred::Call(call, request)),
            Ok(()) => self.check_learner_restriction(call, request, out),
            Err(status) => self.clients.reply(call, Err(status), out),
        }
    }

    /// Returns whether a request must wait. A member that is joining or being rebuilt defers writes, too: only its
    /// first snapshot tells it whether it is a learner.
    fn must_defer(&self, request: &Request) -> bool {
        self.deferred.must_defer(request) || self.store.applied() == LogIndex(0) && request.is_write()
    }

    /// Publishes this member's attributes if necessary, and resumes the deferred requests that it is now ready to
    /// serve.
    pub(super) fn release_deferred(&mut self, out: &mut Outputs) {
        self.store.publish_attributes(&self.ctx, &mut self.clients, &self.log, out);
        let is_listed = self.store.listed_in() > 0;
        // An added member may have served any revision from an earlier directory, until it has published this one.
        let may_have_served_more =
            self.ctx.config.joins && !is_listed && !self.store.has_published_directory(&self.ctx);
        // A snapshot is shown when it is installed.
        if !self.log.consensus.is_installing() && !may_have_served_more {
            self.deferred.update_progress(self.log.consensus.applied(), is_listed);
        }
        for deferred in self.deferred.take_ready() {
            match deferred {
                Deferred::Call(call, request) if self.clients.calls.is_pending(call) => {
                    self.check_learner_restriction(call, request, out)
                }
                Deferred::Call(..) => {}
                Deferred::Stream(stream, op) => self.stream_now(stream, op, out),
            }
        }
    }

    /// Passes a request on to authorization, unless this member is a learner: a learner serves only Status and
    /// serializable Range requests, and the member's own AuthStatus, which is its round trip through the leader.
    fn check_learner_restriction(&mut self, call: CallId, request: Request, out: &mut Outputs) {
        let is_for_all = match &request {
            Request::Status(_) => true,
            Request::Range(range) => range.serializable,
            Request::AuthStatus(_) => self.clients.calls.caller(call) == Caller::Member,
            _ => false,
        };
        if self.log.consensus.is_learner() && !is_for_all {
            return self.clients.reply(call, Err(Status::NotForLearner), out);
        }
        self.authorize_and_dispatch(call, request, out);
    }

    fn read(&mut self, call: CallId, reading: Reading, out: &mut Outputs) {
        match reading {
            Reading::AsItStands(request) => {
                self.clients.read_now(&self.ctx, &self.log, &self.store, call, request, out)
            }
            Reading::Confirmed(request) => {
                let since = self.log.consensus.soft_state().term;
                self.clients.reads.enqueue(Waiter::Read { call, request, since });
            }
        }
    }

    fn queue_proposal(&mut self, call: CallId, request: Request, out: &mut Outputs) {
        let has_alarm = || self.store.state.as_view().has_alarm(pb::AlarmType::Nospace, self.ctx.config.node_id);
        if self.log.is_disk_full() && has_alarm() && request.cost_bytes() > 0 {
            // With a full disk, the member may be unable to catch up and confirm its alarm.
            return self.clients.reply(call, Err(Status::DiskFull), out);
        }
        self.clients.queue_proposal(&mut self.ctx, &mut self.store, call, request, out);
    }

    fn keep_lease_alive(&mut self, call: CallId, request: pb::LeaseKeepAliveRequest, _: &mut Outputs) {
        let revision = self.store.state.as_view().revision();
        let op = LeaseOp::KeepAlive { lease: LeaseId(request.id), revision };
        self.clients.reads.enqueue(Waiter::Lease { call, op });
    }

    fn ask_time_to_live(&mut self, call: CallId, request: pb::LeaseTimeToLiveRequest, _: &mut Outputs) {
        self.clients.reads.enqueue(Waiter::Lease { call, op: LeaseOp::TimeToLive(request) });
    }

    fn list_leases(&mut self, call: CallId, _: pb::LeaseLeasesRequest, out: &mut Outputs) {
        let (by_deadline, caller) = (self.store.leases.by_deadline(), self.clients.calls.caller(call));
        let request = ReadRequest::LeaseLeases { by_deadline, caller };
        self.clients.read_now(&self.ctx, &self.log, &self.store, call, request, out);
    }

    /// Serves HashKV. A request for the revision of a recent compaction waits, without a deadline, until that
    /// compaction's hash is computed. Any other request is an ordinary read.
    fn hash_kv(&mut self, call: CallId, request: pb::HashKvRequest, out: &mut Outputs) {
        if self.store.hashes.has_compaction(request.revision) {
            self.clients.calls.clear_deadline(call);
            self.store.hashes.request(HashRequester::Client(call), request.revision);
        } else {
            self.clients.read_now(&self.ctx, &self.log, &self.store, call, ReadRequest::HashKv(request), out);
        }
    }

    fn tell_status(&mut self, call: CallId, _: pb::StatusRequest, out: &mut Outputs) {
        let status = self.status_response();
        self.clients.reply(call, Ok(Response::Status(status)), out);
    }

    /// Serves Downgrade. While the cluster version is held, a cancellation gives up the option to roll back.
    fn downgrade(&mut self, call: CallId, request: pb::DowngradeRequest, out: &mut Outputs) {
        if request.action() == DowngradeAction::Cancel && self.is_version_held() {
            self.finalize_upgrade(call);
        } else {
            self.read(call, read::downgrade(request), out);
        }
    }

    /// There is nothing to defragment: the store keeps no free pages.
    fn defragment(&mut self, call: CallId, _: pb::DefragmentRequest, out: &mut Outputs) {
        self.clients.reply(call, Ok(Response::Defragment(pb::DefragmentResponse { header: None })), out);
    }
}

macro_rules! define_dispatch {
    ($($name:ident: $variant:ident($message:ident => $response:ident)
        $effect:ident, for $who:ident, checked by $check:ident, costs $cost:ident, answered by $($by:ident)+;)+) => {
        impl Member {
            /// Calls the function that the table of requests names for this request, which must be validated and
            /// authorized.
            pub(super) fn dispatch(&mut self, call: CallId, request: Request, out: &mut Outputs) {
                match request {
                    $(Request::$variant(request) => dispatch!(self, call, request, out, $variant, $($by)+),)+
                }
            }
        }
    };
}

macro_rules! dispatch {
    ($member:ident, $call:ident, $request:ident, $out:ident, $variant:ident, log $field:ident) => {
        $member.queue_proposal($call, Request::$variant($request), $out)
    };
    ($member:ident, $call:ident, $request:ident, $out:ident, $variant:ident, auth $change:ident) => {
        $member.queue_auth_change($call, Request::$variant($request), $out)
    };
    ($member:ident, $call:ident, $request:ident, $out:ident, $variant:ident, view $read:ident) => {
        $member.read($call, read::$read($request), $out)
    };
    ($member:ident, $call:ident, $request:ident, $out:ident, $variant:ident, view $read:ident or log $field:ident) => {
        match read::$read($request) {
            Ok(reading) => $member.read($call, reading, $out),
            Err(request) => $member.queue_proposal($call, Request::$variant(request), $out),
        }
    };
    ($member:ident, $call:ident, $request:ident, $out:ident, $variant:ident, $who:ident $function:ident) => {
        $member.$function($call, $request, $out)
    };
}

requests!(define_dispatch);
