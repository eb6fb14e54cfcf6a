//! The Lock and Election services of three real members, over gRPC (contract, section 1.7).

mod client;
mod elections;
mod errors;
mod headers;
mod leases;
mod leaving;
mod locking;
