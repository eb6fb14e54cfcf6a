//! The subcommands `detcd restore`, `detcd verify` and `detcd gateway`. None of them starts a member.

pub mod restore;
pub mod tcp_proxy;
pub mod verify;
