//! The liveness checkers: `progress` while faults are active, and `convergence` after they have ended.

pub(super) mod convergence;
pub(super) mod progress;
