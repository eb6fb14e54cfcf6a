//! Replaces the unmaintained `fxhash` crate: re-exports the one item that raft-rs uses, from its successor.

pub use rustc_hash::FxHasher;
