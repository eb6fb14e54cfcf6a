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
/// Under the alarm, it does not pause below this. Otherwise the writes before the alarm could pause it for good.
const PAUSE_PERCENT_MIN: u64 = 95;
/// Without the alarm, it pauses from this use on in any case, so that it does not raise the alarm itself.
const PAUSE_PERCENT_MAX: u64 = 89;
/// The time from the start of one slice to the next.
const SLICE_INTERVAL: Duration = Duration::from_millis(2);

/// How much the member needs a pass, by its last measurement.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Need {
    None,
    /// Memory is scarce, but the view of a checkpoint or a snapshot would keep the originals.
    Later,
    Scarce,
    Alarm,
}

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
    pub(crate) fn plan_repacking(&mut self, ctx: &NodeContext, memory: MemoryUse, need: Need) {
        let view = self.state.as_view();
        let Repacking { swept_bytes, pass } = &mut self.repacking;
        // A snapshot starts the count again.
        *swept_bytes = view.swept_bytes().min(*swept_bytes);
        // Each pass may grow the use a little, so only the alarm replaces one that has paused.
        let is_running = pass.as_ref().is_some_and(|pass| pass.due_at.is_some() || need != Need::Alarm);
        let has_freed = view.swept_bytes() - *swept_bytes > view.resident_bytes() / FREED_PARTS;
        if matches!(need, Need::Scarce | Need::Alarm) && has_freed && !is_running && !view.is_sweeping() {
            *swept_bytes = view.swept_bytes();
            let used_bytes_max = memory.used_bytes + memory.share_bytes(GROWTH_PERCENT);
            let end = Position::last_of(view.revision());
            *pass = Some(Pass { next: Position::default(), end, due_at: None, used_bytes_max });
        }
        if let Some(pass) = pass {
            let may_run = match need {
                Need::Alarm => memory.used_bytes <= pass.used_bytes_max.max(memory.share_bytes(PAUSE_PERCENT_MIN)),
                Need::Later => false,
                Need::Scarce | Need::None => {
                    let is_near_alarm = memory.with_reserve(view.deletion_bytes()).reaches(PAUSE_PERCENT_MAX);
                    memory.used_bytes <= pass.used_bytes_max && !is_near_alarm
                }
            };
            pass.due_at = pass.due_at.or(Some(ctx.now)).filter(|_| may_run);
        }
    }

    /// Returns when the next slice is due. None is while the view of a hash would keep the originals.
    pub(crate) fn next_repacking(&self) -> Option<Instant> {
        if self.state.is_applying() || self.hashes.holds_view() {
            return None;
        }
        self.repacking.pass.as_ref()?.due_at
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
