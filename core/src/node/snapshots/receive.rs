//! Receives a snapshot: pulls it in chunks, verifies it as it arrives, makes it durable as a checkpoint, and only then
//! passes the snapshot message to raft-rs. Nothing else uses consensus during the installation.
//!
//! Chunks are fetched while earlier ones are being written. The receiver keeps contacting the sender until the snapshot
//! is installed, so that a slow disk is not mistaken for a dead follower.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;

use super::send;
use crate::activity::Event;
use crate::consensus::RaftReady;
use crate::disk_queue::DiskQueue;
use crate::effect::{DiskAction, Effect, Garbage, HaltReason, Note, Outputs};
use crate::encryption::KeyId;
use crate::input::{DiskError, DiskReply};
use crate::job::Job;
use crate::log::{HardState, SnapshotMeta};
use crate::mark::Mark;
use crate::node::context::NodeContext;
use crate::node::log::Log;
use crate::node::snapshots::Snapshots;
use crate::node::snapshots::checkpoint_file::{CheckpointFile, FileProgress};
use crate::node::snapshots::window::chunks_in_flight_max;
use crate::node::store::Store;
use crate::node::store::compression::Compression;
use crate::node::store::recent_digests::RecentDigests;
use crate::peer::Body;
use crate::proto::detcdpeer as pb;
use crate::snapshot::{SEALED_MAGIC, SnapshotError, SnapshotLoader, checkpoint_name};
use crate::state_machine::StateMachine;
use crate::time::Instant;
use crate::types::{DiskOp, NodeId, Term, WriteId};

/// A transfer is abandoned after this many election timeouts without a chunk. That is longer than the sender's own
/// timeout, because continuing is cheaper than restarting while the sender still has the snapshot.
const IDLE_ELECTION_TIMEOUTS: u32 = send::IDLE_ELECTION_TIMEOUTS + 1;

/// The maximum number of chunks in one write. A write takes two round trips through the driver, whatever its size.
const CHUNKS_PER_WRITE_MAX: usize = 8;

/// The state of an incoming snapshot transfer.
#[derive(Default)]
pub(crate) struct Receiving {
    fetch: Option<Fetch>,
    installing: Option<Installing>,
    /// A newer snapshot that the same leader announced after the current one had fully arrived. It is fetched
    /// afterwards.
    announced: Option<Announced>,
    /// When to send the next fetch request.
    next_fetch_at: Instant,
    /// The number of recent retries. They back off, because a slow link also has to carry every resent chunk.
    retries: u32,
}

/// A snapshot whose WAL snapshot record is not durable yet. Until it is, clients see the previous state: a power loss
/// would return the member to that state, and reads would go back in time.
struct Installing {
    write: WriteId,
    hard_state: Option<HardState>,
    from: NodeId,
    meta: SnapshotMeta,
    state: Box<StateMachine>,
}

/// A snapshot that a leader has announced in a Raft message.
pub(crate) struct Announced {
    pub(crate) from: NodeId,
    /// The leader's term.
    pub(crate) leads_in: Term,
    pub(crate) meta: SnapshotMeta,
    /// The Raft message, which is passed to raft-rs when the snapshot has been fetched.
    pub(crate) message: Bytes,
}

struct Fetch {
    announced: Announced,
    file: CheckpointFile,
    /// The number of the next chunk that is needed.
    next: u64,
    /// Whether the last chunk has arrived.
    is_whole: bool,
    stage: Stage,
    give_up_at: Instant,
}

enum Stage {
    /// Chunks are arriving and being written.
    Fetching(Arriving),
    /// All chunks are written, and the file is being made durable.
    Finishing(Box<StateMachine>),
    /// The file is durable. Installation waits for the outstanding WAL writes.
    Loaded(Box<StateMachine>),
}

#[derive(Default)]
struct Arriving {
    loader: Box<SnapshotLoader>,
    /// The maximum number of chunks in flight.
    window: usize,
    /// Chunks that arrived ahead of the next one that is needed.
    out_of_order: BTreeMap<u64, pb::SnapshotChunk>,
    /// Chunks that the sender has cut before a checksum.
    unverified: Vec<Bytes>,
    /// Verified chunks that wait for the disk, in groups that end with a checksum.
    waiting: VecDeque<Vec<Bytes>>,
}

impl Receiving {
    /// Returns the master key of the incoming snapshot's file, if there is such a file.
    pub(super) fn key(&self) -> Option<Option<KeyId>> {
        self.fetch.as_ref().map(|fetch| fetch.file.key())
    }

    /// Returns the incoming snapshot's file.
    pub(super) fn file(&mut self) -> Option<&mut CheckpointFile> {
        self.fetch.as_mut().map(|fetch| &mut fetch.file)
    }

    /// Returns the metadata of the snapshot that is being fetched.
    pub(super) fn fetched(&self) -> Option<&SnapshotMeta> {
        self.fetch.as_ref().map(|fetch| &fetch.announced.meta)
    }
}

impl Arriving {
    /// The chunks that wait for the disk shrink the window, once they would fill it.
    fn capacity(&self) -> usize {
        let waiting: usize = self.waiting.iter().map(Vec::len).sum();
        self.window.saturating_sub(waiting.saturating_sub(self.window))
    }

    /// Takes the bytes of the next write.
    fn take_write(&mut self) -> Option<Bytes> {
        let mut chunks = self.waiting.pop_front()?;
        while let Some(group) = self.waiting.pop_front_if(|group| chunks.len() + group.len() <= CHUNKS_PER_WRITE_MAX) {
            chunks.extend(group);
        }
        Some(<[Bytes; 1]>::try_from(chunks).map_or_else(|chunks| chunks.concat().into(), |[whole]| whole))
    }
}

impl Stage {
    fn begun(ctx: &NodeContext) -> Stage {
        let loader = Box::new(SnapshotLoader::for_member(&ctx.config));
        Stage::Fetching(Arriving { loader, window: chunks_in_flight_max(&ctx.config), ..Arriving::default() })
    }

    /// Passes the loaded state to the driver to drop, since it may be large.
    fn discard(self, out: &mut Outputs) {
        let loaded = match &self {
            Stage::Fetching(arriving) => arriving.loader.partial(),
            Stage::Finishing(state) | Stage::Loaded(state) => Some(state.view()),
        };
        out.effects.extend(loaded.map(|loaded| Effect::Discard(Garbage(loaded))));
    }
}

impl Fetch {
    /// Returns how many more chunks can be buffered now, or 0 if all have arrived.
    fn capacity(&self) -> usize {
        match &self.stage {
            Stage::Fetching(arriving) if !self.is_whole => arriving.capacity(),
            Stage::Fetching(_) | Stage::Finishing(_) | Stage::Loaded(_) => 0,
        }
    }

    /// Returns whether all received chunks are written, so that progress depends only on the sender.
    fn waits_for_sender(&self) -> bool {
        self.capacity() > 0 && self.file.is_idle()
    }

    /// Feeds the chunks that are next in order to the loader, as far as the buffer allows, and returns their number.
    ///
    /// # Errors
    /// Fails if a chunk is damaged.
    fn take_arrived(&mut self, jobs: &mut Vec<Job>) -> Result<usize, SnapshotError> {
        let mut taken = 0;
        while self.capacity() > 0
            && let Stage::Fetching(arriving) = &mut self.stage
            && let Some(chunk) = arriving.out_of_order.remove(&self.next)
        {
            arriving.loader.feed_shared(chunk.data.clone(), jobs)?;
            arriving.unverified.push(chunk.data);
            if arriving.loader.has_verified_all() {
                arriving.waiting.push_back(std::mem::take(&mut arriving.unverified));
            } else if chunk.last {
                return Err(SnapshotError::Incomplete);
            }
            self.next += 1;
            self.is_whole = chunk.last;
            taken += 1;
        }
        Ok(taken)
    }

    /// Starts writing the next buffered chunks if the file is idle.
    fn write_waiting(&mut self, log: &mut Log) {
        if self.file.is_idle()
            && let Stage::Fetching(arriving) = &mut self.stage
            && let Some(chunk) = arriving.take_write()
        {
            self.file.push(chunk, &mut log.jobs, &mut log.disk);
        }
    }
}

impl Receiving {
    /// Returns whether no snapshot is being fetched or installed.
    pub(crate) fn is_idle(&self) -> bool {
        self.fetch.is_none() && self.installing.is_none()
    }

    /// Returns the sender and the state of a snapshot that is fully loaded and waits to be installed.
    pub(crate) fn loaded(&self) -> Option<(NodeId, &StateMachine)> {
        match self.fetch.as_ref()? {
            Fetch { stage: Stage::Loaded(state), announced, .. } => Some((announced.from, state)),
            _ => None,
        }
    }

    /// Returns whether the incoming snapshot has compressed values, as far as its header has arrived.
    pub(crate) fn is_compressed(&self) -> bool {
        matches!(&self.fetch, Some(Fetch { stage: Stage::Fetching(arriving), .. }) if arriving.loader.is_compressed())
    }

    /// Returns whether a fully loaded snapshot waits to be installed.
    pub(crate) fn is_loaded(&self) -> bool {
        self.loaded().is_some()
    }

    /// Retries the incoming file's allocation, if it found the disk full.
    pub(crate) fn retry_file(&mut self, disk: &mut DiskQueue) {
        if let Some(file) = self.file() {
            file.retry(disk);
        }
    }

    /// Returns when the next fetch request is due.
    pub(crate) fn next_wakeup(&self) -> Option<Instant> {
        (!self.is_idle()).then_some(self.next_fetch_at)
    }

    /// Returns the sender of the current snapshot, and the fetch request to send to it.
    fn next_fetch(&self) -> Option<(NodeId, pb::SnapshotFetch)> {
        if let Some(Installing { from, meta: SnapshotMeta { index, term, .. }, .. }) = &self.installing {
            return Some((*from, pb::SnapshotFetch { index: index.0, term: term.0, chunk: 0, room: 0 }));
        }
        let fetch = self.fetch.as_ref()?;
        let SnapshotMeta { index, term, .. } = &fetch.announced.meta;
        let request =
            pb::SnapshotFetch { index: index.0, term: term.0, chunk: fetch.next, room: fetch.capacity() as u32 };
        Some((fetch.announced.from, request))
    }
}

/// Returns how long to wait for a chunk before the transfer is abandoned.
fn sender_timeout(ctx: &NodeContext) -> Duration {
    ctx.config.election_timeout * IDLE_ELECTION_TIMEOUTS
}

impl Snapshots {
    /// Handles a leader's announcement of a snapshot that this member needs. Starts fetching it, unless it is being
    /// fetched, is outdated, or has to wait for the current one to be installed.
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
                // If the sender has compressed more since, its chunks fail validation and the transfer restarts.
                fetch.announced = announced;
                return;
            }
            if same_leader && fetch.is_whole {
                self.receiving.announced = Some(announced);
                return;
            }
            if same_leader && announced.meta.index <= had.meta.index {
                // This announcement is older than the snapshot that is being fetched.
                return;
            }
            // The leader has abandoned the current snapshot, or raft-rs would reject it because the leader has changed.
            self.receiving_abandon(log, out);
        }
        self.receiving_begin(ctx, log, announced, out);
    }

    fn receiving_begin(&mut self, ctx: &NodeContext, log: &mut Log, announced: Announced, out: &mut Outputs) {
        self.checkpoint_abandon(log, out);
        let file = CheckpointFile::new(&announced.meta, log.writer.generate_key(SEALED_MAGIC), None);
        let give_up_at = ctx.now + sender_timeout(ctx);
        let fetch = Fetch { announced, file, next: 0, is_whole: false, stage: Stage::begun(ctx), give_up_at };
        let Announced { from, meta, .. } = &fetch.announced;
        out.activity.events.push(Event::SnapshotFetchStarted { from: *from, index: meta.index });
        (self.receiving.fetch, self.receiving.retries) = (Some(fetch), 0);
        self.receiving_send_fetch(ctx, out);
    }

    /// Starts fetching the snapshot whose announcement was postponed, if it is still needed.
    fn receiving_begin_announced(&mut self, ctx: &NodeContext, log: &mut Log, out: &mut Outputs) {
        let announced = self.receiving.announced.take();
        if let Some(announced) = announced.filter(|announced| !log.consensus.contains(&announced.meta)) {
            self.receiving_begin(ctx, log, announced, out);
        }
    }

    /// Runs the transfer's timers: repeats the fetch request, which also serves as a keepalive, or abandons a transfer
    /// that has timed out or is no longer needed.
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

    /// Handles a snapshot chunk from `from`. Ignores chunks of other snapshots, and those outside the window.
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
            // The sender no longer has the snapshot. Ignore that if it answers an outdated request.
            return if chunk.chunk == fetch.next {
                self.receiving_abandon(log, out)
            };
        }
        if let Stage::Fetching(arriving) = &mut fetch.stage
            && (fetch.next..fetch.next + arriving.window as u64).contains(&chunk.chunk)
        {
            arriving.out_of_order.insert(chunk.chunk, chunk);
            self.receiving_take(ctx, log, out);
        }
    }

    /// Verifies and writes the chunks that have arrived, and requests more if the window has moved.
    fn receiving_take(&mut self, ctx: &NodeContext, log: &mut Log, out: &mut Outputs) {
        let give_up_at = ctx.now + sender_timeout(ctx);
        let fetch = self.receiving.fetch.as_mut().expect("something of it arrived or was written");
        let had_capacity = fetch.capacity() > 0;
        // Starting a write frees buffer space for chunks that arrived out of order.
        fetch.write_waiting(log);
        let Ok(taken) = fetch.take_arrived(&mut out.jobs) else {
            out.mark(Mark::SnapshotChunkDamaged);
            return self.receiving_abandon(log, out);
        };
        fetch.write_waiting(log);
        // Restart the sender's timeout, so that time spent waiting for the disk does not count against it.
        fetch.give_up_at = give_up_at;
        if fetch.capacity() > 0 && (taken > 0 || !had_capacity) {
            self.receiving.retries = self.receiving.retries.saturating_sub(1);
            self.receiving_send_fetch(ctx, out);
        }
    }

    /// Handles a completed disk operation that may belong to the incoming snapshot's file.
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
                // The operation was for an abandoned file, but any I/O error means that the disk cannot be trusted.
                if let Err(error @ DiskError::Io(_)) = result {
                    return Err(HaltReason::of_disk("remove or write an obsolete file".to_owned(), error));
                }
            }
            FileProgress::Busy => {}
            FileProgress::Wrote => self.chunk_written(ctx, log, out),
            FileProgress::Complete => self.received_file_complete(ctx, log, out),
            FileProgress::NoSpace if self.reserve.release(0, &mut log.disk) => out.mark(Mark::ReserveSpent),
            FileProgress::NoSpace => {
                log.snapshot_refused_at = Some(log.consensus.last());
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

    /// Completes the file after all chunks are written, if they form the announced snapshot.
    fn received_whole(&mut self, ctx: &NodeContext, log: &mut Log, out: &mut Outputs) {
        let fetch = self.receiving.fetch.as_mut().expect("it was received");
        let Stage::Fetching(Arriving { loader, .. }) = std::mem::replace(&mut fetch.stage, Stage::begun(ctx)) else {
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
        let Stage::Finishing(state) = std::mem::replace(&mut fetch.stage, Stage::begun(ctx)) else {
            unreachable!("the file was being finished");
        };
        fetch.stage = Stage::Loaded(state);
    }

    /// Cancels a transfer because the log has caught up by itself. raft-rs still gets the snapshot message, so that it
    /// responds to the leader, which may be waiting.
    fn receiving_cancel_redundant(&mut self, ctx: &NodeContext, log: &mut Log, out: &mut Outputs) {
        let Some(fetch) = &self.receiving.fetch else { return };
        let message = fetch.announced.message.clone();
        self.install_refused(ctx, log, out);
        log.consensus.receive_fetched(&message);
    }

    /// Abandons the snapshot that is being fetched, if any, and removes its file.
    pub(crate) fn receiving_abandon(&mut self, log: &mut Log, out: &mut Outputs) {
        let Some(fetch) = self.receiving.fetch.take() else { return };
        let name = checkpoint_name(fetch.announced.meta.term, fetch.announced.meta.index).into();
        if matches!(fetch.stage, Stage::Finishing(_) | Stage::Loaded(_)) && !self.damaged_files.contains(&name) {
            // The temporary file may already have been renamed.
            log.disk.issue(DiskAction::Remove { file: name });
        }
        fetch.file.abandon(&self.damaged_files, &mut log.disk);
        fetch.stage.discard(out);
        out.activity.events.push(Event::SnapshotFetchAbandoned);
    }

    /// Passes a loaded snapshot's message to raft-rs if no WAL write is outstanding. Returns whether it did.
    pub(crate) fn install_when_quiet(&self, log: &mut Log) -> bool {
        if !self.receiving.is_loaded() || !log.consensus.has_no_writes_in_flight() || log.consensus.is_installing() {
            return false;
        }
        let message = self.receiving.fetch.as_ref().expect("loaded").announced.message.clone();
        log.consensus.receive_fetched(&message);
        true
    }

    /// Discards a fetched snapshot that raft-rs does not need, because the log has caught up or the term has changed.
    pub(crate) fn install_refused(&mut self, ctx: &NodeContext, log: &mut Log, out: &mut Outputs) {
        if self.receiving.fetch.is_some() {
            out.mark(Mark::SnapshotNotNeeded);
            self.receiving_abandon(log, out);
        }
        self.receiving_begin_announced(ctx, log, out);
    }

    /// Starts installing a snapshot that raft-rs has accepted, by appending its snapshot record to the WAL.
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
        store.discard_unapplied(out);
        let hard_state = ready.hard_state;
        let write = log.writer.append([], hard_state, Some(meta.clone()));
        log.writes.begin(write, ctx.now);
        self.checkpoint_replaced(log, &state, write, meta.clone(), out);
        self.checkpoints.pending_key = fetch.file.key();
        self.receiving.installing = Some(Installing { write, hard_state, from: fetch.announced.from, meta, state });
        log.consensus.submitted_to_wal(ready, Some(write));
    }

    /// Called when the WAL is durable up to `write`. If that includes the record of the snapshot that is being
    /// installed, replaces the state machine, resumes consensus and returns the former state.
    pub(crate) fn install_durable(
        &mut self,
        ctx: &NodeContext,
        log: &mut Log,
        store: &mut Store,
        write: WriteId,
        out: &mut Outputs,
    ) -> Option<StateMachine> {
        let installed = self.receiving.installing.take_if(|installing| installing.write <= write);
        let Installing { hard_state, meta, state, .. } = installed?;
        store.hashes.forget(out);
        store.compression = Compression::new(&ctx.config);
        let before = std::mem::replace(&mut store.state, state.with_index_width(ctx.config.index_width));
        out.effects.push(Effect::Discard(Garbage(before.view())));
        let state = store.state.digest();
        out.notes.push(Note::Installed { index: meta.index, term: meta.term, state });
        store.divergence.applied(meta.index, state);
        store.digests = RecentDigests::starting_at(store.state.as_view());
        store.report_configuration(log, out);
        log.consensus.installed(hard_state);
        store.pass_bindings(log);
        let header = store.header(ctx, log);
        store.reauthorize_watchers(out);
        store.watches.applied(store.state.as_view(), &header, ctx.now, out);
        self.receiving_begin_announced(ctx, log, out);
        Some(before)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::snapshot::SnapshotWriter;
    use crate::types::ClusterId;

    #[test]
    fn a_chunk_that_ends_before_a_checksum_is_not_written_yet_and_cannot_be_the_last() {
        let meta = SnapshotMeta::default();
        let mut writer = SnapshotWriter::new(StateMachine::default().view(), meta.clone(), ClusterId(0));
        let whole = writer.next_chunk(1).expect("there is a header");
        let mut fetch = Fetch {
            file: CheckpointFile::new(&meta, None, None),
            announced: Announced { from: NodeId(1), leads_in: Term(1), meta, message: Bytes::new() },
            next: 0,
            is_whole: false,
            stage: Stage::Fetching(Arriving { window: 4, ..Arriving::default() }),
            give_up_at: Instant::NEVER,
        };
        let mut take = |data: Bytes, last| {
            let Stage::Fetching(arriving) = &mut fetch.stage else { unreachable!() };
            arriving.out_of_order.insert(fetch.next, pb::SnapshotChunk { data, last, ..Default::default() });
            fetch.take_arrived(&mut Vec::new())?;
            let Stage::Fetching(arriving) = &mut fetch.stage else { unreachable!() };
            Ok(arriving.take_write())
        };
        assert_eq!(take(whole.slice(..5), false), Ok(None));
        assert_eq!(take(whole.slice(5..), false), Ok(Some(whole.clone())));
        assert_eq!(take(whole.slice(..2), true), Err(SnapshotError::Incomplete));
    }
}
