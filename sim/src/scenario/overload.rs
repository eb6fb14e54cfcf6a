//! The `[server.overload]` section: loads that exceed what the members can do or hold.

use serde::{Deserialize, Serialize};

use super::bounds::Broken;
use super::section::{Value, choices, section};
use super::{Field, Scenario, Span};

choices! {
    /// A load that runs beside a well-behaved client.
    pub enum Load in "overload" {
        /// Puts arrive at three times the capacity, whether or not earlier ones were answered.
        PutFlood = "put-flood",
        /// The same with transactions of many puts, while the history is compacted every two seconds.
        TxnFlood = "txn-flood",
        /// A prefix is deleted under many watchers, and compacted at once.
        WatchedDeletion = "watched-deletion",
        /// A watcher with `prev_kv` stops reading. Its keys are deleted and compacted, and the memory is needed again.
        StalledWatcher = "stalled-watcher",
        /// A follower's disk hangs while it receives a snapshot, and large values are overwritten.
        HungFollower = "hung-follower",
        /// A follower needs a snapshot of large values over a slow link.
        SlowLink = "slow-link",
        /// Hundreds of workers ask for the oldest key of a prefix at once.
        QueueWorkers = "queue-workers",
        /// A transaction with a short response deletes more than the memory budget of all connections.
        LargeDeletion = "large-deletion",
        /// Keys without values fill the quota, and the operator follows the manual.
        FullQuota = "full-quota",
        /// Pipelined puts arrive at a fifth of the capacity, while every second fsync is slow.
        UnevenDisk = "uneven-disk",
        /// A proxy has many writes in flight on one connection, beside many clients with two each.
        Proxy = "proxy",
    }
}

section! {
    /// The `[server.overload]` section. With it, steps take time, memory is counted, and each run has one load.
    pub struct OverloadSpec {
        /// The loads that are drawn. The default is all.
        loads: Vec<Load> = Load::ALL.to_vec();
        /// How many times slower than a real member's the CPU is. The loads and the checkers' bounds scale with it.
        cpu_slowdown: Span = Span::new(140, 280), 100..=300;
    }
}

impl Value for Option<OverloadSpec> {}

impl OverloadSpec {
    /// Validates the section, and the parts of `scenario` that it excludes.
    pub(super) fn check(&self, scenario: &Scenario) -> Result<(), Broken> {
        if self.loads.is_empty() {
            return Err(("loads", "`loads` must name at least one load".into()));
        }
        let has_operator = scenario.server.as_ref().is_some_and(|server| server.operator.is_some());
        let has_faults = scenario.swarm || scenario.faults.iter().flatten().next().is_some();
        if has_operator || has_faults || scenario.users.is_some() || scenario.members.is_some() {
            let what = "`[server.overload]` excludes faults, `swarm`, `[users]`, `[members]` and `[server.operator]`";
            return Err(("overload", what.into()));
        }
        if scenario.nodes.min < 3 {
            return Err(("nodes", "`[server.overload]` needs at least 3 `nodes`".into()));
        }
        Ok(())
    }
}
