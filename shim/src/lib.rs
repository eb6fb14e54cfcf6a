//! detcd as a real cluster member.
//!
//! One thread owns a [`detcd_core::Node`] and does nothing but step it and hand out what it asks for; this crate adds
//! bytes, threads, files and sockets around it, and decides nothing that the node could decide.
//!
//! What this crate does *not* know: Raft, revisions, leases, the layout of the data directory's files.

pub mod access;
mod calls;
pub mod config;
pub mod config_file;
pub mod disk;
pub mod driver;
mod durations;
pub mod etcd_flags;
pub mod flags;
mod forcing;
pub mod gateway;
mod grpc;
pub mod host;
mod http;
pub mod ids;
pub mod inbox;
mod joining;
mod leadership;
pub mod log_format;
pub mod member;
mod metrics;
mod peers;
#[cfg(test)]
mod played;
mod port;
mod probes;
mod real_body;
pub mod recording;
pub mod restore;
mod seldom;
mod serve;
mod socket;
pub mod systemd;
pub mod tls;
pub mod urls;
pub mod users;
pub mod verify;
pub mod version;

pub use driver::{End, Published};

#[cfg(feature = "rpc")]
pub mod rpc {
    //! Clients of the gRPC services of the client contract, generated; their messages are [`detcd_core::proto`]'s.
    #![allow(missing_docs, reason = "generated")]
    #![allow(clippy::all, reason = "generated")]
    include!(concat!(env!("OUT_DIR"), "/services.rs"));
}
