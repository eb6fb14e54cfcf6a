//! Authorizes a request when it arrives (contract, section 1.6). It is checked again on the state where it takes
//! effect.
//!
//! The first check ensures that an unauthorized request costs no log entry or fsync, and raises no alarm. However, this
//! member may not yet have applied a login or a grant that another member has acknowledged. So before it denies a
//! request, it runs a ReadIndex round and repeats the check, which makes denials linearizable, too.

use crate::contract::{Caller, Request, Status, validate};
use crate::effect::Outputs;
use crate::mark::Mark;
use crate::node::clients::reads::Waiter;
use crate::node::member::Member;
use crate::node::member::reconfiguration::AGREED_WITHIN_ELECTION_TIMEOUTS;
use crate::proto::etcdserverpb::downgrade_request::DowngradeAction;
use crate::time::Instant;
use crate::types::{CallId, NodeId};

/// A change of users or roles that waits until the cluster version supports authentication.
pub(super) struct DeferredAuthChange {
    call: CallId,
    request: Request,
    until: Instant,
}

impl Member {
    /// Dispatches a request if its caller has permission. Otherwise denies it, or queues it to be checked again after a
    /// ReadIndex round.
    pub(super) fn authorize_and_dispatch(&mut self, call: CallId, request: Request, out: &mut Outputs) {
        match self.check_permission(call, &request) {
            Ok(()) if self.must_confirm(call, &request) => {
                self.clients.reads.enqueue(Waiter::Reauthorize { call, request: Box::new(request) });
            }
            Ok(()) => self.dispatch(call, request, out),
            Err(refusal) if self.needs_recheck(&request, refusal) => {
                self.clients.reads.enqueue(Waiter::Reauthorize { call, request: Box::new(request) });
            }
            Err(refusal) => self.clients.reply(call, Err(refusal), out),
        }
    }

    /// Repeats the permission check of requests whose ReadIndex round has completed, and dispatches or denies them.
    pub(super) fn reauthorize(&mut self, out: &mut Outputs) {
        for (call, request) in std::mem::take(&mut self.clients.to_reauthorize) {
            match self.check_permission(call, &request) {
                Ok(()) if self.clients.calls.is_pending(call) => {
                    if !self.must_confirm(call, &request) && !self.clients.calls.confirms_alarm(call) {
                        out.mark(Mark::RefusalWithdrawn);
                    }
                    self.dispatch(call, request, out);
                }
                Ok(()) => {}
                Err(refusal) => self.clients.reply(call, Err(refusal), out),
            }
        }
    }

    fn check_permission(&mut self, call: CallId, request: &Request) -> Result<(), Status> {
        let view = self.store.state.as_view();
        if !view.auth().is_enabled() {
            return Ok(());
        }
        let caller = self.clients.calls.caller(call);
        self.store.token_clock.record_use(view, &caller);
        view.permits(&caller, request)
    }

    /// Returns whether a permitted request must be checked again after a ReadIndex round. Finalizing an upgrade cannot
    /// be undone, and no entry names its caller. The round also tells this member whether the version is held.
    fn must_confirm(&self, call: CallId, request: &Request) -> bool {
        let cancels = matches!(request, Request::Downgrade(it) if it.action() == DowngradeAction::Cancel);
        cancels && self.store.state.as_view().version() < self.ctx.config.version
            || self.must_confirm_token(call, request)
    }

    /// Returns whether the caller's token must be looked up again after a ReadIndex round. An entry names only the
    /// user, so apply cannot tell that the token is no longer valid. Key and lease writes are spared the round trip.
    fn must_confirm_token(&self, call: CallId, request: &Request) -> bool {
        let is_administrative = match request {
            Request::Put(_) | Request::DeleteRange(_) | Request::Txn(_) => false,
            Request::LeaseGrant(_) | Request::LeaseRevoke(_) => false,
            Request::MemberAdd(_) => !self.is_too_isolated_to_add(),
            // It may finalize an upgrade.
            Request::Downgrade(_) => true,
            _ => request.is_write(),
        };
        is_administrative && matches!(self.clients.calls.caller(call), Caller::Token(_))
    }

    /// Returns whether a denial must be checked again after a ReadIndex round. A request that is served locally is also
    /// denied locally. The exception is an unknown token while there is a leader: a new token must work on all members
    /// at once.
    fn needs_recheck(&self, request: &Request, refusal: Status) -> bool {
        let is_answered_alone = match request {
            Request::Range(range) => range.serializable,
            Request::Txn(txn) => validate::is_serializable(txn),
            Request::MemberList(list) => !list.linearizable,
            Request::Status(_) | Request::Defragment(_) | Request::LeaseLeases(_) => true,
            Request::Hash(_) | Request::HashKv(_) => true,
            _ => false,
        };
        let leader = self.log.consensus.soft_state().leader;
        !is_answered_alone || (refusal == Status::InvalidAuthToken && leader != NodeId(0))
    }

    /// Queues a change of users, roles or tokens for proposal. If the cluster version does not support authentication
    /// yet, the change is deferred for a few election timeouts.
    pub(super) fn queue_auth_change(&mut self, call: CallId, request: Request, out: &mut Outputs) {
        let until = self.ctx.now + self.ctx.config.election_timeout * AGREED_WITHIN_ELECTION_TIMEOUTS;
        self.try_auth_change(DeferredAuthChange { call, request, until }, out);
    }

    /// Queues the deferred auth changes if the cluster version now supports them, and fails those that have timed out.
    pub(super) fn retry_deferred_auth_changes(&mut self, out: &mut Outputs) {
        for edit in std::mem::take(&mut self.deferred_auth_changes) {
            if self.clients.calls.is_pending(edit.call) {
                self.try_auth_change(edit, out);
            }
        }
    }

    fn try_auth_change(&mut self, edit: DeferredAuthChange, out: &mut Outputs) {
        if self.store.state.as_view().knows_users() {
            self.clients.queue_proposal(&mut self.ctx, &mut self.store, edit.call, edit.request, out);
        } else if edit.until <= self.ctx.now {
            self.clients.reply(edit.call, Err(Status::NotCapable), out);
        } else {
            self.deferred_auth_changes.push(edit);
        }
    }
}
