//! The deterministic simulator of detcd. It runs a whole cluster on one thread, and a run is a pure function of its
//! scenario and its seed.
//!
//! The simulation kernel drives each [`detcd_core::Node`] through its `step` API, with simulated time, network, disks
//! and clocks. Simulated clients send requests as real ones would, a nemesis injects faults, and the checkers in
//! [`check`] verify invariants without influencing the run. Start with [`Scenario::parse`] and [`run()`].
//!
//! ```
//! use detcd_sim::{RunOptions, Scenario, Verdict};
//!
//! let text = r#"
//!     name = "failover"
//!     nodes = 3
//!     steps = ["put a 1", "kill leader", { until = "get a", expect = "a=1" }]
//! "#;
//! let scenario = Scenario::parse("failover.toml", text)?;
//! let report = detcd_sim::run(&scenario, 7, &RunOptions::default());
//! assert_eq!(report.verdict, Verdict::Ok);
//! # Ok::<(), detcd_sim::scenario::ScenarioError>(())
//! ```
//!
//! Every random value is a function of the seed and of what it is drawn for (purpose, location, virtual time). It never
//! depends on how many values were drawn before, so removing one operation from a run leaves the other draws unchanged.
//! See [`prng`].
//!
//! This crate uses no sockets, real files or gRPC, and contains neither the scenario catalogue nor a command line.

#[doc(hidden)]
pub mod abstract_state;
#[doc(hidden)]
pub mod balancer;
pub mod check;
#[doc(hidden)]
pub mod clock;
#[doc(hidden)]
pub mod contents;
#[doc(hidden)]
pub mod describe;
#[doc(hidden)]
pub mod disk;
#[doc(hidden)]
pub mod drive;
#[doc(hidden)]
pub mod facts;
#[doc(hidden)]
pub mod faults;
pub mod history;
pub mod impact;
mod index_key;
#[doc(hidden)]
pub mod key_file;
pub mod machine;
#[doc(hidden)]
pub mod mark;
#[doc(hidden)]
pub mod members;
#[doc(hidden)]
pub mod network;
pub mod observe;
mod options;
#[doc(hidden)]
pub mod plan;
#[doc(hidden)]
pub mod prng;
#[doc(hidden)]
pub mod queue;
#[doc(hidden)]
pub mod record;
#[doc(hidden)]
pub mod release;
mod released;
pub mod report;
pub mod run;
pub mod scenario;
#[doc(hidden)]
pub mod sorted;
#[doc(hidden)]
pub mod state_copy;
#[doc(hidden)]
pub mod steps;
#[doc(hidden)]
pub mod tag;
mod terse;
#[doc(hidden)]
pub mod tested;
#[doc(hidden)]
pub mod trail;
mod variant;
#[doc(hidden)]
pub mod workload;
mod world;
#[doc(hidden)]
pub mod zero;

pub use released::*;
pub use report::{RunReport, TraceLine, Verdict};
pub use run::{RunOptions, run, run_observed, run_traced, run_unjudged};
pub use scenario::Scenario;
