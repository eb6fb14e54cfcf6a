//! Holds the revisions that have arrived and are not proposed yet: in memory at first, and then on disk.
//!
//! The watch must be read at once, however slow the standby is. Otherwise etcd takes the watcher for a slow one, and
//! scans its backlog again and again ([`detcd_core::standby::costs`]).

use std::sync::Arc;

use bytes::Bytes;
use detcd_core::proto::etcdserverpb::SourceRevision;
use prost::Message;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::scratch::Scratch;
use crate::disk::scratch::{PAGE_BYTES, ScratchFile};
use crate::os::host::Host;

/// A file is freed once all its revisions are proposed.
const FILE_BYTES: u64 = 64 << 20;

#[derive(Message)]
struct Revisions {
    #[prost(message, repeated, tag = "1")]
    all: Vec<SourceRevision>,
}

enum Batch {
    Memory(Revisions, OwnedSemaphorePermit),
    Disk { file: Arc<ScratchFile>, offset: u64, len: usize },
}

/// The end that takes revisions.
pub(super) struct Queue {
    host: Host,
    scratch: Scratch,
    batches: mpsc::UnboundedSender<Batch>,
    memory: Arc<Semaphore>,
    /// The newest file, with its size.
    file: Option<(Arc<ScratchFile>, u64)>,
    /// All files. Those that are gone no longer count against the free space.
    files: Vec<std::sync::Weak<ScratchFile>>,
}

/// The end that returns them.
pub(super) struct Queued {
    host: Host,
    scratch: Scratch,
    batches: mpsc::UnboundedReceiver<Batch>,
}

pub(super) fn queue(host: &Host, scratch: Scratch, memory_bytes: usize) -> (Queue, Queued) {
    let (sender, receiver) = mpsc::unbounded_channel();
    let memory = Arc::new(Semaphore::new(memory_bytes));
    let queued = Queued { host: host.clone(), scratch: scratch.clone(), batches: receiver };
    (Queue { host: host.clone(), scratch, batches: sender, memory, file: None, files: Vec::new() }, queued)
}

impl Queue {
    pub async fn push(&mut self, all: Vec<SourceRevision>) -> Result<(), String> {
        let revisions = Revisions { all };
        let bytes = revisions.encoded_len().try_into().unwrap_or(u32::MAX);
        let batch = match Arc::clone(&self.memory).try_acquire_many_owned(bytes) {
            Ok(permit) => Batch::Memory(revisions, permit),
            Err(_) => self.write(revisions.encode_to_vec()).await?,
        };
        self.file.take_if(|(file, _)| Arc::strong_count(file) == 1);
        drop(self.batches.send(batch));
        Ok(())
    }

    async fn write(&mut self, encoded: Vec<u8>) -> Result<Batch, String> {
        let (file, offset) = match self.file.take().filter(|(_, size)| *size < FILE_BYTES) {
            Some(newest) => newest,
            None => {
                self.files.retain(|file| file.strong_count() > 0);
                // The others were free space before, and half of that must remain.
                let bytes = FILE_BYTES + self.files.len() as u64 * FILE_BYTES / 2;
                let file = Arc::new(self.scratch.create(&self.host, bytes).await?);
                self.files.push(Arc::downgrade(&file));
                (file, 0)
            }
        };
        let len = encoded.len();
        self.file = Some((Arc::clone(&file), offset + len.next_multiple_of(PAGE_BYTES) as u64));
        let written = self.host.spawn_blocking(move || file.write(encoded, offset).map(|()| file)).await;
        Ok(Batch::Disk { file: written.map_err(|error| self.scratch.failed(error))?, offset, len })
    }
}

impl Queued {
    /// Waits for revisions, and returns those that have arrived, up to about `bytes_max`. Returns none at the end.
    pub async fn take(&mut self, bytes_max: usize) -> Result<Vec<SourceRevision>, String> {
        let mut taken = Vec::new();
        let mut bytes = 0;
        let mut next = self.batches.recv().await;
        while let Some(batch) = next {
            match batch {
                Batch::Memory(revisions, permit) => {
                    bytes += permit.num_permits();
                    taken.extend(revisions.all);
                }
                Batch::Disk { file, offset, len } => {
                    bytes += len;
                    let read = move || Ok(Revisions::decode(Bytes::from(file.read(offset, len)?))?);
                    taken.extend(self.host.spawn_blocking(read).await.map_err(|it| self.scratch.failed(it))?.all);
                }
            }
            next = if bytes < bytes_max { self.batches.try_recv().ok() } else { None };
        }
        Ok(taken)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn revisions_keep_their_order_through_memory_and_disk_and_leave_no_file() {
        let dir = tempfile::tempdir().unwrap();
        let (mut queue, mut queued) = queue(&Host::start(), Scratch { dir: dir.path().into(), is_encrypted: true }, 8);
        let numbered = |revision| SourceRevision { revision, ..Default::default() };
        for revision in 1..=4 {
            queue.push(vec![numbered(revision)]).await.unwrap();
        }
        assert!(queue.file.is_some() && dir.path().read_dir().unwrap().next().is_none());
        assert_eq!(queued.take(1).await.unwrap(), [numbered(1)]);
        queue.push(vec![numbered(5)]).await.unwrap();
        drop(queue);
        assert_eq!(queued.take(usize::MAX).await.unwrap(), [2, 3, 4, 5].map(numbered));
        assert_eq!(queued.take(usize::MAX).await.unwrap(), []);
    }
}
