//! The load generator behind `detcd-load`. It runs closed-loop clients against any etcd-compatible cluster.
//!
//! Each client sends its next request only after the previous one completes. The load therefore adapts to the servers,
//! and the latencies are those of a busy but not overloaded system. Keys are chosen by a seeded PRNG, so the same seed
//! gives the same key sequence.
//!
//! [`kube`] has an open-loop load in the shape of a Kubernetes control plane.

#[doc(hidden)]
pub mod bench;
mod client;
#[doc(hidden)]
pub mod comparison;
mod counters;
mod cpu;
mod fan_out;
#[doc(hidden)]
pub mod kube;
mod lease;
#[doc(hidden)]
pub mod memory;
mod operation;
mod preload;
mod report;
mod run;
mod shape;
#[doc(hidden)]
pub mod shapes;
mod tls;
mod watcher;

#[doc(hidden)]
pub use counters::Counts;
#[doc(hidden)]
pub use cpu::CpuMeter;
#[doc(hidden)]
pub use operation::Operation;
#[doc(hidden)]
pub use report::{Latency, Preloaded, Report};
#[doc(hidden)]
pub use run::{LoadError, LoadOptions, preload, run};
#[doc(hidden)]
pub use shape::{Shape, TooFewKeys};
