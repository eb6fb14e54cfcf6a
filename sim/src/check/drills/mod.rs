//! The `drills` checker: limits and schedules hold exactly, and damaged files are never ignored.
//!
//! Faults blur when a check is due and which write reaches a limit, and members never diverge in a run. So at the end
//! of a run, the checker exercises the features that the run has enabled on small clusters of its own, which have no
//! delays and no other load. A drill's sizes follow from the members' seed. The simulated cluster is not affected.

mod checked_cluster;
mod compaction;
mod corruption;
mod damage;
#[cfg(test)]
mod digests;
mod limits;
mod live_copy;
mod memory;
mod slices;
mod tokens;
mod validation;
mod versions;

use std::panic::{AssertUnwindSafe, catch_unwind};

use detcd_core::NodeConfig;
use detcd_core::config::AutoCompaction;

use super::{Checker, Interest, Violation};
use crate::describe;
use crate::history::Nanos;
use crate::observe::{IoEvent, Observation, Observed};
use crate::prng::{nth, permille};

/// The checker's name.
pub const NAME: &str = "drills";

/// Lists the member IDs of alarms.
fn alarmed(ids: &[u64]) -> String {
    let names: Vec<_> = ids.iter().map(|id| format!("member {id}")).collect();
    if names.is_empty() { "no member".into() } else { names.join(" and ") }
}

struct Drill {
    name: &'static str,
    /// Whether a member's configuration enables the feature, or changes its default.
    applies: fn(config: &NodeConfig, defaults: &NodeConfig) -> bool,
    /// In how many of 1,000 such runs the drill takes place.
    runs_permille: u64,
    run: fn(draw: u64) -> Result<(), String>,
}

const DRILLS: [Drill; 15] = [
    Drill {
        name: "corruption check",
        applies: |config, _| config.history_check_interval.is_some() || config.compares_itself,
        runs_permille: 1_000,
        run: corruption::drill,
    },
    Drill {
        name: "quota",
        applies: |config, defaults| config.quota_bytes != defaults.quota_bytes,
        runs_permille: 1_000,
        run: limits::quota,
    },
    Drill {
        name: "scan limit",
        applies: |config, defaults| config.scan_keys_max != defaults.scan_keys_max,
        runs_permille: 250,
        run: limits::scans,
    },
    Drill {
        name: "auto-compaction",
        applies: |config, _| config.auto_compaction != AutoCompaction::Off,
        runs_permille: 1_000,
        run: compaction::automatic,
    },
    Drill {
        name: "compaction",
        applies: |config, _| config.compaction_check_interval.is_some(),
        runs_permille: 250,
        run: compaction::physical,
    },
    Drill { name: "memory alarm", applies: |_, _| true, runs_permille: 50, run: memory::alarm },
    Drill {
        name: "restart",
        applies: |config, defaults| config.log_bytes_max != defaults.log_bytes_max,
        runs_permille: 50,
        run: memory::restart,
    },
    Drill { name: "damage", applies: |_, _| true, runs_permille: 500, run: damage::drill },
    Drill { name: "validation", applies: |_, _| true, runs_permille: 50, run: validation::drill },
    Drill {
        name: "slices",
        applies: |config, defaults| config.apply_slice_keys != defaults.apply_slice_keys,
        runs_permille: 1_000,
        run: slices::drill,
    },
    Drill { name: "tokens", applies: |_, _| true, runs_permille: 100, run: tokens::drill },
    Drill { name: "versions", applies: |_, _| true, runs_permille: 50, run: versions::drill },
    Drill { name: "response", applies: |_, _| true, runs_permille: 250, run: slices::response },
    Drill {
        name: "renewal",
        applies: |config, _| config.compares_itself,
        runs_permille: 250,
        run: corruption::renewal,
    },
    Drill { name: "live copy", applies: |_, _| true, runs_permille: 100, run: live_copy::drill },
];

/// Runs the drills at the end of a simulated run. It does nothing without [`IoEvent`]s.
#[derive(Debug, Default)]
pub struct Drills {
    /// The configuration of the member that started first.
    config: Option<NodeConfig>,
}

impl Checker for Drills {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        Interest::WALS
    }

    fn observe(&mut self, seen: &Observed<'_>) -> Result<(), Violation> {
        if let Observation::Io { event: IoEvent::Recovered(config), .. } = seen.what {
            self.config.get_or_insert_with(|| config.clone());
        }
        Ok(())
    }

    fn finish(&mut self, at: Nanos) -> Result<(), Violation> {
        let Some(config) = &self.config else { return Ok(()) };
        let defaults = NodeConfig::with_etcd_defaults(config.cluster_id, config.node_id, Vec::new(), 0);
        for (number, drill) in (0..).zip(&DRILLS) {
            let draw = nth(config.seed, number);
            if (drill.applies)(config, &defaults) && permille(draw, drill.runs_permille) {
                catch_unwind(AssertUnwindSafe(|| (drill.run)(nth(draw, 0))))
                    .unwrap_or_else(|why| Err(format!("panic: {}", describe::panic(&*why))))
                    .map_err(|why| Violation::safety(NAME, at, format!("{} drill: {why}", drill.name)))?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_core_passes_every_drill() {
        for drill in &DRILLS {
            for seed in 0..20 {
                assert_eq!((drill.run)(nth(seed, 0)), Ok(()), "{}, seed {seed}", drill.name);
            }
        }
    }
}
