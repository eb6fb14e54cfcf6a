//! Reads on their way: a round confirms them, and when its index is applied they are executed.

use crate::effect::{Note, Outputs};
use crate::node::clients::Clients;
use crate::node::clients::reads::Waiter;
use crate::node::context::Own;
use crate::node::log::Log;
use crate::node::store::Store;
use crate::proto::detcdpeer as pb;
use crate::types::LogIndex;

impl Clients {
    /// Starts a read round if one is wanted, and answers the reads that may be.
    pub(crate) fn advance_reads(&mut self, own: &Own, log: &mut Log, store: &mut Store, out: &mut Outputs) {
        self.reads.unpark_if_wanted();
        if self.reads.is_empty() {
            return;
        }
        if self.reads.wants_round() && !log.consensus.is_installing() && log.consensus.leads_with_commit() {
            let term = log.consensus.soft_state().term;
            let id = self.proposals.next_sequence();
            self.reads.start_round(id, term, own.now + own.config.election_timeout);
            log.consensus.confirm(id);
        }
        for (index, waiter) in self.reads.release(store.applied()) {
            self.released(own, log, store, index, waiter, out);
        }
    }

    /// A round came back: what waited for it may be answered once `index` is applied.
    pub(crate) fn confirm_round(&mut self, round: u64, index: LogIndex, out: &mut Outputs) {
        for (call, term) in self.reads.confirm(round, index) {
            out.notes.push(Note::ReadConfirmed { call, term });
        }
    }

    pub(crate) fn released(
        &mut self,
        own: &Own,
        log: &mut Log,
        store: &mut Store,
        index: LogIndex,
        waiter: Waiter,
        out: &mut Outputs,
    ) {
        match waiter {
            Waiter::Read { call, request, .. } => self.read_now(own, log, store, call, request, out),
            Waiter::Lease { call, op } => self.lease_op(own, log, store, call, op, out),
            Waiter::Doubted { call, request } => self.doubted.push((call, *request)),
            Waiter::Watchers => store.probation.move_up(&mut self.reads),
            Waiter::Forwarded { asker, lease: None } => {
                own.answer_peer(&asker, pb::forward_reply::What::ReadIndex(index.0), out);
            }
            Waiter::Forwarded { asker, lease: Some(op) } => self.forwarded_lease_op(own, log, store, asker, op, out),
        }
    }
}
