//! The log of a member: what it agrees on with the others, and its way to the disk.
//!
//! A proposal that is taken here is durable when its write is, and committed when a quorum has it.

pub(crate) mod disk_space;
pub(crate) mod writes;

use crate::consensus::{Consensus, Outgoing, RaftReady, Refusal, SoftState, entry_digest};
use crate::contract::Status;
use crate::disk_queue::DiskQueue;
use crate::effect::{Note, Outputs};
use crate::log::{Entry, EntryKind};
use crate::mark::Mark;
use crate::node::context::NodeContext;
use crate::node::log::writes::WritesInFlight;
use crate::node_status::Role;
use crate::time::Instant;
use crate::types::{LogIndex, NodeId, Term, WriteId};
use crate::wal;

/// Why something was not proposed. Nothing was done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProposeError {
    /// The log has no room on the disk.
    NoSpace,
    /// Too much is under way.
    Busy,
    /// This member does not lead, or is handing leadership on.
    NotLeader,
    /// A change of the members has to wait for the one before it, or for another leader.
    Later,
    /// A change of the members might cost the cluster its quorum, or is not possible yet.
    Rejected(Status),
}

/// How many ticks lie between two synced marks of the log, if it has grown.
const WATERMARK_SYNC_INTERVAL_TICKS: u64 = 10;

/// The log, in memory and on the disk.
pub(crate) struct Log {
    pub(crate) consensus: Consensus,
    /// Messages that leave at the end of the step.
    pub(crate) outgoing: Vec<Outgoing>,
    pub(crate) writer: wal::Writer,
    pub(crate) disk: DiskQueue,
    /// When the writes were handed to the disk that are not durable yet, oldest first.
    pub(crate) writes: WritesInFlight,
    /// Up to where it is durable that the log is committed.
    durable_commit: LogIndex,
    /// The write that carries more of that.
    commit_write: Option<(WriteId, LogIndex)>,
    pub(crate) ticks: u64,
    /// Since it last got room it refused something for want of it.
    pub(crate) has_refused_for_space: bool,
    /// The disk has less left than the next checkpoint takes.
    pub(crate) lacks_reserve: bool,
    /// A proposal found no room since the last tick.
    lacked_space: bool,
    /// When this member handed leadership on last, because its disk could not write.
    transferred_at: Option<Instant>,
}

impl Log {
    /// The log that the disk held.
    pub(crate) fn new(consensus: Consensus, writer: wal::Writer, disk: DiskQueue) -> Log {
        Log {
            durable_commit: consensus.commit(),
            commit_write: None,
            consensus,
            outgoing: Vec::new(),
            writer,
            disk,
            writes: WritesInFlight::default(),
            ticks: 0,
            has_refused_for_space: false,
            lacks_reserve: false,
            lacked_space: false,
            transferred_at: None,
        }
    }

    /// Whether this member leads that term, and goes on doing so.
    pub(crate) fn leads_in(&self, ctx: &NodeContext, asked: Term) -> bool {
        let term = self.consensus.soft_state().term;
        self.consensus.is_leader() && asked == term && !ctx.is_stopping
    }

    /// Whether another member leads, as far as this one knows.
    pub(crate) fn follows(&self, ctx: &NodeContext) -> bool {
        let SoftState { role, leader, .. } = self.consensus.soft_state();
        role != Role::Leader && leader != NodeId(0) && leader != ctx.config.node_id
    }

    /// Whether this member leads with all that was committed before, and so tends the store.
    pub(crate) fn is_active_leader(&self, ctx: &NodeContext) -> bool {
        self.consensus.leads_with_commit() && !ctx.is_stopping
    }

    /// Takes a proposal for the log, if this member leads and the disk has room.
    pub(crate) fn try_propose(
        &mut self,
        ctx: &NodeContext,
        applied: LogIndex,
        data: bytes::Bytes,
    ) -> Result<(), ProposeError> {
        self.check_space(EntryKind::Normal, &data)?;
        let lag = self.consensus.commit().0 - applied.0;
        if lag > ctx.config.apply_lag_max {
            return Err(ProposeError::Busy);
        }
        self.consensus.propose(data).map_err(|refusal| match refusal {
            Refusal::NotLeader => ProposeError::NotLeader,
            Refusal::Busy => ProposeError::Busy,
        })
    }

    /// Takes a change of the members for the log, if the disk has room. It has to be judged before.
    pub(crate) fn try_change(&mut self, data: &bytes::Bytes) -> Result<(), ProposeError> {
        self.check_space(EntryKind::ConfChange, data)?;
        self.consensus.propose_change(data);
        Ok(())
    }

    fn check_space(&mut self, kind: EntryKind, data: &bytes::Bytes) -> Result<(), ProposeError> {
        if self.has_space_to_propose(kind, data) {
            return Ok(());
        }
        (self.lacked_space, self.has_refused_for_space) = (true, true);
        Err(ProposeError::NoSpace)
    }

    /// Whether this member knows durably that an entry is committed, and so knows it in its next life, too. If it does
    /// not, it sees to it. What was applied and is not known any more may be missed: who was removed is gone by then.
    pub(crate) fn ensure_commit_durable(&mut self, ctx: &NodeContext, index: LogIndex) -> bool {
        if self.durable_commit < index && self.commit_write.is_none() {
            let write = self.writer.sync_state();
            self.writes.begin(write, ctx.now);
            self.commit_write = Some((write, self.consensus.commit()));
        }
        self.durable_commit >= index
    }

    /// Whether an entry that is committed waits for that to be durable.
    pub(crate) fn is_syncing_commit(&self) -> bool {
        self.commit_write.is_some()
    }

    /// Everything up to and including `write` is durable.
    pub(crate) fn on_durable(&mut self, write: WriteId) {
        self.writes.on_durable(write);
        if let Some((_, commit)) = self.commit_write.take_if(|(waited_for, _)| *waited_for <= write) {
            self.durable_commit = commit;
        }
    }

    /// Hands a batch to the disk. What it carries is durable when the write is.
    pub(crate) fn write(&mut self, ctx: &NodeContext, ready: &mut RaftReady, out: &mut Outputs) {
        let appended =
            |entry: &Entry| Note::Appended { index: entry.index, term: entry.term, entry: entry_digest(entry) };
        out.notes.extend(ready.entries.iter().map(appended));
        let empty = ready.entries.is_empty() && ready.hard_state.is_none();
        let entries = std::mem::take(&mut ready.entries);
        let write = (!empty).then(|| self.writer.append(entries, ready.hard_state, None));
        let waits = write.filter(|write| ready.must_sync && *write > self.writer.durable());
        if let Some(write) = waits {
            self.writes.begin(write, ctx.now);
        }
        self.consensus.submitted_to_wal(ready, waits);
    }

    /// Lets the next batch of proposals go: if this member's disk may write it, if nothing else waits for being
    /// committed, or if it fills a message. Otherwise more is gathered, as one batch costs the cluster as much as one
    /// entry does.
    pub(crate) fn append_proposed(&mut self, ctx: &NodeContext) {
        let (proposals, bytes) = self.consensus.proposed();
        let is_full = bytes >= ctx.config.append_bytes_max;
        if proposals > 0 && (is_full || self.writer.is_free() || self.consensus.is_committed()) {
            self.consensus.append_proposed();
        }
    }

    /// Records how far the log is durable, so that damage below is told from a torn tail: at every tick for the case
    /// that the process dies, and with a sync now and then for the case that the power fails.
    pub(crate) fn write_watermark(&mut self) {
        if self.ticks.is_multiple_of(WATERMARK_SYNC_INTERVAL_TICKS) {
            self.writer.write_mark(&mut self.disk);
        } else {
            self.writer.note_mark(&mut self.disk);
        }
        self.writer.write_rest();
    }

    /// Advances the tick counter, which paces watermark fsyncs, state digests and retries after a full disk.
    pub(crate) fn advance_ticks(&mut self) {
        self.ticks += 1;
    }

    /// A leader whose disk stalls, or has no room, hands leadership on: others can acknowledge writes, it cannot. It
    /// keeps it if all disks are slow: elections have to be written down, too.
    pub(crate) fn transfer_leadership_if_stalled(&mut self, ctx: &NodeContext, out: &mut Outputs) {
        let timeout = ctx.config.election_timeout;
        let (durable, ..) = self.consensus.durable();
        let stalled = self.writes.detect_stall(ctx.now, self.consensus.commit() > durable, timeout);
        // An attempt is given up after an election timeout. Before the next one, what came meanwhile is proposed:
        // others can acknowledge it.
        let tried_lately = self.transferred_at.is_some_and(|at| ctx.now - at < 2 * timeout);
        if (stalled && !tried_lately || self.should_transfer_for_disk_space(ctx))
            && self.consensus.is_leader()
            && let Some(successor) = self.consensus.best_successor()
        {
            self.consensus.transfer_leadership(successor);
            self.transferred_at = Some(ctx.now);
            out.mark(Mark::LeaderWithoutDisk);
        }
        self.lacked_space = false;
    }
}
