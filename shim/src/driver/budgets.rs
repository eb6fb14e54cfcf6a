//! The shares of the memory limit. The store has whatever these leave unused, up to the NOMEMORY alarm.

use crate::os::environment::Limit;
use crate::os::host::Host;

/// The budget of the client connections, and of the gateway's JSON, if no memory limit is known.
pub const CONNECTION_BYTES_DEFAULT: usize = 512 << 20;
/// More credit would not make watch streams faster.
const WATCH_CREDIT_BYTES_MAX: usize = 128 << 20;
/// About twice the memory of an idle watch stream.
const BYTES_PER_WATCH_STREAM: u64 = 8 << 10;
const WATCH_STREAMS_MAX: u64 = 1 << 28;
/// The number of watch streams if no memory limit is known.
const WATCH_STREAMS_DEFAULT: u64 = 1 << 24;
/// The limit that is assumed if there is none.
const ASSUMED_LIMIT_BYTES: u64 = 8 * CONNECTION_BYTES_DEFAULT as u64;

/// What a member may hold for its clients and followers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budgets {
    /// The in-memory Raft log, unless its own limit is lower.
    pub log_bytes: u64,
    /// Incomplete requests, large reads and unread responses. The gateway has as much again for JSON.
    pub connection_bytes: usize,
    /// The writes that wait for their turn. Linearizable reads have as much again.
    pub queue_bytes: usize,
    /// The events that watch streams may produce ahead of their clients.
    pub watch_credit_bytes: u64,
    /// There may be as many keepalive streams again.
    pub watch_streams: usize,
}

impl Budgets {
    /// Divides the limit. Each budget for requests holds a few of the largest size, however small the limit is.
    pub fn of(host: &Host, limit_bytes: Option<u64>, message_bytes_max: usize) -> Budgets {
        let streams = limit_bytes.map_or(WATCH_STREAMS_DEFAULT, |bytes| bytes / BYTES_PER_WATCH_STREAM);
        let limit_bytes = limit_bytes.unwrap_or(ASSUMED_LIMIT_BYTES);
        let share = |parts: usize| usize::try_from(limit_bytes / parts as u64).unwrap_or(usize::MAX);
        let for_requests = |parts| share(parts).max(4 * message_bytes_max);
        Budgets {
            log_bytes: share(16).max(1 << 20) as u64,
            connection_bytes: host.limit(Limit::ConnectionMemory, for_requests(8)),
            queue_bytes: for_requests(16),
            watch_credit_bytes: share(32).clamp(1 << 20, WATCH_CREDIT_BYTES_MAX) as u64,
            watch_streams: host.limit(Limit::WatchStreams, streams.clamp(1 << 10, WATCH_STREAMS_MAX) as usize),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_machine_holds_a_thousand_large_requests() {
        let budgets = Budgets::of(&Host::start(), Some(16 << 30), 2 << 20);
        assert!(budgets.connection_bytes.min(budgets.queue_bytes) >= 1_000 << 20, "{budgets:?}");
    }

    #[test]
    fn the_budgets_together_stay_below_half_of_the_limit() {
        for limit_bytes in [128 << 20, 256 << 20, 4 << 30, 1 << 40] {
            let it = Budgets::of(&Host::start(), Some(limit_bytes), 2 << 20);
            let bytes = it.log_bytes + 2 * (it.connection_bytes + it.queue_bytes) as u64 + it.watch_credit_bytes;
            assert!(bytes + it.connection_bytes as u64 / 4 <= limit_bytes / 2, "{it:?}");
        }
    }
}
