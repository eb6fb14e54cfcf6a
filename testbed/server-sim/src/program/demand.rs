//! Validates a fault that a user asks for during a run.

use detcd_sim::plan::Plan;
use detcd_sim::scenario::levels::Level;
use detcd_sim::scenario::{Count, FaultKind, FaultSpec};

/// A full disk refuses only the next WAL segment. One of this size, such as the default, outlasts a test.
const LASTING_SEGMENT_BYTES: u64 = 32 << 20;

/// Checks that `fault` can start now. Without a duration, most kinds last until the cluster is healed.
pub(crate) fn check(fault: &FaultSpec, level: Level, plan: &Plan) -> Result<(), String> {
    let kind = fault.kind;
    if !level.supports(kind) {
        return Err(format!("fault `{}` is not available here", kind.name()));
    }
    let waits = fault.after.is_some() || fault.when.is_some() || fault.place.count == Count::Each;
    if fault.at_ms.is_some() || fault.per_minute.is_some() || waits {
        return Err("this fault starts at once, so it takes no `at_ms`, `per_minute`, `after`, `when` or `each`".into());
    }
    if kind == FaultKind::LeaderChange && fault.place.count != Count::One {
        return Err("fault `leader-change` takes one member".into());
    }
    if fault.duration_ms.is_none() && !kind.can_end_early() {
        return Err(format!("fault `{}` requires `duration_ms`", kind.name()));
    }
    if kind == FaultKind::NoSpace && plan.nodes.iter().all(|node| node.wal_segment_bytes >= LASTING_SEGMENT_BYTES) {
        return Err("fault `no-space` needs small WAL segments; set `knobs.wal_segment_bytes = 1024`".into());
    }
    FaultSpec { at_ms: Some(vec![0]), ..fault.clone() }.check().map_err(|(_, message)| message)
}
