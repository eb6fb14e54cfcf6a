//! The deterministic core of detcd: one etcd cluster member (Raft, WAL, MVCC store, leases, watches, auth) as a state
//! machine that does no I/O.
//!
//! [`Node::step`] takes the current time and one [`Input`] (a peer message, a client request, a disk completion or a
//! timer) and appends [`Effect`]s (send, reply, write, fsync) to [`Outputs`]. The caller, called the *driver*, performs
//! those effects. The detcd server, the simulator and the madsim tests are all drivers of this code;
//! `examples/three_nodes.rs` is a small, complete one.
//!
//! The same inputs always produce the same outputs. The crate reads no clock, uses no entropy, starts no thread and
//! never iterates over a hashed collection: the driver supplies time, bytes and seeds. Sockets, files, gRPC, simulation
//! scenarios and client retry policies all live in other crates.
//!
//! ```standalone_crate,no_run
#![doc = include_str!("../examples/three_nodes.rs")]
//! ```

#[doc(hidden)]
pub mod accounts;
#[doc(hidden)]
pub mod activity;
pub mod api;
#[doc(hidden)]
pub mod archive;
#[doc(hidden)]
pub mod backup;
#[doc(hidden)]
pub mod clones;
pub mod config;
mod consensus;
mod contract;
pub mod digest;
#[doc(hidden)]
pub mod disk_queue;
#[doc(hidden)]
pub mod dispute;
pub mod effect;
pub mod encryption;
mod fields;
#[doc(hidden)]
pub mod in_order;
mod incarnation;
pub mod input;
mod job;
mod key_range;
#[doc(hidden)]
pub mod locks;
pub mod log;
mod mark;
#[doc(hidden)]
pub mod memory_probe;
mod node;
mod node_status;
#[doc(hidden)]
pub mod parts;
#[doc(hidden)]
pub mod peer;
#[doc(hidden)]
pub mod pinned;
pub mod proto;
mod released;
#[doc(hidden)]
pub mod scaling;
#[doc(hidden)]
pub mod seed;
#[doc(hidden)]
pub mod snapshot;
#[doc(hidden)]
pub mod standby;
#[doc(hidden)]
pub mod start;
#[doc(hidden)]
pub mod state_machine;
mod term_starts;
#[doc(hidden)]
pub mod testing;
pub mod time;
pub mod types;
pub mod value_disk;
mod values;
#[doc(hidden)]
pub mod voters;
#[doc(hidden)]
pub mod wal;
pub mod watch;
mod watch_message;

mod lease_clock;

pub use config::{Member, NodeConfig};
pub use effect::{DiskAction, Effect, HaltReason, Note, Outputs};
pub use input::{DiskError, DiskReply, Input, Listing, MemoryUse, StreamOp};
pub use job::Job;
pub use key_range::KeyRange;
pub use mark::Mark;
pub use node::{Node, RecoveryOutcome};
pub use node_status::{NodeStatus, PeerRejection, Phase, Readiness, Role, Standing, Wakeup};
pub use released::*;
pub use state_machine::StoreView;
pub use time::Instant;
