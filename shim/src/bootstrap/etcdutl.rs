//! Starts a member on a data directory that `etcdutl snapshot restore` wrote. [`detcd_core::backup::etcdutl`] has the
//! conversion and its crash safety.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use detcd_core::NodeConfig;
use detcd_core::backup::etcdutl::{self, ConvertError, Converted, DATABASE};
use detcd_core::encryption::Encryption;

use crate::config::Config;
use crate::disk::{DataDir, DataDirError, performer};
use crate::os::fs::{File, LockMode, OpenMode, fs};

/// The reason why a member cannot start on a directory with etcd's files, as one line for the operator.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RestoredDirError {
    /// The conversion failed.
    #[error("--data-dir: cannot convert {}, which etcdutl restored: {error}", path.display())]
    Failed {
        /// The data directory.
        path: PathBuf,
        /// The cause.
        error: ConvertError,
    },
    /// The directory cannot be read, is in use, or is not freshly restored.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
}

/// Converts the data directory if `etcdutl` restored it, and does nothing if it is detcd's. Must be called before the
/// node is opened, which then finds the IDs in its WAL.
///
/// # Errors
/// Fails for any other etcd data directory, and if the conversion fails.
pub fn convert(
    config: &Config,
    node: &NodeConfig,
    encryption: Option<Encryption>,
    dir: &Arc<DataDir>,
) -> Result<(), RestoredDirError> {
    let listing = dir.listing()?;
    if !etcdutl::is_pending(&listing) {
        return Ok(());
    }
    let path = config.data_dir.clone();
    let _locked = lock_database(dir, &path)?;
    match etcdutl::convert(node, encryption, &listing, &mut performer(Arc::clone(dir))) {
        Ok(Some(converted)) => log(config, &converted),
        Ok(None) => {}
        Err(ConvertError::NotRestored) => return Err(DataDirError::Etcds(path).into()),
        Err(error) => return Err(RestoredDirError::Failed { path, error }),
    }
    Ok(())
}

/// Locks etcd's database, if it is still there. etcd and `etcdutl` hold that lock while they use it.
fn lock_database(dir: &DataDir, path: &Path) -> Result<Option<File>, DataDirError> {
    // The conversion reports a database that cannot be read.
    let Ok(database) = fs().open(&dir.path_of(DATABASE), OpenMode::Read) else { return Ok(None) };
    match database.try_lock(LockMode::Shared) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Err(DataDirError::InUse(path.to_path_buf())),
        // Ignore other errors: the lock on the data directory has shown that the file system supports locks.
        Ok(()) | Err(_) => Ok(Some(database)),
    }
}

fn log(config: &Config, converted: &Converted) {
    let names: Vec<&str> = converted.members.iter().map(|member| member.name.as_str()).collect();
    let members = names.join(",");
    tracing::info!(
        "data-dir" = %config.data_dir.display(),
        "cluster-id" = %converted.cluster_id,
        "local-member-id" = %converted.node_id,
        revision = converted.revision,
        members,
        hint = crate::recovery::source_term::NEW_TOKEN_ADVICE,
        "converted the data directory that etcdutl restored"
    );
    for warning in &converted.warnings {
        tracing::warn!(detail = %warning, "the restored data differs from the backup");
    }
    if config.initial_cluster.len() > names.len() {
        tracing::warn!(
            members,
            "the restored cluster has fewer members than --initial-cluster, which is ignored; add the others with \
             `etcdctl member add`, or restore every member with --name and --initial-cluster"
        );
    }
}
