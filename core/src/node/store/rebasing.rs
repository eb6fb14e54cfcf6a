//! Schedules the slices of a pass that releases the compacted bases (`state_machine/compression/rebase.rs`).

use crate::config::NodeConfig;
use crate::effect::Outputs;
use crate::job::{JobQueue, Pending};
use crate::mark::Mark;
use crate::node::context::NodeContext;
use crate::node::store::Store;
use crate::node::store::compression::{SLICE_INTERVAL, slice_bytes};
use crate::state_machine::compression::RebasedSlice;
use crate::state_machine::{Compressor, Position, Record};
use crate::time::Instant;
use crate::types::JobId;

/// A pass in progress.
pub(crate) struct Rebasing {
    stage: Stage,
    next_at: Instant,
}

enum Stage {
    /// The next slice begins at this position. The compressor is the pass's own, since templates must be older than
    /// their dependents.
    Waiting(Compressor, Position),
    Compressing(Pending<(Compressor, RebasedSlice)>),
}

impl Rebasing {
    /// Records a completion, which may be that of another job.
    pub(crate) fn job_done(&mut self, id: JobId) {
        if let Stage::Compressing(job) = &mut self.stage {
            job.on_done(id);
        }
    }
}

impl Store {
    /// Begins a pass, if the store retains a base.
    pub(crate) fn begin_rebasing(&mut self, config: &NodeConfig, now: Instant) {
        let first = self.state.as_view().store.mvcc.history.bases.retained_after(None).next().map(Record::at);
        let stage = first.map(|first| Stage::Waiting(Compressor::new(config.compress_value_bytes_min), first));
        self.rebasing = stage.map(|stage| Rebasing { stage, next_at: now });
    }

    /// Returns when the next slice is due to begin, or a finished one to be stored.
    pub(crate) fn next_rebasing(&self) -> Option<Instant> {
        let Rebasing { stage, next_at } = self.rebasing.as_ref()?;
        let is_running = matches!(stage, Stage::Compressing(job) if !job.is_ready());
        (!is_running && !self.state.is_applying()).then_some(*next_at)
    }

    /// Stores a slice that is finished, and begins the next one, if that is due.
    pub(crate) fn rebase_some(&mut self, ctx: &NodeContext, jobs: &mut JobQueue, out: &mut Outputs) {
        if self.next_rebasing().is_none_or(|at| ctx.now < at) {
            return;
        }
        let (mut compressor, next) = match self.rebasing.take().expect("it is due").stage {
            Stage::Waiting(compressor, next) => (compressor, Some(next)),
            Stage::Compressing(job) => {
                let (compressor, slice) = job.finish();
                if !slice.is_empty() {
                    out.mark(Mark::Rebased);
                }
                (compressor, slice.store(&mut self.state.store_mut().mvcc))
            }
        };
        let Some(next) = next else { return };
        let history = self.state.as_view().store.mvcc.history.clone();
        let bytes = slice_bytes(&ctx.config);
        let job = jobs.start(move || {
            let slice = compressor.rebase_slice(history, next, bytes);
            (compressor, slice)
        });
        self.rebasing = Some(Rebasing { stage: Stage::Compressing(job), next_at: ctx.now + SLICE_INTERVAL });
    }
}
