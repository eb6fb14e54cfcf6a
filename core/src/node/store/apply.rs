//! Applies committed entries to the state machine in order, and answers the calls that wait for them.

use crate::effect::{Effect, Garbage, Note, Outputs};
use crate::log::{Entry, EntryKind};
use crate::mark::Mark;
use crate::node::budget::{Scan, StepBudget};
use crate::node::clients::Clients;
use crate::node::context::NodeContext;
use crate::node::log::Log;
use crate::node::store::Store;
use crate::seed;
use crate::state_machine::footprint::{long_read, response_cost};
use crate::state_machine::txn::SCAN_BYTES_PER_KEY;
use crate::state_machine::{Asker, Command, LeaseChange};
use crate::types::{LeaseId, LogIndex, NodeId};

/// The approximate number of entry bytes that one call of `apply_some` applies.
const APPLY_BYTES_PER_STEP: usize = 256 << 10;

/// The overhead that each entry adds to that budget.
const ENTRY_OVERHEAD_BYTES: usize = 256;

/// The cost, against that budget, of each record that an entry deletes after a compaction.
const SWEPT_RECORD_BYTES: usize = 64;

/// An entry's ranges and previous values are read in place only if this many like it fit into the scan limit of a step.
const SHORT_TXNS_PER_STEP: u64 = 1_000;

impl Store {
    /// Returns a random positive lease ID that is not in use in the local state.
    pub(crate) fn draw_lease(&self, ctx: &NodeContext, sequence: u64) -> LeaseId {
        for attempt in 0.. {
            let drawn = seed::draw(ctx.config.seed, &[ctx.config.node_id.0, ctx.boot, sequence, attempt]);
            let id = LeaseId(i64::try_from(drawn >> 1).expect("63 bits"));
            if id.0 > 0 && self.state.as_view().lease(id).is_none() {
                return id;
            }
        }
        unreachable!("there are more ids than leases")
    }

    /// Returns whether apply does not keep up: it has used up the step's slice, it waits for compression, or a wakeup
    /// has left entries unapplied. A compaction may wait for watchers, and a membership change for an fsync.
    pub(crate) fn is_apply_behind(&self, budget: &StepBudget) -> bool {
        budget.is_slice_spent() || self.compression.is_behind || budget.is_wakeup() && !self.unapplied.is_empty()
    }

    /// Drops the committed entries that a snapshot supersedes, including one that is partly applied.
    pub(crate) fn discard_unapplied(&mut self, out: &mut Outputs) {
        self.unapplied.clear();
        self.unapplied_bytes = 0;
        if let Some(copy) = self.state.abandon_entry() {
            out.mark(Mark::SlicedEntryAbandoned);
            out.effects.push(Effect::Discard(Garbage(copy)));
        }
    }

    /// Applies committed entries, up to a budget of bytes and of visited keys. Stops before a membership change until
    /// its commit index is durable. Returns the number of applied entries and the size of their data.
    ///
    /// # Errors
    /// Returns the index of an entry that this version cannot interpret. Neither it nor any later entry is applied.
    pub(crate) fn apply_some(
        &mut self,
        ctx: &mut NodeContext,
        clients: &mut Clients,
        log: &mut Log,
        out: &mut Outputs,
    ) -> Result<(u64, u64), LogIndex> {
        let (mut entries, mut payload_bytes) = (0, 0);
        let mut budget = APPLY_BYTES_PER_STEP;
        let mut last = None;
        while (ctx.budget.is_wakeup() || !self.state.is_applying())
            && !ctx.budget.is_slice_spent()
            && (self.state.is_applying() || !self.compression.is_behind)
            && let Some(entry) = self.unapplied.pop_front()
        {
            let command = Command::decode(entry.kind, &entry.data).ok().filter(Command::is_known);
            let Some(command) = command else {
                let index = entry.index;
                self.unapplied.push_front(entry);
                self.publish_applied(ctx, log, last, out);
                return Err(index);
            };
            let cost = entry.data.len() + ENTRY_OVERHEAD_BYTES + command.swept_records() * SWEPT_RECORD_BYTES;
            if cost > budget && last.is_some() || ctx.budget.is_spent(Scan::Apply) {
                self.unapplied.push_front(entry);
                break;
            }
            budget = budget.saturating_sub(cost);
            if entry.kind == EntryKind::ConfChange && !log.ensure_commit_durable(ctx, entry.index) {
                self.unapplied.push_front(entry);
                break;
            }
            if !self.prepare(ctx, &command, out) {
                self.unapplied.push_front(entry);
                break;
            }
            if command.compaction().is_some() {
                // Watchers see what the compaction makes unreadable first, as far as a slice of their work goes; who
                // is not served by then is canceled, as one whose client reads too slowly.
                self.publish_applied(ctx, log, last.take(), out);
                if self.watches.is_collecting_revision() {
                    self.unapplied.push_front(entry);
                    break;
                }
            }
            let swept_before = self.state.as_view().swept_bytes();
            self.apply(ctx, clients, log, &entry, &command, out);
            // Any entry may sweep compacted records, which hashes their plain values.
            let swept_bytes = self.state.as_view().swept_bytes() - swept_before;
            ctx.budget.spend_slice(swept_bytes / SCAN_BYTES_PER_KEY);
            self.unapplied_bytes -= entry.data.len() as u64;
            entries += 1;
            payload_bytes += entry.data.len() as u64;
            last = Some((entry.index, entry.term));
        }
        self.publish_applied(ctx, log, last, out);
        Ok((entries, payload_bytes))
    }

    /// Does the next slice of an entry's work, and returns whether the entry can be applied now.
    fn prepare(&mut self, ctx: &mut NodeContext, command: &Command<'_>, out: &mut Outputs) -> bool {
        let is_first = !self.state.is_applying();
        let slice = self.state.prepare(command, ctx.config.apply_slice_keys);
        ctx.budget.spend_slice(slice.cost_keys);
        report_work(&mut ctx.budget, slice.scanned_keys, slice.deleted_keys, out);
        if is_first && !slice.is_last {
            out.mark(Mark::EntryInSlices);
        }
        slice.is_last
    }

    /// Applies one committed entry, of which `command` is the decoded data.
    ///
    /// The replicated state changes in a single call, `StateMachine::apply_for`. Everything else is local to this
    /// member:
    ///
    /// 1. Before it, a new leader's first entry starts the lease clock, and proposals that were lost with an earlier
    ///    term are requeued. The values that later steps compare against are saved.
    /// 2. After it, new watchers are reauthorized if the auth state changed, and an accepted membership change is
    ///    passed to Raft. The quota, tokens, divergence check, compaction hashes and lease clock are updated.
    /// 3. Last, if a local call proposed the entry, it gets its response. If that needs long scans or many values,
    ///    which could block the node for seconds, the driver computes it instead, like a read.
    ///
    /// The caller must then call `publish_applied`, which informs Raft and the watchers.
    pub(crate) fn apply(
        &mut self,
        ctx: &mut NodeContext,
        clients: &mut Clients,
        log: &mut Log,
        entry: &Entry,
        command: &Command<'_>,
        out: &mut Outputs,
    ) {
        if ctx.config.notes_entries {
            out.notes.push(Note::Applying(entry.clone()));
        }
        let keys_before = self.state.as_view().key_count();
        self.begin_lease_clock(ctx, entry);
        clients.proposals.requeue_lost(entry.term, &mut clients.calls);
        let proposal = ctx.sequence_of(command);
        let waits = |sequence: &u64| clients.proposals.get(*sequence).is_some_and(|proposal| proposal.call.is_some());
        let is_awaited = proposal.as_ref().is_some_and(waits);
        let (keys_max, is_sliced) = (ctx.config.scan_keys_max / SHORT_TXNS_PER_STEP, self.state.is_applying());
        let read = if is_awaited { long_read(command, self.state.as_view(), keys_max, is_sliced) } else { None };
        let read = read.map(|request| (request, self.state.view()));
        let asker = if is_awaited && read.is_none() { Asker::Waits } else { Asker::IsElsewhere };
        let compacted = self.state.as_view().compacted();
        let before = command.compaction().map(|_| self.state.view());
        let checked_at = self.is_noted(command).then(|| self.state.as_view().revision());
        let auth_before = self.state.as_view().auth().standing();
        if is_sliced {
            // The old store holds the last references to the index nodes of all deleted keys.
            out.effects.push(Effect::Discard(Garbage(self.state.view())));
        }
        let applied = self.state.apply_for(entry.index, command, asker);
        if auth_before != self.state.as_view().auth().standing() {
            self.reauthorize_watchers(out);
        }
        self.end_watchers_of_lost_tokens(command, out);
        if let Some(revision) = checked_at {
            let refusal = applied.result.as_ref().err().copied();
            out.notes.push(Note::Judged { index: entry.index, revision, entry: entry.data.clone(), refusal });
        }
        if applied.result.is_ok() {
            self.reconfigure(log, entry, out);
        }
        self.quota.applied(command);
        self.token_clock.applied(command, proposal);
        let deleted_keys = keys_before.saturating_sub(self.state.as_view().key_count());
        report_work(&mut ctx.budget, applied.scanned_keys, if is_sliced { 0 } else { deleted_keys }, out);
        out.activity.count_applied(entry, command, &applied.result, applied.scanned_keys + deleted_keys);
        let state = self.state.digest();
        out.notes.push(Note::Applied { index: entry.index, term: entry.term, state });
        self.divergence.applied(entry.index, state);
        let revision = self.state.as_view().compacted();
        if let Some(before) = before.filter(|_| revision > compacted) {
            self.hashes.compacted(revision, before, out);
            let (proposer, request) = command.origin();
            out.notes.push(Note::Compacted { revision, proposer, request });
        }
        self.update_lease_clock(ctx, clients, log, (entry.index, applied.leases), out);
        let proposal = proposal.and_then(|sequence| clients.proposals.remove(sequence));
        let Some(call) = proposal.and_then(|proposal| proposal.call) else { return };
        match read {
            Some((request, view)) if applied.result.is_ok() && clients.calls.finish(call) => {
                out.effects.push(Effect::Read { call, request, view, header: self.header(ctx, log) });
            }
            _ => {
                ctx.budget.spend_slice(applied.result.as_ref().map_or(0, response_cost));
                let stamped = applied.result.map(|response| self.stamp(ctx, log, response));
                clients.answer_applied(self, call, command, stamped, out);
            }
        }
    }

    /// Passes the lease changes of the entry at `index` to the lease clock, and reports them.
    fn update_lease_clock(
        &mut self,
        ctx: &NodeContext,
        clients: &mut Clients,
        log: &Log,
        (index, changes): (LogIndex, Vec<LeaseChange>),
        out: &mut Outputs,
    ) {
        for change in changes {
            match change {
                LeaseChange::Granted { id, ttl_s } => {
                    self.leases.granted(id, ttl_s, ctx.now);
                    out.notes.push(Note::LeaseGranted { lease: id, index });
                }
                LeaseChange::Checkpointed { id, remaining_s } => {
                    self.lease_checkpointed(ctx, clients, log, id, remaining_s);
                    out.notes.push(Note::LeaseCheckpointed { lease: id, remaining_s, index });
                }
                LeaseChange::Gone { id } => {
                    self.leases.gone(id);
                    out.notes.push(Note::LeaseGone { lease: id, index });
                }
            }
        }
    }

    /// Returns whether the authorization result of this entry is reported to observers in a note.
    fn is_noted(&self, command: &Command<'_>) -> bool {
        let Command::Request(request) = command else { return false };
        request.auth.is_some() || (request.lease_revoke.is_some() && self.state.as_view().auth().is_enabled())
    }

    /// Passes a membership change that the state machine has accepted on to Raft, so that both keep the same members.
    fn reconfigure(&self, log: &mut Log, entry: &Entry, out: &mut Outputs) {
        if entry.kind == EntryKind::Normal {
            return;
        }
        log.consensus.apply_conf_change(entry);
        let conf = &log.consensus.applied().conf_state;
        let listed = |learn: bool| {
            let members = self.state.as_view().members().filter(move |member| member.is_learner == learn);
            members.map(|member| NodeId(member.id))
        };
        let agree = listed(false).eq(conf.voters.iter().copied()) && listed(true).eq(conf.learners.iter().copied());
        assert!(agree, "the members of the list are those of Raft");
        out.notes.push(Note::Configured { index: entry.index, conf: conf.clone() });
    }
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
