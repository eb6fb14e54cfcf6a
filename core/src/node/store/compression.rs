//! Schedules the compression of cold values in short slices, and pauses apply when compression falls behind.

use std::time::Duration;

use crate::config::NodeConfig;
use crate::effect::Outputs;
use crate::job::{JobQueue, Pending};
use crate::mark::Mark;
use crate::node::context::NodeContext;
use crate::node::store::Store;
use crate::state_machine::compression::CompressedSlice;
use crate::state_machine::{Compressor, StateMachine};
use crate::time::Instant;
use crate::types::JobId;

/// The time from the start of one slice to the next, unless compression is behind.
pub(super) const SLICE_INTERVAL: Duration = Duration::from_millis(1);

/// A background job compresses up to this many steps' worth of records, because each result costs the node a step.
const STEPS_PER_JOB: u64 = 8;

/// The compressor of the current state, and its pacing.
pub(crate) struct Compression {
    /// `None` while `job` has it.
    compressor: Option<Compressor>,
    job: Option<Pending<(Compressor, CompressedSlice)>>,
    next_at: Instant,
    /// The smallest backlog so far. Only growth beyond it pauses apply, so that the backlog after an upgrade does not.
    backlog_bytes_min: u64,
    /// Whether the current step must not start to apply an entry.
    pub(crate) is_behind: bool,
}

impl Compression {
    pub(crate) fn new(config: &NodeConfig) -> Compression {
        let compressor = Some(Compressor::new(config.compress_value_bytes_min));
        Compression {
            compressor,
            job: None,
            next_at: Instant::default(),
            backlog_bytes_min: u64::MAX,
            is_behind: false,
        }
    }

    /// Records a completion, which may be that of another job.
    pub(crate) fn job_done(&mut self, id: JobId) {
        self.job.iter_mut().for_each(|job| job.on_done(id));
    }

    fn is_running(&self) -> bool {
        self.job.as_ref().is_some_and(|job| !job.is_ready())
    }
}

/// Returns the size of the records in one slice.
pub(super) fn slice_bytes(config: &NodeConfig) -> u64 {
    let steps = if config.background_threads > 0 { STEPS_PER_JOB } else { 1 };
    config.compress_step_bytes.max(1).saturating_mul(steps)
}

/// Returns the size of the cold records that wait for compression, or `None` if it is off.
pub(crate) fn backlog_bytes(config: &NodeConfig, state: &StateMachine) -> Option<u64> {
    let view = state.as_view();
    config.compresses_at(view.version()).then(|| view.unexamined_bytes().saturating_sub(config.compress_hot_bytes))
}

impl Store {
    /// Returns whether a slice's worth of records waits for compression.
    pub(crate) fn has_compression_backlog(&self, ctx: &NodeContext) -> bool {
        backlog_bytes(&ctx.config, &self.state) >= Some(ctx.config.compress_step_bytes.max(1))
    }

    /// Returns when the next slice is due to begin, or a finished one to be stored.
    pub(crate) fn next_compression(&self, ctx: &NodeContext) -> Option<Instant> {
        let is_due = self.compression.job.as_ref().map_or_else(|| self.has_compression_backlog(ctx), Pending::is_ready);
        (is_due && !self.state.is_applying()).then_some(self.compression.next_at)
    }

    /// Returns whether apply cannot continue before a background job has finished.
    pub(crate) fn waits_for_compression(&self) -> bool {
        self.compression.is_behind && self.compression.is_running() && !self.state.is_applying()
    }

    /// Begins a slice if one is due, and stores one that is finished. Called at the start of each step.
    pub(crate) fn compress_some(&mut self, ctx: &NodeContext, jobs: &mut JobQueue, out: &mut Outputs) {
        let Some(backlog_bytes) = backlog_bytes(&ctx.config, &self.state) else { return };
        let due_at = self.next_compression(ctx);
        let step_bytes = ctx.config.compress_step_bytes.max(1);
        let Compression { compressor, job, next_at, backlog_bytes_min, is_behind } = &mut self.compression;
        *backlog_bytes_min = backlog_bytes.min(*backlog_bytes_min);
        *is_behind = backlog_bytes - *backlog_bytes_min > ctx.config.compress_hot_bytes.saturating_add(step_bytes);
        let Some(due_at) = due_at else { return };
        if let Some(mut compressor) = compressor.take_if(|_| due_at <= ctx.now || *is_behind) {
            *next_at = ctx.now + SLICE_INTERVAL;
            let bytes = backlog_bytes.min(slice_bytes(&ctx.config));
            let history = self.state.as_view().store.mvcc.history.clone();
            let sharing = self.state.as_view().auth().sharing();
            *job = Some(jobs.start(move || {
                let slice = compressor.compress_slice(history, sharing, bytes);
                (compressor, slice)
            }));
        }
        let Some((returned, slice)) = job.take_if(|job| job.is_ready()).map(Pending::finish) else { return };
        *compressor = Some(returned);
        let compressed = self.state.store_compressed(slice);
        for (is_reached, mark) in [
            (compressed.alone > 0, Mark::CompressedAlone),
            (compressed.by_template > 0, Mark::CompressedByTemplate),
            (compressed.as_delta > 0, Mark::CompressedAsDelta),
            (*is_behind && !self.unapplied.is_empty(), Mark::ApplyWaitsForCompression),
        ] {
            if is_reached {
                out.mark(mark);
            }
        }
    }
}
