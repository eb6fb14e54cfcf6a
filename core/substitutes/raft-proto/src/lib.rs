//! Replaces the `raft-proto` crate of raft-rs 0.7, with as much of its interface as raft-rs uses.
//!
//! Field numbers and types are identical to the original's, so members built with either crate are wire-compatible.

mod access;
mod conf_change;
pub mod eraftpb;

pub use conf_change::{ConfChangeI, conf_state_eq, new_conf_change_single};

/// All messages and their enumerations.
pub mod prelude {
    pub use crate::eraftpb::*;
}
