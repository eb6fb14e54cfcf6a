//! Writes one checkpoint file atomically: appends chunks under a temporary name, fsyncs the file, renames it, and
//! fsyncs the directory. The checkpoint is valid only after that. Jobs encode and encrypt the chunks.

use bytes::Bytes;

use crate::disk_queue::DiskQueue;
use crate::effect::{DiskAction, FileName, HaltReason};
use crate::encryption::{KeyId, Keyring, MasterKey, WriteKey};
use crate::input::{DiskError, DiskReply};
use crate::job::{JobQueue, Pending};
use crate::log::SnapshotMeta;
use crate::snapshot::{CHECKPOINT_DIR, CheckpointSealer, SnapshotWriter, checkpoint_name};
use crate::state_machine::StoreView;
use crate::types::{DiskOp, JobId};

/// A checkpoint file being written.
pub(crate) struct CheckpointFile {
    tmp: FileName,
    name: FileName,
    offset: u64,
    stage: Stage,
    key: Option<MasterKey>,
    /// `None` while a job has it.
    encoder: Option<Encoder>,
}

struct Encoder {
    sealer: CheckpointSealer,
    /// The source of the chunks, unless they come from a peer.
    writer: Option<SnapshotWriter>,
}

enum Stage {
    /// Waits for the next chunk.
    Idle,
    /// A job produces the next bytes of the file, or `None` if there are no more.
    Encoding(Pending<(Encoder, Option<Bytes>)>),
    /// Allocating disk space for a chunk.
    Allocating(DiskOp, Bytes),
    /// The disk had no space for the chunk.
    Denied(Bytes),
    Writing(DiskOp),
    Syncing(DiskOp),
    Renaming(DiskOp),
    SyncingDir(DiskOp),
}

/// The effect of a completed disk operation on the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FileProgress {
    /// The operation belongs to another component.
    NotOurs,
    /// The next operation has been issued.
    Busy,
    /// A chunk has been written, and the next may be pushed.
    Wrote,
    /// The file is complete and durable under its final name.
    Complete,
    /// The disk is full. Nothing is lost, and the operation may be retried.
    NoSpace,
}

impl CheckpointFile {
    /// Creates a writer for the checkpoint that `meta` identifies. Does not touch the disk yet.
    pub(crate) fn new(meta: &SnapshotMeta, key: Option<WriteKey>, writer: Option<SnapshotWriter>) -> CheckpointFile {
        let name = checkpoint_name(meta.term, meta.index);
        let tmp = FileName::from(format!("{name}.tmp"));
        let master = key.as_ref().map(|key| key.master.clone());
        let sealer = CheckpointSealer::new(key);
        let encoder = Some(Encoder { sealer, writer });
        CheckpointFile { tmp, name: name.into(), offset: 0, stage: Stage::Idle, key: master, encoder }
    }

    /// Returns the file's master key, or `None` if it is plaintext.
    pub(crate) fn key(&self) -> Option<KeyId> {
        self.key.as_ref().map(MasterKey::id)
    }

    /// Returns a keyring that opens the file, even if the member's key has changed since.
    pub(crate) fn keyring(&self) -> Keyring {
        Keyring { active: self.key.clone(), previous: Vec::new(), rejects_plaintext: self.key.is_some() }
    }

    /// Returns the final name.
    pub(crate) fn name(&self) -> FileName {
        self.name.clone()
    }

    /// Returns the number of bytes written so far.
    pub(crate) fn written_bytes(&self) -> u64 {
        self.offset
    }

    /// Returns what its writer still holds of the state, unless a job has the writer.
    pub(crate) fn view(&self) -> Option<&StoreView> {
        Some(self.encoder.as_ref()?.writer.as_ref()?.view())
    }

    /// Returns whether this member has encoded the file, which then names its value files.
    pub(crate) fn is_own(&self) -> bool {
        self.view().is_some()
    }

    /// Returns whether the file is ready for the next chunk.
    pub(crate) fn is_idle(&self) -> bool {
        matches!(self.stage, Stage::Idle)
    }

    /// Starts appending a chunk. The file must be idle.
    pub(crate) fn push(&mut self, chunk: Bytes, jobs: &mut JobQueue, disk: &mut DiskQueue) {
        assert!(self.is_idle(), "one chunk at a time");
        if self.key.is_some() { self.encode(jobs, disk, |_| Some(chunk)) } else { self.allocate(chunk, disk) }
    }

    /// Starts appending the writer's next `count` chunks, or finishes the file if it has no more. It must be idle.
    pub(crate) fn push_next(&mut self, count: usize, chunk_bytes: usize, jobs: &mut JobQueue, disk: &mut DiskQueue) {
        assert!(self.is_idle(), "one chunk at a time");
        self.encode(jobs, disk, move |encoder| {
            let writer = encoder.writer.as_mut().expect("the file has a writer");
            let first = writer.next_chunk(chunk_bytes)?;
            let first_bytes = first.len();
            let mut bytes = Vec::from(first);
            bytes.reserve_exact((first_bytes + first_bytes / 4) * (count - 1));
            // Each chunk is freed before the next one is made, so that this thread's heap stays small.
            (1..count).map_while(|_| writer.next_chunk(chunk_bytes)).for_each(|chunk| bytes.extend_from_slice(&chunk));
            Some(bytes.into())
        });
    }

    fn encode(
        &mut self,
        jobs: &mut JobQueue,
        disk: &mut DiskQueue,
        plaintext: impl FnOnce(&mut Encoder) -> Option<Bytes> + Send + 'static,
    ) {
        let mut encoder = self.encoder.take().expect("an idle file has no job");
        self.stage = Stage::Encoding(jobs.start(move || {
            let bytes = plaintext(&mut encoder).map(|plain| encoder.sealer.seal(plain));
            (encoder, bytes)
        }));
        self.write_encoded(disk);
    }

    /// Handles a completion, which may be that of another job.
    pub(crate) fn job_done(&mut self, id: JobId, disk: &mut DiskQueue) {
        if let Stage::Encoding(job) = &mut self.stage {
            job.on_done(id);
            self.write_encoded(disk);
        }
    }

    fn write_encoded(&mut self, disk: &mut DiskQueue) {
        match std::mem::replace(&mut self.stage, Stage::Idle) {
            Stage::Encoding(job) if job.is_ready() => {
                let (encoder, bytes) = job.finish();
                self.encoder = Some(encoder);
                match bytes {
                    Some(bytes) => self.allocate(bytes, disk),
                    None => self.finish(disk),
                }
            }
            other => self.stage = other,
        }
    }

    /// Retries the allocation that found the disk full, if there was one.
    pub(crate) fn retry(&mut self, disk: &mut DiskQueue) {
        match std::mem::replace(&mut self.stage, Stage::Idle) {
            Stage::Denied(chunk) => self.allocate(chunk, disk),
            other => self.stage = other,
        }
    }

    fn allocate(&mut self, chunk: Bytes, disk: &mut DiskQueue) {
        let size_bytes = self.offset + chunk.len() as u64;
        let op = disk.issue(DiskAction::Allocate { file: self.tmp.clone(), size_bytes });
        self.stage = Stage::Allocating(op, chunk);
    }

    /// Starts the fsync and rename that complete the file. All chunks must have been written.
    pub(crate) fn finish(&mut self, disk: &mut DiskQueue) {
        assert!(self.is_idle(), "one thing at a time");
        self.stage = Stage::Syncing(disk.issue(DiskAction::Sync { file: self.tmp.clone() }));
    }

    /// Removes an incomplete file, which may have its final name already. A name among those that a rebuild has `kept`
    /// stays, because the file may be the only copy of that state.
    pub(crate) fn abandon(self, kept: &[FileName], disk: &mut DiskQueue) {
        if matches!(self.stage, Stage::Renaming(_) | Stage::SyncingDir(_)) && !kept.contains(&self.name) {
            disk.issue(DiskAction::Remove { file: self.name });
        }
        disk.issue(DiskAction::Remove { file: self.tmp });
    }

    /// Handles a completed disk operation, and issues the next one.
    ///
    /// # Errors
    /// Returns the reason to halt if the operation failed with an I/O error.
    pub(crate) fn disk_done(
        &mut self,
        op: DiskOp,
        result: &Result<DiskReply, DiskError>,
        disk: &mut DiskQueue,
    ) -> Result<FileProgress, HaltReason> {
        let (awaited, what) = match &self.stage {
            Stage::Idle | Stage::Encoding(_) | Stage::Denied(_) => return Ok(FileProgress::NotOurs),
            Stage::Allocating(op, _) => (*op, "allocate"),
            Stage::Writing(op) => (*op, "write"),
            Stage::Syncing(op) => (*op, "sync"),
            Stage::Renaming(op) => (*op, "rename"),
            Stage::SyncingDir(op) => (*op, "sync the directory of"),
        };
        if op != awaited {
            return Ok(FileProgress::NotOurs);
        }
        match result {
            Ok(_) => Ok(self.advance(disk)),
            Err(DiskError::NoSpace) => {
                self.stage = match std::mem::replace(&mut self.stage, Stage::Idle) {
                    Stage::Allocating(_, chunk) => Stage::Denied(chunk),
                    _ => Stage::Idle,
                };
                Ok(FileProgress::NoSpace)
            }
            Err(DiskError::Io(error)) => {
                Err(HaltReason::Disk { what: format!("{what} {}", self.tmp), error: error.clone() })
            }
        }
    }

    fn advance(&mut self, disk: &mut DiskQueue) -> FileProgress {
        let (stage, progress) = match std::mem::replace(&mut self.stage, Stage::Idle) {
            Stage::Idle | Stage::Encoding(_) | Stage::Denied(_) => unreachable!("nothing was awaited"),
            Stage::Allocating(_, chunk) => {
                let (file, offset) = (self.tmp.clone(), self.offset);
                self.offset += chunk.len() as u64;
                let op = disk.issue(DiskAction::Append { file, offset, bytes: chunk });
                (Stage::Writing(op), FileProgress::Busy)
            }
            Stage::Writing(_) => (Stage::Idle, FileProgress::Wrote),
            Stage::Syncing(_) => {
                let op = disk.issue(DiskAction::Rename { from: self.tmp.clone(), to: self.name.clone() });
                (Stage::Renaming(op), FileProgress::Busy)
            }
            Stage::Renaming(_) => {
                let op = disk.issue(DiskAction::SyncDir { dir: CHECKPOINT_DIR.into() });
                (Stage::SyncingDir(op), FileProgress::Busy)
            }
            Stage::SyncingDir(_) => (Stage::Idle, FileProgress::Complete),
        };
        self.stage = stage;
        progress
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::effect::{Effect, Outputs};

    #[test]
    fn a_file_that_is_abandoned_during_its_rename_is_removed_under_its_final_name() {
        let (mut disk, mut out) = (DiskQueue::default(), Outputs::default());
        let mut file = CheckpointFile::new(&SnapshotMeta::default(), None, None);
        let remove = DiskAction::Remove { file: file.name.clone() };
        file.finish(&mut disk);
        assert_eq!(file.disk_done(DiskOp(1), &Ok(DiskReply::Done), &mut disk), Ok(FileProgress::Busy));
        file.abandon(&[], &mut disk);
        disk.drain(&mut out);
        assert!(out.effects.iter().any(|effect| matches!(effect, Effect::Disk { action, .. } if *action == remove)));
    }
}
