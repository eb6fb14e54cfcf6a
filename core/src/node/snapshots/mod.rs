//! Copies of the whole state: checkpoints on this member's disk, and snapshots that are sent between members.

mod accounting;
pub(crate) mod checkpoint;
pub(crate) mod checkpoint_file;
mod headroom;
mod install;
mod read_back;
pub(crate) mod receive;
pub(crate) mod reserve;
pub(crate) mod send;
mod trimming;
pub(crate) mod value_files;
pub(crate) mod window;

use crate::effect::FileName;
use crate::encryption::KeyId;
use crate::input::MemoryUse;
use crate::node::snapshots::checkpoint::Checkpoints;
use crate::node::snapshots::receive::Receiving;
use crate::node::snapshots::reserve::Reserve;
use crate::node::snapshots::send::Sending;
use crate::node::snapshots::value_files::Grace;
use crate::snapshot::checkpoint_name;

/// The state of checkpoint writing, snapshot transfers and the disk reserve.
pub(crate) struct Snapshots {
    pub(crate) checkpoints: Checkpoints,
    pub(crate) sending: Sending,
    pub(crate) receiving: Receiving,
    pub(crate) reserve: Reserve,
    /// The tick since which the WAL has needed a segment urgently, while no checkpoint was being written.
    wal_waits_since: Option<u64>,
    pub(crate) grace: Grace,
    /// Damaged files, which are kept until the member has been rebuilt from its peers.
    pub(crate) damaged_files: Vec<FileName>,
}

impl Snapshots {
    /// Creates the state for a member with these recovered checkpoints and no transfer in progress.
    pub(crate) fn new(checkpoints: Checkpoints, damaged_files: Vec<FileName>) -> Snapshots {
        let sending = Sending::default();
        let receiving = Receiving::default();
        Snapshots {
            checkpoints,
            sending,
            receiving,
            reserve: Reserve::default(),
            wal_waits_since: None,
            grace: Grace::default(),
            damaged_files,
        }
    }

    /// Returns the last measurement of the memory, with the reserve for deletions.
    fn memory(&self) -> MemoryUse {
        self.receiving.headroom.measured
    }

    /// Returns whether a checkpoint is being written, or a snapshot sent.
    pub(crate) fn holds_view(&self) -> bool {
        self.checkpoints.is_busy() || self.sending.is_active()
    }

    /// Returns whether all current and incoming checkpoints have this master key.
    pub(crate) fn all_match(&self, key: Option<KeyId>) -> bool {
        self.checkpoints.keys().chain(self.receiving.key()).all(|used| used == key)
    }

    /// Returns whether a current or incoming checkpoint has this file name, which an older, damaged file may also have
    /// had.
    pub(crate) fn uses(&self, file: &str) -> bool {
        let mut kept = self.checkpoints.kept().chain(self.receiving.fetched());
        kept.any(|meta| checkpoint_name(meta.term, meta.index) == *file)
    }
}
