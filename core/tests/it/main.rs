//! Integration tests of the core, through its public API.

mod archive;
mod cluster;
mod decoding;
mod encryption;
mod force_new_cluster;
mod identity;
mod inspect;
mod locks;
mod membership;
mod old_disks;
mod reconfigured;
mod repair;
mod restores;
mod store_model;
mod transcripts;
mod upgrades;
mod voters;

/// Returns the size of a test in the gate, or in `.ci/run thorough`.
#[allow(clippy::disallowed_methods, reason = "it only chooses how many cases run")]
fn sized(quick: u64, thorough: u64) -> u64 {
    if std::env::var_os("DETCD_THOROUGH").is_some() { thorough } else { quick }
}
