//! The `[archive]` section: continuous backup to an unreliable object store.

use serde::{Deserialize, Serialize};

use super::bounds::{DAY_MS, HOUR_MS};
use super::section::section;
use super::{Field, Span};

section! {
    /// The `[archive]` section. Every member archives to one object store, whose faults end with the others.
    pub struct ArchiveSpec {
        /// The value of `--archive-max-lag`.
        max_lag_ms: Span = Span::new(500, 4_000), 100..=HOUR_MS;
        /// The value of `--archive-retention`.
        retention_ms: Span = Span::new(8_000, 40_000), 1_000..=DAY_MS;
        /// The value of `--archive-buffer-bytes`.
        buffer_bytes: Span = Span::fixed(64 << 20), 1_000..=1 << 30;
        /// The size of an object before compression.
        object_bytes: Span = Span::new(8_000, 200_000), 1_000..=1 << 30;
        /// The longest usual time of a request to the store.
        latency_ms: Span = Span::new(1, 50), 1..=HOUR_MS;
        /// Out of 1,000 requests, how many fail. Some of them take effect all the same, at once or after the error.
        failure_permille: Span = Span::new(0, 200), 0..=1_000;
        /// The length of an outage of the store.
        outage_ms: Span = Span::new(1_000, 8_000), 1..=HOUR_MS;
        /// Out of 1,000 periods of that length, in how many the store is down. In as many, one member cannot reach it.
        outage_permille: Span = Span::new(0, 300), 0..=1_000;
        /// The number of names in a page of a listing.
        page_names: Span = Span::fixed(1_000), 1..=1_000;
        /// Out of 1,000 periods of five seconds, in how many one machine's wall clock is wrong for a while.
        clock_jump_permille: Span = Span::fixed(0), 0..=1_000;
        /// How many recent objects the store loses in a minute.
        losses_per_minute: Span = Span::fixed(0), 0..=60;
        /// How many recent objects the store damages in a minute: it flips a bit, truncates one, or serves another.
        damages_per_minute: Span = Span::fixed(0), 0..=60;
        /// How often in a minute the store is full. It refuses what exceeds its size then, for up to 30 s.
        fills_per_minute: Span = Span::fixed(0), 0..=60;
        /// How many clones of the cluster start to write to the store in a minute. The operator follows the manual.
        clones_per_minute: Span = Span::fixed(0), 0..=60;
    }
}
