//! Schedules the compression of cold values in short slices, and pauses apply when compression falls behind.

use std::time::Duration;

use crate::config::NodeConfig;
use crate::effect::Outputs;
use crate::mark::Mark;
use crate::node::context::NodeContext;
use crate::node::store::Store;
use crate::state_machine::{Compressor, StateMachine};
use crate::time::Instant;

/// The time from the start of one slice to the next, unless compression is behind.
const SLICE_INTERVAL: Duration = Duration::from_millis(1);

/// The compressor of the current state, and its pacing.
pub(crate) struct Compression {
    compressor: Compressor,
    next_at: Instant,
    /// The smallest backlog so far. Only growth beyond it pauses apply, so that the backlog after an upgrade does not.
    backlog_bytes_min: u64,
    /// Whether the current step must not start to apply an entry.
    pub(crate) is_behind: bool,
}

impl Compression {
    pub(crate) fn new(config: &NodeConfig) -> Compression {
        let compressor = Compressor::new(config.compress_value_bytes_min);
        Compression { compressor, next_at: Instant::default(), backlog_bytes_min: u64::MAX, is_behind: false }
    }
}

/// Returns the size of the cold records that wait for compression, or `None` if it is off.
pub(crate) fn backlog_bytes(config: &NodeConfig, state: &StateMachine) -> Option<u64> {
    let view = state.as_view();
    config.compresses_at(view.version()).then(|| view.unexamined_bytes().saturating_sub(config.compress_hot_bytes))
}

impl Store {
    /// Returns when the next slice is due.
    pub(crate) fn next_compression(&self, ctx: &NodeContext) -> Option<Instant> {
        let is_due = backlog_bytes(&ctx.config, &self.state)? >= ctx.config.compress_step_bytes.max(1);
        (is_due && !self.state.is_applying()).then_some(self.compression.next_at)
    }

    /// Compresses one slice if it is due. Called at the start of each step.
    pub(crate) fn compress_some(&mut self, ctx: &NodeContext, out: &mut Outputs) {
        let Some(backlog_bytes) = backlog_bytes(&ctx.config, &self.state) else { return };
        let (due_at, step_bytes) = (self.next_compression(ctx), ctx.config.compress_step_bytes.max(1));
        let Compression { compressor, next_at, backlog_bytes_min, is_behind } = &mut self.compression;
        *backlog_bytes_min = backlog_bytes.min(*backlog_bytes_min);
        *is_behind = backlog_bytes - *backlog_bytes_min > ctx.config.compress_hot_bytes.saturating_add(step_bytes);
        if !due_at.is_some_and(|at| at <= ctx.now || *is_behind) {
            return;
        }
        *next_at = ctx.now + SLICE_INTERVAL;
        let compressed = self.state.compress(compressor, step_bytes);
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
