//! Fetches a snapshot of the source into a temporary file in the data directory.
//!
//! With encryption at rest, the file is encrypted with a key that only this process has.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use detcd_core::proto::etcdserverpb as pb;
use futures_util::stream::{self, StreamExt as _};
use prost::Message as _;
use sha2::{Digest as _, Sha256};

use crate::client::Client;
use crate::config::Config;
use crate::disk::scratch::{PAGE_BYTES, ScratchFile};
use crate::os::fs::{OpenMode, fs};
use crate::os::host::Host;

const FILE_NAME: &str = "source-snapshot.tmp";
const WRITE_BYTES: usize = 256 * PAGE_BYTES;
/// The SHA-256 that follows the database.
const CHECKSUM_BYTES: usize = 32;

/// A database of the source, whose checksum was verified.
pub(crate) struct Snapshot {
    path: PathBuf,
    file: ScratchFile,
}

impl Snapshot {
    /// Fetches a snapshot onto the disk of the member's data directory.
    pub async fn fetch(host: &Host, config: &Config, client: &Client) -> Result<Arc<Snapshot>, String> {
        let cannot_write =
            |error| format!("cannot write the source's snapshot in {}: {error}", config.data_dir.display());
        let key = config.encryption.is_some().then(|| host.entropy()).transpose().map_err(cannot_write)?;
        let dir = config.data_dir.clone();
        let snapshot = Arc::new(host.spawn_blocking(move || Snapshot::create(&dir, key)).await.map_err(cannot_write)?);
        let request = stream::iter([pb::SnapshotRequest {}.encode_to_vec()]).boxed();
        let mut responses = client.stream::<pb::SnapshotResponse>("Maintenance/Snapshot", request).await?;
        let mut checksum = Sha256::new();
        let mut unwritten = Vec::new();
        let mut offset = 0;
        loop {
            let response = responses.next().await?;
            unwritten.extend_from_slice(response.as_ref().map_or(&[][..], |response| &response.blob));
            let database_bytes = unwritten.len().saturating_sub(CHECKSUM_BYTES);
            let bytes = if response.is_some() { database_bytes / WRITE_BYTES * WRITE_BYTES } else { database_bytes };
            if bytes > 0 {
                let rest = unwritten.split_off(bytes);
                let piece = std::mem::replace(&mut unwritten, rest);
                let snapshot = Arc::clone(&snapshot);
                let write = move || {
                    checksum.update(&piece);
                    snapshot.file.write(piece, offset).map(|()| checksum)
                };
                checksum = host.spawn_blocking(write).await.map_err(cannot_write)?;
                offset += bytes as u64;
            }
            if response.is_none() {
                break;
            }
        }
        if checksum.finalize()[..] != unwritten[..] {
            return Err(format!("{}: the snapshot is damaged: checksum mismatch", client.url));
        }
        Ok(snapshot)
    }

    /// Removes the file that a crash has left behind, if there is one.
    pub fn remove_leftover(dir: &Path) {
        drop(fs().remove_file(&dir.join(FILE_NAME)));
    }

    fn create(dir: &Path, key: Option<[u8; 32]>) -> io::Result<Snapshot> {
        let path = dir.join(FILE_NAME);
        fs().create_dir_all(dir)?;
        // A canceled fetch may still be writing to the former file.
        Snapshot::remove_leftover(dir);
        let file = fs().open(&path, OpenMode::CreateNew)?;
        Ok(Snapshot { path, file: ScratchFile::new(file, key) })
    }

    /// Returns a range of the database, or `None` if it lacks a part of that.
    pub fn read(&self, offset: u64, len: usize) -> Option<Vec<u8>> {
        if offset.checked_add(len as u64)? > self.file.len().ok()? {
            return None;
        }
        self.file.read(offset, len).ok()
    }
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        drop(fs().remove_file(&self.path));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_encrypted_snapshot_has_no_plaintext_and_is_read_at_any_offset() {
        let dir = tempfile::tempdir().unwrap();
        let snapshot = Snapshot::create(dir.path(), Some([7; 32])).unwrap();
        let plain: Vec<u8> = b"secret value ".iter().copied().cycle().take(3 * PAGE_BYTES + 512).collect();
        snapshot.file.write(plain[..PAGE_BYTES].to_vec(), 0).unwrap();
        snapshot.file.write(plain[PAGE_BYTES..].to_vec(), PAGE_BYTES as u64).unwrap();
        let stored = std::fs::read(&snapshot.path).unwrap();
        assert!(!stored.windows(6).any(|bytes| bytes == b"secret"));
        for (offset, len) in [(0, plain.len()), (16, 64), (PAGE_BYTES - 1, 2), (PAGE_BYTES + 5, 2 * PAGE_BYTES + 507)] {
            assert_eq!(snapshot.read(offset as u64, len).as_deref(), Some(&plain[offset..][..len]));
        }
        assert_eq!(snapshot.read(1, plain.len()), None);
        drop(snapshot);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
