//! Sends responses to clients. Each call gets at most one, when the work that it waited for is complete.

use crate::contract::{Caller, ReadRequest, Response, Status};
use crate::dispute::is_disputed;
use crate::effect::{Effect, Outputs};
use crate::mark::Mark;
use crate::node::clients::Clients;
use crate::node::context::NodeContext;
use crate::node::log::Log;
use crate::node::store::Store;
use crate::node::store::apply::Outcome;
use crate::proto::etcdserverpb as etcd;
use crate::state_machine::Command;
use crate::state_machine::footprint::response_cost;
use crate::types::{CallId, LeaseId, Revision};

/// A keepalive response that is ready to be sent.
pub(crate) struct LeaseReply {
    /// The call to answer.
    pub(crate) call: CallId,
    /// The lease.
    pub(crate) lease: LeaseId,
    /// The revision for the response header.
    pub(crate) revision: Revision,
    /// The TTL for the response, or 0 if the lease does not exist.
    pub(crate) ttl_s: i64,
}

/// A physical compaction, whose response is sent when its records have been deleted (contract, section 1.1 Compact).
pub(crate) struct Compacting {
    call: CallId,
    revision: Revision,
    result: Result<Response, Status>,
}

impl Clients {
    /// Authorizes a read against the current state, and passes it to the driver to execute on a view of that state.
    pub(crate) fn read_now(
        &mut self,
        ctx: &NodeContext,
        log: &Log,
        store: &Store,
        call: CallId,
        request: ReadRequest,
        out: &mut Outputs,
    ) {
        let view = store.state.as_view();
        if view.auth().is_enabled()
            && let Err(refusal) = view.permits_read(&self.calls.caller(call), &request)
        {
            return self.reply(call, Err(refusal), out);
        }
        // A member that lags has admitted the read before it applied the alarm.
        if is_disputed(view) && is_linearizable(&request) && self.calls.caller(call) != Caller::Member {
            return self.reply(call, Err(Status::Corrupt), out);
        }
        if self.calls.finish(call) {
            out.effects.push(Effect::Read { call, request, view: store.state.view(), header: store.header(ctx, log) });
        }
    }

    /// Answers a call whose entry has been applied. The driver computes a costly response, like that of a read. A
    /// physical compaction is answered later, by `answer_swept`.
    pub(crate) fn answer_applied(
        &mut self,
        ctx: &mut NodeContext,
        log: &Log,
        store: &Store,
        (call, command): (CallId, &Command<'_>),
        outcome: Outcome,
        out: &mut Outputs,
    ) {
        if let Some((request, view)) = outcome.read
            && outcome.result.is_ok()
            && self.calls.finish(call)
        {
            return out.effects.push(Effect::Read { call, request, view, header: store.header(ctx, log) });
        }
        ctx.budget.spend_slice(outcome.result.as_ref().map_or(0, response_cost));
        let result = outcome.result.map(|response| store.stamp(ctx, log, response));
        match command.compaction() {
            Some(compaction) if compaction.physical && matches!(result, Ok(_) | Err(Status::Compacted)) => {
                if store.state.as_view().has_swept(compaction.revision) {
                    return self.reply(call, result, out);
                }
                // The sweep may outlast the request timeout, and a timeout would hide that the compaction succeeded.
                self.calls.clear_deadline(call);
                self.compacting.push(Compacting { call, revision: compaction.revision, result });
            }
            _ => self.reply(call, result, out),
        }
    }

    /// Answers the physical compactions whose records have all been deleted.
    pub(crate) fn answer_swept(&mut self, store: &Store, out: &mut Outputs) {
        if self.compacting.is_empty() {
            return;
        }
        let view = store.state.as_view();
        let calls = &self.calls;
        let over = |waiting: &mut Compacting| view.has_swept(waiting.revision) || !calls.is_pending(waiting.call);
        let over: Vec<Compacting> = self.compacting.extract_if(.., over).collect();
        for Compacting { call, result, .. } in over {
            if self.calls.is_pending(call) {
                out.mark(Mark::PhysicalCompactionWaited);
            }
            self.reply(call, result, out);
        }
    }

    /// Sends the responses to the keepalives that the leader has processed.
    pub(crate) fn reply_keep_alives(&mut self, ctx: &NodeContext, log: &Log, store: &Store, out: &mut Outputs) {
        if self.lease_replies.is_empty() {
            return;
        }
        for LeaseReply { call, lease, revision, ttl_s } in std::mem::take(&mut self.lease_replies) {
            let header = Some(etcd::ResponseHeader { revision, ..store.header(ctx, log) });
            let response = etcd::LeaseKeepAliveResponse { header, id: lease.0, ttl: ttl_s };
            self.reply(call, Ok(Response::LeaseKeepAlive(response)), out);
        }
    }

    /// Sends the response to a call, unless the call was already answered, canceled or timed out.
    pub(crate) fn reply(&mut self, call: CallId, result: Result<Response, Status>, out: &mut Outputs) {
        if self.calls.finish(call) {
            out.effects.push(Effect::Reply { call, result });
        }
    }
}

fn is_linearizable(request: &ReadRequest) -> bool {
    matches!(request, ReadRequest::Range(range) if !range.serializable) || matches!(request, ReadRequest::Txn(_))
}
