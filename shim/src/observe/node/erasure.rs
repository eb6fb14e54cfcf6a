//! Logs the end of an erasure, and the places that it leaves alone.

use std::path::PathBuf;

use detcd_core::types::Revision;

use crate::config::Config;
use crate::disk::lost;
use crate::os::host::Host;

/// Where a member may have compacted values outside its current files.
pub(super) struct ErasureObserver {
    host: Host,
    data_dir: PathBuf,
    recordings: Option<PathBuf>,
}

impl ErasureObserver {
    pub fn new(host: Host, config: &Config) -> ErasureObserver {
        let recordings = config.record.as_ref().map(|record| record.folder.clone());
        ErasureObserver { host, data_dir: config.data_dir.clone(), recordings }
    }

    pub fn log(&self, compacted: Revision) {
        tracing::info!("compact-revision" = compacted, "erased compacted values from this member's files");
        let (host, data_dir, recordings) = (self.host.clone(), self.data_dir.clone(), self.recordings.clone());
        // The node's thread must not wait for the disk.
        self.host.spawn_detached(async move {
            let mut kept = host.spawn_blocking(move || lost::paths(&data_dir)).await;
            kept.extend(recordings);
            if !kept.is_empty() {
                tracing::warn!(
                    directories = kept.iter().map(|path| path.display().to_string()).collect::<Vec<_>>().join(", "),
                    "next-step" = "delete them if the values must not stay",
                    "directories that were moved aside, and recordings, keep compacted values"
                );
            }
        });
    }
}
