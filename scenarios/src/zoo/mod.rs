//! Planted bugs: known mistakes of real consensus stores, each a small patch to a scratch copy of the workspace. The
//! oracle has to notice every one of them, by the right checker, and nothing in the tree as it is.

pub mod hunt;
pub mod patch;
pub mod planted_bug;
pub mod raft_source;
pub mod resume;
pub mod table;
pub mod tree;

// Former module names.
#[doc(hidden)]
pub use self::{planted_bug as plant, raft_source as library, resume as state};
