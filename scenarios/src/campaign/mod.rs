//! Campaigns: running scenarios on many seeds in parallel, and collecting the results.
//!
//! [`plan`] orders the runs (from [`seeds`]) and distributes them over threads. [`runner`] executes one run and writes
//! a failure file if it fails. Each run yields a [`run_result`], which is stored as a line of [`results`] in the
//! campaign's [`results_file`]. [`aggregate`] adds the results up into a [`summary`] table and groups failures by
//! [`signature`]; [`merge_inputs`] deduplicates the results of several shards. The [`canary`] is a run that must fail,
//! which shows that failures are detected and reported.

pub mod aggregate;
pub mod canary;
mod canary_checker;
pub mod discovery;
pub mod merge_inputs;
pub mod plan;
pub mod results;
pub mod results_file;
pub mod run_result;
pub mod runner;
pub mod seeds;
pub mod signature;
pub mod summary;
pub(crate) mod watchdog;

pub use plan::Plan;
