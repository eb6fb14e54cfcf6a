//! The errors of a start.

use std::io;
use std::path::PathBuf;

use super::etcdutl::RestoredDirError;
use super::force_new_cluster::ForceError;
use super::join::JoinError;
use crate::disk::DataDirError;
use crate::net::tls::TlsError;
use crate::os::urls::Url;
use crate::users::JwtError;

/// The reason why a member could not start, as one line for the operator.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// A listen address cannot be bound.
    #[error("--{flag}: cannot listen on {url}: {error}")]
    Listen {
        /// The flag that gave the address.
        flag: &'static str,
        /// The listen URL.
        url: Url,
        /// The I/O error.
        error: io::Error,
    },
    /// A TLS certificate, key or CRL file cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The JWT keys cannot be used.
    #[error(transparent)]
    Jwt(#[from] JwtError),
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The data directory has only a part of a restore.
    #[error("--data-dir: the restore into {} has not finished; repeat it, or empty the directory", .0.display())]
    UnfinishedRestore(PathBuf),
    /// The member cannot join or bootstrap the cluster.
    #[error(transparent)]
    Joining(#[from] JoinError),
    /// The data directory has etcd's files, and cannot be converted.
    #[error(transparent)]
    Restored(#[from] RestoredDirError),
    /// `--force-new-cluster` was rejected or failed.
    #[error(transparent)]
    ForceNewCluster(#[from] ForceError),
    /// The encryption keys cannot be loaded.
    #[error("{0}")]
    Keys(String),
    /// The settings of continuous backup cannot be used.
    #[error("{0}")]
    Archive(String),
    /// The source of a standby cannot be reached with its flags, or cannot seed it.
    #[error("{0}")]
    Standby(String),
    /// The flight recorder cannot be started.
    #[error("{0}")]
    Recording(String),
    /// The operating system could not provide entropy or a thread.
    #[error("operating system error: {0}")]
    System(#[from] io::Error),
}
