//! Writes one value file after another, for as long as a store has too many values in memory.

use super::builder::{Builder, Choice};
use super::directory::ValueDirectory;
use super::new_file::{Io, NewFile};
use crate::disk_queue::DiskQueue;
use crate::state_machine::mvcc::Mvcc;
use crate::state_machine::store::Store;

/// The placement of one store's values.
#[derive(Default)]
pub(crate) struct Placer {
    pub(crate) file: Option<NewFile>,
}

impl Placer {
    /// Begins a file, unless one is in progress or none is [`super::due`].
    pub(crate) fn begin_if_due(&mut self, io: &mut Io<'_>, store: &Store, beside_bytes: u64) {
        if self.file.is_none()
            && let Some(kept_bytes) = super::due(io.config, store, beside_bytes)
        {
            let choice = Choice::new(io.config, kept_bytes);
            let mvcc = store.mvcc.clone();
            let builder = Builder::new((io.generate_key)());
            self.file = Some(NewFile::begin(io, builder, move |builder| builder.take_oldest(&mvcc, choice)));
        }
    }

    /// Returns whether it is time for [`Placer::replace_records`].
    pub(crate) fn has_durable_file(&self) -> bool {
        self.file.as_ref().is_some_and(NewFile::is_durable)
    }

    /// Replaces up to `records_max` records. Returns whether that has completed a file with values.
    pub(crate) fn replace_records(&mut self, mvcc: &mut Mvcc, records_max: usize) -> bool {
        let has_values = self.file.as_ref().is_some_and(NewFile::has_records);
        self.file.take_if(|file| file.replace_records(mvcc, records_max)).is_some() && has_values
    }

    /// Returns whether a file is in progress, and does not wait for disk space.
    pub(crate) fn is_progressing(&self) -> bool {
        self.file.as_ref().is_some_and(|file| file.denied_bytes().is_none())
    }

    /// Returns whether a file waits for disk space.
    pub(crate) fn is_denied(&self) -> bool {
        self.file.is_some() && !self.is_progressing()
    }

    /// Retries the allocation that has found the disk full, if there was one.
    pub(crate) fn retry(&mut self, directory: &mut ValueDirectory, disk: &mut DiskQueue) {
        self.file.iter_mut().for_each(|file| file.retry(directory, disk));
    }

    /// Does all that is possible now for a store that is being loaded, and returns whether a file was completed. The
    /// loading must pause while the placer [is progressing](Placer::is_progressing).
    pub(crate) fn advance(&mut self, io: &mut Io<'_>, store: &mut Store, beside_bytes: u64) -> bool {
        let mut has_written = false;
        loop {
            self.begin_if_due(io, store, beside_bytes);
            if !self.has_durable_file() {
                return has_written;
            }
            has_written |= self.replace_records(&mut store.mvcc, usize::MAX);
        }
    }
}
