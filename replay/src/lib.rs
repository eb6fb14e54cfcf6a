//! Replay and inspection of runs, whether simulated or recorded on real members. This is the library behind
//! `detcd-replay`.
//!
//! It reruns a failure and compares state digests, shrinks it to the smallest run that violates the same invariant, and
//! shows its events as text, as an HTML report or in a terminal view.
//!
//! Simulation and checkers are in `detcd-sim`, and campaigns in `detcd-scenarios`. This crate does no network I/O.

pub mod args;
pub mod bisect;
pub mod diff;
mod evidence;
pub mod explain;
pub mod flight;
mod flow;
pub mod history;
mod intervals;
pub mod moments;
pub mod origin;
mod pair;
pub mod program;
pub mod replay;
pub mod report;
pub mod reseed;
pub mod short_ids;
pub mod shrink;
mod story;
pub mod subjects;
mod timeline;
pub mod trace;
pub mod tui;

/// The former name of [`reseed`].
#[doc(hidden)]
pub use reseed as futures;
