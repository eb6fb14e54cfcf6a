//! The server level of the detcd simulator. It runs whole members, from their flags to their HTTP/2 frames and TLS
//! records, with real `etcd-client` clients, on one thread and in virtual time. A run is a function of its scenario
//! and seed.
//!
//! The server is the code of the `detcd` crate, unchanged, in a simulated [`detcd::environment::Environment`]. The
//! scenario format, the plan, the disks, the network and the checkers of client histories are those of `detcd-sim`.
//! [`run()`] runs one seed. The programs `detcd-server-sim` and `detcd-server-replay` are `detcd-sim` and
//! `detcd-replay` with this [`LEVEL`] installed.
//!
//! To test your own program against a faulty cluster, write a [`Test`], or run it under `detcd-sim serve`.
//! `docs/simulator/testing-your-program.md` shows both.

mod check;
mod clients;
mod cluster;
mod disaster;
mod drills;
mod ending;
mod event;
#[doc(hidden)]
pub mod evidence;
mod falsify;
mod flags;
mod host;
mod launch;
mod nemesis;
mod operations;
mod overload;
mod pki;
mod procedures;
mod program;
mod run;
#[doc(hidden)]
pub mod serve;
mod service;
mod settings;
mod steps;
mod testing;

use detcd_scenarios::extension::Extension;

#[doc(hidden)]
pub use clients::messages as etcd_client_messages;
pub use run::run;
pub use testing::{Failure, Keys, Outcome, Program, Sim, Test};

/// This level, for the tools of `detcd-scenarios` and `detcd-replay`.
pub const LEVEL: Extension = Extension { section: "server", program_prefix: "detcd", catalogue: &[], run };
