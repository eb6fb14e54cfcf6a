//! Ordered collections for the simulator's private state, with the methods of `BTreeMap` and `BTreeSet`.
//!
//! The checkers have over a hundred types of maps. The standard library's B-tree compiles to about 12 KB for each,
//! which would be a third of this crate's code. These are sorted vectors, cut into chunks so that an insertion into a
//! large one moves little. With millions of keys in random order, a B-tree is faster.

#![allow(missing_docs, reason = "the methods are those of the standard collections")]

mod map;
mod set;
#[cfg(test)]
mod tests;

pub use map::SortedMap;
pub use set::SortedSet;
