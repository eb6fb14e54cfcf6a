//! The second pass over a long WAL at startup. It applies the entries that the first pass has evicted, one read at a
//! time, so that the WAL is never in memory beside the store.

use bytes::Bytes;

use crate::activity::Event;
use crate::config::NodeConfig;
use crate::effect::{DiskAction, HaltReason, Outputs};
use crate::log::SnapshotMeta;
use crate::mark::Mark;
use crate::node::store::apply::decode_supported;
use crate::node::store::compression::backlog_bytes;
use crate::state_machine::{Asker, Compressor, StateMachine};
use crate::types::LogIndex;
use crate::wal::{Recovered, Recovery, WAL_DIR};

use crate::node::snapshots::checkpoint::Checkpoints;

/// A recovered state, and where it came from.
pub(super) struct Loaded {
    pub(super) state: StateMachine,
    pub(super) checkpoint: Option<SnapshotMeta>,
    pub(super) checkpoints: Checkpoints,
    /// The position of `state`, unless it is the bootstrap state or empty.
    pub(super) applied: Option<SnapshotMeta>,
}

impl Loaded {
    /// Wraps the state of `checkpoint`, or an initial state if there is none.
    pub(super) fn new(checkpoint: Option<SnapshotMeta>, state: StateMachine) -> Loaded {
        let checkpoints = Checkpoints::new(checkpoint.clone(), &state);
        Loaded { state, applied: checkpoint.clone(), checkpoint, checkpoints }
    }

    /// Returns whether evicted entries lie between this state and the entries in memory.
    pub(super) fn is_behind(&self, recovered: &Recovered) -> bool {
        self.state.applied().next() < recovered.first_index
    }
}

/// A second pass in progress.
pub(super) struct Replay {
    /// The result of the first pass.
    pub(super) recovered: Recovered,
    reader: Recovery,
    loaded: Loaded,
    compressor: Option<Compressor>,
    /// The applied index at the start, and the size of the data that has been applied since.
    after: LogIndex,
    bytes: u64,
}

impl Replay {
    /// Starts to bring `loaded` up to the entries of `recovered`. `reader` is a new recovery of the same WAL.
    pub(super) fn new(recovered: Recovered, reader: Recovery, loaded: Loaded) -> Replay {
        Replay { recovered, reader, after: loaded.state.applied(), loaded, compressor: None, bytes: 0 }
    }

    /// Returns the next read, or `None` if it is time to call [`Replay::finish`].
    pub(super) fn next_read(&mut self) -> Option<DiskAction> {
        if self.loaded.is_behind(&self.recovered) { self.reader.next_read() } else { None }
    }

    /// Applies the evicted entries that a read completes, and compresses the values that have become cold.
    pub(super) fn feed(&mut self, config: &NodeConfig, bytes: Bytes) -> Result<(), HaltReason> {
        self.reader.feed(bytes)?;
        let bytes_before = self.loaded.state.as_view().unexamined_bytes();
        for entry in self.reader.take_entries() {
            let is_next = entry.index == self.loaded.state.applied().next() && self.loaded.is_behind(&self.recovered);
            // An entry of another term is overwritten later in the WAL.
            if is_next && self.recovered.term_of(entry.index) == Some(entry.term) {
                let command = decode_supported(&entry, self.loaded.state.as_view(), config.version)?;
                self.loaded.state.apply_for(entry.index, &command, Asker::IsElsewhere);
                self.bytes += entry.data.len() as u64;
            }
        }
        if let Some(bytes) = backlog_bytes(config, &self.loaded.state) {
            let compressor = self.compressor.get_or_insert_with(|| Compressor::new(config.compress_value_bytes_min));
            // A backlog that the checkpoint already had is left to the running member.
            let added_bytes = self.loaded.state.as_view().unexamined_bytes().saturating_sub(bytes_before);
            self.loaded.state.compress(compressor, bytes.min(added_bytes));
        }
        Ok(())
    }

    /// Returns the WAL and the state from which its entries in memory continue.
    pub(super) fn finish(self, out: &mut Outputs) -> Result<(Recovered, Loaded), HaltReason> {
        let Replay { recovered, mut loaded, after, bytes, .. } = self;
        let index = loaded.state.applied();
        if loaded.is_behind(&recovered) {
            let what = format!("entry {} is missing on the second read", index.next());
            return Err(HaltReason::Damaged { file: WAL_DIR.into(), offset: 0, what });
        }
        let conf_state = loaded.state.as_view().conf_state();
        let term = recovered.term_of(index).expect("this entry was replayed");
        loaded.applied = Some(SnapshotMeta { index, term, conf_state });
        let entries = index.0 - after.0;
        loaded.checkpoints.applied((entries, bytes));
        out.mark(Mark::LongWalReplayed);
        out.activity.events.push(Event::WalReplayed { after, entries, bytes });
        Ok((recovered, loaded))
    }
}
