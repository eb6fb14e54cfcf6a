//! Delivers the MVCC hashes that clients and corruption checks have requested, and selects the check to run.

use crate::contract::{Response, Status};
use crate::effect::Outputs;
use crate::mark::Mark;
use crate::node::member::Member;
use crate::node::store::hashes::HashRequester;
use crate::peer::Body;
use crate::proto::detcdpeer::HashReply;
use crate::proto::etcdserverpb as etcd;

impl Member {
    /// Answers the requests whose hash is ready, and starts the next computation.
    pub(super) fn advance_hashes(&mut self, out: &mut Outputs) {
        let Member { ctx, clients, log, store, maintenance, .. } = self;
        if !store.hashes.has_work() || store.is_unloaded() {
            return;
        }
        for (requester, known) in store.hashes.take_answerable(store.state.as_view()) {
            match requester {
                HashRequester::Client(call) => {
                    let HashReply { revision: hash_revision, compacted: compact_revision, hash } = known;
                    if compact_revision > hash_revision {
                        clients.reply(call, Err(Status::Compacted), out);
                        continue;
                    }
                    let header = Some(store.header(ctx, log));
                    let response = etcd::HashKvResponse { header, hash, compact_revision, hash_revision };
                    out.mark(Mark::HashOfCompaction);
                    clients.reply(call, Ok(Response::HashKv(response)), out);
                }
                HashRequester::Member(member) if member == ctx.config.node_id => {
                    maintenance.comparison.on_reply(member, known)
                }
                HashRequester::Member(member) => ctx.send_peer(member, Body::HashReply(known), out),
            }
        }
        store.hashes.begin(store.state.as_view(), out);
    }

    /// Advances the initial corruption check if it is pending, and the periodic one otherwise. A CORRUPT alarm for this
    /// member is verified first. Halts the member if it fails the initial check, or if a quorum confirms the alarm.
    pub(super) fn compare_data(&mut self, out: &mut Outputs) {
        if self.clients.deferred.is_compared() {
            let Member { ctx, clients, log, store, peers, maintenance, .. } = self;
            return match maintenance.comparison.verify_alarm(ctx, store, out) {
                None => {}
                Some(Ok(())) => maintenance.comparison.compare_members(ctx, clients, log, store, peers, out),
                Some(Err(reason)) => self.halt(reason),
            };
        }
        // No periodic check may start before the initial one, which would take over its revision and timeout.
        if !self.clients.deferred.wants_comparison() {
            return;
        }
        match self.maintenance.comparison.compare_itself(&self.ctx, &mut self.store, out).map(|it| it.verdict) {
            None => {}
            Some(Ok(())) => {
                self.clients.deferred.set_compared();
                // During the check, the cluster may have begun to bind data directories, without this member's.
                if self.may_have_served_more() {
                    self.clients.deferred.restore_barrier();
                }
            }
            Some(Err(reason)) => self.halt(reason),
        }
    }
}
