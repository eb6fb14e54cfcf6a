//! Cluster bootstrap: discovery, member and cluster IDs, joining an existing cluster, starting on a directory that
//! `etcdutl` restored, and `--force-new-cluster`.

pub mod discovery;
pub(crate) mod etcdutl;
pub(crate) mod force_new_cluster;
pub mod ids;
pub(crate) mod initial_cluster;
pub(crate) mod join;
pub(crate) mod replace;
pub(crate) mod restore;
