//! Former names that released versions offered. Use the names that they stand for.

#[doc(hidden)]
pub use crate::reseed as futures;
