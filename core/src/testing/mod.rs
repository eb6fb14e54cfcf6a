//! Test support that unit tests, integration tests and fuzz targets share. Enabled by the `testing` feature; not a
//! stable API.

#![allow(missing_docs, reason = "test support")]

pub mod cluster;
pub mod decoding;
