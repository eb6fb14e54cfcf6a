//! How large a run is, before and after it was shrunk.

use std::fmt;

use serde::{Deserialize, Serialize};

/// What a failing run has up to its violation. The fields and their names are stable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Size {
    /// Planned faults.
    pub faults: u64,
    /// Planned operations; a watch is one, and so is a session with locks.
    pub operations: u64,
    /// Those who do them.
    pub clients: u64,
    /// Founders of the cluster.
    pub members: u64,
    /// Knobs that are turned.
    pub knobs: u64,
    /// Virtual time.
    pub sim_ms: u64,
    /// Events.
    pub events: u64,
}

impl Size {
    /// The median of each figure by itself, the greater one of two; nothing of none.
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
        write!(f, "{sim_ms} ms")
    }
}

/// What `detcd-replay shrink --json` prints. The fields and their names are stable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shrunk {
    /// The run that was given.
    pub before: Size,
    /// The smallest one that was found.
    pub after: Size,
    /// How many runs were tried.
    pub runs: u64,
    /// Whether nothing was left to try before the time was up.
    pub finished: bool,
    /// The path of its failure file.
    pub repro: String,
    /// The path of its scenario; `null` if it needs a crash point, which no scenario can say.
    pub scenario: Option<String>,
    /// The seed with which that fails.
    pub seed: u64,
}
