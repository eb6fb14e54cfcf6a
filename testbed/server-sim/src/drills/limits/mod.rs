//! Drills of the limits of members, connections and the gateway. None of them restarts a member.

// `usual_limits` requires: 1 Large reads; 1 Concurrent RangeStream calls; 1 Client connections
// `usual_limits` requires: 1 Memory for incomplete requests and unread responses, shared by all connections
// `usual_limits` requires: 3 JSON gateway

mod calls;
mod gateway;
mod http2;
mod memory;
mod paths;
mod readers;
mod sockets;

use std::fmt::Debug;

use detcd::usual_limits as usual;
use detcd_core::api::Status;
use detcd_core::proto::etcdserverpb as pb;
use detcd_sim::history::Nanos;

use super::connections::DELAY_MAX;
use super::messages::noise;
use super::{Body, Drill, DrillResult, THOROUGH_CHOICE, skip_unless};
use crate::clients::raw::{COMPACT, DELETE, End, Protocol, Session};
use crate::ending::voters;
use crate::host::world::{MS, sleep};

pub(super) const DRILLS: &[(&str, Body)] = drills![
    self::usual_limits,
    sockets::connection_limit,
    sockets::handshake_limit,
    http2::stream_limit,
    http2::cancellations,
    http2::header_blocks,
    http2::ping_intervals,
    http2::idle_hours,
    http2::watch_streams,
    http2::anonymous_watch_streams,
    calls::lenient_calls,
    calls::deadlines,
    calls::queue_shares,
    readers::range_stream_slots,
    readers::backup_slots,
    readers::compacted_readers,
    memory::large_reads,
    memory::shared_read_memory,
    memory::oversized_responses,
    memory::unread_responses,
    gateway::gateway_timeouts,
    gateway::gateway_memory,
    gateway::cut_off_responses,
    gateway::close_codes,
    gateway::lingering,
    paths::identity_paths,
    paths::isolated_health,
    paths::learner_readiness,
    paths::full_disk,
];

/// How many keys [`Drill::fill`] writes: enough for two chunks of a `RangeStream`.
const KEYS: usize = 12;
/// The longest round trip with which a drill moves many windows of data between two timeouts.
const ROUND_TRIP_MAX: Nanos = 20 * MS;

/// The limits that a run lowers, so that the other drills reach them, are otherwise those of the contract.
async fn usual_limits(_: &Drill) -> DrillResult {
    for (name, found, expected) in [
        ("client connections", usual::CONNECTIONS_MAX, 32_768),
        ("RangeStream calls", usual::CHUNKED_RANGES_MAX, 256),
        ("the size of a piece", usual::SHORT_BYTES_MAX, 256 << 10),
        ("the memory of connections", usual::MEMORY_BYTES_MAX, 512 << 20),
        ("the memory of the gateway", usual::TEXT_BYTES_MAX, 512 << 20),
    ] {
        ensure!(found == expected, "the usual limit on {name} is {found} instead of {expected}");
    }
    Ok(())
}

/// Checks that `what`, which is beyond a limit, has failed with this status.
fn refused<T>(what: &str, result: Result<T, End>, status: Status) -> DrillResult {
    let end = result.err();
    ensure!(end.is_some(), "{what} is served");
    retry_unless!(end.as_ref().is_some_and(|end| end.is(status)), "{what} ends with {end:?}");
    Ok(())
}

/// Fails the attempt unless `what` has the expected result.
fn expect<T: PartialEq + Debug>(what: &str, found: T, expected: T) -> DrillResult {
    retry_unless!(found == expected, "{what}: {found:?} instead of {expected:?}");
    Ok(())
}

impl Drill {
    /// Returns whether the drill does its costly part, which it does in one of `runs` long runs.
    fn is_thorough(&self, runs: usize) -> bool {
        self.world.settings.is_long && self.pick(THOROUGH_CHOICE, runs) == 0
    }

    /// Skips a costly drill, except in one of `runs` long runs.
    fn once_in(&self, runs: usize) -> DrillResult {
        skip_unless(self.is_thorough(runs))
    }

    fn round_trip(&self) -> Nanos {
        self.world.plan.topology.client_round_trip_ns(0, self.machine)
    }

    /// Returns how long a client may take to send `bytes`. Timers have a resolution of a millisecond.
    fn transfer_time(&self, bytes: usize) -> Nanos {
        bytes.div_ceil(self.world.settings.socket_buffer_bytes) as u64 * (self.round_trip() / 2 + MS)
    }

    fn skip_on_slow_links(&self) -> DrillResult {
        skip_unless(self.round_trip() <= ROUND_TRIP_MAX && self.world.settings.socket_buffer_bytes >= 8 << 10)
    }

    /// Sleeps until the drilled member's clock has advanced by `duration` since `began`.
    async fn sleep_after(&self, began: Nanos, duration: Nanos) {
        self.world.sleep_until(began + self.true_time(self.machine, duration)).await;
    }

    /// Checks that `what` lasts until `timeout` after `began`, and then `has_ended`.
    async fn check_end(&self, what: &str, began: Nanos, timeout: Nanos, has_ended: impl Fn() -> bool) -> DrillResult {
        self.check_timeout(what, began, timeout, self.world.wait_until(Nanos::MAX, has_ended)).await.map(drop)
    }

    /// Waits until the drilled member has closed the connections of earlier drills.
    async fn wait_for_no_clients(&self) -> DrillResult {
        let has_none = || !self.world.lock().tcp.of_clients(self.machine).any(|it| it.ends[1].is_held());
        self.wait(DELAY_MAX, "the member keeps the connections of earlier drills", has_none).await
    }

    /// Waits until the drilled member has read all that its clients have to send.
    async fn wait_until_sent(&self) -> DrillResult {
        let deadline = self.world.now() + 10 * DELAY_MAX;
        loop {
            sleep(MS).await;
            let now = self.world.now();
            if self.world.lock().tcp.of_clients(self.machine).flat_map(|it| &it.ends).all(|end| end.is_idle(now)) {
                return Ok(());
            }
            retry_unless!(now < deadline, "the member does not read what its clients send");
        }
    }

    /// Connects as root, with a flow control window of `window_bytes` for each stream.
    async fn slow_session(&self, protocol: Protocol, window_bytes: u32) -> DrillResult<Session<'_>> {
        Ok(self.clients.session_with_window(self.machine, protocol, window_bytes).await?)
    }

    async fn grpc(&self) -> DrillResult<Session<'_>> {
        Ok(self.clients.session(self.machine, Protocol::Grpc).await?)
    }

    /// Writes [`KEYS`] keys, from `00` on, and returns their revisions.
    async fn fill(&self, value_bytes: usize) -> DrillResult<Vec<i64>> {
        let (session, value, mut revisions) = (self.grpc().await?, noise(self.draw, value_bytes), Vec::new());
        for n in 0..KEYS {
            revisions.push(self.put(&session, self.key(format!("{n:02}")), value.clone()).await?);
        }
        Ok(revisions)
    }

    /// Returns the request for one key of this attempt.
    fn one_key(&self, name: &str) -> pb::RangeRequest {
        pb::RangeRequest { key: self.key(name), ..Default::default() }
    }

    /// Compacts all revisions so far.
    async fn compact(&self) -> DrillResult {
        let session = self.grpc().await?;
        let revision = self.put(&session, "guest-compaction".into(), "").await?;
        let request = pb::CompactionRequest { revision, physical: false };
        match session.unary::<pb::CompactionResponse>(COMPACT, &request).await {
            Err(end) if !end.is(Status::Compacted) => Err(end.into()),
            _ => Ok(()),
        }
    }

    /// Removes the keys of this attempt and their history, which would make later backups and scans costly.
    async fn clean_up(&self) -> DrillResult {
        self.grpc().await?.unary::<pb::DeleteRangeResponse>(DELETE, &self.deletion(false)).await?;
        self.compact().await
    }

    /// Runs `work` while the drilled member has no link to its peers, and so no quorum.
    async fn isolated(&self, work: impl Future<Output = DrillResult>) -> DrillResult {
        skip_unless(voters(&self.world).len() > 1)?;
        let links: Vec<_> = self.others().into_iter().flat_map(|it| [(it, self.machine), (self.machine, it)]).collect();
        links.iter().for_each(|(from, to)| self.world.lock().tcp.network.cut(*from, *to));
        let result = work.await;
        links.iter().for_each(|(from, to)| self.world.lock().tcp.network.mend(*from, *to));
        result.and(self.wait_until_healthy().await)
    }
}
