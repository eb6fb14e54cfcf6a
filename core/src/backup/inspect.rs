//! Reads the data directory of a stopped member, or as much of it as is intact. Nothing is written.
//!
//! The WAL and checkpoints are read by the code that a member uses at startup. To find out whether a member would start
//! from them, call [`crate::Node::try_open`].

use super::value_files::{spool_failed, spool_state};
use crate::config::NodeConfig;
use crate::effect::HaltReason;
use crate::encryption::Keyring;
use crate::input::Listing;
use crate::log::SnapshotMeta;
use crate::snapshot::{CheckpointLoader, SnapshotError, SnapshotLoader, check_cluster, parse_checkpoint_name};
use crate::state_machine::{Command, Compressor, StateMachine, StoreView};
use crate::term_starts::TermStarts;
use crate::types::{ClusterId, LogIndex, NodeId, Revision, Term};
use crate::values::spool::spool;
use crate::wal::{CutTail, EntryReader, ReadFile, Recovery, Salvaged, WAL_DIR, WalConfig, read_failed, salvage};

/// How much of a checkpoint is read at once.
const READ_BYTES: u64 = 256 << 10;

/// The contents of a data directory.
#[derive(Clone, Debug)]
pub struct Inspected {
    /// The WAL, or its intact parts.
    pub log: Salvaged,
    /// The checkpoints, newest first.
    pub checkpoints: Vec<CheckpointFile>,
    /// The newest state that can be rebuilt from the checkpoints and the WAL.
    pub newest: Option<Newest>,
    /// The damage found in the WAL, if any. The member may still start if its peers can resend the missing entries.
    pub damage: Option<HaltReason>,
    /// The oldest revision that can be restored. All from there to the newest can.
    pub oldest_revision: Revision,
    /// The state for [`restore_revision`](super::restore_revision), if [`inspect_revision`] was given an available
    /// revision. It is the last state with that revision, or a later one whose history has it.
    pub wanted: Option<StoreView>,
    /// The IDs in the directory's ID files. There is normally one.
    pub directory_ids: Vec<u64>,
    /// The entries that lead to `newest`.
    #[doc(hidden)]
    pub lineage: Lineage,
}

impl Inspected {
    /// Returns the highest term in the intact parts of the directory.
    pub fn highest_term(&self) -> Term {
        let of_hard_states = self.log.parts.iter().map(|part| part.hard_state.term);
        of_hard_states.chain(self.newest.iter().map(|newest| newest.term)).max().unwrap_or_default()
    }
}

/// A checkpoint file found in a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckpointFile {
    /// The file name.
    pub file: String,
    /// The file size.
    pub size_bytes: u64,
    /// The last entry that it contains.
    pub index: LogIndex,
    /// That entry's term.
    pub term: Term,
    /// The reason why the file cannot be loaded, if any.
    pub damage: Option<HaltReason>,
}

/// A checkpoint's state with all following WAL entries applied. The last entries may not have been committed, but they
/// are included because a leader may have acknowledged them without this member knowing.
#[derive(Clone, Debug)]
pub struct Newest {
    /// The state.
    pub view: StoreView,
    /// The term of the last entry in it.
    pub term: Term,
    /// The index of an entry that this version does not support, if replay stopped there.
    pub unknown: Option<LogIndex>,
}

/// What tells the log behind a [`Newest`] from that of another history.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lineage {
    /// The last entry that the member knew to be committed.
    pub committed: LogIndex,
    /// The revision after that entry.
    pub committed_revision: Revision,
    /// The first index of each term, from the checkpoint's last entry on.
    pub terms: Vec<(LogIndex, Term)>,
    /// How the last terms up to `committed` began, also before the checkpoint.
    pub(super) term_starts: TermStarts,
}

impl Lineage {
    pub(super) fn term_at(&self, index: LogIndex) -> Option<Term> {
        self.terms.iter().rfind(|(first, _)| *first <= index).map(|(_, term)| *term)
    }
}

/// Reads the WAL and checkpoints of the data directory in `listing`, and reports their contents and any damage.
pub fn inspect(listing: &Listing, keyring: &Keyring, read: ReadFile<'_>) -> Inspected {
    inspect_revision(listing, keyring, read, None)
}

/// Like [`inspect`], and also keeps the state from which `revision` can be restored.
pub fn inspect_revision(
    listing: &Listing,
    keyring: &Keyring,
    read: ReadFile<'_>,
    revision: Option<Revision>,
) -> Inspected {
    inspect_with(&placeholder_config(), listing, keyring, read, revision, false)
}

/// Like [`inspect_revision`], in about the memory of a running member. The entries in [`Inspected::log`] have no data,
/// unless they had to be salvaged.
#[doc(hidden)]
pub fn inspect_outline(
    listing: &Listing,
    keyring: &Keyring,
    read: ReadFile<'_>,
    revision: Option<Revision>,
) -> Inspected {
    inspect_within(&placeholder_config(), listing, keyring, read, revision)
}

/// Like [`inspect_outline`], with the budget and the access to value files of `config`. Without that access, replay
/// stops at an entry that needs a value on disk, and the resulting view cannot read such values.
#[doc(hidden)]
pub fn inspect_within(
    config: &NodeConfig,
    listing: &Listing,
    keyring: &Keyring,
    read: ReadFile<'_>,
    revision: Option<Revision>,
) -> Inspected {
    inspect_with(&placeholder_config().with_value_files_of(config), listing, keyring, read, revision, true)
}

/// Recovery uses its IDs only for an empty directory.
fn placeholder_config() -> NodeConfig {
    NodeConfig::with_etcd_defaults(ClusterId(0), NodeId(0), Vec::new(), 0)
}

fn inspect_with(
    config: &NodeConfig,
    listing: &Listing,
    keyring: &Keyring,
    read: ReadFile<'_>,
    revision: Option<Revision>,
    wants_outline: bool,
) -> Inspected {
    let wal = || WalConfig::with_keyring(config, keyring);
    let recover = if wants_outline { Recovery::read_outline } else { Recovery::read };
    let (recovered, damage) = match recover(wal(), listing, read) {
        Ok(recovered) => {
            let damage = lost(recovered.cut.as_ref(), recovered.lost_until);
            (Some(Salvaged::from(recovered)), damage)
        }
        Err(reason) => (None, Some(reason)),
    };
    // Recovery stops at a corrupt tail, and ignores the segments that a rebuild keeps. Both may hold the only copy.
    let (mut log, recovered) = match recovered {
        Some(intact) if damage.is_none() => (intact, None),
        recovered => (salvage(listing, keyring, read), recovered),
    };
    let mut is_salvaged = damage.is_some();
    let mut checkpoints = Vec::new();
    let mut base = None;
    let rank = |(meta, state): &(SnapshotMeta, StateMachine)| (is_of_the_log(state, &log), meta.index);
    for (file, size_bytes) in &listing.files {
        let Some((term, index)) = parse_checkpoint_name(file) else { continue };
        // A damaged WAL may have another cluster's ID, so do not check the checkpoint against it.
        let cluster_id = log.owner.filter(|_| damage.is_none()).map(|(_, cluster_id)| cluster_id);
        let loaded = load((file, *size_bytes), cluster_id, config, keyring, read);
        let damage = loaded.as_ref().err().cloned();
        checkpoints.push(CheckpointFile { file: file.clone(), size_bytes: *size_bytes, index, term, damage });
        base = loaded.ok().into_iter().chain(base).max_by_key(rank);
    }
    checkpoints.sort_by_key(|checkpoint| std::cmp::Reverse((checkpoint.index, checkpoint.term)));
    // If entries follow a gap in the corrupt tail, salvage drops the uncommitted ones before it, and recovery does not.
    let (index, term) = base.as_ref().map(|(meta, _)| (meta.index, meta.term)).unwrap_or_default();
    let reach = |log: &Salvaged| log.entries_after(index, term).len();
    if let Some(recovered) = recovered.filter(|recovered| reach(recovered) > reach(&log)) {
        log = recovered;
        is_salvaged = false;
    }
    // If a leader's snapshot is lost, the WAL may still have the entries before it, which recovery discards.
    if damage.is_none() && log.parts.iter().any(|part| part.first_index > index.next()) {
        let salvaged = salvage(listing, keyring, read);
        if reach(&salvaged) > 0 {
            log = salvaged;
            is_salvaged = true;
        }
    }
    let (checkpointed, compacted) =
        base.as_ref().map_or((1, 1), |(_, it)| (it.view().revision(), it.view().compacted()));
    // A WAL that still has its first entry also has the revisions that the checkpoint has compacted.
    let is_whole = base.iter().all(|(_, state)| is_of_the_log(state, &log))
        && log.entries_after(LogIndex(0), Term(0)).iter().any(|entry| (entry.index, entry.term) == (index, term));
    let oldest_revision = if is_whole { 1 } else { compacted.max(1) };
    let revision = revision.filter(|revision| *revision >= oldest_revision);
    let replay = |base| {
        let reader = (wants_outline && !is_salvaged).then(|| EntryReader::new(wal(), listing, read));
        rebuild(base, &log, reader, revision, config)
    };
    let Rebuilt { newest, lineage, mut wanted, failure } = replay(base);
    if is_whole && revision.is_some_and(|revision| revision < checkpointed) {
        wanted = replay(None).wanted;
    }
    Inspected {
        log,
        checkpoints,
        newest,
        damage: failure.or(damage),
        oldest_revision,
        wanted,
        directory_ids: crate::wal::directory_ids(listing),
        lineage,
    }
}

fn is_of_the_log(state: &StateMachine, log: &Salvaged) -> bool {
    log.owner.is_none_or(|(_, cluster_id)| cluster_id == state.view().cluster_id())
}

/// Describes the entries that a recovered WAL has lost, if any. A running member would fetch them from its peers.
pub(super) fn lost(cut: Option<&CutTail>, lost_until: Option<Term>) -> Option<HaltReason> {
    let lost_until = lost_until?;
    let now = cut.and_then(|CutTail { file, offset, rot, .. }| Some((file.to_string(), *offset, (*rot)?.to_string())));
    let before = || {
        (
            WAL_DIR.to_string(),
            0,
            format!("the WAL lost its tail in term {lost_until} or earlier and is not repaired yet"),
        )
    };
    let (file, offset, what) = now.unwrap_or_else(before);
    Some(HaltReason::Damaged { file, offset, what })
}

/// Loads a checkpoint, and checks it against its file name and the WAL's `cluster_id`, as a restart does.
pub(super) fn load(
    (file, size_bytes): (&str, u64),
    cluster_id: Option<ClusterId>,
    config: &NodeConfig,
    keyring: &Keyring,
    read: ReadFile<'_>,
) -> Result<(SnapshotMeta, StateMachine), HaltReason> {
    let mut loader = CheckpointLoader::new(SnapshotLoader::for_tool(config), keyring);
    let mut offset = 0;
    while offset < size_bytes {
        let bytes = read(file, offset, READ_BYTES).map_err(|error| read_failed(file, error))?;
        if bytes.is_empty() {
            break;
        }
        offset += bytes.len() as u64;
        loader.feed(&bytes).map_err(|error| error.in_file(file))?;
        if let Some(store) = loader.store_to_place() {
            spool(config, store).map_err(spool_failed)?;
        }
    }
    let (meta, state) = loader.finish().map_err(|error| error.in_file(file))?;
    if parse_checkpoint_name(file) != Some((meta.term, meta.index)) {
        return Err(SnapshotError::NotASnapshot.in_file(file));
    }
    if let Some(cluster_id) = cluster_id {
        check_cluster(file, &state, cluster_id)?;
    }
    Ok((meta, state))
}

#[derive(Default)]
struct Rebuilt {
    newest: Option<Newest>,
    lineage: Lineage,
    /// The last state with the wanted revision, or the checkpoint's if that is later.
    wanted: Option<StoreView>,
    /// Why an entry could not be read again or applied, if the replay has stopped there.
    failure: Option<HaltReason>,
}

/// Compresses the cold values of a state that is being replayed, if its member does.
pub(super) fn compress_cold(state: &mut StateMachine, compressor: &mut Compressor, config: &NodeConfig) {
    let cold_bytes = state.as_view().unexamined_bytes().saturating_sub(config.compress_hot_bytes);
    if cold_bytes >= config.compress_step_bytes && state.as_view().store.mvcc.history.has_compressed() {
        state.compress(compressor, cold_bytes);
    }
}

/// Replays the WAL entries that follow the checkpoint `base`, or all of them if there is no checkpoint. If `log`
/// is an outline, `reader` has their data.
fn rebuild(
    base: Option<(SnapshotMeta, StateMachine)>,
    log: &Salvaged,
    mut reader: Option<EntryReader<'_>>,
    wanted: Option<Revision>,
    config: &NodeConfig,
) -> Rebuilt {
    let is_founding = base.is_none();
    let (SnapshotMeta { index, mut term, .. }, mut state) = base.unwrap_or_else(|| {
        let (_, cluster_id) = log.owner.unwrap_or_default();
        (SnapshotMeta::default(), StateMachine::genesis(cluster_id, &[]))
    });
    let entries = if is_of_the_log(&state, log) { log.entries_after(index, term) } else { &[] };
    if is_founding && entries.is_empty() {
        return Rebuilt::default();
    }
    let mut kept = wanted.filter(|wanted| *wanted <= state.as_view().revision()).map(|_| state.view());
    let mut unknown = None;
    let commit = log.parts.iter().map(|part| part.hard_state.commit).max().unwrap_or_default();
    let mut lineage = Lineage {
        committed: index,
        committed_revision: state.as_view().revision(),
        terms: vec![(index, term)],
        term_starts: state.as_view().store.term_starts.clone(),
    };
    let mut failure = None;
    let mut compressor = Compressor::new(config.compress_value_bytes_min);
    for entry in entries {
        let entry = match reader.as_mut().map_or_else(|| Ok(entry.clone()), |reader| reader.complete(entry)) {
            Ok(entry) => entry,
            Err(reason) => {
                failure = Some(reason);
                break;
            }
        };
        let Some(command) = Command::decode(entry.kind, &entry.data).ok().filter(Command::is_known) else {
            unknown = Some(entry.index);
            break;
        };
        let spooled = spool_state(config, &mut state);
        if let Err(reason) = spooled.and_then(|()| Ok(state.apply_reading(entry.index, &command)?)) {
            failure = Some(reason);
            break;
        }
        if reader.is_some() {
            compress_cold(&mut state, &mut compressor, config);
        }
        if entry.term != term {
            lineage.terms.push((entry.index, entry.term));
        }
        term = entry.term;
        if entry.index <= commit {
            state.record_term_start(&entry);
            lineage.term_starts = state.as_view().store.term_starts.clone();
            lineage.committed = entry.index;
            lineage.committed_revision = state.as_view().revision();
        }
        if wanted == Some(state.as_view().revision()) {
            kept = Some(state.view());
        }
    }
    Rebuilt { newest: Some(Newest { view: state.view(), term, unknown }), lineage, wanted: kept, failure }
}
