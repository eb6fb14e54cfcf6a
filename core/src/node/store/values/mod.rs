//! The value files of a member's store: moves values there, fetches them for entries, and keeps the files compact and
//! intact. `crate::values` writes the files.

mod collection;
mod prefetch;
mod repair;
mod spilled_log;

use self::collection::Collection;
use self::prefetch::Prefetch;
use self::repair::Repair;
pub(crate) use self::repair::{lost_marker, parse_lost_marker, serve_peer};
use self::spilled_log::SpilledLog;
use crate::disk_queue::DiskQueue;
use crate::effect::{HaltReason, Outputs};
use crate::input::{DiskError, DiskReply};
use crate::mark::Mark;
use crate::node::context::NodeContext;
use crate::node::log::Log;
use crate::node::store::Store;
use crate::types::{DiskOp, JobId};
use crate::values;
use crate::values::new_file::NewFile;
use crate::values::placer::Placer;

/// Apply waits once the values in memory have grown by one of this many parts of the budget, and by two files, while
/// files were being written. A store that is beyond its budget gets only the two files.
const BACKLOG_PARTS: u64 = 4;

/// A file with a damaged value is read again after this many ticks, because the error may have passed.
const REREAD_TICKS: u64 = 50;

/// All that is in progress. A snapshot ends it.
#[derive(Default)]
pub(crate) struct Values {
    placer: Placer,
    /// The least that was due since the placer was last idle. Only growth beyond it pauses apply, so that the backlog
    /// after an upgrade does not.
    unplaced_bytes_min: Option<u64>,
    /// Whether the current step must not start to apply an entry.
    pub(crate) is_behind: bool,
    pub(crate) prefetch: Prefetch,
    pub(crate) collection: Collection,
    pub(crate) repair: Repair,
    pub(crate) log: SpilledLog,
}

impl Values {
    /// Returns the files that are being written.
    pub(crate) fn new_files(&self) -> impl Iterator<Item = &NewFile> {
        self.placer.file.iter().chain(&self.collection.file).chain(&self.log.file)
    }

    fn new_files_mut(&mut self) -> impl Iterator<Item = &mut NewFile> {
        self.placer.file.iter_mut().chain(&mut self.collection.file).chain(&mut self.log.file)
    }

    /// Retries the allocations that have found the disk full.
    pub(crate) fn retry(&mut self, log: &mut Log) {
        let of_log = self.log.file.iter_mut().filter(|_| !log.grants.is_tight);
        for file in self.collection.file.iter_mut().chain(&mut self.placer.file).chain(of_log) {
            file.retry(&mut log.value_files, &mut log.disk);
        }
    }

    /// Returns the size of the smallest file for the store's values that waits for disk space.
    pub(crate) fn denied_bytes(&self) -> Option<u64> {
        self.collection.file.iter().chain(&self.placer.file).filter_map(NewFile::denied_bytes).min()
    }

    /// Returns whether a file for the values in memory has begun.
    pub(crate) fn is_placing(&self) -> bool {
        self.placer.file.is_some()
    }

    /// Returns whether the store's values stay in memory for lack of disk space.
    pub(crate) fn is_placement_denied(&self) -> bool {
        self.placer.is_denied()
    }

    /// Returns whether a file for the store's values is on its way to the disk.
    pub(crate) fn is_writing(&self) -> bool {
        let is_collecting = self.collection.file.as_ref().is_some_and(|file| file.denied_bytes().is_none());
        is_collecting || self.collection.key().is_some() || self.placer.is_progressing()
    }

    /// Records a completion, which may be that of another job.
    pub(crate) fn job_done(&mut self, id: JobId, log: &mut Log) {
        self.new_files_mut().for_each(|file| file.job_done(id, &mut log.value_files, &mut log.disk));
        self.collection.job_done(id);
    }

    /// Handles a completed disk operation, and returns whether it was one for a new file.
    pub(crate) fn disk_done(
        &mut self,
        op: DiskOp,
        result: &Result<DiskReply, DiskError>,
        disk: &mut DiskQueue,
        out: &mut Outputs,
    ) -> Result<bool, HaltReason> {
        for file in self.new_files_mut() {
            if file.disk_done(op, result, disk)? {
                if file.denied_bytes().is_some() {
                    out.mark(Mark::ValueFileDenied);
                }
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl Store {
    /// Returns whether records wait to be replaced, which takes a wakeup for each slice.
    pub(crate) fn has_records_to_replace(&self) -> bool {
        let Values { placer, collection, repair, .. } = &self.values;
        let has_durable_file = placer.has_durable_file() || collection.file.as_ref().is_some_and(NewFile::is_durable);
        !self.state.is_applying() && (has_durable_file || repair.has_found())
    }

    /// Returns whether apply cannot continue before a value file is written, or a value is read.
    pub(crate) fn waits_for_values(&self) -> bool {
        self.values.prefetch.is_blocked || self.values.is_behind && !self.state.is_applying()
    }

    /// Continues all work on value files. Called in every step, after apply.
    pub(crate) fn advance_values(&mut self, ctx: &NodeContext, log: &mut Log, out: &mut Outputs) {
        if !self.state.as_view().has_value_files()
            && !self.values.is_behind
            && self.values.placer.file.is_none()
            && self.values.collection.is_idle()
            && !self.values.repair.has_found()
            && values::due(&ctx.config, &self.state.as_view().store, 0).is_none()
        {
            return;
        }
        if ctx.budget.is_wakeup() && self.has_records_to_replace() {
            self.replace_records(ctx, out);
        }
        let store = &self.state.as_view().store;
        let Values { placer, unplaced_bytes_min, is_behind, .. } = &mut self.values;
        if values::is_allowed(store) && !ctx.is_stopping {
            log.with_io(ctx, |io| placer.begin_if_due(io, store, 0));
        }
        let unplaced_bytes = store.mvcc.history.unplaced_bytes();
        let least_bytes = unplaced_bytes_min.map_or(unplaced_bytes, |least| least.min(unplaced_bytes));
        // The values that pile up behind a denied file would make the next checkpoint too large for the disk.
        let is_progressing = placer.is_progressing() || placer.is_denied() && log.awaits_checkpoint;
        *unplaced_bytes_min = is_progressing.then_some(least_bytes);
        let budget_bytes = ctx.config.value_budget_bytes.filter(|bytes| store.size().memory_bytes() <= *bytes);
        let backlog_bytes_max = budget_bytes.unwrap_or(0) / BACKLOG_PARTS + 2 * ctx.config.value_file_bytes;
        let was_behind = *is_behind;
        *is_behind = is_progressing && unplaced_bytes - least_bytes > backlog_bytes_max || log.checkpoint_pins_memory;
        if *is_behind && !was_behind {
            out.mark(Mark::ApplyWaitsForValueFile);
        }
        self.continue_collection(ctx, log, out);
    }

    fn replace_records(&mut self, ctx: &NodeContext, out: &mut Outputs) {
        let records_max = ctx.config.apply_slice_keys.max(1) as usize;
        let mvcc = &mut self.state.store_mut().mvcc;
        let Values { placer, collection, repair, .. } = &mut self.values;
        repair.replace_records(mvcc, out);
        if placer.has_durable_file() {
            if placer.replace_records(mvcc, records_max) {
                out.mark(Mark::ValueFileWritten);
            }
        } else if collection.file.take_if(|file| file.is_durable() && file.replace_records(mvcc, records_max)).is_some()
        {
            out.mark(Mark::ValueFilesCollected);
            collection.is_due = true;
        }
    }

    /// Runs the timers of value files. Called on every tick.
    pub(crate) fn tick_values(&mut self, ctx: &NodeContext, log: &mut Log, out: &mut Outputs) {
        self.values.collection.is_due = self.state.as_view().has_value_files();
        self.values.prefetch.retry(log);
        if log.value_files.is_used() {
            self.watches.release_value_files();
        }
        if log.ticks.is_multiple_of(REREAD_TICKS) {
            self.values.collection.suspects.extend(self.values.repair.damaged_file(log.ticks / REREAD_TICKS));
        }
        self.request_repairs(ctx, log, out);
    }
}
