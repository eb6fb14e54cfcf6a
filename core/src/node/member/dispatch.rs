//! Passes an admitted request to the function that serves it, as the table in `contract/requests.rs` specifies.
//!
//! The macros at the end of this file generate `dispatch` from that table. A write, such as `Request::Put`, goes to
//! `Clients::queue_proposal` in `clients/propose.rs`.

use crate::activity::CallProgress;
use crate::api::read::{self, Reading};
use crate::contract::{ReadRequest, Request, Response, requests};
use crate::effect::Outputs;
use crate::node::clients::reads::{LeaseOp, Waiter};
use crate::node::member::Member;
use crate::node::store::hashes::HashRequester;
use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::downgrade_request::DowngradeAction;
use crate::types::{CallId, LeaseId};

impl Member {
    fn write(&mut self, call: CallId, request: Request, out: &mut Outputs) {
        self.clients.queue_proposal(&self.ctx, &self.store, call, request, out);
    }

    fn read(&mut self, call: CallId, reading: Reading, out: &mut Outputs) {
        match reading {
            Reading::AsItStands(request) => {
                self.clients.read_now(&self.ctx, &self.log, &self.store, call, request, out)
            }
            Reading::Confirmed(request) => {
                let since = self.log.consensus.soft_state().term;
                self.clients.calls.begin_confirming(call);
                self.await_read_index(call, Waiter::Read { call, request, since });
            }
        }
    }

    fn await_read_index(&mut self, call: CallId, waiter: Waiter) {
        self.clients.calls.progress.push((call, CallProgress::AwaitsReadIndex));
        self.clients.reads.enqueue(waiter);
    }

    fn keep_lease_alive(&mut self, call: CallId, request: pb::LeaseKeepAliveRequest, _out: &mut Outputs) {
        let revision = self.store.state.as_view().revision();
        let op = LeaseOp::KeepAlive { lease: LeaseId(request.id), revision };
        self.await_read_index(call, Waiter::Lease { call, op });
    }

    fn ask_time_to_live(&mut self, call: CallId, request: pb::LeaseTimeToLiveRequest, _: &mut Outputs) {
        self.clients.calls.begin_confirming(call);
        self.await_read_index(call, Waiter::Lease { call, op: LeaseOp::TimeToLive(request) });
    }

    fn list_leases(&mut self, call: CallId, _: pb::LeaseLeasesRequest, out: &mut Outputs) {
        let by_deadline = self.store.leases.by_deadline();
        let caller = self.clients.calls.caller(call);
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

    fn report_status(&mut self, call: CallId, _: pb::StatusRequest, out: &mut Outputs) {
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
}

macro_rules! define_dispatch {
    ($($name:ident: $variant:ident($message:ident => $response:ident)
        $effect:ident, for $who:ident, checked by $check:ident, costs $cost:ident, answered by $($by:ident)+;)+) => {
        impl Member {
            /// Calls the function that the table of requests names for this request, which must be admitted.
            pub(super) fn dispatch(&mut self, call: CallId, request: Request, out: &mut Outputs) {
                match request {
                    $(Request::$variant(request) => dispatch!(self, call, request, out, $variant, $($by)+),)+
                }
            }
        }

        /// Returns whether a request changes users, roles or tokens.
        pub(super) fn is_auth_change(request: &Request) -> bool {
            match request {
                $(Request::$variant(_) => is_auth_change!($($by)+),)+
            }
        }
    };
}

macro_rules! is_auth_change {
    (auth $change:ident) => {
        true
    };
    ($($other:ident)+) => {
        false
    };
}

macro_rules! dispatch {
    ($member:ident, $call:ident, $request:ident, $out:ident, $variant:ident, log $field:ident) => {
        $member.write($call, Request::$variant($request), $out)
    };
    ($member:ident, $call:ident, $request:ident, $out:ident, $variant:ident, auth $change:ident) => {
        $member.write($call, Request::$variant($request), $out)
    };
    ($member:ident, $call:ident, $request:ident, $out:ident, $variant:ident, view $read:ident) => {
        $member.read($call, read::$read($request), $out)
    };
    ($member:ident, $call:ident, $request:ident, $out:ident, $variant:ident, view $read:ident or log $field:ident) => {
        match read::$read($request) {
            Ok(reading) => $member.read($call, reading, $out),
            Err(request) => $member.write($call, Request::$variant(request), $out),
        }
    };
    ($member:ident, $call:ident, $request:ident, $out:ident, $variant:ident, $who:ident $function:ident) => {
        $member.$function($call, $request, $out)
    };
}

requests!(define_dispatch);
