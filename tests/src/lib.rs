//! What crosses the crates of detcd: real clusters of real processes, and the load that drives them.
//!
//! This crate has no promise to keep towards users: it exists for its tests and for the binary `detcd-load`.

pub mod asking;
pub mod certificates;
pub mod cluster;
pub mod differential;
pub mod etcd;
pub mod launch;
pub mod load;
pub mod recording;

pub use detcd::rpc;

/// Waits for what a client does.
///
/// # Panics
/// The system gives no runtime.
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime").block_on(future)
}
