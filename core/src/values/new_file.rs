//! Writes one value file, makes it durable, and then replaces the records whose values it has.

use bytes::Bytes;

use super::builder::{Builder, Considered};
use super::directory::{Listed, ValueDirectory};
use crate::config::NodeConfig;
use crate::disk_queue::DiskQueue;
use crate::effect::{DiskAction, FileName, HaltReason};
use crate::encryption::{KeyId, WriteKey};
use crate::input::{DiskError, DiskReply};
use crate::job::{JobQueue, Pending};
use crate::snapshot::CHECKPOINT_DIR;
use crate::state_machine::Record;
use crate::state_machine::mvcc::Mvcc;
use crate::state_machine::value_file::value_file_name;
use crate::types::{DiskOp, JobId};

/// What writing a value file takes of a node.
pub(crate) struct Io<'a> {
    pub(crate) config: &'a NodeConfig,
    pub(crate) disk: &'a mut DiskQueue,
    pub(crate) jobs: &'a mut JobQueue,
    pub(crate) directory: &'a mut ValueDirectory,
    /// Generates the data key of a file, if the member encrypts.
    pub(crate) generate_key: &'a mut dyn FnMut() -> Option<WriteKey>,
}

/// A value file on its way to the disk. If it is dropped, the file is removed like any that nothing refers to.
pub(crate) struct NewFile {
    pub(crate) number: u64,
    /// The master key, or `None` for plaintext.
    pub(crate) key: Option<KeyId>,
    stage: Stage,
    /// The records that refer to the file, and are not in the store yet.
    records: std::vec::IntoIter<Record>,
    considered: Considered,
}

struct Built {
    bytes: Bytes,
    records: Vec<Record>,
    considered: Considered,
}

enum Stage {
    Building(Pending<Built>),
    Allocating(DiskOp, Bytes),
    /// The disk had no space, or the space is for others.
    Denied(Bytes),
    Writing(DiskOp),
    Syncing(DiskOp),
    SyncingDir(DiskOp),
    /// The file is durable, or has no values and does not exist.
    Durable,
}

impl NewFile {
    /// Starts a job that completes `builder` with `fill`, and encodes the file.
    pub(crate) fn begin(
        io: &mut Io<'_>,
        mut builder: Builder,
        fill: impl FnOnce(&mut Builder) -> Considered + Send + 'static,
    ) -> NewFile {
        let number = io.directory.next_number();
        let reader = io.config.value_disk.as_ref().map(|disk| disk.open(&value_file_name(number)));
        let key = builder.master_key();
        let job = io.jobs.start(move || {
            let considered = fill(&mut builder);
            let (bytes, encoded) = builder.finish();
            Built { bytes: bytes.into(), records: encoded.into_records(number, reader), considered }
        });
        let records = Vec::new().into_iter();
        let mut file = NewFile { number, key, stage: Stage::Building(job), records, considered: Considered::default() };
        file.write_if_built(io.directory, io.disk);
        file
    }

    fn name(&self) -> FileName {
        value_file_name(self.number).into()
    }

    /// Handles a completion, which may be that of another job.
    pub(crate) fn job_done(&mut self, id: JobId, directory: &mut ValueDirectory, disk: &mut DiskQueue) {
        if let Stage::Building(job) = &mut self.stage {
            job.on_done(id);
            self.write_if_built(directory, disk);
        }
    }

    fn write_if_built(&mut self, directory: &mut ValueDirectory, disk: &mut DiskQueue) {
        match std::mem::replace(&mut self.stage, Stage::Durable) {
            Stage::Building(job) if job.is_ready() => {
                let Built { bytes, records, considered } = job.finish();
                self.records = records.into_iter();
                self.considered = considered;
                if self.has_records() {
                    directory.add(self.number, Listed { size_bytes: bytes.len() as u64, key: Some(self.key) });
                    self.allocate(bytes, directory, disk);
                }
            }
            other => self.stage = other,
        }
    }

    /// Returns whether the file is built, and has values that are not in the store yet.
    pub(crate) fn has_records(&self) -> bool {
        !self.records.as_slice().is_empty()
    }

    fn allocate(&mut self, bytes: Bytes, directory: &mut ValueDirectory, disk: &mut DiskQueue) {
        let Some(left_bytes) = directory.granted_bytes.checked_sub(bytes.len() as u64) else {
            self.stage = Stage::Denied(bytes);
            return;
        };
        directory.granted_bytes = left_bytes;
        let op = disk.issue(DiskAction::Allocate { file: self.name(), size_bytes: bytes.len() as u64 });
        self.stage = Stage::Allocating(op, bytes);
    }

    /// Returns the size of the file, if the disk has had no space for it.
    pub(crate) fn denied_bytes(&self) -> Option<u64> {
        if let Stage::Denied(bytes) = &self.stage { Some(bytes.len() as u64) } else { None }
    }

    /// Returns the size of the file, if the disk has had no space for it, or has yet to answer.
    pub(crate) fn unconfirmed_bytes(&self) -> Option<u64> {
        if let Stage::Allocating(_, bytes) = &self.stage { Some(bytes.len() as u64) } else { self.denied_bytes() }
    }

    /// Retries the allocation that found the disk full, if there was one.
    pub(crate) fn retry(&mut self, directory: &mut ValueDirectory, disk: &mut DiskQueue) {
        if let Stage::Denied(bytes) = &self.stage {
            self.allocate(bytes.clone(), directory, disk);
        }
    }

    /// Handles a completed disk operation, and issues the next one. Returns whether the operation was this file's.
    ///
    /// # Errors
    /// Returns the reason to halt if it has failed with an I/O error.
    pub(crate) fn disk_done(
        &mut self,
        op: DiskOp,
        result: &Result<DiskReply, DiskError>,
        disk: &mut DiskQueue,
    ) -> Result<bool, HaltReason> {
        let (Stage::Allocating(awaited, _)
        | Stage::Writing(awaited)
        | Stage::Syncing(awaited)
        | Stage::SyncingDir(awaited)) = self.stage
        else {
            return Ok(false);
        };
        if op != awaited {
            return Ok(false);
        }
        let file = self.name();
        self.stage = match (std::mem::replace(&mut self.stage, Stage::Durable), result) {
            (Stage::Allocating(_, bytes), Err(DiskError::NoSpace)) => Stage::Denied(bytes),
            (_, Err(error)) => return Err(HaltReason::of_disk(format!("write {file}"), error)),
            (Stage::Allocating(_, bytes), _) => {
                Stage::Writing(disk.issue(DiskAction::Append { file, offset: 0, bytes }))
            }
            (Stage::Writing(_), _) => Stage::Syncing(disk.issue(DiskAction::Sync { file })),
            (Stage::Syncing(_), _) => Stage::SyncingDir(disk.issue(DiskAction::SyncDir { dir: CHECKPOINT_DIR.into() })),
            _ => Stage::Durable,
        };
        Ok(true)
    }

    /// Returns whether it is time for [`NewFile::replace_records`].
    pub(crate) fn is_durable(&self) -> bool {
        matches!(self.stage, Stage::Durable)
    }

    /// Returns the records of a durable file whose values are not those of a store.
    pub(crate) fn into_records(self) -> impl Iterator<Item = Record> {
        assert!(self.is_durable(), "a record refers only to a durable file");
        self.records
    }

    /// Replaces up to `records_max` records in `mvcc`, and returns whether those were the last.
    pub(crate) fn replace_records(&mut self, mvcc: &mut Mvcc, records_max: usize) -> bool {
        assert!(self.is_durable(), "a record refers only to a durable file");
        replace_records(mvcc, std::mem::take(&mut self.considered), self.records.by_ref().take(records_max));
        !self.has_records()
    }
}

/// Puts `records` into `mvcc`, which may have changed since they were `considered`.
pub(super) fn replace_records(mvcc: &mut Mvcc, considered: Considered, records: impl Iterator<Item = Record>) {
    if let Some(end) = considered.end {
        mvcc.history.place_until(end);
    }
    considered.bases.into_iter().for_each(|at| mvcc.pass(at));
    records.for_each(|record| mvcc.move_to_disk(&record));
}
