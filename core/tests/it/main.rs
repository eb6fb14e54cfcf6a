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
mod standby;
mod store_model;
mod transcripts;
mod upgrades;
mod voters;

use detcd_core::testing::sized;
