//! Finds out whether the clients made operations during the faults. A bound says nothing about a fault without any.

use super::outages::Background;
use super::tally::Class;
use crate::history::{MS, Nanos};

/// Even a short fault may disturb the clients for this long.
const WINDOW_MS_MIN: u64 = 1_000;

/// When the operations of a run were due.
#[derive(Clone, Debug, Default)]
pub(super) struct DueTimes {
    /// Those of writes, of linearizable reads, and of all operations.
    by_class: [Vec<Nanos>; 3],
    last_keepalive: Option<Nanos>,
    /// When the newest revision was committed that a watcher has got.
    pub last_event: Option<Nanos>,
}

/// How soon after the start of each fault the clients made operations.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sampling {
    faults: Vec<SampledFault>,
    /// Whether all keepalives were due before the decisive fault.
    pub(super) lacks_keepalives: bool,
    /// Whether no watcher got an event after the decisive fault. The events that it has missed are then no samples.
    pub(super) lacks_events: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SampledFault {
    duration_ms: u64,
    /// For each list of [`DueTimes`], the time until the next operation, or else until the end of the load.
    waits_ms: [u64; 3],
}

const ALL: usize = 2;

impl DueTimes {
    pub fn add(&mut self, class: Option<Class>, due_at: Nanos) {
        class.into_iter().for_each(|class| self.by_class[class as usize].push(due_at));
        self.by_class[ALL].push(due_at);
    }

    pub fn add_keepalive(&mut self, due_at: Nanos) {
        self.last_keepalive = self.last_keepalive.max(Some(due_at));
    }

    pub fn finish(mut self, background: &Background, decisive_start: Option<Nanos>, load_end: Nanos) -> Sampling {
        self.by_class.iter_mut().for_each(|times| times.sort_unstable());
        let wait_ms = |times: &Vec<Nanos>, start: Nanos| {
            let next = times.get(times.partition_point(|at| *at < start));
            next.unwrap_or(&load_end).saturating_sub(start) / MS
        };
        let faults = background.faults.values().map(|fault| SampledFault {
            duration_ms: fault.end.unwrap_or(load_end).saturating_sub(fault.start) / MS,
            waits_ms: self.by_class.each_ref().map(|times| wait_ms(times, fault.start)),
        });
        Sampling {
            faults: faults.collect(),
            lacks_keepalives: self.last_keepalive < decisive_start,
            lacks_events: decisive_start.is_some() && self.last_event <= decisive_start,
        }
    }
}

impl Sampling {
    /// Returns whether at least half of the faults had no operation of this class, or of any. For a bound on the
    /// outage, it has to be due within half of the bound, or in the first second of the fault.
    pub(super) fn misses_faults(&self, class: Option<Class>, outage_ms_max: Option<u64>) -> bool {
        let is_missed = |fault: &&SampledFault| {
            let window_ms = match outage_ms_max {
                Some(bound_ms) => (bound_ms / 2).max(fault.duration_ms.min(WINDOW_MS_MIN)),
                None => fault.duration_ms.saturating_sub(1).max(WINDOW_MS_MIN),
            };
            fault.waits_ms[class.map_or(ALL, |class| class as usize)] > window_ms
        };
        let missed = self.faults.iter().filter(is_missed).count();
        missed > 0 && 2 * missed >= self.faults.len()
    }
}
