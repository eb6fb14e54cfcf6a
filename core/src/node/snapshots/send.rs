//! Sends snapshots: raft-rs announces one, and the follower pulls it in chunks.
//!
//! An attempt ends when the follower acknowledges the snapshot or times out; raft-rs on its own would wait forever. The
//! leader then keeps the log after the snapshot until the follower has caught up, which would otherwise need one
//! snapshot after another. A follower that responds but makes no progress, as with a hung disk, loses the pinned view
//! and the log once they cost memory: soon if that is scarce, and otherwise after a minute. Any follower
//! loses them before they raise the NOMEMORY alarm, which would stop the writes of the whole cluster.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::activity::Event;
use crate::effect::Outputs;
use crate::log::SnapshotMeta;
use crate::mark::Mark;
use crate::node::context::NodeContext;
use crate::node::log::Log;
use crate::node::snapshots::Snapshots;
use crate::node::snapshots::window::{Window, WindowAction, chunks_in_flight_max};
use crate::node::store::Store;
use crate::peer::Body;
use crate::pinned::Pinned;
use crate::proto::detcdpeer as pb;
use crate::snapshot::SnapshotWriter;
use crate::state_machine::{Record, Unreadable};
use crate::time::Instant;
use crate::types::{LogIndex, NodeId, Revision};
use crate::values::directory::{Fetched, Purpose};

/// An attempt fails after this many election timeouts without a request from the follower.
pub(crate) const IDLE_ELECTION_TIMEOUTS: u32 = 3;

/// While memory is plentiful, a follower may make no progress for this many election timeouts.
const STALL_ELECTION_TIMEOUTS: u32 = 60;

/// The outgoing snapshot transfers, at most one for each follower, and the followers that are catching up after one.
#[derive(Default)]
pub(crate) struct Sending {
    to: BTreeMap<NodeId, Attempt>,
    catching_up: BTreeMap<NodeId, CatchingUp>,
    /// When the newest transfer began. The log is kept for all of them together.
    pub(super) newest: Pinned,
    /// Whether an erasure waits for the transfers, which then must not stall.
    pub(crate) is_awaited: bool,
}

/// A snapshot transfer to one follower.
struct Attempt {
    meta: SnapshotMeta,
    window: Window,
    until: Instant,
    /// The compacted revision of the window's view.
    compacted: Revision,
    pinned: Pinned,
    /// How much of its file the follower has read back, in its current pass.
    read_bytes: u64,
    /// The value files of the window's view.
    value_files: Vec<u64>,
    /// The stored size of that view.
    total_bytes: u64,
}

impl Attempt {
    /// Sends chunks, and starts to read the values of the next ones.
    fn send(&mut self, ctx: &NodeContext, log: &mut Log, to: NodeId, numbers: Range<u64>, out: &mut Outputs) {
        for number in numbers {
            let (data, last) = self.window.chunk(number);
            let SnapshotMeta { index, term, .. } = self.meta;
            let total_bytes = if number == 0 { self.total_bytes } else { 0 };
            let chunk =
                pb::SnapshotChunk { index: index.0, term: term.0, chunk: number, last, data, gone: false, total_bytes };
            ctx.send_peer(to, Body::SnapshotChunk(chunk), out);
        }
        let wanted = self.window.wanted(chunks_in_flight_max(&ctx.config));
        log.value_files.read(Purpose::Snapshot(to, self.meta.index), wanted, &mut log.disk);
    }
}

/// A follower that has received its snapshot, but not yet the log after it.
struct CatchingUp {
    /// The follower needs the entries after this index.
    needs_after: LogIndex,
    /// When the leader stops keeping entries for the follower, unless it responds before then.
    until: Instant,
    /// When `needs_after` last advanced.
    progressed_at: Instant,
}

impl Sending {
    /// Returns the lowest index after which a follower needs the log, among those that are receiving a snapshot or
    /// catching up after one. Ignores followers that are behind `base`, the start of the log: they need another
    /// snapshot anyway.
    pub(crate) fn oldest_needed(&self, base: LogIndex) -> Option<LogIndex> {
        let sent = self.to.values().map(|attempt| attempt.meta.index);
        let needed = sent.chain(self.catching_up.values().map(|follower| follower.needs_after));
        needed.filter(|index| *index >= base).min()
    }

    /// Returns the numbers of the value files that the transfers may still read.
    pub(super) fn value_files(&self) -> impl Iterator<Item = u64> {
        self.to.values().flat_map(|attempt| attempt.value_files.iter().copied())
    }

    /// Returns whether a transfer is in progress.
    pub(super) fn is_active(&self) -> bool {
        !self.to.is_empty()
    }

    /// Drops all transfers. Called when this member stops being leader.
    pub(crate) fn forget_all(&mut self, out: &mut Outputs) {
        self.catching_up.clear();
        while let Some(&peer) = self.to.keys().next() {
            self.forget(peer, false, out);
        }
    }

    fn forget(&mut self, peer: NodeId, is_acknowledged: bool, out: &mut Outputs) {
        if let Some(mut attempt) = self.to.remove(&peer) {
            out.activity.events.push(Event::SnapshotSendEnded { to: peer, is_acknowledged });
            attempt.window.discard(out);
        }
    }
}

impl Snapshots {
    /// Starts the transfer of a snapshot that raft-rs announces to `to`. Returns false if the state has moved past
    /// `meta`, in which case the announcement must not be sent.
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
        let writer = SnapshotWriter::new(store.state.view(), meta.clone(), ctx.config.cluster_id).supplied();
        let window = Window::new(writer, ctx.config.checkpoint_chunk_bytes, ctx.config.election_timeout, ctx.now);
        let until = sending_until(ctx);
        self.sending.forget(to, false, out);
        out.activity.events.push(Event::SnapshotSendStarted { to, index: meta.index });
        self.sending.catching_up.remove(&to);
        let compacted = store.state.as_view().compacted();
        let pinned = Pinned::new(store.state.as_view(), self.memory());
        self.sending.newest = pinned;
        let value_files = store.state.as_view().store.mvcc.history.files.numbers().collect();
        let total_bytes = store.state.as_view().stored_bytes();
        let attempt =
            Attempt { meta: meta.clone(), window, until, compacted, pinned, read_bytes: 0, value_files, total_bytes };
        self.sending.to.insert(to, attempt);
        true
    }

    /// Takes values that were read for the snapshot of `index`, and sends the chunks that have waited for them. Returns
    /// the damaged ones. Those end the attempt, and the next one finds them repaired.
    pub(crate) fn on_values_read(
        &mut self,
        ctx: &NodeContext,
        log: &mut Log,
        (to, index): (NodeId, LogIndex),
        fetched: Vec<Fetched>,
        out: &mut Outputs,
    ) -> Vec<(Record, Box<Unreadable>)> {
        let mut damaged = Vec::new();
        let Some(attempt) = self.sending.to.get_mut(&to).filter(|it| it.meta.index == index) else { return damaged };
        for (record, stored) in fetched {
            match stored {
                Ok(stored) => attempt.window.supply(&record, stored),
                Err(unreadable) => damaged.push((record, unreadable)),
            }
        }
        if damaged.is_empty() {
            let numbers = attempt.window.resume(ctx.now, out);
            attempt.send(ctx, log, to, numbers, out);
        } else {
            self.sending.forget(to, false, out);
            log.consensus.snapshot_sent(to, false);
        }
        damaged
    }

    /// Handles a follower's fetch request, which says which chunk it needs next and how many it can take, by sending
    /// those chunks. A request for zero chunks is a keepalive from a follower that waits for its disk.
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
        log.end_shortage(from);
        if fetch.room == 0 {
            attempt.until = until;
            if std::mem::replace(&mut attempt.read_bytes, fetch.read_bytes) != fetch.read_bytes {
                attempt.window.progressed_at = ctx.now;
            }
            return;
        }
        let capacity = fetch.room.min(chunks_in_flight_max(&ctx.config) as u32);
        match attempt.window.acknowledge(fetch.chunk, capacity, ctx.now, out) {
            WindowAction::Overtaken => {}
            WindowAction::Send(numbers) => {
                attempt.until = until;
                attempt.send(ctx, log, from, numbers, out);
            }
            // The follower asks for chunks that this attempt has not sent, so both sides restart the transfer.
            WindowAction::Ahead => {
                self.sending.forget(from, false, out);
                log.consensus.snapshot_sent(from, false);
                out.mark(Mark::SnapshotAttemptOutdated);
                reply_snapshot_gone(ctx, from, fetch, out);
            }
        }
    }

    /// Ends the transfers that were acknowledged or have timed out, and updates the progress of followers that are
    /// catching up. Called on every tick.
    pub(crate) fn sending_tick(
        &mut self,
        ctx: &NodeContext,
        log: &mut Log,
        store: &Store,
        is_memory_scarce: bool,
        has_memory_alarm: bool,
        out: &mut Outputs,
    ) {
        let timeouts = if is_memory_scarce { IDLE_ELECTION_TIMEOUTS } else { STALL_ELECTION_TIMEOUTS };
        let is_stalled = |progressed_at: Instant| ctx.now - progressed_at >= ctx.config.election_timeout * timeouts;
        let holds_log = log.consensus.log_bytes() >= ctx.config.log_bytes_max
            || !store.values.log.is_empty()
            || self.sending.is_awaited;
        let peers: Vec<NodeId> = self.sending.to.keys().copied().collect();
        for peer in peers {
            let Attempt { meta, window, until, compacted, pinned, .. } = &self.sending.to[&peer];
            let (index, all_sent) = (meta.index, window.is_all_sent());
            // Even without a compaction, the view keeps what the store has swept, compressed or repacked since.
            let is_view_costly = has_memory_alarm || *compacted < store.state.as_view().compacted();
            let holds_memory = holds_log || !all_sent && is_view_costly;
            let late = *until <= ctx.now || holds_memory && is_stalled(window.progressed_at);
            let acknowledged = !log.consensus.wants_snapshot(peer);
            let kept_bytes = if all_sent { 0 } else { pinned.bytes(store.state.as_view()) };
            if !acknowledged && !late && pinned.may_keep(kept_bytes, self.memory()) {
                continue;
            }
            self.sending.forget(peer, acknowledged, out);
            if !acknowledged {
                // The follower may have the whole snapshot, with its acknowledgement lost or delayed.
                log.consensus.snapshot_sent(peer, all_sent);
            }
            if acknowledged || all_sent {
                let until = sending_until(ctx);
                self.sending.catching_up.insert(peer, CatchingUp { needs_after: index, until, progressed_at: ctx.now });
            }
        }
        self.update_catching_up(ctx, log);
        self.sending.catching_up.retain(|_, follower| !(holds_log && is_stalled(follower.progressed_at)));
    }

    fn update_catching_up(&mut self, ctx: &NodeContext, log: &Log) {
        let until = sending_until(ctx);
        let (consensus, now) = (&log.consensus, ctx.now);
        self.sending.catching_up.retain(|peer, follower| {
            let Some((matched, is_active)) = consensus.matched(*peer) else { return false };
            if matched > follower.needs_after {
                (follower.needs_after, follower.progressed_at) = (matched, now);
            }
            if is_active {
                follower.until = until;
            }
            follower.needs_after < consensus.commit() && now < follower.until
        });
    }
}

/// Returns the deadline for the follower's next message.
fn sending_until(ctx: &NodeContext) -> Instant {
    ctx.now + ctx.config.election_timeout * IDLE_ELECTION_TIMEOUTS
}

fn reply_snapshot_gone(ctx: &NodeContext, to: NodeId, fetch: &pb::SnapshotFetch, out: &mut Outputs) {
    let pb::SnapshotFetch { index, term, chunk, .. } = *fetch;
    let gone = pb::SnapshotChunk { index, term, chunk, gone: true, ..Default::default() };
    ctx.send_peer(to, Body::SnapshotChunk(gone), out);
}
