//! Runs the shim's driver loop and the core under madsim, a second deterministic simulator, instead of on real threads
//! and I/O. Three members are killed, restarted, paused and partitioned, packets are dropped, and the checkers of
//! detcd's simulator verify the history.
//!
//! This requires a build with `--cfg madsim`: run `.ci/run madsim`. `DETCD_MADSIM_SEEDS=N` runs N seeds.

#![cfg(madsim)]

mod backend;
mod client;
mod host_bugs;
mod member;
mod nemesis;
mod record;
mod run;
mod runs;
mod workload;
