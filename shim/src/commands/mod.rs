//! The subcommands `detcd restore`, `detcd verify`, `detcd check-certs` and `detcd gateway`. None starts a member.

pub mod check_certs;
pub mod restore;
pub mod tcp_proxy;
pub mod verify;
