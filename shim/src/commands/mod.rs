//! The subcommands. None starts a member.

pub mod archive_now;
pub mod check_certs;
pub mod migrate;
mod newest;
pub(crate) mod point_in_time;
pub(crate) mod progress;
pub mod reconcile;
pub mod restore;
pub mod tcp_proxy;
pub mod top;
pub mod undelete;
pub mod verify;
