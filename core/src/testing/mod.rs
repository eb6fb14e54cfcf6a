//! An in-memory cluster and a crashable disk, which tests, fuzz targets and the simulator's drills share.
//!
//! They are compiled without the `testing` feature, so that the server and the simulator use the same build of this
//! crate. The server calls none of it, so the linker leaves it out. The feature adds the entry points for fuzzing.

#![allow(missing_docs, reason = "test support")]

pub mod cluster;
#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
pub mod decoding;
#[doc(hidden)]
pub mod disk;
