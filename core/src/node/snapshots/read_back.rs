//! Reads the file of a received snapshot back, one piece at a time, to verify or to load it.

use crate::disk_queue::DiskQueue;
use crate::effect::{DiskAction, FileName, HaltReason};
use crate::input::{DiskError, DiskReply};
use crate::job::Job;
use crate::node::context::NodeContext;
use crate::node::snapshots::checkpoint_file::CheckpointFile;
use crate::snapshot::{CheckpointLoader, SnapshotError, SnapshotLoader};
use crate::types::DiskOp;

/// A read covers this many chunks, because each one takes a round trip through the driver.
const CHUNKS_PER_READ: usize = 4;

/// One pass over a complete checkpoint file.
pub(super) struct ReadBack {
    pub(super) file: FileName,
    size_bytes: u64,
    offset: u64,
    outstanding: Option<DiskOp>,
    pub(super) loader: CheckpointLoader,
}

impl ReadBack {
    pub(super) fn new(file: &CheckpointFile, loader: SnapshotLoader) -> Box<ReadBack> {
        let loader = CheckpointLoader::new(loader, &file.keyring());
        Box::new(ReadBack { file: file.name(), size_bytes: file.written_bytes(), offset: 0, outstanding: None, loader })
    }

    /// Returns how much of the file has been parsed.
    pub(super) fn read_bytes(&self) -> u64 {
        self.offset
    }

    /// Issues the next read, unless one is outstanding.
    pub(super) fn request(&mut self, ctx: &NodeContext, disk: &mut DiskQueue) {
        if self.outstanding.is_none() {
            let len = ctx.config.checkpoint_read_bytes.max(CHUNKS_PER_READ * ctx.config.checkpoint_chunk_bytes);
            let len = (len.max(1) as u64).min(self.size_bytes - self.offset);
            self.outstanding = Some(disk.issue(DiskAction::Read { file: self.file.clone(), offset: self.offset, len }));
        }
    }

    /// Returns whether `op` is the outstanding read.
    pub(super) fn awaits(&self, op: DiskOp) -> bool {
        self.outstanding == Some(op)
    }

    /// Parses the result of that read. Returns whether the file ends there, or how it is damaged.
    ///
    /// # Errors
    /// Returns the reason to halt if the read has failed.
    pub(super) fn feed(
        &mut self,
        result: &Result<DiskReply, DiskError>,
        jobs: &mut Vec<Job>,
    ) -> Result<Result<bool, SnapshotError>, HaltReason> {
        self.outstanding = None;
        let bytes = match result {
            Ok(DiskReply::Data(bytes)) if !bytes.is_empty() => bytes.clone(),
            Ok(_) => return Ok(Err(SnapshotError::Incomplete)),
            Err(error) => return Err(HaltReason::of_disk(format!("read {}", self.file), error)),
        };
        self.offset += bytes.len() as u64;
        Ok(self.loader.feed_shared(bytes, jobs).map(|()| self.offset >= self.size_bytes))
    }
}
