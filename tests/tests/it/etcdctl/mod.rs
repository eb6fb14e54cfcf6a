//! `etcdctl`, the tool that operators have, against three real members: every command for keys, transactions, watches,
//! leases, locks and elections, with its flags.
//!
//! Expected output is what etcdctl prints for etcd. Where there is no etcdctl, each test says so and proves nothing; an
//! old one in `PATH` does, too, and is spared the flags that it does not know.

mod keys;
mod leases;
mod locks;
mod members;
mod tool;
mod txns;
mod watches;
