//! The detcd server: runs a [`detcd_core::Node`] as a real member of an etcd v3 cluster.
//!
//! The node is a deterministic state machine that does no I/O. One thread owns it, feeds it inputs and performs the
//! effects it returns. This crate supplies the sockets, TLS, files, threads and clock around it. Raft,
//! MVCC, leases and the formats of the WAL and checkpoints belong to `detcd-core`. This crate creates and locks the
//! data directory, and keeps a few files of its own there: `member/introduction` (the member list saved when joining),
//! `member/forced` (`--force-new-cluster` has been applied), `wal.id` and `segment.reserve` (for `--wal-dir`), and the
//! auto-TLS certificates in `fixtures/`.
//!
//! To embed a member, parse flags with [`flags::parse`], validate them with [`config::Config::new`], and call
//! [`member::Member::start`] with `detcd::host::Host::start()`:
//!
//! ```standalone_crate,no_run
//! use detcd::config::Config;
//! use detcd::flags::{self, Command};
//! use detcd::host::Host;
//! use detcd::member::Member;
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let Command::Run(given) = flags::parse(["--data-dir=embedded.etcd".to_string()], [])? else {
//!         return Err("these are not the flags of a server".into());
//!     };
//!     let member = Member::start(Config::new(&given)?, Host::start()).await?;
//!     member.ready().await.map_err(|end| format!("{end:?}"))?;
//!     println!("serving clients at {:?}", member.client_addresses());
//!     member.stop().await;
//!     Ok(())
//! }
//! ```
//!
//! ARCHITECTURE.md describes the layers of the modules.
#![cfg_attr(test, allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "tests use the real OS"))]

mod archive;
mod bootstrap;
mod client;
mod commands;
pub mod config;
#[doc(hidden)]
pub mod disk;
#[doc(hidden)]
pub mod driver;
#[doc(hidden)]
pub mod encryption;
#[doc(hidden)]
pub mod fuzzing;
mod grpc;
mod load;
mod logging;
pub mod member;
mod metrics;
mod net;
mod observe;
mod os;
mod peers;
mod pki;
#[doc(hidden)]
pub mod process;
mod recovery;
mod released;
mod standby;
mod traces;
#[doc(hidden)]
pub mod users;
#[doc(hidden)]
pub mod version;

pub use config::{config_file, flags, urls};
pub use driver::{End, Published};
#[doc(hidden)]
pub use released::*;

/// The usual values of the limits that a simulator lowers, which it compares with the contract.
#[doc(hidden)]
pub mod usual_limits {
    pub use crate::driver::budgets::{
        CONNECTION_BYTES_DEFAULT as MEMORY_BYTES_MAX, CONNECTION_BYTES_DEFAULT as TEXT_BYTES_MAX,
    };
    pub use crate::driver::calls::CHUNKED_RANGES_MAX;
    pub use crate::grpc::SHORT_BYTES_MAX;
    pub use crate::grpc::gateway::request_body::TEXT_BYTES_MIN;
    pub use crate::net::client_port::CONNECTIONS_MAX;
}

#[cfg(feature = "rpc")]
#[doc(hidden)]
pub use detcd_rpc as rpc;
