//! Tests that cross crates: real clusters, etcd's tools and clients, and the repository's own rules.

mod backups;
mod data_dir;
mod differential;
mod etcd_client;
mod etcd_client_locks;
mod etcdctl;
mod examples;
mod flags_table;
mod locks;
mod members;
mod real_cluster;
mod restarts;
mod security;
mod server;
mod tidy;
