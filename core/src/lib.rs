//! The pure state machine of detcd.
//!
//! One door: [`Node::step`] takes an [`Input`] and the time, and writes [`Effect`]s into [`Outputs`]. The crate does
//! no I/O, reads no clock, draws no entropy, starts no thread and iterates over no hashed collection; whoever drives
//! it (the simulator, the real shim, madsim) supplies time, bytes and seeds.
//!
//! What this crate does *not* know: sockets, files, gRPC, scenarios, clients' retry rules.

pub mod api;
pub mod backup;
pub mod config;
mod consensus;
mod contract;
pub mod digest;
pub mod disk_queue;
pub mod effect;
mod fields;
pub mod in_order;
pub mod input;
mod key_range;
pub mod locks;
pub mod log;
mod mark;
mod node;
mod node_status;
pub mod peer;
pub mod proto;
pub mod seed;
pub mod snapshot;
pub mod state_machine;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod time;
pub mod types;
pub mod wal;
pub mod watch;
mod watch_message;

mod lease_clock;

pub use config::{Member, NodeConfig};
pub use effect::{DiskAction, Effect, HaltReason, Note, Outputs};
pub use input::{DiskError, DiskReply, Input, Listing, StreamOp};
pub use key_range::KeyRange;
pub use mark::Mark;
pub use node::{Node, Trial};
pub use node_status::{NodeStatus, Phase, Readiness, Role, Unheard, Wakeup};
pub use state_machine::StoreView;
pub use time::Instant;
