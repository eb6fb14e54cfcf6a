//! Runs a scenario against real processes of any etcd-compatible server, records the history of its clients and checks
//! it. This is the library behind `detcd-sim real`, and behind the tests that put real clusters under load. It is not a
//! stable API.
//!
//! | Module | Purpose |
//! |---|---|
//! | `catalogue`, `swarm` | The scenarios for real servers, and what a seed draws for them. |
//! | `support`, `flags` | What this server on this machine can do of a scenario, and what is left out. |
//! | `relay`, `dialler` | The TCP relays that apply the simulator's network model. |
//! | `disk` | The FUSE file system that applies its disk model. |
//! | `servers`, `world` | The processes, and the state that the tasks of a run share. |
//! | `nemesis`, `clients`, `users`, `steps` | The faults, the operations and the steps of the plan. |
//! | `replicas`, `watchers` | The checks that need more than the history. |
//! | `run`, `findings`, `outcome` | The phases of a run, its violations, and its verdict, impact and report. |
//! | `campaign` | Many runs side by side. |
//! | `saved`, `candidate`, `shrink` | What a failed run leaves, and the search for the fewest steps that fail. |

mod balanced;
#[doc(hidden)]
pub mod campaign;
mod candidate;
#[doc(hidden)]
pub mod catalogue;
#[doc(hidden)]
pub mod clients;
mod dialler;
mod disk;
#[doc(hidden)]
pub mod findings;
mod flags;
#[doc(hidden)]
pub mod nemesis;
pub mod operator;
#[doc(hidden)]
pub mod outcome;
mod relay;
mod replicas;
#[doc(hidden)]
pub mod run;
mod saved;
mod servers;
#[doc(hidden)]
pub mod shrink;
mod steps;
#[doc(hidden)]
pub mod support;
mod swarm;
mod users;
mod watchers;
#[doc(hidden)]
pub mod world;
