//! The second pass over a long WAL at startup. It applies the entries that the first pass has evicted, one read at a
//! time, so that the WAL is never in memory beside the store. A job applies the entries of one read during the next.
//!
//! A store that has or needs value files is replayed without jobs, because the disk must act between its entries.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::activity::Event;
use crate::config::NodeConfig;
use crate::effect::{DiskAction, HaltReason, Outputs};
use crate::job::Pending;
use crate::log::{Entry, SnapshotMeta};
use crate::mark::Mark;
use crate::node::store::apply::decode_supported;
use crate::node::store::compression::backlog_bytes;
use crate::state_machine::needs::Held;
use crate::state_machine::store::Store;
use crate::state_machine::{Asker, Compressor, Record, StateMachine};
use crate::types::LogIndex;
use crate::values;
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
    has_threads: bool,
    /// The job for the last read, which is absent only after an error.
    applying: Option<Pending<Result<Applier, HaltReason>>>,
    /// Takes the place of that job if the store has or needs value files.
    stepping: Option<Applier>,
    /// The index of the first entry that no job has.
    next: LogIndex,
    /// The applied index at the start, and the size of the data that has been applied since.
    after: LogIndex,
    bytes: u64,
}

/// What each job passes on to the next.
struct Applier {
    config: NodeConfig,
    loaded: Loaded,
    compressor: Compressor,
    entries: VecDeque<Entry>,
}

impl Applier {
    /// Applies its entries, and compresses the values that have become cold. Stops at an entry that needs values on
    /// disk which are not `held`, and returns their records.
    fn apply(&mut self, held: &mut Held) -> Result<Vec<Record>, HaltReason> {
        let state = &mut self.loaded.state;
        let bytes_before = state.as_view().unexamined_bytes();
        while let Some(entry) = self.entries.front() {
            let command = decode_supported(entry, state.as_view(), self.config.version)?;
            if state.as_view().has_value_files() {
                match state.prepare_holding(&command, self.config.apply_slice_keys, &|record| held.has(record)) {
                    Err(missing) => return Ok(missing),
                    Ok(slice) if slice.is_last => {}
                    Ok(_) => {
                        held.clear();
                        continue;
                    }
                }
            }
            state.apply_for(entry.index, &command, Asker::IsElsewhere);
            state.record_term_start(entry);
            held.clear();
            self.entries.pop_front();
        }
        if let Some(bytes) = backlog_bytes(&self.config, state) {
            // A backlog that the checkpoint already had is left to the running member.
            let added_bytes = state.as_view().unexamined_bytes().saturating_sub(bytes_before);
            state.compress(&mut self.compressor, bytes.min(added_bytes));
        }
        Ok(Vec::new())
    }

    fn needs_disk(&self) -> bool {
        let view = self.loaded.state.as_view();
        view.has_value_files() || values::is_allowed(&view.store) && values::due(&self.config, &view.store, 0).is_some()
    }
}

impl Replay {
    /// Starts to bring `loaded` up to the entries of `recovered`. `reader` is a new recovery of the same WAL.
    pub(super) fn new(config: &NodeConfig, recovered: Recovered, reader: Recovery, loaded: Loaded) -> Replay {
        let after = loaded.state.applied();
        let compressor = Compressor::new(config.compress_value_bytes_min);
        let applier = Applier { config: config.clone(), loaded, compressor, entries: VecDeque::new() };
        let applying = Some(Pending::new(|| Ok(applier)));
        let has_threads = config.background_threads > 0;
        Replay { recovered, reader, has_threads, applying, stepping: None, next: after.next(), after, bytes: 0 }
    }

    /// Returns the next read, or `None` if it is time to call [`Replay::finish`].
    pub(super) fn next_read(&mut self) -> Option<DiskAction> {
        if self.next < self.recovered.first_index { self.reader.next_read() } else { None }
    }

    /// Starts to apply the evicted entries that a read completes.
    pub(super) fn feed(&mut self, bytes: Bytes, out: &mut Outputs) -> Result<(), HaltReason> {
        let fed = self.reader.feed(bytes);
        let mut applier = self.take_applier()?;
        fed?;
        for entry in self.reader.take_entries() {
            let is_next = entry.index == self.next && self.next < self.recovered.first_index;
            // An entry of another term is overwritten later in the WAL.
            if is_next && self.recovered.term_of(entry.index) == Some(entry.term) {
                self.next = entry.index.next();
                self.bytes += entry.data.len() as u64;
                applier.entries.push_back(entry);
            }
        }
        if applier.needs_disk() {
            self.stepping = Some(applier);
            return Ok(());
        }
        let applying = self.applying.insert(Pending::new(move || applier.apply(&mut Held::default()).map(|_| applier)));
        out.jobs.extend(self.has_threads.then(|| applying.job()));
        Ok(())
    }

    fn take_applier(&mut self) -> Result<Applier, HaltReason> {
        self.stepping.take().map_or_else(|| self.applying.take().expect("an error ends the pass").finish(), Ok)
    }

    /// Applies the entries of the last read, unless a job does. Returns the values on disk that must be fetched first.
    pub(super) fn apply(&mut self, held: &mut Held) -> Result<Vec<Record>, HaltReason> {
        self.stepping.as_mut().map_or(Ok(Vec::new()), |applier| applier.apply(held))
    }

    /// Returns the store after [`Replay::apply`], if its values may move to disk.
    pub(super) fn store_to_place(&mut self) -> Option<&mut Store> {
        let store = self.stepping.as_mut()?.loaded.state.store_mut();
        values::is_allowed(store).then_some(store)
    }

    /// Returns the WAL and the state from which its entries in memory continue.
    pub(super) fn finish(mut self, out: &mut Outputs) -> Result<(Recovered, Loaded), HaltReason> {
        let mut loaded = self.take_applier()?.loaded;
        let Replay { recovered, after, bytes, .. } = self;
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
