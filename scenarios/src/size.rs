//! The size of a failing run, before and after shrinking.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The size of a failing run, measured up to its violation. The JSON field names are stable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Size {
    /// The number of planned faults.
    pub faults: u64,
    /// The number of planned client operations. A watch counts as one, and so does a lock session.
    pub operations: u64,
    /// The number of clients that perform those operations.
    pub clients: u64,
    /// The number of initial cluster members.
    pub members: u64,
    /// The number of knobs (node configuration settings) that differ from their defaults.
    pub knobs: u64,
    /// The simulated time, in milliseconds.
    pub sim_ms: u64,
    /// The number of simulator events.
    pub events: u64,
}

impl Size {
    /// Returns the median of each field separately (the upper median for an even count), or `None` if `all` is empty.
    pub fn median(all: &[Size]) -> Option<Size> {
        let of = |figure: fn(&Size) -> u64| {
            let mut figures: Vec<u64> = all.iter().map(figure).collect();
            figures.sort_unstable();
            figures.get(all.len() / 2).copied()
        };
        Some(Size {
            faults: of(|size| size.faults)?,
            operations: of(|size| size.operations)?,
            clients: of(|size| size.clients)?,
            members: of(|size| size.members)?,
            knobs: of(|size| size.knobs)?,
            sim_ms: of(|size| size.sim_ms)?,
            events: of(|size| size.events)?,
        })
    }
}

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Size { faults, operations, clients, members, knobs, sim_ms, events } = *self;
        let names = ["fault", "operation", "client", "member", "knob", "event"];
        for (count, name) in [faults, operations, clients, members, knobs, events].into_iter().zip(names) {
            write!(f, "{count} {name}{}, ", if count == 1 { "" } else { "s" })?;
        }
        write!(f, "lasting {sim_ms} ms")
    }
}

/// The result of shrinking a failed run, as `detcd-replay shrink --json` prints it. The JSON field names are stable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shrunk {
    /// The size of the original run.
    pub before: Size,
    /// The size of the smallest failing run that was found.
    pub after: Size,
    /// The number of candidate runs that were tried.
    pub runs: u64,
    /// Whether the shrinker ran out of candidates before its time limit.
    pub finished: bool,
    /// The path of the shrunk run's failure file.
    pub repro: String,
    /// The path of the shrunk scenario file. `null` if the failure needs a crash point, which scenarios cannot express.
    pub scenario: Option<String>,
    /// The seed on which the shrunk scenario fails.
    pub seed: u64,
    /// The number of its steps, if it needs no `[only]`.
    #[serde(default)]
    pub steps: Option<u64>,
    /// On how many of the seeds 0 to 19 those steps fail in the same way.
    #[serde(default)]
    pub failing_seeds: Option<u64>,
    /// How many seeds find the failure with a probability of 99 %. `null` if no seed that was tried fails.
    #[serde(default)]
    pub seeds_needed: Option<u64>,
}
