//! The etcd versions that detcd reports (contract, sections 0 and 3). Clients and Kubernetes parse them.

/// The etcd server version that detcd reports.
pub const SERVER: &str = detcd_core::api::VERSION;
/// The etcd cluster version that detcd reports.
pub const CLUSTER: &str = "3.7.0";
/// The etcd storage version that detcd reports.
pub const STORAGE: &str = detcd_core::api::STORAGE_VERSION;

/// Returns the output of `detcd --version`.
pub fn text() -> String {
    format!("etcd Version: {SERVER}\ndetcd Version: {}\n", env!("CARGO_PKG_VERSION"))
}
