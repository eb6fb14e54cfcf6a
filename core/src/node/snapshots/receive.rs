//! Receiving a snapshot: pull it in chunks, check it while it arrives, make it durable as a checkpoint, and only then
//! let raft-rs know of it. While it is installed nothing else touches consensus.
//!
//! Chunks are on their way while the disk writes those before, and the sender hears of this member again and again
//! until the snapshot is installed: a slow disk here must not look like a member that is gone.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;

use super::send;
use crate::consensus::RaftReady;
use crate::disk_queue::DiskQueue;
use crate::effect::{DiskAction, Effect, Garbage, HaltReason, Note, Outputs};
use crate::input::{DiskError, DiskReply};
use crate::log::{HardState, SnapshotMeta};
use crate::mark::Mark;
use crate::node::context::NodeContext;
use crate::node::log::Log;
use crate::node::snapshots::Snapshots;
use crate::node::snapshots::checkpoint_file::{CheckpointFile, FileProgress};
use crate::node::snapshots::window::CHUNKS_IN_FLIGHT_MAX;
use crate::node::store::Store;
use crate::peer::Body;
use crate::proto::detcdpeer as pb;
use crate::snapshot::{SnapshotError, SnapshotLoader, checkpoint_name};
use crate::state_machine::StateMachine;
use crate::time::Instant;
use crate::types::{DiskOp, NodeId, Term, WriteId};

/// A sender that gives nothing for this many election timeouts is given up. Longer than the sender waits for this
/// member: while it still holds what it sends, going on is cheaper than beginning anew.
const IDLE_ELECTION_TIMEOUTS: u32 = send::IDLE_ELECTION_TIMEOUTS + 1;

/// So many chunks may wait for the disk. As many as are on their way may come at once, and hold nobody up.
const CHUNKS_WAITING_MAX: usize = 2 * CHUNKS_IN_FLIGHT_MAX;

/// A snapshot on its way in.
#[derive(Default)]
pub(crate) struct Receiving {
    fetch: Option<Fetch>,
    installing: Option<Installing>,
    /// The newest one that the same leader announced while another was whole: begun when that is done with.
    announced: Option<Announced>,
    /// When the sender is to hear of this member again.
    next_fetch_at: Instant,
    /// How often it was asked for the same lately: the more, the less often it is asked. A slow link has to carry all
    /// that is sent again.
    retries: u32,
}

/// A snapshot whose mark is on its way to the log. Until that is durable clients see the state before: after a loss of
/// power the member would begin with it, and show them less than they had seen.
struct Installing {
    write: WriteId,
    hard_state: Option<HardState>,
    from: NodeId,
    meta: SnapshotMeta,
    state: Box<StateMachine>,
}

/// A snapshot that a leader has.
pub(crate) struct Announced {
    pub(crate) from: NodeId,
    /// The term of its leadership.
    pub(crate) leads_in: Term,
    pub(crate) meta: SnapshotMeta,
    /// The raft message that announced it, for raft-rs when everything is here.
    pub(crate) message: Bytes,
}

struct Fetch {
    announced: Announced,
    file: CheckpointFile,
    /// The chunks before this one are here.
    next: u64,
    /// They are all that there are.
    is_whole: bool,
    stage: Stage,
    give_up_at: Instant,
}

enum Stage {
    /// Chunks arrive and are written.
    Fetching(Arriving),
    /// Everything is written; the file becomes durable.
    Finishing(Box<StateMachine>),
    /// Waits until the log's writes are done.
    Loaded(Box<StateMachine>),
}

#[derive(Default)]
struct Arriving {
    loader: Box<SnapshotLoader>,
    /// What came before the one that is next.
    out_of_order: BTreeMap<u64, pb::SnapshotChunk>,
    /// What is to be written after the one that is being written.
    waiting: VecDeque<Bytes>,
}

impl Receiving {
    /// What is being fetched.
    pub(super) fn fetched(&self) -> Option<&SnapshotMeta> {
        self.fetch.as_ref().map(|fetch| &fetch.announced.meta)
    }
}

impl Arriving {
    fn capacity(&self) -> usize {
        (CHUNKS_WAITING_MAX - self.waiting.len()).min(CHUNKS_IN_FLIGHT_MAX)
    }
}

impl Stage {
    fn begun() -> Stage {
        Stage::Fetching(Arriving::default())
    }

    /// Drops what was loaded, where time allows: it may be a whole state.
    fn discard(self, out: &mut Outputs) {
        let loaded = match &self {
            Stage::Fetching(arriving) => arriving.loader.partial(),
            Stage::Finishing(state) | Stage::Loaded(state) => Some(state.view()),
        };
        out.effects.extend(loaded.map(|loaded| Effect::Discard(Garbage(loaded))));
    }
}

impl Fetch {
    /// How many chunks can be taken; none when all are here.
    fn capacity(&self) -> usize {
        match &self.stage {
            Stage::Fetching(arriving) if !self.is_whole => arriving.capacity(),
            Stage::Fetching(_) | Stage::Finishing(_) | Stage::Loaded(_) => 0,
        }
    }

    /// Whether everything that came is written, and only the sender can bring this further.
    fn waits_for_sender(&self) -> bool {
        self.capacity() > 0 && self.file.is_idle()
    }

    /// Takes the chunks that are next, as far as they are here and there is room; how many.
    ///
    /// # Errors
    /// One does not add up.
    fn take_arrived(&mut self) -> Result<usize, SnapshotError> {
        let mut taken = 0;
        while self.capacity() > 0
            && let Stage::Fetching(arriving) = &mut self.stage
            && let Some(chunk) = arriving.out_of_order.remove(&self.next)
        {
            arriving.loader.feed(&chunk.data)?;
            arriving.waiting.push_back(chunk.data);
            self.next += 1;
            self.is_whole = chunk.last;
            taken += 1;
        }
        Ok(taken)
    }

    /// Writes the next chunk, if there is one and none is being written.
    fn write_waiting(&mut self, disk: &mut DiskQueue) {
        if self.file.is_idle()
            && let Stage::Fetching(arriving) = &mut self.stage
            && let Some(chunk) = arriving.waiting.pop_front()
        {
            self.file.push(chunk, disk);
        }
    }
}

impl Receiving {
    /// Whether nothing is on its way.
    pub(crate) fn is_idle(&self) -> bool {
        self.fetch.is_none() && self.installing.is_none()
    }

    /// A snapshot that is loaded and waits for the disk to be quiet, and whose it is.
    pub(crate) fn loaded(&self) -> Option<(NodeId, &StateMachine)> {
        match self.fetch.as_ref()? {
            Fetch { stage: Stage::Loaded(state), announced, .. } => Some((announced.from, state)),
            _ => None,
        }
    }

    /// Whether there is one.
    pub(crate) fn is_loaded(&self) -> bool {
        self.loaded().is_some()
    }

    /// Asks again for the room that the disk refused to what arrives, if it did.
    pub(crate) fn retry_file(&mut self, disk: &mut DiskQueue) {
        if let Some(fetch) = &mut self.fetch {
            fetch.file.retry(disk);
        }
    }

    /// When to ask again.
    pub(crate) fn next_wakeup(&self) -> Option<Instant> {
        (!self.is_idle()).then_some(self.next_fetch_at)
    }

    /// Whom this member pulls a snapshot from, and what it has to say about it.
    fn next_fetch(&self) -> Option<(NodeId, pb::SnapshotFetch)> {
        if let Some(Installing { from, meta: SnapshotMeta { index, term, .. }, .. }) = &self.installing {
            return Some((*from, pb::SnapshotFetch { index: index.0, term: term.0, chunk: 0, room: 0 }));
        }
        let fetch = self.fetch.as_ref()?;
        let SnapshotMeta { index, term, .. } = &fetch.announced.meta;
        let room = fetch.capacity() as u32;
        let request = pb::SnapshotFetch { index: index.0, term: term.0, chunk: fetch.next, room };
        Some((fetch.announced.from, request))
    }
}

/// How long a sender may give nothing.
fn sender_timeout(ctx: &NodeContext) -> Duration {
    ctx.config.election_timeout * IDLE_ELECTION_TIMEOUTS
}

impl Snapshots {
    /// A leader announces a snapshot that this member does not have.
    pub(crate) fn snapshot_announced(
        &mut self,
        ctx: &NodeContext,
        log: &mut Log,
        announced: Announced,
        out: &mut Outputs,
    ) {
        if let Some(fetch) = &mut self.receiving.fetch {
            let had = &fetch.announced;
            let same_leader = (had.from, had.leads_in) == (announced.from, announced.leads_in);
            if had.meta == announced.meta && (had.from == announced.from || fetch.is_whole) {
                fetch.announced = announced;
                return;
            }
            if same_leader && fetch.is_whole {
                self.receiving.announced = Some(announced);
                return;
            }
            if same_leader && announced.meta.index <= had.meta.index {
                // It was overtaken by the one that is being fetched.
                return;
            }
            // The leader gave the other one up; or there is a new leader, and raft-rs would not take the other one.
            self.receiving_abandon(log, out);
        }
        self.receiving_begin(ctx, log, announced, out);
    }

    fn receiving_begin(&mut self, ctx: &NodeContext, log: &mut Log, announced: Announced, out: &mut Outputs) {
        self.checkpoint_abandon(log, out);
        let file = CheckpointFile::new(&announced.meta);
        let give_up_at = ctx.now + sender_timeout(ctx);
        let fetch = Fetch { announced, file, next: 0, is_whole: false, stage: Stage::begun(), give_up_at };
        (self.receiving.fetch, self.receiving.retries) = (Some(fetch), 0);
        self.receiving_send_fetch(ctx, out);
    }

    /// Begins with what was announced while another one was whole, if it still brings something.
    fn receiving_begin_announced(&mut self, ctx: &NodeContext, log: &mut Log, out: &mut Outputs) {
        let announced = self.receiving.announced.take();
        if let Some(announced) = announced.filter(|announced| !log.consensus.contains(&announced.meta)) {
            self.receiving_begin(ctx, log, announced, out);
        }
    }

    /// Asks for the next chunks, or says that this member is at work, when it is time to; or gives up.
    pub(crate) fn receiving_wakeup(&mut self, ctx: &NodeContext, log: &mut Log, out: &mut Outputs) {
        if let Some(fetch) = &self.receiving.fetch
            && !fetch.is_whole
        {
            if log.consensus.contains(&fetch.announced.meta) {
                return self.receiving_cancel_redundant(ctx, log, out);
            }
            if fetch.waits_for_sender() && fetch.give_up_at <= ctx.now {
                out.mark(Mark::SnapshotSenderGivenUp);
                return self.receiving_abandon(log, out);
            }
        }
        if self.receiving.next_fetch_at <= ctx.now {
            self.receiving.retries += 1;
            self.receiving_send_fetch(ctx, out);
        }
    }

    fn receiving_send_fetch(&mut self, ctx: &NodeContext, out: &mut Outputs) {
        let Some((to, request)) = self.receiving.next_fetch() else { return };
        let doubled = if request.room > 0 { self.receiving.retries.min(8) } else { 0 };
        let interval = (ctx.retry_interval() * (1 << doubled)).min(ctx.config.election_timeout);
        self.receiving.next_fetch_at = ctx.now + interval;
        ctx.send_peer(to, Body::SnapshotFetch(request), out);
    }

    /// A chunk arrives.
    pub(crate) fn snapshot_chunk(
        &mut self,
        ctx: &NodeContext,
        log: &mut Log,
        from: NodeId,
        chunk: pb::SnapshotChunk,
        out: &mut Outputs,
    ) {
        let Some(fetch) = &mut self.receiving.fetch else { return };
        let Announced { from: sender, meta, .. } = &fetch.announced;
        if (*sender, meta.index.0, meta.term.0) != (from, chunk.index, chunk.term) || fetch.is_whole {
            return;
        }
        if chunk.gone {
            // Unless it was overtaken by what it says is gone.
            return if chunk.chunk == fetch.next {
                self.receiving_abandon(log, out)
            };
        }
        let expected = fetch.next..fetch.next + CHUNKS_IN_FLIGHT_MAX as u64;
        if let Stage::Fetching(arriving) = &mut fetch.stage
            && expected.contains(&chunk.chunk)
        {
            arriving.out_of_order.insert(chunk.chunk, chunk);
            self.receiving_take(ctx, log, out);
        }
    }

    /// Takes what has arrived, sees that it is written, and tells the sender if that makes a difference.
    fn receiving_take(&mut self, ctx: &NodeContext, log: &mut Log, out: &mut Outputs) {
        let give_up_at = ctx.now + sender_timeout(ctx);
        let fetch = self.receiving.fetch.as_mut().expect("something of it arrived or was written");
        let had_capacity = fetch.capacity() > 0;
        // What is written now makes room for what came early.
        fetch.write_waiting(&mut log.disk);
        let Ok(taken) = fetch.take_arrived() else {
            out.mark(Mark::SnapshotChunkDamaged);
            return self.receiving_abandon(log, out);
        };
        fetch.write_waiting(&mut log.disk);
        // However long the disk took, the sender had no part in it.
        fetch.give_up_at = give_up_at;
        if fetch.capacity() > 0 && (taken > 0 || !had_capacity) {
            self.receiving.retries = self.receiving.retries.saturating_sub(1);
            self.receiving_send_fetch(ctx, out);
        }
    }

    /// A disk operation ended that may be the file's.
    pub(crate) fn received_file_done(
        &mut self,
        ctx: &NodeContext,
        log: &mut Log,
        op: DiskOp,
        result: &Result<DiskReply, DiskError>,
        out: &mut Outputs,
    ) -> Result<(), HaltReason> {
        let progress = match &mut self.receiving.fetch {
            Some(fetch) => fetch.file.disk_done(op, result, &mut log.disk)?,
            None => FileProgress::NotOurs,
        };
        match progress {
            FileProgress::NotOurs => {
                // It was for a file that was given up, but a disk that has failed is not trusted with others either.
                if let Err(error @ DiskError::Io(_)) = result {
                    return Err(HaltReason::of_disk("tidy up".to_owned(), error));
                }
            }
            FileProgress::Busy => {}
            FileProgress::Wrote => self.chunk_written(ctx, log, out),
            FileProgress::Complete => self.received_file_complete(ctx, log, out),
            FileProgress::NoSpace if self.reserve.release(0, &mut log.disk) => out.mark(Mark::ReserveSpent),
            FileProgress::NoSpace => {
                self.receiving_abandon(log, out);
                self.receiving_begin_announced(ctx, log, out);
            }
        }
        Ok(())
    }

    fn chunk_written(&mut self, ctx: &NodeContext, log: &mut Log, out: &mut Outputs) {
        let fetch = self.receiving.fetch.as_ref().expect("a chunk of it was written");
        let all_written = matches!(&fetch.stage, Stage::Fetching(arriving) if arriving.waiting.is_empty());
        if fetch.is_whole && all_written {
            self.received_whole(ctx, log, out);
        } else {
            self.receiving_take(ctx, log, out);
        }
    }

    /// All chunks are written: the file becomes durable if they are the snapshot that was announced.
    fn received_whole(&mut self, ctx: &NodeContext, log: &mut Log, out: &mut Outputs) {
        let fetch = self.receiving.fetch.as_mut().expect("it was received");
        let Stage::Fetching(Arriving { loader, .. }) = std::mem::replace(&mut fetch.stage, Stage::begun()) else {
            unreachable!("chunks were being written");
        };
        let loaded = loader.partial();
        match loader.finish() {
            Ok((meta, state)) if meta == fetch.announced.meta => {
                fetch.stage = Stage::Finishing(Box::new(state));
                fetch.file.finish(&mut log.disk);
            }
            Ok(_) | Err(_) => {
                out.mark(Mark::SnapshotDamaged);
                out.effects.extend(loaded.map(|loaded| Effect::Discard(Garbage(loaded))));
                self.receiving_abandon(log, out);
                self.receiving_begin_announced(ctx, log, out);
            }
        }
    }

    fn received_file_complete(&mut self, ctx: &NodeContext, log: &mut Log, out: &mut Outputs) {
        let fetch = self.receiving.fetch.as_mut().expect("its file is complete");
        if log.consensus.contains(&fetch.announced.meta) {
            return self.receiving_cancel_redundant(ctx, log, out);
        }
        let Stage::Finishing(state) = std::mem::replace(&mut fetch.stage, Stage::begun()) else {
            unreachable!("the file was being finished");
        };
        fetch.stage = Stage::Loaded(state);
    }

    /// The log has by itself what is being fetched. raft-rs says so to the leader, which may wait for it.
    fn receiving_cancel_redundant(&mut self, ctx: &NodeContext, log: &mut Log, out: &mut Outputs) {
        let Some(fetch) = &self.receiving.fetch else { return };
        let message = fetch.announced.message.clone();
        self.install_refused(ctx, log, out);
        log.consensus.receive_fetched(&message);
    }

    /// Gives up what is being fetched.
    pub(crate) fn receiving_abandon(&mut self, log: &mut Log, out: &mut Outputs) {
        let Some(fetch) = self.receiving.fetch.take() else { return };
        if matches!(fetch.stage, Stage::Finishing(_) | Stage::Loaded(_)) {
            // It may have its name by now.
            let name = checkpoint_name(fetch.announced.meta.term, fetch.announced.meta.index);
            log.disk.issue(DiskAction::Remove { file: name.into() });
        }
        fetch.file.abandon(&mut log.disk);
        fetch.stage.discard(out);
    }

    /// Lets raft-rs know of a loaded snapshot, when the log's writes are done; true if it did.
    pub(crate) fn install_when_quiet(&self, log: &mut Log) -> bool {
        if !self.receiving.is_loaded() || !log.consensus.has_no_writes_in_flight() || log.consensus.is_installing() {
            return false;
        }
        let message = self.receiving.fetch.as_ref().expect("loaded").announced.message.clone();
        log.consensus.receive_fetched(&message);
        true
    }

    /// raft-rs did not want the loaded snapshot after all: it has the entries by now, or the term has changed.
    pub(crate) fn install_refused(&mut self, ctx: &NodeContext, log: &mut Log, out: &mut Outputs) {
        if self.receiving.fetch.is_some() {
            out.mark(Mark::SnapshotNotNeeded);
            self.receiving_abandon(log, out);
        }
        self.receiving_begin_announced(ctx, log, out);
    }

    /// raft-rs takes the loaded snapshot: the log gets its mark.
    pub(crate) fn install_begin(
        &mut self,
        ctx: &NodeContext,
        log: &mut Log,
        store: &mut Store,
        ready: &mut RaftReady,
        meta: SnapshotMeta,
        out: &mut Outputs,
    ) {
        let fetch = self.receiving.fetch.take().expect("only loaded snapshots are announced to raft-rs");
        let Stage::Loaded(state) = fetch.stage else { unreachable!("it is loaded") };
        assert_eq!(fetch.announced.meta, meta, "the snapshot that was loaded is the one that is installed");
        out.mark(if ready.replaced_last > meta.index { Mark::SnapshotOverLongerLog } else { Mark::SnapshotInstalled });
        out.notes.push(Note::Installing { index: meta.index, term: meta.term });
        store.unapplied.clear();
        let hard_state = ready.hard_state;
        let write = log.writer.append([], hard_state, Some(meta.clone()));
        log.writes.begin(write, ctx.now);
        self.checkpoint_replaced(log, &state, write, meta.clone(), out);
        self.receiving.installing = Some(Installing { write, hard_state, from: fetch.announced.from, meta, state });
        log.consensus.submitted_to_wal(ready, Some(write));
    }

    /// Everything up to `write` is durable: true if that was a snapshot's mark. Then the state is replaced, and
    /// consensus goes on.
    pub(crate) fn install_durable(
        &mut self,
        ctx: &NodeContext,
        log: &mut Log,
        store: &mut Store,
        write: WriteId,
        out: &mut Outputs,
    ) -> bool {
        let installed = self.receiving.installing.take_if(|installing| installing.write <= write);
        let Some(Installing { hard_state, meta, state, .. }) = installed else { return false };
        store.hashes.forget(out);
        let before = std::mem::replace(&mut store.state, *state);
        out.effects.push(Effect::Discard(Garbage(before.view())));
        let state = store.state.digest();
        out.notes.push(Note::Installed { index: meta.index, term: meta.term, state });
        store.divergence.applied(meta.index, state);
        out.notes.push(Note::Configured { index: meta.index, conf: meta.conf_state });
        log.consensus.installed(hard_state);
        let header = store.header(ctx, log);
        store.reauthorize_watchers(out);
        store.watches.applied(store.state.as_view(), &header, ctx.now, out);
        self.receiving_begin_announced(ctx, log, out);
        true
    }
}
