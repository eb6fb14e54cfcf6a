//! Measures the member's memory, reports what takes it, and passes each measurement to the node, which decides on the
//! NOMEMORY alarm.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use detcd_core::{Input, Instant, MemoryUse, NodeConfig};
use detcd_wire::Memory;
use rustix::io::Errno;

use crate::config::Config;
use crate::driver::budgets::Budgets;
use crate::driver::calls::Calls;
use crate::driver::member_status::MemoryStatus;
use crate::logging::advice::FREE_MEMORY;
use crate::metrics::MemoryMetrics;
use crate::net::open_connections::OpenConnections;
use crate::os::host::Host;
use crate::os::memory::{Probe, read_text};

/// The next measurement comes before growth at this rate could cross the alarm's threshold.
const GROWTH_BYTES_PER_MS: u64 = 2 << 20;
const INTERVAL_MS_MIN: u64 = 20;
const INTERVAL_MS_MAX: u64 = 1_000;
const WARNING_INTERVAL: Duration = Duration::from_secs(30);
/// Estimates of what each of these takes, which `tests/procedures/diagnosis.py` compares with real leaks. Events are
/// part of the store until a connection encodes them.
const WATCHER_BYTES: u64 = 950;
const STREAM_BYTES: u64 = 8 << 10;
const LEASE_BYTES: u64 = 360;
const CONNECTION_BYTES: u64 = 5_500;
/// What TLS adds to a connection.
const TLS_BYTES: u64 = 9_000;
/// How long freed memory may stay with the allocator. By itself mimalloc keeps it for seconds, or for good in an idle
/// member, and the alarm would count it.
const PURGE_INTERVAL: Duration = Duration::from_secs(1);
/// From this share of the limit on, it is also purged whenever the use has grown by the second share. A fast load frees
/// a quarter of a small limit within one interval, and the node must not act on that.
const EAGER_PURGE_PERCENT: u64 = 65;
const PURGED_GROWTH_PERCENT: u64 = 2;

/// Shrinks the memory that neither deletion nor compaction frees, so that it cannot keep the alarm active under a small
/// limit. Returns the budgets.
pub fn fit_to_limit(node: &mut NodeConfig, config: &Config, host: &Host) -> Budgets {
    let budgets = Budgets::of(host, host.memory_limit_bytes(), config.grpc_receive_bytes_max());
    node.log_bytes_max = node.log_bytes_max.min(budgets.log_bytes);
    budgets
}

/// Measures the memory for as long as the node runs. `flag` is `--memory-limit-bytes`. This needs a dedicated thread,
/// so that overload does not delay it.
pub async fn monitor(
    calls: Arc<Calls>,
    connections: Arc<Memory>,
    open: Arc<OpenConnections>,
    metrics: MemoryMetrics,
    flag: i64,
) {
    let lacks_descriptors = AtomicBool::new(false);
    let read = |path: &Path| {
        let text = read_text(path).inspect_err(|error| {
            lacks_descriptors
                .fetch_or(matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE)), Relaxed);
        });
        text.ok()
    };
    let (mut probe, host) = (Probe::default(), calls.host());
    let (mut memory, mut next_warning) = (MemoryUse { used_bytes: 0, limit_bytes: 0 }, Instant::default());
    let mut next_purge = Instant::default();
    let mut purged_bytes = 0;
    // If a file cannot be read for lack of descriptors, keep the last measurement instead of concluding that there is
    // no limit.
    let mut measure = |last: MemoryUse| {
        lacks_descriptors.store(false, Relaxed);
        probe.measure(&read, flag).filter(|_| !lacks_descriptors.load(Relaxed)).unwrap_or(last)
    };
    while calls.status().phase.takes_part() {
        memory = measure(memory);
        let has_grown = memory.used_bytes >= purged_bytes + memory.share_bytes(PURGED_GROWTH_PERCENT);
        if host.now() >= next_purge || has_grown && memory.reaches(EAGER_PURGE_PERCENT) {
            next_purge = host.now() + PURGE_INTERVAL;
            host.release_free_memory();
            memory = measure(memory);
            purged_bytes = memory.used_bytes;
        }
        host.blocked().await;
        calls.enqueue(Input::Memory(memory));
        let watchers = calls.published().watchers() as u64 * WATCHER_BYTES + calls.streams_open() as u64 * STREAM_BYTES;
        let with_reserve = memory.with_reserve(calls.view().deletion_bytes());
        MemoryStatus::publish(calls.published(), memory, with_reserve);
        connections.set_scarce(with_reserve.reaches(MemoryUse::WARNING_PERCENT));
        let (connection_count, tls_count) = open.totals();
        let idle_bytes = connection_count * CONNECTION_BYTES + tls_count * TLS_BYTES;
        for (gauge, bytes) in [
            (&metrics.limit, memory.limit_bytes),
            (&metrics.used, memory.used_bytes),
            (&metrics.reserved, with_reserve.used_bytes - memory.used_bytes),
            (&metrics.store, calls.view().memory_bytes()),
            (&metrics.watchers, watchers),
            (&metrics.leases, calls.view().lease_count() * LEASE_BYTES),
            (&metrics.connections, idle_bytes + connections.held_bytes() as u64),
            (&metrics.connection_count, connection_count),
        ] {
            gauge.set(bytes.try_into().unwrap_or(i64::MAX));
        }
        if with_reserve.reaches(MemoryUse::WARNING_PERCENT) && host.now() >= next_warning {
            next_warning = host.now() + WARNING_INTERVAL;
            warn(&metrics);
        }
        host.pause(interval(with_reserve)).await;
    }
}

fn interval(memory: MemoryUse) -> Duration {
    let room_bytes = match memory.limit_bytes {
        0 => u64::MAX,
        _ => memory.share_bytes(MemoryUse::ALARM_PERCENT).saturating_sub(memory.used_bytes),
    };
    Duration::from_millis((room_bytes / GROWTH_BYTES_PER_MS).clamp(INTERVAL_MS_MIN, INTERVAL_MS_MAX))
}

fn warn(metrics: &MemoryMetrics) {
    tracing::warn!(
        "used-bytes" = metrics.used.get(),
        "reserved-bytes" = metrics.reserved.get(),
        "limit-bytes" = metrics.limit.get(),
        "store-bytes" = metrics.store.get(),
        "log-bytes" = metrics.log.get(),
        "watchers-bytes" = metrics.watchers.get(),
        "leases-bytes" = metrics.leases.get(),
        "connections-bytes" = metrics.connections.get(),
        "next-step" = FREE_MEMORY,
        "memory is running low; writes are rejected at 90% of the limit"
    );
}
