//! Real members are stopped, killed, emptied and started again, and clients notice as little as can be.
//!
//! `DETCD_RESTARTS=N` tries each sequence N times. `DETCD_RELEASED_BIN` names a `detcd` of an earlier version, from
//! which a cluster is upgraded.

mod founded_twice;
mod old_disk;
mod rolling;
mod sole;
mod upgrade;

use detcd_tests::asking::{WITHIN, own_value, put, wait_for};
use detcd_tests::block_on;

/// How often each sequence is tried.
fn tries(usual: usize) -> usize {
    std::env::var("DETCD_RESTARTS").map_or(usual, |tries| tries.parse().expect("DETCD_RESTARTS is a number"))
}
