//! Validates a fault that a user asks for during a run.

use detcd_sim::scenario::levels::Level;
use detcd_sim::scenario::{Count, FaultKind, FaultSpec};

/// Checks that `fault` can start now. Without a duration, most kinds last until the cluster is healed.
pub(crate) fn check(fault: &FaultSpec, level: Level) -> Result<(), String> {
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
    FaultSpec { at_ms: Some(vec![0]), ..fault.clone() }.check().map_err(|(_, message)| message)
}
