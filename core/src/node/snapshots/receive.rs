//! Receives a snapshot: pulls it in chunks, verifies it as it arrives, makes it durable as a checkpoint, and only then
//! passes the snapshot message to raft-rs. `install.rs` continues from there.
//!
//! The snapshot's state is built beside the member's own for as long as both fit into memory (`headroom.rs`). Otherwise
//! it is only written, and then verified on disk. A learner gives up a snapshot that does not fit by itself.
//!
//! The file is a copy of the chunks, unless the store has value files and both states fit. The values then go straight
//! into value files, and the member writes a checkpoint that names those, so that the disk holds each value only once.
//!
//! Chunks are fetched while earlier ones are being written. The receiver keeps contacting the sender until the snapshot
//! is installed, so that a slow disk is not mistaken for a dead follower.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;

use super::send;
use crate::activity::Event;
use crate::effect::{DiskAction, Effect, Garbage, HaltReason, Outputs};
use crate::encryption::KeyId;
use crate::input::{DiskError, DiskReply, MemoryUse};
use crate::job::Job;
use crate::log::SnapshotMeta;
use crate::mark::Mark;
use crate::node::context::NodeContext;
use crate::node::log::Log;
use crate::node::snapshots::Snapshots;
use crate::node::snapshots::checkpoint_file::{CheckpointFile, FileProgress};
use crate::node::snapshots::headroom::Headroom;
use crate::node::snapshots::install::Installing;
use crate::node::snapshots::read_back::ReadBack;
use crate::node::snapshots::window::chunks_in_flight_max;
use crate::node::store::Store;
use crate::peer::Body;
use crate::proto::detcdpeer as pb;
use crate::snapshot::{SEALED_MAGIC, SnapshotError, SnapshotLoader, SnapshotWriter, checkpoint_name};
use crate::state_machine::{StateMachine, StoreView};
use crate::time::Instant;
use crate::types::{DiskOp, NodeId, Term};
use crate::values::placer::Placer;

/// A transfer is abandoned after this many election timeouts without a chunk. That is longer than the sender's own
/// timeout, because continuing is cheaper than restarting while the sender still has the snapshot.
const IDLE_ELECTION_TIMEOUTS: u32 = send::IDLE_ELECTION_TIMEOUTS + 1;

/// The maximum number of chunks in one write. A write takes two round trips through the driver, whatever its size.
const CHUNKS_PER_WRITE_MAX: usize = 8;

/// After a snapshot has found the disk full, the next one waits this many times as long as that attempt has taken.
const FULL_DISK_PAUSE_FACTOR: u32 = 4;

/// The state of an incoming snapshot transfer.
#[derive(Default)]
pub(crate) struct Receiving {
    fetch: Option<Fetch>,
    pub(super) installing: Option<Installing>,
    pub(crate) headroom: Headroom,
    /// Moves the values of the state that is being built to disk, if it outgrows the budget.
    pub(crate) placer: Placer,
    /// A newer snapshot that the same leader announced after the current one had fully arrived. It is fetched
    /// afterwards.
    announced: Option<Announced>,
    /// When to send the next fetch request.
    next_fetch_at: Instant,
    /// The number of recent retries. They back off, because a slow link also has to carry every resent chunk.
    retries: u32,
    /// Whether the last snapshot turned out not to fit beside the member's store, when its chunks were already gone.
    pub(super) needs_copy: bool,
    /// Announcements are ignored until then, because the disk was full.
    paused_until: Instant,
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
    received_bytes: u64,
    /// The sender's estimate of the size.
    total_bytes: u64,
    stage: Stage,
    began_at: Instant,
    give_up_at: Instant,
}

enum Stage {
    /// Chunks are arriving and being written.
    Fetching(Arriving),
    /// All chunks are taken, and the file is being completed. There is no state if it did not fit into memory.
    Finishing(Option<Box<StateMachine>>),
    /// The file is durable, and is read back because its state did not fit.
    Verifying(Box<ReadBack>),
    /// The file is durable and verified. Installation waits for the outstanding WAL writes.
    Loaded(Received),
}

/// A complete snapshot.
pub(super) enum Received {
    InMemory(Box<StateMachine>),
    OnDisk {
        /// Whether it may be a later state of this member's history.
        continues_history: bool,
    },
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
    /// Whether the loader must take nothing more until a value file is written.
    is_placing: bool,
    /// Whether the chunks need not be written if they are those of a store with value files.
    may_refer: bool,
}

impl Receiving {
    /// Returns the master key of the incoming snapshot's file, if there is such a file.
    pub(super) fn key(&self) -> Option<Option<KeyId>> {
        let installed = self.installing.as_ref().map(|installing| installing.accepted.key);
        self.fetch.as_ref().map(|fetch| fetch.file.key()).or(installed)
    }

    /// Returns the incoming snapshot's file.
    pub(super) fn file(&mut self) -> Option<&mut CheckpointFile> {
        self.fetch.as_mut().map(|fetch| &mut fetch.file)
    }

    /// Returns the metadata of the snapshot that is being fetched or installed.
    pub(super) fn fetched(&self) -> Option<&SnapshotMeta> {
        let installed = self.installing.as_ref().map(|installing| &installing.accepted.meta);
        self.fetch.as_ref().map(|fetch| &fetch.announced.meta).or(installed)
    }

    /// Returns the numbers of the value files of the incoming state.
    pub(super) fn value_files(&self) -> Vec<u64> {
        let mut numbers = self.installing.as_ref().map(Installing::value_files).unwrap_or_default();
        match self.fetch.as_ref().map(|fetch| &fetch.stage) {
            Some(Stage::Fetching(arriving)) => numbers.extend(arriving.loader.value_files()),
            Some(Stage::Finishing(Some(state)) | Stage::Loaded(Received::InMemory(state))) => {
                numbers.extend(state.as_view().store.mvcc.history.files.numbers());
            }
            _ => {}
        }
        numbers
    }

    /// Takes the complete snapshot, to install it.
    pub(super) fn take_received(&mut self) -> (Announced, CheckpointFile, Received) {
        let Some(Fetch { announced, file, stage: Stage::Loaded(received), .. }) = self.fetch.take() else {
            unreachable!("only complete snapshots are passed to raft-rs");
        };
        (announced, file, received)
    }
}

impl Arriving {
    /// Returns whether the chunks go only into the loader.
    fn refers(&self) -> bool {
        self.may_refer && self.loader.is_of_large_store()
    }

    /// The chunks that wait for the disk shrink the window, once they would fill it. If memory is too tight for the
    /// snapshot's state, they do so at once, and all buffers together take one window.
    fn capacity(&self) -> usize {
        if self.is_placing {
            return 0;
        }
        let waiting: usize = self.waiting.iter().map(Vec::len).sum();
        let spare = if self.loader.keeps_state() { self.window } else { 0 };
        self.window.saturating_sub(waiting.saturating_sub(spare))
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
    fn begun(ctx: &NodeContext, may_refer: bool) -> Stage {
        let loader = Box::new(SnapshotLoader::for_member(&ctx.config));
        let window = chunks_in_flight_max(&ctx.config);
        Stage::Fetching(Arriving { loader, window, may_refer, ..Arriving::default() })
    }

    /// Passes the loaded state to the driver to drop, since it may be large.
    fn discard(self, out: &mut Outputs) {
        let loaded = match &self {
            Stage::Fetching(arriving) => arriving.loader.partial(),
            Stage::Finishing(Some(state)) | Stage::Loaded(Received::InMemory(state)) => Some(state.view()),
            Stage::Finishing(None) | Stage::Verifying(_) | Stage::Loaded(Received::OnDisk { .. }) => None,
        };
        out.effects.extend(loaded.map(|loaded| Effect::Discard(Garbage(loaded))));
    }

    /// Returns the memory that the snapshot's state takes so far.
    fn memory_bytes(&self) -> u64 {
        match self {
            Stage::Fetching(arriving) => arriving.loader.memory_bytes(),
            Stage::Finishing(Some(state)) | Stage::Loaded(Received::InMemory(state)) => state.as_view().memory_bytes(),
            Stage::Finishing(None) | Stage::Verifying(_) | Stage::Loaded(Received::OnDisk { .. }) => 0,
        }
    }
}

impl Fetch {
    /// Returns how many more chunks can be buffered now, or 0 if all have arrived.
    fn capacity(&self) -> usize {
        match &self.stage {
            Stage::Fetching(arriving) if !self.is_whole => arriving.capacity(),
            Stage::Fetching(_) | Stage::Finishing(_) | Stage::Verifying(_) | Stage::Loaded(_) => 0,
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
            self.received_bytes += chunk.data.len() as u64;
            self.total_bytes = self.total_bytes.max(chunk.total_bytes);
            arriving.unverified.push(chunk.data);
            if arriving.loader.has_verified_all() {
                let verified = std::mem::take(&mut arriving.unverified);
                if !arriving.refers() {
                    arriving.waiting.push_back(verified);
                }
            } else if chunk.last {
                return Err(SnapshotError::Incomplete);
            }
            self.next += 1;
            self.is_whole = chunk.last;
            taken += 1;
        }
        Ok(taken)
    }

    /// Stops building the snapshot's state if it does not fit beside the store `own`. Returns false if the transfer
    /// cannot continue without that state.
    fn spill_if_tight(&mut self, headroom: &Headroom, own: &StoreView, out: &mut Outputs) -> bool {
        if let Stage::Fetching(arriving) = &mut self.stage
            && arriving.loader.keeps_state()
            && headroom.excludes_two_stores(own.memory_bytes(), arriving.loader.memory_bytes())
        {
            if arriving.refers() {
                return false;
            }
            out.mark(Mark::SnapshotSpilled);
            arriving.may_refer = false;
            out.effects.extend(arriving.loader.drop_state().map(|loaded| Effect::Discard(Garbage(loaded))));
        }
        true
    }

    /// Moves values of the snapshot's state to disk, if that is due. Returns whether a paused loader may go on.
    fn place(
        &mut self,
        ctx: &NodeContext,
        log: &mut Log,
        placer: &mut Placer,
        own: &StoreView,
        out: &mut Outputs,
    ) -> bool {
        let Stage::Fetching(Arriving { loader, is_placing, .. }) = &mut self.stage else { return false };
        // A store that will need value files anyway shares the budget with the one that it replaces.
        let beside_bytes = if loader.is_of_large_store() { own.memory_bytes() } else { 0 };
        match loader.store_to_place() {
            Some(store) if !self.is_whole => {
                if log.with_io(ctx, |io| placer.advance(io, store, beside_bytes)) {
                    out.mark(Mark::ValueFileWrittenWhileLoading);
                }
            }
            _ => *placer = Placer::default(),
        }
        std::mem::replace(is_placing, placer.file.is_some()) && !*is_placing
    }

    /// If this member is a learner and the snapshot has turned out not to fit, returns by how much it would grow.
    fn excess_bytes(&self, ctx: &NodeContext, headroom: &Headroom, own: &StoreView) -> Option<u64> {
        if !self.announced.meta.conf_state.learners.contains(&ctx.config.node_id) {
            return None;
        }
        let own = own.store.size();
        let growth_bytes = match &self.stage {
            Stage::Fetching(Arriving { loader, .. }) if loader.keeps_state() => {
                let bytes = loader.memory_bytes();
                return headroom.reaches(MemoryUse::ALARM_PERCENT, bytes).then_some(bytes);
            }
            Stage::Verifying(read_back) => {
                read_back.loader.snapshot().skim()?.size().total_bytes().saturating_sub(own.total_bytes())
            }
            // Only the pass over the file shows how much of it can stay on disk.
            Stage::Fetching(Arriving { loader, .. })
                if loader.allows_placement() && ctx.config.value_budget_bytes.is_some() =>
            {
                return None;
            }
            Stage::Fetching(_) => self.received_bytes.saturating_sub(own.total_bytes()),
            Stage::Finishing(_) | Stage::Loaded(_) => return None,
        };
        headroom.excludes_growth(growth_bytes).then_some(growth_bytes)
    }

    /// Starts writing the next chunks of the checkpoint that names the snapshot's value files.
    fn write_own(&mut self, ctx: &NodeContext, log: &mut Log) {
        self.file.push_next(CHUNKS_PER_WRITE_MAX, ctx.config.checkpoint_chunk_bytes, &mut log.jobs, &mut log.disk);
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

    /// If a complete snapshot waits to be installed, returns its sender, and whether it may be a later state of `own`.
    pub(crate) fn offer(&self, own: &StoreView) -> Option<(NodeId, bool)> {
        let Fetch { stage: Stage::Loaded(received), announced, .. } = self.fetch.as_ref()? else { return None };
        let continues_history = match received {
            Received::InMemory(state) => own.may_lead_to(state.as_view()),
            Received::OnDisk { continues_history } => *continues_history,
        };
        Some((announced.from, continues_history))
    }

    /// Returns the memory that the state of an incoming snapshot takes.
    pub(crate) fn memory_bytes(&self) -> u64 {
        let fetched_bytes = self.fetch.as_ref().map_or(0, |fetch| fetch.stage.memory_bytes());
        fetched_bytes + self.installing.as_ref().map_or(0, Installing::memory_bytes)
    }

    /// Takes a measurement of the memory, with the reserve for deletions.
    pub(crate) fn on_measurement(&mut self, ctx: &NodeContext, memory: MemoryUse) {
        self.headroom.on_measurement(ctx.now, memory, self.memory_bytes());
    }

    /// Returns whether the incoming snapshot has compressed values, as far as its header has arrived.
    pub(crate) fn is_compressed(&self) -> bool {
        matches!(&self.fetch, Some(Fetch { stage: Stage::Fetching(arriving), .. }) if arriving.loader.is_compressed())
    }

    /// Returns whether a complete snapshot waits to be installed.
    pub(crate) fn is_loaded(&self) -> bool {
        matches!(self.fetch, Some(Fetch { stage: Stage::Loaded(_), .. }))
    }

    /// Retries the allocations of the incoming files that have found the disk full.
    pub(crate) fn retry_files(&mut self, log: &mut Log) {
        if let Some(file) = self.file() {
            file.retry(&mut log.disk);
        }
        self.placer.retry(&mut log.value_files, &mut log.disk);
    }

    /// Returns when the next fetch request is due.
    pub(crate) fn next_wakeup(&self) -> Option<Instant> {
        (!self.is_idle()).then_some(self.next_fetch_at)
    }

    /// Returns the sender of the current snapshot, and the fetch request to send to it.
    fn next_fetch(&self) -> Option<(NodeId, pb::SnapshotFetch)> {
        let keepalive = |meta: &SnapshotMeta, read_back: Option<&ReadBack>| pb::SnapshotFetch {
            index: meta.index.0,
            term: meta.term.0,
            read_bytes: read_back.map_or(0, ReadBack::read_bytes),
            ..pb::SnapshotFetch::default()
        };
        if let Some(installing) = &self.installing {
            return Some((installing.accepted.from, keepalive(&installing.accepted.meta, installing.loading())));
        }
        let fetch = self.fetch.as_ref()?;
        let verifying = if let Stage::Verifying(read_back) = &fetch.stage { Some(&**read_back) } else { None };
        let request = keepalive(&fetch.announced.meta, verifying);
        Some((fetch.announced.from, pb::SnapshotFetch { chunk: fetch.next, room: fetch.capacity() as u32, ..request }))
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
        if ctx.now < self.receiving.paused_until {
            return;
        }
        self.checkpoint_abandon(log, out);
        let file = CheckpointFile::new(&announced.meta, log.writer.generate_key(SEALED_MAGIC), None);
        let give_up_at = ctx.now + sender_timeout(ctx);
        let fetch = Fetch {
            announced,
            file,
            next: 0,
            is_whole: false,
            received_bytes: 0,
            total_bytes: 0,
            stage: Stage::begun(ctx, ctx.config.value_budget_bytes.is_some() && !self.receiving.needs_copy),
            began_at: ctx.now,
            give_up_at,
        };
        self.receiving.headroom.begin_transfer();
        let Announced { from, meta, .. } = &fetch.announced;
        out.activity.events.push(Event::SnapshotFetchStarted { from: *from, index: meta.index });
        (self.receiving.fetch, self.receiving.retries) = (Some(fetch), 0);
        self.receiving_send_fetch(ctx, out);
    }

    /// Starts fetching the snapshot whose announcement was postponed, if it is still needed.
    pub(super) fn receiving_begin_announced(&mut self, ctx: &NodeContext, log: &mut Log, out: &mut Outputs) {
        let announced = self.receiving.announced.take();
        if let Some(announced) = announced.filter(|announced| !log.consensus.contains(&announced.meta)) {
            self.receiving_begin(ctx, log, announced, out);
        }
    }

    /// Runs the transfer's timers: repeats the fetch request, which also serves as a keepalive, or abandons a transfer
    /// that has timed out or is no longer needed. Called in every step, so it also keeps the transfer within memory.
    pub(crate) fn receiving_wakeup(&mut self, ctx: &NodeContext, log: &mut Log, store: &Store, out: &mut Outputs) {
        if self.receiving.is_idle() {
            return;
        }
        self.receiving_fit(ctx, log, store.state.as_view(), out);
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

    /// Does what the memory allows: loads on, continues on disk only, or gives up.
    fn receiving_fit(&mut self, ctx: &NodeContext, log: &mut Log, own: &StoreView, out: &mut Outputs) {
        let Receiving { fetch, installing, headroom, placer, .. } = &mut self.receiving;
        if let Some(installing) = installing {
            installing.place_and_load(ctx, log, (placer, headroom), out);
        }
        let Some(fetch) = fetch else { return };
        if !fetch.spill_if_tight(headroom, own, out) {
            self.receiving.needs_copy = true;
            return self.receiving_abandon(log, out);
        }
        let may_continue = fetch.place(ctx, log, placer, own, out);
        if let Some(growth_bytes) = fetch.excess_bytes(ctx, headroom, own) {
            out.mark(Mark::SnapshotTooLarge);
            headroom.refuse(ctx, growth_bytes, fetch.received_bytes);
            self.receiving.announced = None;
            self.receiving_abandon(log, out);
        } else if fetch.is_whole && matches!(&fetch.stage, Stage::Fetching(arriving) if arriving.refers()) {
            // Only now is it known that the last chunks fit, too.
            self.received_whole(ctx, log, out);
        } else if may_continue {
            self.receiving_take(ctx, log, out);
            self.receiving_send_fetch(ctx, out);
            self.receiving_fit(ctx, log, own, out);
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
        store: &Store,
        op: DiskOp,
        result: &Result<DiskReply, DiskError>,
        out: &mut Outputs,
    ) -> Result<(), HaltReason> {
        let own = store.state.as_view();
        if self.loading_read_done(ctx, log, op, result, out)? {
            return Ok(());
        }
        if let Some(file) = &mut self.receiving.placer.file
            && file.disk_done(op, result, &mut log.disk)?
        {
            if file.denied_bytes().is_some() {
                self.on_full_disk(ctx, log, out);
            }
            return Ok(());
        }
        if let Some(Fetch { stage: Stage::Verifying(read_back), .. }) = &mut self.receiving.fetch
            && read_back.awaits(op)
        {
            let fed = read_back.feed(result, &mut out.jobs)?;
            self.continue_verifying(ctx, log, own, fed, out);
            return Ok(());
        }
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
            FileProgress::Complete => self.received_file_complete(ctx, log, own, out),
            FileProgress::NoSpace => self.on_full_disk(ctx, log, out),
        }
        Ok(())
    }

    /// Borrows the reserve for a file of the snapshot. Without that, gives the snapshot up, unless it is too late.
    fn on_full_disk(&mut self, ctx: &NodeContext, log: &mut Log, out: &mut Outputs) {
        if self.reserve.request(0) {
            return;
        }
        out.activity.events.extend(self.receiving.installing.as_ref().map(Installing::shortage));
        let Some(Fetch { total_bytes, received_bytes, began_at, .. }) = self.receiving.fetch else { return };
        out.activity
            .events
            .push(Event::SnapshotLacksSpace { needed_bytes: total_bytes, available_bytes: received_bytes });
        log.snapshot_refused_at = Some(log.consensus.last());
        self.receiving.paused_until = ctx.now + ctx.now.since(began_at) * FULL_DISK_PAUSE_FACTOR;
        self.receiving.announced = None;
        self.receiving_abandon(log, out);
    }

    fn chunk_written(&mut self, ctx: &NodeContext, log: &mut Log, out: &mut Outputs) {
        let fetch = self.receiving.fetch.as_mut().expect("a chunk of it was written");
        if matches!(fetch.stage, Stage::Finishing(_)) {
            return fetch.write_own(ctx, log);
        }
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
        let Stage::Fetching(arriving) = std::mem::replace(&mut fetch.stage, Stage::begun(ctx, false)) else {
            unreachable!("chunks were being written");
        };
        let loader = &arriving.loader;
        let meta = &fetch.announced.meta;
        match loader.state_at(meta) {
            Ok(state) if arriving.refers() => {
                let chunks = SnapshotWriter::new(state.view(), meta.clone(), ctx.config.cluster_id).referring();
                fetch.file = CheckpointFile::new(meta, log.writer.generate_key(SEALED_MAGIC), Some(chunks));
                fetch.stage = Stage::Finishing(Some(Box::new(state)));
                fetch.write_own(ctx, log);
                self.receiving.placer = Placer::default();
            }
            Ok(state) => {
                fetch.stage = Stage::Finishing(loader.keeps_state().then(|| Box::new(state)));
                fetch.file.finish(&mut log.disk);
            }
            Err(_) => {
                out.effects.extend(loader.partial().map(|loaded| Effect::Discard(Garbage(loaded))));
                self.receiving_abandon_damaged(ctx, log, out);
            }
        }
    }

    fn received_file_complete(&mut self, ctx: &NodeContext, log: &mut Log, own: &StoreView, out: &mut Outputs) {
        let fetch = self.receiving.fetch.as_mut().expect("its file is complete");
        if log.consensus.contains(&fetch.announced.meta) {
            return self.receiving_cancel_redundant(ctx, log, out);
        }
        let Stage::Finishing(state) = &mut fetch.stage else { unreachable!("the file was being finished") };
        fetch.stage = match state.take() {
            Some(state) => Stage::Loaded(Received::InMemory(state)),
            None => {
                let mut read_back = ReadBack::new(&fetch.file, SnapshotLoader::skimming(&ctx.config, own.clone()));
                read_back.request(ctx, &mut log.disk);
                Stage::Verifying(read_back)
            }
        };
    }

    /// Continues after a piece of the file was read back. `fed` says whether that was the last.
    fn continue_verifying(
        &mut self,
        ctx: &NodeContext,
        log: &mut Log,
        own: &StoreView,
        fed: Result<bool, SnapshotError>,
        out: &mut Outputs,
    ) {
        self.receiving_fit(ctx, log, own, out);
        let Some(fetch) = &mut self.receiving.fetch else { return };
        let Stage::Verifying(read_back) = &mut fetch.stage else { unreachable!("a read has completed") };
        if fed == Ok(false) {
            return read_back.request(ctx, &mut log.disk);
        }
        let Ok(header) = fed.and_then(|_| read_back.loader.state_at(&fetch.announced.meta)) else {
            return self.receiving_abandon_damaged(ctx, log, out);
        };
        if log.consensus.contains(&fetch.announced.meta) {
            return self.receiving_cancel_redundant(ctx, log, out);
        }
        let skim = read_back.loader.snapshot().skim().expect("the loader skims");
        fetch.stage = Stage::Loaded(Received::OnDisk { continues_history: skim.continues_history(header.as_view()) });
    }

    fn receiving_abandon_damaged(&mut self, ctx: &NodeContext, log: &mut Log, out: &mut Outputs) {
        out.mark(Mark::SnapshotDamaged);
        self.receiving_abandon(log, out);
        self.receiving_begin_announced(ctx, log, out);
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
        if !matches!(fetch.stage, Stage::Fetching(_)) && !self.damaged_files.contains(&name) {
            // The temporary file may already have been renamed.
            log.disk.issue(DiskAction::Remove { file: name });
        }
        fetch.file.abandon(&self.damaged_files, &mut log.disk);
        fetch.stage.discard(out);
        self.receiving.placer = Placer::default();
        out.activity.events.push(Event::SnapshotFetchAbandoned);
    }

    /// Passes a complete snapshot's message to raft-rs if no WAL write is outstanding. Returns whether it did.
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
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::snapshot::SnapshotWriter;
    use crate::types::ClusterId;

    #[test]
    fn a_snapshot_that_goes_only_to_disk_buffers_one_window() {
        let waiting = VecDeque::from([vec![Bytes::new(); 3]]);
        let mut arriving = Arriving { window: 4, waiting, ..Arriving::default() };
        assert_eq!(arriving.capacity(), 4);
        arriving.loader.drop_state();
        assert_eq!(arriving.capacity(), 1);
    }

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
            received_bytes: 0,
            total_bytes: 0,
            stage: Stage::Fetching(Arriving { window: 4, ..Arriving::default() }),
            began_at: Instant::default(),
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
