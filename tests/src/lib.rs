//! Support for the tests that cross crates: calls to real clusters, and the differential test against etcd.
//!
//! It is not a stable API.

pub mod calls;
pub mod differential;
pub mod fault_cycle;

pub use detcd_harness::{certificates, cluster, etcd, http1, launch};
pub use detcd_rpc as rpc;

/// Runs `future` to completion on a new runtime.
///
/// # Panics
/// If the runtime cannot be created.
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime").block_on(future)
}
