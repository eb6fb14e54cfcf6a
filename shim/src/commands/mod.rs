//! The subcommands. None starts a member.

pub mod archive_now;
pub mod check_certs;
mod fence;
pub mod migrate;
pub mod reconcile;
pub mod takeover;
pub mod tcp_proxy;
pub mod top;
pub mod undelete;
pub mod verify;
