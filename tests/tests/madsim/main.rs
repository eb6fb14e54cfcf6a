//! The second host: the shim's own loop around the core, under madsim instead of threads and a real machine. Three
//! members are killed, restarted, paused and cut off, packets are lost, and the simulator's checkers judge what was
//! seen.
//!
//! madsim simulates only in a build with `--cfg madsim`: `.ci/run madsim`. `DETCD_MADSIM_SEEDS=N` makes it N seeds.

#![cfg(madsim)]

mod body;
mod client;
mod lies;
mod member;
mod nemesis;
mod record;
mod run;
mod runs;
