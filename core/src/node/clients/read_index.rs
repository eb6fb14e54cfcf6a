//! Drives linearizable reads: starts ReadIndex rounds on the leader, and serves each read once its read index is
//! applied.

use crate::activity::CallProgress;
use crate::contract::Caller;
use crate::effect::{Note, Outputs};
use crate::mark::Mark;
use crate::node::clients::Clients;
use crate::node::clients::lease_ops::forget_ttl_of_former_lease;
use crate::node::clients::reads::Waiter;
use crate::node::context::NodeContext;
use crate::node::log::Log;
use crate::node::store::Store;
use crate::proto::detcdpeer as pb;
use crate::types::LogIndex;

impl Clients {
    /// Starts a ReadIndex round if reads are waiting and this member is the leader, and serves the reads whose read
    /// index has been applied.
    pub(crate) fn advance_reads(&mut self, ctx: &mut NodeContext, log: &mut Log, store: &mut Store, out: &mut Outputs) {
        self.reads.unpark_if_wanted();
        if self.reads.is_empty() || store.is_unloaded() {
            return;
        }
        if self.reads.wants_round() && !log.consensus.is_installing() && log.consensus.leads_with_commit() {
            let term = log.consensus.soft_state().term;
            let id = self.proposals.next_sequence();
            self.reads.start_round(id, term, ctx.now + ctx.config.election_timeout);
            log.consensus.read_index(id);
        }
        for (index, waiter) in self.reads.release(store.applied()) {
            self.serve_waiter(ctx, log, store, index, waiter, out);
        }
        // A follower waits for its own apply. It asks again if the reply takes an election timeout.
        for (index, waiter) in self.reads.take_confirmed_for_followers() {
            self.serve_waiter(ctx, log, store, index, waiter, out);
        }
        if store.is_apply_behind(&ctx.budget) && self.reads.has_changed_since_examined(store.applied()) {
            self.renew_before_apply(ctx, log, store, out);
        }
    }

    /// Serves the confirmed keepalives whose outcome no unapplied entry can change. Otherwise, a large deletion would
    /// let leases expire while their renewals wait for it.
    fn renew_before_apply(&mut self, ctx: &mut NodeContext, log: &mut Log, store: &mut Store, out: &mut Outputs) {
        let term = log.consensus.soft_state().term;
        // The leader knows only what the entries of its own term do.
        if !log.consensus.is_leader() || log.consensus.applied().term != term {
            return;
        }
        log.in_flight.prune(term, store.applied());
        let Some(affected) = log.in_flight.affected_leases(store.state.as_view()) else { return };
        let idle_since = log.in_flight.affected_tokens(store.state.as_view());
        for (index, waiter) in self.reads.take_confirmed_keep_alives() {
            let (caller, lease) = match &waiter {
                Waiter::Lease { call, op } => (self.calls.caller(*call), op.lease()),
                Waiter::Forwarded { requester, lease: Some(op) } => (requester.caller.clone(), op.lease()),
                _ => unreachable!("it is a keepalive"),
            };
            let view = store.state.as_view();
            let is_renewable = view.lease_time(lease).is_some() && view.permits_renewal(&caller, lease).is_ok();
            let token = if let Caller::Token(hash) = &caller { view.auth().tokens.get(hash) } else { None };
            if is_renewable && !affected.contains(&lease) && token.is_none_or(|token| token.used > idle_since) {
                out.mark(Mark::RenewalBeforeApply);
                self.serve_waiter(ctx, log, store, index, waiter, out);
            } else {
                self.reads.confirmed_elsewhere(index, waiter);
            }
        }
    }

    /// Handles the result of a ReadIndex round: its reads can be served once `index` is applied.
    pub(crate) fn on_read_index(&mut self, round: u64, index: LogIndex, out: &mut Outputs) {
        for (call, term) in self.reads.complete_round(round, index) {
            out.notes.push(Note::ReadConfirmed { call, term });
        }
    }

    /// Serves a request whose read index, `index`, has been applied or cannot affect it.
    pub(crate) fn serve_waiter(
        &mut self,
        ctx: &mut NodeContext,
        log: &mut Log,
        store: &mut Store,
        index: LogIndex,
        waiter: Waiter,
        out: &mut Outputs,
    ) {
        if let Waiter::Read { call, .. } | Waiter::Lease { call, .. } | Waiter::Admit { call } = waiter {
            self.calls.progress.push((call, CallProgress::Applied(index)));
        }
        match waiter {
            Waiter::Read { call, mut request, .. } => {
                forget_ttl_of_former_lease(&mut request, store.state.as_view(), index);
                self.read_now(ctx, log, store, call, request, out);
            }
            Waiter::Lease { call, op } => self.lease_op(ctx, log, store, call, op, out),
            Waiter::Admit { call } => self.waiting.read_index.push_back(call),
            Waiter::Watchers => {
                if store.unverified_watchers.start_next_round() {
                    self.reads.enqueue(Waiter::Watchers);
                }
            }
            Waiter::Quota => self.is_quota_confirmed = true,
            Waiter::Forwarded { requester, lease: None } => {
                ctx.reply_to_peer(&requester, pb::forward_reply::What::ReadIndex(index.0), out);
            }
            Waiter::Forwarded { requester, lease: Some(op) } => {
                self.forwarded_lease_op(ctx, log, store, requester, op, out)
            }
        }
    }
}
