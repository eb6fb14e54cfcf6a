//! Support for building detcd. Build scripts use [`services`] and [`source_digest`]; tools and tests use [`programs`].

pub mod programs;
pub mod services;
pub mod source_digest;
