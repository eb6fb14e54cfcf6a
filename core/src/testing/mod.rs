//! Test support that unit tests, integration tests and fuzz targets share. Enabled by the `testing` feature.

#![allow(missing_docs, reason = "test support")]

pub mod cluster;
#[doc(hidden)]
pub mod decoding;
