//! The settings of the archivers, and the faults of their object store.

use std::time::Duration;

use detcd_core::archive::ArchiveConfig;

use crate::history::MS;
use crate::prng::{Choice, Prng, nth, permille};
use crate::scenario::{ArchiveSpec, Span};

/// The values that a seed has drawn from an [`ArchiveSpec`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ArchivePlan {
    pub(crate) config: ArchiveConfig,
    pub(crate) buffer_bytes: u64,
    pub(crate) latency_ns: u64,
    pub(crate) failure_permille: u64,
    pub(crate) outage_ns: u64,
    pub(crate) outage_permille: u64,
}

impl ArchivePlan {
    pub(super) fn draw(prng: Prng, spec: &ArchiveSpec) -> ArchivePlan {
        let pick = |number, span: Span| span.pick(prng.choose(Choice::Archive, [number]));
        ArchivePlan {
            config: ArchiveConfig {
                lag_max: Duration::from_millis(pick(1, spec.max_lag_ms)),
                retention: Duration::from_millis(pick(2, spec.retention_ms)),
                object_bytes: usize::try_from(pick(3, spec.object_bytes)).expect("it is bounded"),
            },
            buffer_bytes: pick(4, spec.buffer_bytes),
            latency_ns: pick(5, spec.latency_ms) * MS,
            failure_permille: pick(6, spec.failure_permille),
            outage_ns: pick(7, spec.outage_ms) * MS,
            outage_permille: pick(8, spec.outage_permille),
        }
    }
}

/// Draws whether a swarm run has an archive. In some, the buffers overflow during an outage.
pub(super) fn of_swarm(prng: Prng) -> Option<ArchiveSpec> {
    let (draw, usual) = (prng.choose(Choice::Archive, [0]), ArchiveSpec::default());
    let buffer_bytes = if permille(nth(draw, 0), 300) { Span::new(10_000, 200_000) } else { usual.buffer_bytes };
    permille(draw, 200).then_some(ArchiveSpec { buffer_bytes, ..usual })
}
