//! The subcommands `restore`, `verify`, `check-certs`, `top` and `gateway`. None starts a member.

pub mod check_certs;
mod newest;
pub mod restore;
pub mod tcp_proxy;
pub mod top;
pub mod verify;
