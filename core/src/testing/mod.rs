//! An in-memory cluster and a crashable disk, which tests, fuzz targets and the simulator's drills share.
//!
//! They are compiled without the `testing` feature, so that the server and the simulator use the same build of this
//! crate. The server calls none of it, so the linker leaves it out. The feature adds `decoding` and `sized`.

#![allow(missing_docs, reason = "test support")]

pub mod cluster;
#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
pub mod decoding;
#[doc(hidden)]
pub mod disk;
#[doc(hidden)]
pub mod invariants;

/// Returns the size of a test: `quick`, or `thorough` under `.ci/run thorough`.
#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
#[allow(clippy::disallowed_methods, reason = "it only chooses how many cases a test runs")]
pub fn sized<T>(quick: T, thorough: T) -> T {
    if std::env::var_os("DETCD_THOROUGH").is_some() { thorough } else { quick }
}
