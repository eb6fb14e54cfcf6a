//! The catalogue of fault-injection scenarios, and the programs `detcd-sim` and `zoo`, which run them.
//!
//! | Module | Purpose |
//! |---|---|
//! | [`catalogue`] | The built-in scenarios, and loading scenarios from TOML files. |
//! | [`cli`] | The flags and subcommands of `detcd-sim`. |
//! | [`campaign`] | Runs scenarios on many seeds in parallel, and stores and summarizes the results. |
//! | [`failure`] | Failure files, from which `detcd-replay` reproduces a failed run. |
//! | [`zoo`] | Mutation testing: plants known bugs in a copy of the source and verifies that the checkers catch them. |
//!
//! The deterministic simulator and its checkers are in the crate `detcd-sim`. The history checker, and the gRPC client
//! that records real clusters, are in `detcd-history`; this crate provides their subcommands (`check`, `export`,
//! `record`). Replaying, shrinking and viewing a failed run is the job of `detcd-replay`.

#[doc(hidden)]
pub mod campaign;
pub mod catalogue;
#[doc(hidden)]
pub mod charts;
#[doc(hidden)]
pub mod cli;
#[doc(hidden)]
pub mod coverage_marks;
#[doc(hidden)]
pub mod doc_tables;
#[doc(hidden)]
pub mod extension;
#[doc(hidden)]
pub mod failure;
#[doc(hidden)]
pub mod interrupt;
#[doc(hidden)]
pub mod jobs;
#[doc(hidden)]
pub mod junit;
#[doc(hidden)]
pub mod output_file;
mod released;
mod sibling;
#[doc(hidden)]
pub mod size;
#[doc(hidden)]
pub mod usage;
#[doc(hidden)]
pub mod wrap;
#[doc(hidden)]
pub mod zoo;

#[doc(hidden)]
pub use released::*;
