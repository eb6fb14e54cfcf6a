//! Reports a member's files to [the account of disk space](crate::node::space), and passes its grants on.

use crate::effect::Outputs;
use crate::input::MemoryUse;
use crate::mark::Mark;
use crate::node::context::NodeContext;
use crate::node::log::Log;
use crate::node::snapshots::{Snapshots, checkpoint};
use crate::node::space::{self, Holding, SPARE_VALUE_FILES, Usage, WalNeed};
use crate::node::store::Store;
use crate::values::new_file::NewFile;
use crate::wal::Claim;

impl Snapshots {
    /// Divides the disk's space again, and lends or grows the reserve. Called in every step.
    pub(super) fn account(&mut self, ctx: &NodeContext, log: &mut Log, store: &Store, out: &mut Outputs) {
        let mut usage = self.usage(ctx, log, store);
        let mut grants = space::grant(&usage);
        self.wal_waits_since = usage.wal_stuck_ticks.map(|ticks| log.ticks - ticks);
        if grants.lent_from_bytes.is_some_and(|bytes| self.reserve.can_lend(bytes)) {
            self.reserve.request(0);
        } else if grants.recalls_loan {
            self.reserve.recall();
        }
        let mut held_bytes = usage.checkpoint_bytes + usage.written_bytes;
        if self.reserve.is_requested() {
            held_bytes += self.value_file_bytes(log, store, NewFile::unconfirmed_bytes);
        }
        if self.reserve.maintain(&grants, held_bytes, log) {
            out.mark(Mark::ReserveSpent);
        }
        if self.reserve.holding() != usage.reserve {
            usage = self.usage(ctx, log, store);
            grants = space::grant(&usage);
        }
        let has_older = log.writer.has_older_segment();
        log.writer.yield_space(!grants.may_extend_wal);
        log.writer.defer_allocation(has_older && usage.reserve == Holding::Pending && grants.may_reserve);
        log.value_files.granted_bytes = grants.value_file_bytes;
        log.set_grants(grants);
        log.awaits_checkpoint = grants.is_tight && store.values.is_placing() && self.will_free_space(ctx, log, store);
    }

    /// Returns the size of the member's value files, less what new ones are `missing`.
    fn value_file_bytes(&self, log: &Log, store: &Store, missing: fn(&NewFile) -> Option<u64>) -> u64 {
        let new_files = store.values.new_files().chain(&self.receiving.placer.file);
        let missing_bytes: u64 = new_files.filter_map(missing).sum();
        log.value_files.listed_bytes() - missing_bytes
    }

    fn usage(&self, ctx: &NodeContext, log: &Log, store: &Store) -> Usage {
        let view = store.state.as_view();
        let has_value_files = view.has_value_files() || store.values.new_files().next().is_some();
        let (new_checkpoint_bytes, written_bytes) = self.checkpoints.new_bytes();
        let writer = &log.writer;
        let can_continue =
            || writer.has_older_segment() && writer.has_space_for(0, Claim::Replication) && !writer.waits_for_segment();
        let checkpoint_bytes = self.checkpoints.newest_extent.size_bytes;
        let reserve = self.reserve.holding();
        let is_granted = matches!(reserve, Holding::Granted | Holding::Pending);
        let value_file_bytes = if is_granted { 0 } else { self.value_file_bytes(log, store, NewFile::denied_bytes) };
        let wal = match writer.lacks_space() {
            false => WalNeed::Met,
            true if can_continue() => WalNeed::Denied,
            true => WalNeed::Urgent,
        };
        let is_wal_stuck = wal == WalNeed::Urgent && (self.is_idle() || self.wal_waits_since.is_some());
        let denied_file_bytes = store.values.denied_bytes();
        Usage {
            store_bytes: view.stored_bytes(),
            next_checkpoint_bytes: checkpoint::checkpoint_bytes(store),
            checkpoint_bytes,
            new_checkpoint_bytes,
            written_bytes,
            collection_bytes: if has_value_files { SPARE_VALUE_FILES * ctx.config.value_file_bytes } else { 0 },
            released_bytes: value_file_bytes.saturating_sub(view.values_on_disk().file_bytes),
            segment_bytes: ctx.config.wal_segment_bytes,
            reserve,
            spare_bytes: self.reserve.spare_bytes(checkpoint_bytes + written_bytes + value_file_bytes),
            wal,
            wal_stuck_ticks: is_wal_stuck.then(|| self.wal_waits_since.map_or(0, |since| log.ticks - since)),
            is_wal_refusing: wal == WalNeed::Urgent && !writer.has_space(),
            frees_segment: denied_file_bytes.is_some() && self.is_idle() && checkpoint::frees_segment(log, store),
            denied_file_bytes,
            lacks_memory: store.values.is_placement_denied() && self.memory().reaches(MemoryUse::WARNING_PERCENT),
            is_busy: !self.is_idle() || store.values.is_writing() || self.reserve.is_going(),
            is_stopping: ctx.is_stopping,
            is_receiving: !self.receiving.is_idle(),
        }
    }
}
