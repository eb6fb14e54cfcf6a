//! Reads the WAL of a stopped member in two passes, so that it is never in memory beside the store. The first finds the
//! log's outline: its entries without their data. The second fetches the data of one entry after another.

use crate::effect::{DiskAction, HaltReason};
use crate::input::Listing;
use crate::log::Entry;

use super::{ReadFile, Recovered, Recovery, WAL_DIR, WalConfig, damaged, read_failed};

impl Recovery {
    /// Like [`Recovery::read`], but only membership changes keep their data.
    pub(crate) fn read_outline(
        config: WalConfig,
        listing: &Listing,
        read: ReadFile<'_>,
    ) -> Result<Recovered, HaltReason> {
        let mut recovery = Recovery::new(config, listing);
        recovery.log.is_outline = true;
        while recovery.read_more(read)? {}
        recovery.finish()
    }

    /// Performs the next read, and returns whether there was one.
    pub(super) fn read_more(&mut self, read: ReadFile<'_>) -> Result<bool, HaltReason> {
        let Some(DiskAction::Read { file, offset, len }) = self.next_read() else { return Ok(false) };
        self.feed(read(&file, offset, len).map_err(|error| read_failed(&file, error))?).map(|()| true)
    }
}

/// The second pass.
pub(crate) struct EntryReader<'a> {
    recovery: Recovery,
    read: ReadFile<'a>,
    /// The rest of the entries of the last read.
    entries: std::vec::IntoIter<Entry>,
}

impl<'a> EntryReader<'a> {
    /// Starts at the beginning of the WAL. The arguments are those of the first pass.
    pub(crate) fn new(config: WalConfig, listing: &Listing, read: ReadFile<'a>) -> EntryReader<'a> {
        EntryReader { recovery: Recovery::new(config, listing), read, entries: Vec::new().into_iter() }
    }

    /// Returns an entry of the outline with its data. Entries must be asked for in order.
    pub(crate) fn complete(&mut self, wanted: &Entry) -> Result<Entry, HaltReason> {
        loop {
            // By Raft's Log Matching property, index and term identify an entry, also among overwritten ones.
            if let Some(entry) = self.entries.find(|entry| (entry.index, entry.term) == (wanted.index, wanted.term)) {
                return Ok(entry);
            }
            if !self.recovery.read_more(self.read)? {
                return Err(damaged(WAL_DIR, 0, &format!("entry {} is missing on the second read", wanted.index)));
            }
            self.entries = self.recovery.take_entries().into_iter();
        }
    }
}
