//! Value files during recovery. A checkpoint or a WAL may have more values than fit into memory, so recovery moves them
//! to disk as a running member does. These are its only writes before it has verified everything. They add files that
//! nothing refers to yet, and remove files that no restart can use.

use std::collections::BTreeSet;

use crate::config::NodeConfig;
use crate::disk_queue::DiskQueue;
use crate::effect::{HaltReason, Outputs};
use crate::encryption::{Entropy, MasterKey};
use crate::input::{DiskError, DiskReply, Listing};
use crate::job::JobQueue;
use crate::log::EntryKind;
use crate::mark::Mark;
use crate::state_machine::needs::Held;
use crate::state_machine::store::Store;
use crate::state_machine::value_file::{VALUE_FILE_MAGIC, value_file_name};
use crate::state_machine::{Record, StoreView};
use crate::types::DiskOp;
use crate::values;
use crate::values::directory::{Purpose, ValueDirectory};
use crate::values::new_file::Io;
use crate::values::placer::Placer;
use crate::wal::Recovered;

/// The value files of a node that is recovering.
pub(super) struct OpeningValues {
    pub(super) directory: ValueDirectory,
    placer: Placer,
    /// The values for the entry that is being replayed.
    pub(super) held: Held,
    /// The files of the last run, while they may be removed unless the loaded checkpoint names them.
    pub(super) removable: Option<BTreeSet<u64>>,
}

impl OpeningValues {
    pub(super) fn new(listing: &Listing) -> OpeningValues {
        let directory = ValueDirectory::new(listing);
        OpeningValues { directory, placer: Placer::default(), held: Held::default(), removable: None }
    }

    /// Returns whether recovery must wait for a file to be written. On a full disk, it keeps the values in memory.
    pub(super) fn is_placing(&self) -> bool {
        self.placer.is_progressing()
    }

    /// Returns whether it must wait for a value to be read.
    pub(super) fn is_fetching(&self) -> bool {
        self.directory.is_reading(Purpose::Apply)
    }

    /// Keeps the files that the checkpoint names, also if the WAL compacts their values.
    pub(super) fn keep(&mut self, numbers: impl Iterator<Item = u64>) {
        for number in numbers {
            self.directory.reserve_number(number);
            self.removable.iter_mut().for_each(|removable| _ = removable.remove(&number));
        }
    }

    /// Refuses a sole member whose state `view` needs a file that is missing or too short. No peer can repair that.
    pub(super) fn check_complete(&mut self, log: &Recovered, view: &StoreView) -> Result<(), HaltReason> {
        let mut later = log.entries.iter().filter(|entry| entry.index > view.applied());
        let is_sole = view.members().count() == 1 && later.all(|entry| entry.kind == EntryKind::Normal);
        let Some(number) = self.directory.recognize(view).into_iter().next().filter(|_| is_sole) else { return Ok(()) };
        let offset = self.directory.files[&number].size_bytes;
        let what = "the value file is missing or too short".to_string();
        Err(HaltReason::Damaged { file: value_file_name(number), offset, what })
    }

    /// Moves values of `store` to disk, if that is due. New files get a data key under `master`.
    pub(super) fn place(
        &mut self,
        config: &NodeConfig,
        store: &mut Store,
        (master, entropy): (Option<&MasterKey>, &mut Option<Entropy>),
        disk: &mut DiskQueue,
        out: &mut Outputs,
    ) {
        if self.placer.file.is_none() && values::due(config, store, 0).is_none() {
            return;
        }
        // The last run has written the same values, and the disk may have no space for them twice.
        if let Some(removable) = self.removable.take() {
            self.directory.remove_unneeded(|number| !removable.contains(&number), disk);
        }
        let generate_key = &mut || Some(entropy.as_mut()?.generate(master?, VALUE_FILE_MAGIC));
        let mut io = Io { config, disk, jobs: &mut JobQueue::default(), directory: &mut self.directory, generate_key };
        if self.placer.advance(&mut io, store, 0) {
            out.mark(Mark::ValueFileWrittenWhileLoading);
        }
    }

    /// Starts to read values for the entry that is being replayed.
    pub(super) fn fetch(&mut self, records: Vec<Record>, disk: &mut DiskQueue, out: &mut Outputs) {
        out.mark(Mark::ValuesPrefetched);
        self.directory.read(Purpose::Apply, records, disk);
    }

    /// Handles a completed disk operation that is not a read of the WAL or the checkpoint.
    ///
    /// # Errors
    /// Fails if a value that an entry needs is damaged, or after an I/O error.
    pub(super) fn disk_done(
        &mut self,
        op: DiskOp,
        result: &Result<DiskReply, DiskError>,
        disk: &mut DiskQueue,
    ) -> Result<(), HaltReason> {
        if let Some((_, fetched)) = self.directory.read_done(op, result) {
            // Like a failed read of the WAL, this is no proof of damage.
            if let (Err(error), Some((record, _))) = (result, fetched.first()) {
                let number = record.location().expect("the value is on disk").file.number;
                return Err(HaltReason::of_disk(format!("read {}", value_file_name(number)), error));
            }
            for (record, stored) in fetched {
                let value = record.expand(stored?)?;
                self.held.insert(record, value);
            }
            return Ok(());
        }
        let is_ours = self.placer.file.as_mut().map_or(Ok(false), |file| file.disk_done(op, result, disk))?;
        match result {
            Err(error) if !is_ours => Err(HaltReason::of_disk("remove an obsolete value file".into(), error)),
            _ => Ok(()),
        }
    }
}
