//! Generated tonic clients for the services of the client contract. Their messages are those of `detcd_core::proto`.
//!
//! Tests and `detcd-load` use them. The server itself does not use tonic.
#![allow(missing_docs, reason = "generated")]
#![allow(clippy::all, reason = "generated")]

include!(concat!(env!("OUT_DIR"), "/services.rs"));
