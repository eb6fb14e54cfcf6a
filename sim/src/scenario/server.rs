//! The `[server]` and `[program]` sections, which select the server level.

use std::time::Duration;

use detcd_core::NodeConfig;
use detcd_core::config::{ELECTION_TIMEOUT_MS_MAX, HEARTBEATS_PER_ELECTION_MIN};
use serde::{Deserialize, Serialize};

use super::bounds::Broken;
use super::section::section;
use super::{Field, OperatorSpec, OverloadSpec, Scenario, Span};

section! {
    /// The `[server]` section. With it, whole servers run instead of cores.
    pub struct ServerSpec {
        /// Out of 1,000 runs, how many use mutual TLS for clients and peers.
        tls_permille: u32 = 350, 0..=1_000;
        /// Out of 1,000 runs with users, how many use JWTs instead of simple tokens.
        jwt_permille: u32 = 500, 0..=1_000;
        /// Out of 1,000 runs, how many find the initial members in DNS SRV records.
        discovery_permille: u32 = 150, 0..=1_000;
        /// Out of 1,000 runs, in how many the first address of each name is dead.
        dead_address_permille: u32 = 200, 0..=1_000;
        /// Out of 1,000 runs, in how many `m1` can accept peer connections, but never dial one.
        firewall_permille: u32 = 150, 0..=1_000;
        /// Out of 1,000 members, how many have a `--wal-dir` on another file system.
        wal_dir_permille: u32 = 200, 0..=1_000;
        /// Out of 1,000 starts of a member, how many end in a crash or a SIGTERM before it has loaded its data.
        /// The default is 0 if all faults are timed.
        interrupted_starts_permille: u32 = 150, 0..=900;
        /// Out of 1,000 socket reads and writes, how many transfer only a part of what is possible.
        short_io_permille: Span = Span::new(0, 200), 0..=1_000;
        /// The size of the socket buffers of each direction of a connection.
        socket_buffer_bytes: Span = Span::new(8 << 10, 256 << 10), 1 << 10..=1 << 20;
        /// The memory budget that the client connections of a member share.
        memory_budget_bytes: Span = Span::new(1 << 20, 4 << 20), 1 << 20..=8 << 20;
        /// The target size of a chunk of `RangeStream`.
        range_chunk_bytes: Span = Span::new(1, 1_000), 1..=1 << 20;
        /// How many `RangeStream` calls a member serves at once. Another one evicts those that have stalled.
        range_streams_max: Span = Span::new(4, 8), 4..=256;
        /// Out of 1,000 calls, how many go through the JSON gateway.
        gateway_permille: u32 = 50, 0..=1_000;
        /// Out of 1,000 reads of several keys, how many use `RangeStream`.
        range_stream_permille: u32 = 200, 0..=1_000;
        /// Out of 1,000 range streams and backups, how many are read slowly or with a long pause.
        slow_readers_permille: u32 = 300, 0..=1_000;
        /// Out of 1,000 runs, in how many each drill takes place after the faults.
        drills_permille: u32 = 300, 0..=1_000;
        /// Out of 1,000 runs, how many end with the loss of the cluster. It is then recovered from a backup, from
        /// `verify --save`, or with `--force-new-cluster`.
        disaster_permille: u32 = 500, 0..=1_000;
        /// An operator who performs the procedures of the manual. There is none by default.
        operator: Option<OperatorSpec> = None;
        /// A load above the members' capacity, in place of the workload. There is none by default.
        overload: Option<OverloadSpec> = None;
    }
}

section! {
    /// The `[program]` section. With it, whole servers with ordinary flags serve a user's program, and the faults that
    /// are aimed at clients become available.
    pub struct ProgramSpec {
        /// The name of the Rust test that has the program. The test sets it for its failure files.
        test: String = String::new();
    }
}

impl Scenario {
    /// Returns whether steps, drills, an operator or an overload make calls, even if the workload makes none.
    pub(crate) fn has_calls_beside_workload(&self) -> bool {
        let has_own_calls = |it: &ServerSpec| it.operator.is_some() || it.overload.is_some() || it.drills_permille > 0;
        !self.steps.is_empty() || self.drills || self.server.as_ref().is_some_and(has_own_calls)
    }

    /// Returns the name of the section that selects the server level, if the scenario has one.
    pub fn server_level_section(&self) -> Option<&'static str> {
        self.server.as_ref().map(|_| "server").or(self.program.as_ref().map(|_| "program"))
    }

    /// Returns the smallest `memory_budget_bytes` with which a member serves one value of the workload. It refuses a
    /// response of more than half the budget.
    pub fn memory_budget_bytes_min(&self) -> u64 {
        self.workload.as_ref().map_or(0, |load| load.value_bytes.max.saturating_add(32 << 10).saturating_mul(2))
    }

    /// At the server level, moves the election timeout and then the heartbeat interval into the range of the flags.
    pub(crate) fn fit_timing_to_level(&self, config: &mut NodeConfig) {
        if self.server_level_section().is_some() {
            let election_ms = detcd_core::time::nanos(config.election_timeout) / 1_000_000;
            let election_ms = election_ms.clamp(HEARTBEATS_PER_ELECTION_MIN, ELECTION_TIMEOUT_MS_MAX);
            let heartbeat_max = Duration::from_millis(election_ms / HEARTBEATS_PER_ELECTION_MIN);
            config.election_timeout = Duration::from_millis(election_ms);
            config.heartbeat_interval = config.heartbeat_interval.min(heartbeat_max);
        }
    }

    /// Validates the `[server]` section.
    pub(super) fn check_server(&self) -> Result<(), Broken> {
        let Some(server) = &self.server else { return Ok(()) };
        server.operator.iter().try_for_each(|operator| operator.check(self))?;
        server.overload.iter().try_for_each(|overload| overload.check(self))?;
        let needed = self.memory_budget_bytes_min();
        if server.memory_budget_bytes.max < needed {
            let what = format!("`memory_budget_bytes` must be at least {needed} for this `value_bytes`");
            return Err(("memory_budget_bytes", what));
        }
        Ok(())
    }
}
