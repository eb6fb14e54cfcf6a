//! Sending snapshots: raft-rs announces one, its follower pulls it in chunks. Every attempt ends when its follower
//! acknowledges it or falls silent; raft-rs would wait for ever otherwise. A follower that has got one is owed the log
//! after it: without that it would need the next one, and then the next.

use std::collections::BTreeMap;

use crate::effect::Outputs;
use crate::log::SnapshotMeta;
use crate::mark::Mark;
use crate::node::context::NodeContext;
use crate::node::log::Log;
use crate::node::snapshots::Snapshots;
use crate::node::snapshots::window::{Window, WindowAction};
use crate::node::store::Store;
use crate::peer::Body;
use crate::proto::detcdpeer as pb;
use crate::snapshot::SnapshotWriter;
use crate::time::Instant;
use crate::types::{LogIndex, NodeId};

/// A follower that asks for nothing for this many election timeouts has lost the attempt.
pub(crate) const IDLE_ELECTION_TIMEOUTS: u32 = 3;

/// The snapshots on their way, one a follower, and the followers that catch up from one.
#[derive(Default)]
pub(crate) struct Sending {
    to: BTreeMap<NodeId, Attempt>,
    catching_up: BTreeMap<NodeId, CatchingUp>,
}

/// A snapshot on its way to a follower.
struct Attempt {
    meta: SnapshotMeta,
    window: Window,
    until: Instant,
}

/// A follower that has its snapshot, and not yet the log after it.
struct CatchingUp {
    /// It needs the log after this.
    needs_after: LogIndex,
    /// Until when it has to be heard of.
    until: Instant,
}

impl Sending {
    /// The index after which the log is needed by followers that get a snapshot or have got one. One that needs more
    /// than the log that begins after `base` needs another snapshot in any case, and does not count.
    pub(crate) fn oldest_needed(&self, base: LogIndex) -> Option<LogIndex> {
        let sent = self.to.values().map(|attempt| attempt.meta.index);
        let needed = sent.chain(self.catching_up.values().map(|follower| follower.needs_after));
        needed.filter(|index| *index >= base).min()
    }

    /// This member does not lead any more.
    pub(crate) fn forget_all(&mut self, out: &mut Outputs) {
        self.catching_up.clear();
        std::mem::take(&mut self.to).into_values().for_each(|mut attempt| attempt.window.discard(out));
    }

    fn forget(&mut self, peer: NodeId, out: &mut Outputs) {
        if let Some(mut attempt) = self.to.remove(&peer) {
            attempt.window.discard(out);
        }
    }
}

impl Snapshots {
    /// raft-rs announces a snapshot of the state as it stands to `to`; false if the state has moved on meanwhile, and
    /// the announcement must not leave.
    pub(crate) fn begin_sending(
        &mut self,
        ctx: &NodeContext,
        log: &mut Log,
        store: &Store,
        to: NodeId,
        meta: &SnapshotMeta,
        out: &mut Outputs,
    ) -> bool {
        if meta.index != store.applied() {
            log.consensus.snapshot_sent(to, false);
            return false;
        }
        let writer = SnapshotWriter::new(store.state.view(), meta.clone(), ctx.config.cluster_id);
        let window = Window::new(writer, ctx.config.checkpoint_chunk_bytes);
        let until = sending_until(ctx);
        self.sending.forget(to, out);
        self.sending.catching_up.remove(&to);
        self.sending.to.insert(to, Attempt { meta: meta.clone(), window, until });
        true
    }

    /// A follower says which chunks it has, and for how many more it has room. Without room it is at work, which its
    /// disk may make longer than silence is borne.
    pub(crate) fn snapshot_fetched(
        &mut self,
        ctx: &NodeContext,
        log: &mut Log,
        from: NodeId,
        fetch: &pb::SnapshotFetch,
        out: &mut Outputs,
    ) {
        let (index, term) = (fetch.index, fetch.term);
        let until = sending_until(ctx);
        let attempt = self.sending.to.get_mut(&from);
        let attempt = attempt.filter(|attempt| (attempt.meta.index.0, attempt.meta.term.0) == (index, term));
        let Some(attempt) = attempt else {
            return reply_snapshot_gone(ctx, from, fetch, out);
        };
        if fetch.room == 0 {
            attempt.until = until;
            return;
        }
        match attempt.window.acknowledge(fetch.chunk, fetch.room, out) {
            WindowAction::Overtaken => {}
            WindowAction::Send(numbers) => {
                attempt.until = until;
                let chunks: Vec<_> = numbers.map(|number| (number, attempt.window.chunk(number))).collect();
                for (chunk, (data, last)) in chunks {
                    let chunk = pb::SnapshotChunk { index, term, chunk, last, data, gone: false };
                    ctx.send_peer(from, Body::SnapshotChunk(chunk), out);
                }
            }
            // Both begin anew.
            WindowAction::Ahead => {
                self.sending.forget(from, out);
                log.consensus.snapshot_sent(from, false);
                out.mark(Mark::SnapshotAttemptOutdated);
                reply_snapshot_gone(ctx, from, fetch, out);
            }
        }
    }

    /// Ends the attempts that were acknowledged, or whose followers fell silent, and looks how far those are that got
    /// theirs.
    pub(crate) fn sending_tick(&mut self, ctx: &NodeContext, log: &mut Log, out: &mut Outputs) {
        let peers: Vec<NodeId> = self.sending.to.keys().copied().collect();
        for peer in peers {
            let Attempt { meta, window, until } = &self.sending.to[&peer];
            let (index, late, all_sent) = (meta.index, *until <= ctx.now, window.is_all_sent());
            let acknowledged = !log.consensus.wants_snapshot(peer);
            if !acknowledged && !late {
                continue;
            }
            self.sending.forget(peer, out);
            if !acknowledged {
                // It may have it all, and the acknowledgement was lost or is late.
                log.consensus.snapshot_sent(peer, all_sent);
            }
            if acknowledged || all_sent {
                let until = sending_until(ctx);
                self.sending.catching_up.insert(peer, CatchingUp { needs_after: index, until });
            }
        }
        self.update_catching_up(ctx, log);
    }

    fn update_catching_up(&mut self, ctx: &NodeContext, log: &Log) {
        let until = sending_until(ctx);
        let (consensus, now) = (&log.consensus, ctx.now);
        self.sending.catching_up.retain(|peer, follower| {
            let Some((matched, is_active)) = consensus.matched(*peer) else { return false };
            follower.needs_after = follower.needs_after.max(matched);
            if is_active {
                follower.until = until;
            }
            follower.needs_after < consensus.commit() && now < follower.until
        });
    }
}

/// Until when an attempt waits for a sign of its follower.
fn sending_until(ctx: &NodeContext) -> Instant {
    ctx.now + ctx.config.election_timeout * IDLE_ELECTION_TIMEOUTS
}

fn reply_snapshot_gone(ctx: &NodeContext, to: NodeId, fetch: &pb::SnapshotFetch, out: &mut Outputs) {
    let pb::SnapshotFetch { index, term, chunk, .. } = *fetch;
    let gone = pb::SnapshotChunk { index, term, chunk, gone: true, ..Default::default() };
    ctx.send_peer(to, Body::SnapshotChunk(gone), out);
}
