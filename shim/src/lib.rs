//! detcd as a real cluster member.
//!
//! One thread owns a [`detcd_core::Node`] and does nothing but step it and hand out what it asks for; this crate adds
//! bytes, threads, files and sockets around it, and decides nothing that the node could decide.
//!
//! What this crate does *not* know: Raft, revisions, leases, the layout of the data directory's files.

mod bootstrap;
mod commands;
pub mod config;
pub mod disk;
mod grpc;
pub mod member;
mod net;
mod observe;
mod peers;
mod runtime;
pub mod users;

pub use bootstrap::ids;
pub use commands::{restore, tcp_proxy, tcp_proxy as gateway, verify};
pub use config::{config_file, etcd_flags, flags, urls};
pub use net::{cors as access, tls};
pub use observe::{log_format, systemd, version};
pub use runtime::{driver, host, inbox, recording};

pub use driver::{End, Published};

#[cfg(feature = "rpc")]
pub mod rpc {
    //! Clients of the gRPC services of the client contract, generated; their messages are [`detcd_core::proto`]'s.
    #![allow(missing_docs, reason = "generated")]
    #![allow(clippy::all, reason = "generated")]
    include!(concat!(env!("OUT_DIR"), "/services.rs"));
}
