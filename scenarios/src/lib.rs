//! The catalogue of fault-injection scenarios, and what runs it: many seeds on all cores, failure files, summaries,
//! and the zoo of planted bugs.
//!
//! What this crate does *not* know: how a world is simulated or judged (`detcd-sim`), how a run is looked at afterwards
//! (`detcd-replay`), real networks.

pub mod args;
pub mod campaign;
pub mod catalogue;
pub mod check;
pub mod crashpoints;
mod deceived;
pub mod export;
pub mod failure;
pub mod fold;
pub mod foreign;
pub mod given;
pub mod history_file;
pub mod input;
pub mod interrupt;
pub mod judge;
mod lease_times;
pub mod ledger;
#[cfg(feature = "endpoints")]
pub mod live;
pub mod marks;
pub mod merge;
pub mod must_fail;
pub mod orders;
pub mod record;
#[cfg(test)]
mod reference;
pub mod results;
pub mod row;
pub mod run;
pub mod seeds;
pub mod signature;
pub mod size;
pub mod summary;
pub mod trial;
pub mod usage;
#[cfg(test)]
mod written;
pub mod zoo;
