//! Copies the survivors of a compaction into new allocations, in slices, while memory is scarce. An allocator cannot
//! return a page that has one record left, but it packs the copies into few pages. This changes no replicated state.

use std::time::Duration;

use crate::effect::Outputs;
use crate::input::MemoryUse;
use crate::node::context::NodeContext;
use crate::node::store::Store;
use crate::state_machine::Position;
use crate::time::Instant;

/// A pass begins once the sweep has freed one of this many parts of the store, so its cost is linear in what is freed.
const FREED_PARTS: u64 = 16;
/// A pass pauses once the use has grown by this share of the limit, because a view may keep the originals alive.
const GROWTH_PERCENT: u64 = 2;
const PAUSE_PERCENT_MIN: u64 = 95;
/// The time from the start of one slice to the next.
const SLICE_INTERVAL: Duration = Duration::from_millis(2);

/// The progress and the pacing.
#[derive(Default)]
pub(crate) struct Repacking {
    /// What the sweep had freed when the last pass began.
    swept_bytes: u64,
    pass: Option<Pass>,
}

struct Pass {
    next: Position,
    end: Position,
    /// `None` while the pass pauses.
    due_at: Option<Instant>,
    used_bytes_max: u64,
}

impl Store {
    /// Begins, pauses or continues a pass.
    pub(crate) fn plan_repacking(&mut self, ctx: &NodeContext, memory: MemoryUse, is_scarce: bool) {
        let view = self.state.as_view();
        let Repacking { swept_bytes, pass } = &mut self.repacking;
        // A snapshot starts the count again.
        *swept_bytes = view.swept_bytes().min(*swept_bytes);
        let is_running = pass.as_ref().is_some_and(|pass| pass.due_at.is_some());
        let has_freed = view.swept_bytes() - *swept_bytes > view.stored_bytes() / FREED_PARTS;
        if is_scarce && has_freed && !is_running && !view.is_sweeping() {
            *swept_bytes = view.swept_bytes();
            let used_bytes_max = memory.used_bytes + memory.share_bytes(GROWTH_PERCENT);
            let end = Position::last_of(view.revision());
            *pass = Some(Pass { next: Position::default(), end, due_at: None, used_bytes_max });
        }
        if let Some(pass) = pass {
            // Without this floor, the writes before the alarm could pause the pass for good.
            let may_run = memory.used_bytes <= pass.used_bytes_max.max(memory.share_bytes(PAUSE_PERCENT_MIN));
            pass.due_at = pass.due_at.or(Some(ctx.now)).filter(|_| may_run);
        }
    }

    /// Returns when the next slice is due.
    pub(crate) fn next_repacking(&self) -> Option<Instant> {
        self.repacking.pass.as_ref()?.due_at.filter(|_| !self.state.is_applying())
    }

    /// Copies one slice if it is due.
    pub(crate) fn repack_some(&mut self, ctx: &NodeContext, out: &mut Outputs) {
        if self.next_repacking().is_some_and(|at| at <= ctx.now)
            && let Some(pass) = self.repacking.pass.take()
        {
            let next = self.state.repack(pass.next..pass.end, ctx.config.apply_slice_keys);
            out.activity.has_repacked = true;
            self.repacking.pass = next.map(|next| Pass { next, due_at: Some(ctx.now + SLICE_INTERVAL), ..pass });
        }
    }
}
