//! Runs clusters of real detcd or etcd processes on loopback: ports, data directories, certificates, signals, logs,
//! and an HTTP/1 client.
//!
//! The tests, `detcd-load bench` and `detcd-sim real` share it. It is not a stable API.

pub mod certificates;
pub mod cluster;
pub mod etcd;
pub mod http1;
pub mod launch;
