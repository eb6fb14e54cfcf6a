//! The settings of the archivers, and the faults of their object store.

use std::time::Duration;

use detcd_core::archive::ArchiveConfig;

use crate::history::{MS, Nanos};
use crate::machine::MachineId;
use crate::prng::{Choice, Prng, below, nth, permille};
use crate::scenario::{ArchiveSpec, Span};

/// The Unix time at the start of a run, and the period in which a wall clock is wrong at most once.
const START_UNIX_MS: u64 = 1_000_000_000;
const CLOCK_PERIOD_NS: u64 = 5_000 * MS;

/// The values that a seed has drawn from an [`ArchiveSpec`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ArchivePlan {
    pub(crate) config: ArchiveConfig,
    pub(crate) buffer_bytes: u64,
    pub(crate) latency_ns: u64,
    pub(crate) failure_permille: u64,
    pub(crate) outage_ns: u64,
    pub(crate) outage_permille: u64,
    pub(crate) page_names: usize,
    pub(crate) denies_gets: bool,
    pub(crate) losses_per_minute: u64,
    pub(crate) damages_per_minute: u64,
    pub(crate) fills_per_minute: u64,
    pub(crate) clones_per_minute: u64,
    clock_jump_permille: u64,
    clock_draw: u64,
}

impl ArchivePlan {
    pub(super) fn draw(prng: Prng, spec: &ArchiveSpec) -> ArchivePlan {
        let draw = |number| prng.choose(Choice::Archive, [number]);
        let pick = |number, span: Span| span.pick(draw(number));
        ArchivePlan {
            config: ArchiveConfig {
                lag_max: Duration::from_millis(pick(1, spec.max_lag_ms)),
                retention: Duration::from_millis(pick(2, spec.retention_ms)),
                object_bytes: usize::try_from(pick(3, spec.object_bytes)).expect("it is bounded"),
                idle_interval: Duration::from_millis(pick(9, Span::new(50, 200))),
                read_interval: Duration::from_millis(pick(10, Span::new(5_000, 30_000))),
                has_store_clock: permille(draw(11), 600),
            },
            buffer_bytes: pick(4, spec.buffer_bytes),
            latency_ns: pick(5, spec.latency_ms) * MS,
            failure_permille: pick(6, spec.failure_permille),
            outage_ns: pick(7, spec.outage_ms) * MS,
            outage_permille: pick(8, spec.outage_permille),
            page_names: usize::try_from(pick(12, spec.page_names)).expect("it is bounded"),
            denies_gets: permille(draw(13), 400),
            losses_per_minute: pick(14, spec.losses_per_minute),
            damages_per_minute: pick(18, spec.damages_per_minute),
            fills_per_minute: pick(19, spec.fills_per_minute),
            clones_per_minute: pick(15, spec.clones_per_minute),
            clock_jump_permille: pick(16, spec.clock_jump_permille),
            clock_draw: draw(17),
        }
    }

    pub(crate) fn true_unix_ms(now: Nanos) -> u64 {
        START_UNIX_MS + now / MS
    }

    /// Returns whether a wall clock may be behind between these times.
    pub(crate) fn has_slow_clock(&self, from: Nanos, to: Nanos) -> bool {
        let mut periods = (from / CLOCK_PERIOD_NS..=to / CLOCK_PERIOD_NS).map(|number| nth(self.clock_draw, number));
        periods.any(|period| permille(period, self.clock_jump_permille) && !jumps_ahead(period))
    }

    /// Returns a machine's wall clock. That of one among the first three jumps by up to two hours, and back.
    pub(crate) fn unix_ms(&self, machine: MachineId, now: Nanos) -> u64 {
        let right = ArchivePlan::true_unix_ms(now);
        let period = nth(self.clock_draw, now / CLOCK_PERIOD_NS);
        let is_wrong = permille(period, self.clock_jump_permille)
            && MachineId::first(3).nth(below(self.clock_draw, 3) as usize) == Some(machine)
            && now % CLOCK_PERIOD_NS < CLOCK_PERIOD_NS >> (2 * below(nth(period, 0), 4));
        let error_ms = if is_wrong { 7_200_000 >> below(nth(period, 1), 15) } else { 0 };
        if jumps_ahead(period) { right + error_ms } else { right - error_ms }
    }
}

fn jumps_ahead(period_draw: u64) -> bool {
    permille(nth(period_draw, 2), 700)
}

/// Draws whether a swarm run has an archive. In some, the buffers overflow during an outage.
pub(super) fn of_swarm(prng: Prng) -> Option<ArchiveSpec> {
    let (draw, usual) = (prng.choose(Choice::Archive, [0]), ArchiveSpec::default());
    let buffer_bytes = if permille(nth(draw, 0), 300) { Span::new(10_000, 200_000) } else { usual.buffer_bytes };
    let sometimes = |number, span, usual| if permille(nth(draw, number), 600) { span } else { usual };
    permille(draw, 250).then_some(ArchiveSpec {
        buffer_bytes,
        page_names: sometimes(1, Span::new(2, 20), usual.page_names),
        clock_jump_permille: sometimes(2, Span::new(300, 1_000), usual.clock_jump_permille),
        losses_per_minute: sometimes(3, Span::new(4, 20), usual.losses_per_minute),
        damages_per_minute: sometimes(6, Span::new(2, 10), usual.damages_per_minute),
        fills_per_minute: sometimes(7, Span::new(1, 4), usual.fills_per_minute),
        clones_per_minute: sometimes(4, Span::new(1, 4), usual.clones_per_minute),
        // An outage of six times the lag makes a member abandon its base.
        max_lag_ms: sometimes(5, Span::new(400, 900), usual.max_lag_ms),
        outage_permille: sometimes(5, Span::new(200, 500), usual.outage_permille),
        ..usual
    })
}
