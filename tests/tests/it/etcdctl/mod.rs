//! Tests `etcdctl` against three real members: every command for keys, transactions, watches, leases, locks and
//! elections, with its flags.
//!
//! The expected output is what etcdctl prints against etcd. Without an etcdctl, each test reports that it was skipped.
//! An older etcdctl in `PATH` also works; the flags that it lacks are then not tested.

mod keys;
mod leases;
mod locks;
mod members;
mod tool;
mod txns;
mod watches;
