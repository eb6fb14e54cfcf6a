//! Notices that the path of a running member no longer leads to its directory, as when a volume is mounted over it.
//! The member would otherwise acknowledge writes that its next start cannot find.

use std::io::ErrorKind::{NotADirectory, NotFound};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use detcd_core::snapshot::CHECKPOINT_DIR;
use detcd_core::wal::WAL_DIR;

use super::DataDir;
use crate::os::fs::{File, OpenMode, fs};
use crate::os::host::Host;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The directories of the WAL and the checkpoints. They stay open, so that their inode numbers cannot be reused.
#[derive(Clone)]
pub(crate) struct OwnDirectories(Arc<[(PathBuf, File)]>);

impl OwnDirectories {
    /// Leaves out a directory whose file system has no stable inode numbers.
    pub fn open(dir: &DataDir) -> OwnDirectories {
        let open = |name| {
            let path = dir.path_of(name);
            let file = fs().open(&path, OpenMode::Read).ok()?;
            leads_to(&path, &file)?.then_some((path, file))
        };
        OwnDirectories([WAL_DIR, CHECKPOINT_DIR].into_iter().filter_map(open).collect())
    }

    fn find_moved(&self) -> Option<PathBuf> {
        self.0.iter().find(|(path, file)| leads_to(path, file) == Some(false)).map(|(path, _)| path.clone())
    }

    /// Waits until a path leads elsewhere or nowhere, and returns it.
    pub async fn moved(&self, host: &Host) -> PathBuf {
        loop {
            host.sleep(CHECK_INTERVAL).await;
            let own = self.clone();
            if let Some(path) = host.spawn_blocking(move || own.find_moved()).await {
                return path;
            }
        }
    }
}

/// Returns `None` after an error that proves nothing.
fn leads_to(path: &Path, directory: &File) -> Option<bool> {
    match fs().metadata(path) {
        Ok(found) => directory.metadata().ok().map(|own| (own.device, own.inode) == (found.device, found.inode)),
        Err(error) => matches!(error.kind(), NotFound | NotADirectory).then_some(false),
    }
}
