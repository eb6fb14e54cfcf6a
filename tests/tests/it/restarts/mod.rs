//! Tests that stopping, killing, wiping and restarting real members disrupts clients as little as possible.
//!
//! `DETCD_RESTARTS=N` repeats each sequence N times. `DETCD_RELEASED_BIN` is the path of an earlier `detcd` release,
//! from which the upgrade test starts.

mod auto_replace;
mod old_disk;
mod rolling;
mod single_member;
mod upgrade;
mod wiped_data_dir;

use detcd_tests::block_on;
use detcd_tests::calls::{WITHIN, own_value, put, wait_for};

/// Returns how often each sequence is repeated.
fn tries(usual: usize) -> usize {
    std::env::var("DETCD_RESTARTS").map_or(usual, |tries| tries.parse().expect("DETCD_RESTARTS is a number"))
}
