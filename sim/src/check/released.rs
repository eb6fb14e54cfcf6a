//! Former names that released versions offered. Use the names that they stand for.

#[doc(hidden)]
pub mod lives {
    pub use crate::check::monotonic_reads::{MonotonicReads as Lives, NAME};
}
