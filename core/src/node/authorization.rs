//! Who is let in (contract, section 1.6), before a request is judged once more where it has its effect.
//!
//! So who may do nothing costs no entry of the log and no sync, and raises no alarm. But this member may not have heard
//! yet of a login or a grant that was acknowledged elsewhere. Before it refuses, it makes sure as for a linearizable
//! read: a refusal is as new as an answer would be.

use super::clients::reads::Waiter;
use super::member::Member;
use super::reconfiguration::AGREED_WITHIN_ELECTION_TIMEOUTS;
use crate::contract::{Request, Status, validate};
use crate::effect::Outputs;
use crate::mark::Mark;
use crate::time::Instant;
use crate::types::{CallId, NodeId};

/// A change of users or roles that waits for the cluster to have a version that knows them.
pub(super) struct DeferredAuthChange {
    call: CallId,
    request: Request,
    until: Instant,
}

impl Member {
    /// Lets a request go its way, if its caller may ask for it.
    pub(super) fn authorize_and_dispatch(&mut self, call: CallId, request: Request, out: &mut Outputs) {
        match self.check_permission(call, &request) {
            Ok(()) => self.dispatch(call, request, out),
            Err(refusal) if self.needs_recheck(&request, refusal) => {
                self.clients.reads.enqueue(Waiter::Reauthorize { call, request: Box::new(request) });
            }
            Err(refusal) => self.clients.reply(call, Err(refusal), out),
        }
    }

    /// Judges those for whom this member has made sure that it knows everything.
    pub(super) fn reauthorize(&mut self, out: &mut Outputs) {
        for (call, request) in std::mem::take(&mut self.clients.to_reauthorize) {
            match self.check_permission(call, &request) {
                Ok(()) if self.clients.calls.is_pending(call) => {
                    out.mark(Mark::RefusalWithdrawn);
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

    /// What this member answers alone it also refuses alone. Only a token is good on every member at once, as long as
    /// there is a leader to ask.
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

    /// Proposes a change of users, roles or tokens, as soon as all members know what that is.
    pub(super) fn queue_auth_change(&mut self, call: CallId, request: Request, out: &mut Outputs) {
        let until = self.ctx.now + self.ctx.config.election_timeout * AGREED_WITHIN_ELECTION_TIMEOUTS;
        self.try_auth_change(DeferredAuthChange { call, request, until }, out);
    }

    /// Proposes those that came too early, or gives them up.
    pub(super) fn retry_deferred_auth_changes(&mut self, out: &mut Outputs) {
        for edit in std::mem::take(&mut self.deferred_auth_changes) {
            if self.clients.calls.is_pending(edit.call) {
                self.try_auth_change(edit, out);
            }
        }
    }

    fn try_auth_change(&mut self, edit: DeferredAuthChange, out: &mut Outputs) {
        if self.store.state.as_view().knows_users() {
            self.clients.queue_proposal(&self.ctx, &mut self.store, edit.call, edit.request, out);
        } else if edit.until <= self.ctx.now {
            self.clients.reply(edit.call, Err(Status::NotCapable), out);
        } else {
            self.deferred_auth_changes.push(edit);
        }
    }
}
