//! Applies committed entries to the state machine, as far as the step's budget allows. `member/apply.rs` has the loop.

use crate::contract::{ReadRequest, Response, Status};
use crate::digest::Digest;
use crate::effect::{Effect, Garbage, HaltReason, Note, Outputs};
use crate::log::{Entry, EntryKind};
use crate::mark::Mark;
use crate::node::budget::{Scan, StepBudget};
use crate::node::context::NodeContext;
use crate::node::log::Log;
use crate::node::store::Store;
use crate::state_machine::footprint::long_read;
use crate::state_machine::txn::SCAN_BYTES_PER_KEY;
use crate::state_machine::{Asker, Command, LeaseChange, Record, Slice, StoreView};
use crate::types::{LogIndex, NodeId, Term};

/// The overhead that each entry adds to that budget.
const ENTRY_OVERHEAD_BYTES: usize = 256;

/// The cost, against that budget, of each record that an entry deletes after a compaction.
const SWEPT_RECORD_BYTES: usize = 64;

/// An entry's ranges and previous values are read in place only if this many like it fit into the scan limit of a step.
const SHORT_TXNS_PER_STEP: u64 = 1_000;

/// The entries that one round of a step applies.
#[derive(Default)]
pub(crate) struct Batch {
    /// How much of `apply_step_bytes` they have used.
    cost_bytes: usize,
    /// The last of them, until Raft and the watchers are informed of it.
    pub(crate) last: Option<(LogIndex, Term)>,
}

/// The outcome of applying an entry.
pub(crate) struct Outcome {
    /// The response, whose header has only the revision. It is complete only if a call waits and `read` is `None`.
    pub(crate) result: Result<Response, Status>,
    /// A read that computes the response from the state before the entry. It replaces long scans and large copies,
    /// which could block the node for seconds.
    pub(crate) read: Option<(ReadRequest, StoreView)>,
    /// Whether the entry cleared the checkpoint of a lease, for which keepalives may be waiting.
    pub(crate) clears_checkpoint: bool,
}

impl Store {
    /// Returns whether apply does not keep up: it has used up the step's slice, it waits for compression, or a wakeup
    /// has left entries unapplied. A compaction may wait for watchers, and a membership change for an fsync.
    pub(crate) fn is_apply_behind(&self, budget: &StepBudget) -> bool {
        budget.is_slice_spent() || self.must_pause() || budget.is_wakeup() && !self.unapplied.is_empty()
    }

    /// Returns whether no further entry may begin before values have been compressed, or have moved to disk.
    fn must_pause(&self) -> bool {
        self.compression.is_behind || self.values.is_behind
    }

    /// Drops the committed entries that a snapshot supersedes, including one that is partly applied.
    pub(crate) fn discard_unapplied(&mut self, out: &mut Outputs) {
        self.unapplied.clear();
        self.unapplied_bytes = 0;
        self.values.prefetch.release();
        if let Some(copy) = self.state.abandon_entry() {
            out.mark(Mark::SlicedEntryAbandoned);
            out.effects.push(Effect::Discard(Garbage(copy)));
        }
    }

    /// Takes the next committed entry, unless this step must apply no more.
    pub(crate) fn pop_committed(&mut self, budget: &StepBudget) -> Option<Entry> {
        let may_apply = if self.state.is_applying() { budget.is_wakeup() } else { !self.must_pause() };
        let is_blocked = budget.is_slice_spent() || self.values.prefetch.is_blocked;
        if may_apply && !is_blocked { self.unapplied.pop_front() } else { None }
    }

    /// Does what must precede an entry, and returns whether it can be applied now, as a part of `batch`. If not, the
    /// caller puts it back for a later step.
    pub(crate) fn prepare(
        &mut self,
        ctx: &mut NodeContext,
        log: &mut Log,
        batch: &mut Batch,
        entry: &Entry,
        command: &Command<'_>,
        out: &mut Outputs,
    ) -> bool {
        batch.cost_bytes += entry.data.len() + ENTRY_OVERHEAD_BYTES + command.swept_records() * SWEPT_RECORD_BYTES;
        if batch.cost_bytes > ctx.config.apply_step_bytes && batch.last.is_some() || ctx.budget.is_spent(Scan::Apply) {
            return false;
        }
        // A sole member that binds itself commits that again after any restart, so reads need not wait for an fsync.
        let binds_peers = command.binds_directories() && self.state.as_view().members().count() > 1;
        let changes_voters = entry.kind == EntryKind::ConfChange || binds_peers;
        let was_syncing = log.is_syncing_commit();
        if changes_voters && !log.ensure_commit_durable(ctx, entry.index) {
            if !was_syncing {
                out.mark(Mark::ChangeWaitsForFsync);
            }
            return false;
        }
        if !self.prepare_slice(ctx, log, command, out) || !self.prepare_response(ctx, log, command, out) {
            return false;
        }
        let Some(compaction) = command.compaction() else { return true };
        self.publish_applied(ctx, log, batch.last.take(), out);
        self.watches.prepare_compaction(self.state.as_view(), compaction.revision, ctx.now, out)
    }

    /// Does the next slice of an entry's work, and returns whether it was the last.
    fn prepare_slice(
        &mut self,
        ctx: &mut NodeContext,
        log: &mut Log,
        command: &Command<'_>,
        out: &mut Outputs,
    ) -> bool {
        let is_first = !self.state.is_applying();
        let is_held = |record: &Record| self.values.prefetch.held.has(record);
        let slice = match self.state.prepare_holding(command, ctx.config.apply_slice_keys, &is_held) {
            Ok(slice) => {
                if self.state.is_applying() {
                    self.values.prefetch.release();
                }
                slice
            }
            Err(missing) => {
                self.fetch_for_entry(missing, log, out);
                Slice::default()
            }
        };
        ctx.budget.spend_slice(slice.cost_keys);
        report_work(&mut ctx.budget, slice.scanned_keys, slice.deleted_keys, out);
        if is_first && !slice.is_last && self.state.is_applying() {
            out.mark(Mark::EntryInSlices);
        }
        slice.is_last
    }

    /// Fetches the previous value for this member's own put, and returns whether that is done. If it is damaged, the
    /// put is applied without it.
    fn prepare_response(&mut self, ctx: &NodeContext, log: &mut Log, command: &Command<'_>, out: &mut Outputs) -> bool {
        let previous = self.missing_previous(command).filter(|record| !self.values.repair.is_damaged(record));
        match previous.cloned() {
            Some(record) if ctx.sequence_of(command).is_some() => {
                self.fetch_for_entry(vec![record], log, out);
                false
            }
            _ => true,
        }
    }

    /// Applies one prepared entry, of which `command` is the decoded data. `is_awaited` says whether a local call
    /// waits for its response.
    ///
    /// The replicated state changes in a single call, `StateMachine::apply_for`. Everything else is local to this
    /// member:
    ///
    /// 1. Before it, a new leader's first entry starts the lease clock. The values that later steps compare against are
    ///    saved.
    /// 2. After it, the tokens of new watchers are checked after an auth entry, and an accepted membership change is
    ///    passed to Raft. The divergence check, compaction hashes and lease clock are updated.
    ///
    /// After the last entry of a batch, the caller must call `publish_applied`, which informs Raft and the watchers.
    pub(crate) fn apply(
        &mut self,
        ctx: &mut NodeContext,
        log: &mut Log,
        entry: &Entry,
        command: &Command<'_>,
        is_awaited: bool,
        out: &mut Outputs,
    ) -> Outcome {
        if ctx.config.notes_entries {
            out.notes.push(Note::Applying(entry.clone()));
        }
        let keys_before = self.state.as_view().key_count();
        let swept_before = self.state.as_view().swept_bytes();
        self.begin_lease_clock(ctx, entry);
        let keys_max = ctx.config.scan_keys_max / SHORT_TXNS_PER_STEP;
        let is_sliced = self.state.is_applying();
        let slice_keys = ctx.config.apply_slice_keys;
        let view = self.state.as_view();
        let read = if is_awaited { long_read(command, view, keys_max, slice_keys, is_sliced) } else { None };
        let lacks_previous = is_awaited && self.missing_previous(command).is_some();
        let read = read.map(|request| (request, self.state.view()));
        let asker = if is_awaited && read.is_none() && !lacks_previous { Asker::Waits } else { Asker::IsElsewhere };
        let compacted = self.state.as_view().compacted();
        let before = command.compaction().map(|_| self.state.view());
        let checked_at = self.is_noted(command).then(|| self.state.as_view().revision());
        let bindings_before = self.bindings_digest();
        if is_sliced {
            // The old store holds the last references to the index nodes of all deleted keys.
            out.effects.push(Effect::Discard(Garbage(self.state.view())));
        }
        let was_standby = self.state.as_view().standby().is_some();
        let applied = self.state.apply_for(entry.index, command, asker);
        self.state.record_term_start(entry);
        self.values.prefetch.release();
        if was_standby && self.state.as_view().standby().is_none() && self.leads_with_entry(log, entry) {
            self.leases.lead(ctx.now);
        }
        if command.auth_change().is_some() {
            self.end_watchers_of_lost_tokens(out);
        }
        if let Some(revision) = checked_at {
            let refusal = applied.result.as_ref().err().copied();
            out.notes.push(Note::Judged { index: entry.index, revision, entry: entry.data.clone(), refusal });
        }
        if bindings_before != self.bindings_digest() || entry.kind == EntryKind::ConfChangeV2 {
            self.reconfigure(log, entry, out);
        }
        let deleted_keys = keys_before.saturating_sub(self.state.as_view().key_count());
        report_work(&mut ctx.budget, applied.scanned_keys, if is_sliced { 0 } else { deleted_keys }, out);
        out.activity.count_applied(entry, command, &applied.result, applied.scanned_keys + deleted_keys);
        let state = self.state.digest();
        out.notes.push(Note::Applied { index: entry.index, term: entry.term, state });
        self.divergence.applied(entry.index, state);
        self.digests.push(self.state.as_view(), state, log.consensus.log_base());
        let revision = self.state.as_view().compacted();
        if let Some(before) = before.filter(|_| revision > compacted) {
            self.hashes.compacted(revision, before, out);
            let (proposer, request) = command.origin();
            out.notes.push(Note::Compacted { revision, proposer, request });
        }
        // Any entry may sweep compacted records, which hashes their plain values.
        ctx.budget.spend_slice((self.state.as_view().swept_bytes() - swept_before) / SCAN_BYTES_PER_KEY);
        self.unapplied_bytes -= entry.data.len() as u64;
        let clears_checkpoint = self.update_lease_clock(ctx, entry.index, applied.leases, out);
        // The put has taken effect, so its client must not get an error that invites a retry.
        let result = if lacks_previous { applied.result.and(Err(Status::Timeout)) } else { applied.result };
        Outcome { result, read, clears_checkpoint }
    }

    /// Starts the lease clock if `entry`, which is about to be applied, is the first of this leader's term. At that
    /// point the state contains everything from earlier leaders, and no lease request has been answered in this term. A
    /// lease that was granted in an earlier term, even if its response is sent only now, counts from now like all
    /// others. On a standby, the clock starts with the promotion.
    fn begin_lease_clock(&mut self, ctx: &NodeContext, entry: &Entry) {
        if self.leads_in == Some(entry.term) {
            if self.state.as_view().standby().is_none() {
                self.leases.lead(ctx.now);
            }
            self.leads_in = None;
        }
    }

    /// Returns whether this member is the leader that has appended `entry`.
    fn leads_with_entry(&self, log: &Log, entry: &Entry) -> bool {
        log.consensus.is_leader() && log.consensus.soft_state().term == entry.term
    }

    /// Passes the lease changes of the entry at `index` to the lease clock, and reports them. Returns whether one of
    /// them clears a checkpoint.
    fn update_lease_clock(
        &mut self,
        ctx: &NodeContext,
        index: LogIndex,
        changes: Vec<LeaseChange>,
        out: &mut Outputs,
    ) -> bool {
        let mut clears_checkpoint = false;
        for change in changes {
            match change {
                LeaseChange::Granted { id, ttl_s } => {
                    self.leases.granted(id, ttl_s, ctx.now);
                    out.notes.push(Note::LeaseGranted { lease: id, index });
                }
                LeaseChange::Checkpointed { id, remaining_s } => {
                    self.leases.checkpointed(id, remaining_s, ctx.now);
                    clears_checkpoint |= remaining_s == 0;
                    out.notes.push(Note::LeaseCheckpointed { lease: id, remaining_s, index });
                }
                LeaseChange::Gone { id } => {
                    self.leases.gone(id);
                    out.notes.push(Note::LeaseGone { lease: id, index });
                }
            }
        }
        clears_checkpoint
    }

    /// Returns whether the authorization result of this entry is reported to observers in a note.
    fn is_noted(&self, command: &Command<'_>) -> bool {
        let Command::Request(request) = command else { return false };
        request.auth.is_some() || (request.lease_revoke.is_some() && self.state.as_view().auth().is_enabled())
    }

    /// Returns a value that changes whenever the members or their bindings do.
    fn bindings_digest(&self) -> (Digest, u64) {
        (self.state.as_view().members_digest(), self.state.as_view().version())
    }

    /// Passes the members and bindings after `entry` on to Raft, so that it has the same as the state machine.
    fn reconfigure(&self, log: &mut Log, entry: &Entry, out: &mut Outputs) {
        // First, because a new voter's match index counts at once, and may be that of another directory.
        self.pass_bindings(log);
        if entry.kind != EntryKind::Normal {
            log.consensus.reconfigure(&self.state.as_view().conf_state());
            self.report_configuration(log, out);
        }
    }

    /// Passes the bindings of the applied state on to Raft.
    pub(crate) fn pass_bindings(&self, log: &mut Log) {
        let view = self.state.as_view();
        let ids = view.members().map(|member| NodeId(member.id));
        log.consensus.set_bindings(view.version(), ids.map(|id| (id, view.binding_of(id))));
    }

    /// Reports the Raft configuration of the applied state to observers.
    pub(crate) fn report_configuration(&self, log: &Log, out: &mut Outputs) {
        let members: Vec<NodeId> = self.state.as_view().unbound().collect();
        if !members.is_empty() {
            out.notes.push(Note::Unbound { members });
        }
        out.notes.push(Note::Configured { index: self.applied(), conf: log.consensus.applied().conf_state.clone() });
    }
}

/// Decodes an entry that is to be applied to `view` by a member that supports cluster versions up to `supported`.
///
/// # Errors
/// Fails if the entry is unknown, or has or reaches a newer version, in which a known entry may mean something else.
pub(crate) fn decode_supported<'a>(
    entry: &'a Entry,
    view: &StoreView,
    supported: u64,
) -> Result<Command<'a>, HaltReason> {
    check_version(view.version(), supported)?;
    let command = Command::decode(entry.kind, &entry.data).ok().filter(Command::is_known);
    let command = command.ok_or(HaltReason::Unknown { index: entry.index })?;
    let raised = command.request().and_then(|request| request.cluster_version);
    raised.map_or(Ok(()), |raised| check_version(raised.version, supported)).map(|()| command)
}

/// Checks that a member that supports cluster versions up to `supported` may run at `version`.
pub(crate) fn check_version(version: u64, supported: u64) -> Result<(), HaltReason> {
    let what = || format!("the cluster version is {version}, and this binary supports up to {supported}");
    if version > supported { Err(HaltReason::TooOld { what: what() }) } else { Ok(()) }
}

/// Charges the scans of an entry to the step, and reports its work to observers.
fn report_work(budget: &mut StepBudget, scanned_keys: u64, deleted_keys: u64, out: &mut Outputs) {
    if scanned_keys > 0 {
        budget.spend(Scan::Apply, scanned_keys);
        out.notes.push(Note::Scanned { keys: scanned_keys });
    }
    if deleted_keys > 0 {
        out.notes.push(Note::Deleted { keys: deleted_keys });
    }
}
