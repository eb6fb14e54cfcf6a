//! Installs a received snapshot that raft-rs has accepted. Nothing else uses consensus meanwhile, so the member neither
//! votes nor acknowledges anything.
//!
//! If the snapshot is only on disk, the member first drops its store and loads the file. The WAL snapshot record is
//! written after that, when the state digest is verified. Until the record is durable, a restart finds the old state.

use crate::activity::Event;
use crate::consensus::RaftReady;
use crate::effect::{Effect, Garbage, HaltReason, Note, Outputs};
use crate::encryption::KeyId;
use crate::input::{DiskError, DiskReply, MemoryUse};
use crate::log::{HardState, SnapshotMeta};
use crate::mark::Mark;
use crate::node::context::NodeContext;
use crate::node::log::Log;
use crate::node::snapshots::Snapshots;
use crate::node::snapshots::checkpoint::Extent;
use crate::node::snapshots::headroom::Headroom;
use crate::node::snapshots::read_back::ReadBack;
use crate::node::snapshots::receive::Received;
use crate::node::store::Store;
use crate::node::store::compression::Compression;
use crate::node::store::recent_digests::RecentDigests;
use crate::node::store::values::Values;
use crate::snapshot::{SnapshotError, SnapshotLoader};
use crate::state_machine::StateMachine;
use crate::time::Instant;
use crate::types::{DiskOp, NodeId, WriteId};
use crate::values::placer::Placer;

/// For this many election timeouts, loading waits for the memory of the old store, which readers may still hold and
/// which another thread frees. After that, the new store itself is probably what takes the memory.
const FREEING_ELECTION_TIMEOUTS: u32 = 30;

/// A snapshot whose WAL snapshot record is not durable yet. Until it is, clients do not see its state: a power loss
/// would return the member to the previous one, and reads would go back in time.
pub(super) struct Installing {
    pub(super) accepted: Accepted,
    stage: Stage,
}

/// A snapshot that raft-rs has accepted.
#[derive(Clone)]
pub(super) struct Accepted {
    pub(super) from: NodeId,
    pub(super) meta: SnapshotMeta,
    /// The master key of its file.
    pub(super) key: Option<KeyId>,
    file_bytes: u64,
    /// Whether the file names the value files of its state, instead of having their values.
    refers: bool,
    hard_state: Option<HardState>,
}

enum Stage {
    /// The old store is dropped, and the file is being loaded.
    Loading { read_back: Box<ReadBack>, may_wait_until: Instant },
    /// The WAL snapshot record is being written.
    Recording { write: WriteId, state: Box<StateMachine> },
}

impl Installing {
    /// Returns the pass over the file, while it is being loaded.
    pub(super) fn loading(&self) -> Option<&ReadBack> {
        match &self.stage {
            Stage::Loading { read_back, .. } => Some(read_back),
            Stage::Recording { .. } => None,
        }
    }

    /// Describes the shortage of a disk on which the values that have been loaded so far do not fit.
    pub(super) fn shortage(&self) -> Event {
        let file_bytes = self.accepted.file_bytes;
        let available_bytes = file_bytes + self.loading().map_or(0, ReadBack::read_bytes);
        Event::SnapshotLacksSpace { needed_bytes: 2 * file_bytes, available_bytes }
    }

    /// Returns the memory that the snapshot's state takes so far.
    pub(super) fn memory_bytes(&self) -> u64 {
        match &self.stage {
            Stage::Loading { read_back, .. } => read_back.loader.snapshot().memory_bytes(),
            Stage::Recording { state, .. } => state.as_view().memory_bytes(),
        }
    }

    /// Returns the numbers of the value files of the snapshot's state.
    pub(super) fn value_files(&self) -> Vec<u64> {
        match &self.stage {
            Stage::Loading { read_back, .. } => read_back.loader.snapshot().value_files().collect(),
            Stage::Recording { state, .. } => state.as_view().store.mvcc.history.files.numbers().collect(),
        }
    }

    /// Moves the values that have been loaded to disk, if that is due, and reads the next piece of the file.
    pub(super) fn place_and_load(
        &mut self,
        ctx: &NodeContext,
        log: &mut Log,
        (placer, headroom): (&mut Placer, &Headroom),
        out: &mut Outputs,
    ) {
        if let Stage::Loading { read_back, .. } = &mut self.stage
            && let Some(store) = read_back.loader.store_to_place()
            && log.with_io(ctx, |io| placer.advance(io, store, 0))
        {
            out.mark(Mark::ValueFileWrittenWhileLoading);
        }
        // Without disk space, the values stay in memory only for as long as that is plentiful.
        let is_stuck = placer.is_denied() && headroom.reaches(MemoryUse::RECOVERED_PERCENT, self.memory_bytes());
        if !placer.is_progressing() && !is_stuck {
            self.continue_loading(ctx, log, headroom);
        }
    }

    /// Reads the next piece of the file, unless that has to wait for memory.
    fn continue_loading(&mut self, ctx: &NodeContext, log: &mut Log, headroom: &Headroom) {
        let lacks_memory = headroom.reaches(MemoryUse::RECOVERED_PERCENT, self.memory_bytes());
        if let Stage::Loading { read_back, may_wait_until } = &mut self.stage
            && (!lacks_memory || ctx.now >= *may_wait_until)
        {
            read_back.request(ctx, &mut log.disk);
        }
    }
}

impl Snapshots {
    /// Starts installing a snapshot that raft-rs has accepted.
    pub(crate) fn install_begin(
        &mut self,
        ctx: &NodeContext,
        log: &mut Log,
        store: &mut Store,
        ready: &mut RaftReady,
        meta: SnapshotMeta,
        out: &mut Outputs,
    ) {
        let (announced, file, received) = self.receiving.take_received();
        assert_eq!(announced.meta, meta, "the snapshot that was received is the one that is installed");
        out.mark(if ready.replaced_last > meta.index { Mark::SnapshotOverLongerLog } else { Mark::SnapshotInstalled });
        out.notes.push(Note::Installing { index: meta.index, term: meta.term });
        store.discard_unapplied(out);
        let file_bytes = file.written_bytes();
        let hard_state = ready.hard_state;
        let accepted =
            Accepted { from: announced.from, meta, key: file.key(), file_bytes, refers: file.is_own(), hard_state };
        self.receiving.needs_copy = false;
        match received {
            Received::InMemory(state) => self.record_snapshot(ctx, log, accepted, state, out),
            Received::OnDisk { .. } => {
                out.mark(Mark::StoreUnloaded);
                out.activity.events.push(Event::StoreUnloaded { bytes: store.state.as_view().memory_bytes() });
                store.unload(ctx, out);
                self.receiving.headroom.begin_loading();
                let read_back = ReadBack::new(&file, SnapshotLoader::for_member(&ctx.config));
                let may_wait_until = ctx.now + ctx.config.election_timeout * FREEING_ELECTION_TIMEOUTS;
                let mut installing = Installing { accepted, stage: Stage::Loading { read_back, may_wait_until } };
                installing.continue_loading(ctx, log, &self.receiving.headroom);
                self.receiving.installing = Some(installing);
            }
        }
        log.consensus.submitted_to_wal(ready, None);
    }

    /// Handles a completed disk operation, and returns whether it was a read of the file that is being loaded.
    ///
    /// # Errors
    /// Returns the reason to halt if the file cannot be loaded. The directory still has the old state then.
    pub(super) fn loading_read_done(
        &mut self,
        ctx: &NodeContext,
        log: &mut Log,
        op: DiskOp,
        result: &Result<DiskReply, DiskError>,
        out: &mut Outputs,
    ) -> Result<bool, HaltReason> {
        let Some(Installing { stage: Stage::Loading { read_back, .. }, accepted }) = &mut self.receiving.installing
        else {
            return Ok(false);
        };
        if !read_back.awaits(op) {
            return Ok(false);
        }
        let fed = read_back.feed(result, &mut out.jobs)?;
        let failed = |error: SnapshotError| HaltReason::Disk {
            what: format!("load the received snapshot {}", read_back.file),
            error: format!("{error}; the previous state is intact, and a restart fetches the snapshot again"),
        };
        if fed.map_err(failed)? {
            let state = read_back.loader.state_at(&accepted.meta).map_err(failed)?;
            let accepted = accepted.clone();
            self.record_snapshot(ctx, log, accepted, Box::new(state), out);
        }
        Ok(true)
    }

    /// Appends the WAL snapshot record of a snapshot whose state is verified.
    fn record_snapshot(
        &mut self,
        ctx: &NodeContext,
        log: &mut Log,
        accepted: Accepted,
        state: Box<StateMachine>,
        out: &mut Outputs,
    ) {
        let write = log.writer.append([], accepted.hard_state, Some(accepted.meta.clone()));
        log.writes.begin(write, ctx.now);
        self.checkpoint_replaced(log, &state, write, accepted.meta.clone(), out);
        self.checkpoints.pending_key = accepted.key;
        let value_files = state.as_view().store.mvcc.history.files.numbers().filter(|_| accepted.refers).collect();
        self.checkpoints.pending_extent = Extent { size_bytes: accepted.file_bytes, value_files };
        if accepted.refers {
            out.mark(Mark::SnapshotIntoValueFiles);
        }
        self.receiving.placer = Placer::default();
        self.receiving.installing = Some(Installing { accepted, stage: Stage::Recording { write, state } });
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
        let is_durable = |it: &mut Installing| matches!(it.stage, Stage::Recording { write: own, .. } if own <= write);
        let Installing { accepted, stage } = self.receiving.installing.take_if(is_durable)?;
        let Accepted { hard_state, meta, .. } = accepted;
        let Stage::Recording { state, .. } = stage else { unreachable!("its record is durable") };
        store.hashes.forget(out);
        store.compression = Compression::new(&ctx.config);
        store.values = Values::default();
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
        store.end_watchers_of_lost_tokens(out);
        store.watches.applied(store.state.as_view(), &header, ctx.now, out);
        self.receiving_begin_announced(ctx, log, out);
        Some(before)
    }
}
