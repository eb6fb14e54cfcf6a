//! Replay and inspection of runs, whether simulated or recorded on real members. This is the library behind
//! `detcd-replay`.
//!
//! It reruns a failure and compares state digests, shrinks it to the smallest run that violates the same invariant, and
//! shows its events as text, as an HTML report or in a terminal view.
//!
//! Simulation and checkers are in `detcd-sim`, and campaigns in `detcd-scenarios`. This crate does no network I/O.

#[doc(hidden)]
pub mod args;
#[doc(hidden)]
pub mod bisect;
mod causes;
mod contradiction;
#[doc(hidden)]
pub mod diff;
mod difference;
mod divergence;
mod evidence;
#[doc(hidden)]
pub mod explain;
#[doc(hidden)]
pub mod flight;
mod flow;
#[doc(hidden)]
pub mod history;
mod intervals;
#[doc(hidden)]
pub mod moments;
#[doc(hidden)]
pub mod origin;
mod pair;
#[doc(hidden)]
pub mod program;
mod released;
#[doc(hidden)]
pub mod replay;
#[doc(hidden)]
pub mod report;
#[doc(hidden)]
pub mod reseed;
#[doc(hidden)]
pub mod short_ids;
#[doc(hidden)]
pub mod shrink;
mod story;
#[doc(hidden)]
pub mod subjects;
mod timeline;
#[doc(hidden)]
pub mod trace;
#[doc(hidden)]
pub mod tui;

#[doc(hidden)]
pub use released::*;
