//! The bug zoo: mutation testing of the simulator's checkers. Each planted bug is a small patch that reintroduces a
//! known mistake of real consensus systems into a scratch copy of the workspace. The expected checker must catch every
//! one of them, and no checker may report a violation in the unpatched code.

pub mod hunt;
pub mod manual;
#[doc(hidden)]
pub mod measure;
pub mod patch;
pub mod planted_bug;
pub mod raft_source;
pub mod resume;
mod switches;
pub mod table;
pub mod tree;

// Former module names.
#[doc(hidden)]
pub use self::{planted_bug as plant, raft_source as library, resume as state};
