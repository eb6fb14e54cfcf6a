//! Cluster bootstrap: discovery, member and cluster IDs, joining an existing cluster, starting on a directory that
//! `etcdutl` restored, and `--force-new-cluster`.

pub(crate) mod directory;
pub mod discovery;
pub(crate) mod error;
pub(crate) mod etcdutl;
pub(crate) mod force_new_cluster;
pub(crate) mod initial_cluster;
pub(crate) mod join;
mod record;
mod restore;
pub(crate) mod start;
mod survey;
mod unused;
