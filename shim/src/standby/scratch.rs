//! The disk space that a standby takes for a while. The source may use the same disk, so half of what is free stays so.

use std::path::{Path, PathBuf};

use crate::config::Config;
use crate::disk::scratch::ScratchFile;
use crate::os::fs::{OpenMode, fs};
use crate::os::host::Host;

/// Where temporary files go.
#[derive(Clone)]
pub(crate) struct Scratch {
    pub dir: PathBuf,
    /// Whether they are encrypted, with a key that only this process has.
    pub is_encrypted: bool,
}

/// Fails unless `bytes` take at most half of the free space for `dir`.
pub(super) fn check_space(dir: &Path, bytes: u64) -> Result<(), String> {
    match fs().available_bytes(dir) {
        Some(available) if available / 2 < bytes => {
            Err(format!("it needs {} MB, and as much to spare, but {} MB are free", bytes >> 20, available >> 20))
        }
        _ => Ok(()),
    }
}

impl Scratch {
    pub fn of(config: &Config) -> Scratch {
        Scratch { dir: config.data_dir.clone(), is_encrypted: config.encryption.is_some() }
    }

    /// Creates a file for about `bytes`. It loses its name at once, so that no crash leaves its contents behind.
    pub(super) async fn create(&self, host: &Host, bytes: u64) -> Result<ScratchFile, String> {
        let key = self.is_encrypted.then(|| host.entropy()).transpose().map_err(|error| self.failed(error))?;
        let dir = self.dir.clone();
        let path = dir.join(format!("source-{:x}.tmp", host.seed().map_err(|error| self.failed(error))?));
        let create = move || {
            fs().create_dir_all(&dir)?;
            check_space(&dir, bytes).map_err(std::io::Error::other)?;
            let file = fs().open(&path, OpenMode::CreateNew)?;
            fs().remove_file(&path).map(|()| ScratchFile::new(file, key))
        };
        host.spawn_blocking(create).await.map_err(|error| self.failed(error))
    }

    pub(super) fn failed(&self, error: std::io::Error) -> String {
        format!("cannot keep the source's data in {}: {error}", self.dir.display())
    }
}
