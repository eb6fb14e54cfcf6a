//! Writes a state into a data directory, for a member to start from.
//!
//! The checkpoint is written first, then its snapshot record in the WAL. That is a single record, so a crash leaves
//! either the complete new state, or the old one with an unreferenced checkpoint.

use std::sync::Arc;

use super::restore::beginning;
use super::value_files::copy_value_files;
use crate::config::NodeConfig;
use crate::disk_queue::DiskQueue;
use crate::effect::{DiskAction, Effect, FileName, HaltReason, Outputs};
use crate::encryption::Encryption;
use crate::input::{DiskError, DiskReply, Listing};
use crate::log::{HardState, SnapshotMeta};
use crate::snapshot::{CHECKPOINT_DIR, CheckpointSealer, RESERVE_FILE, SEALED_MAGIC, SnapshotWriter, checkpoint_name};
use crate::state_machine::StoreView;
use crate::state_machine::value_file::{SPOOLED_NUMBERS, VALUE_FILE_MAGIC};
use crate::types::{NodeId, Term};
use crate::wal::{Membership, Recovered, Recovery, WalConfig, Writer};

/// A callback that performs a disk action synchronously.
pub type Perform<'a> = &'a mut dyn FnMut(DiskAction) -> Result<DiskReply, DiskError>;

/// How far the term of a recovered cluster is above the highest that is known of its source, which may have held more
/// elections since. Clients such as Patroni take a lower term under the same cluster ID for a stale member.
const TERM_MARGIN: u64 = 1_000_000;
/// A higher term in a source is corrupt, and peers would reject it.
const SOURCE_TERM_MAX: u64 = 1 << 60;

/// Returns the term in which a cluster starts that is recovered from one that had reached `source`.
pub(super) fn term_after(source: Term) -> Term {
    Term(source.0.min(SOURCE_TERM_MAX) + TERM_MARGIN)
}

/// Like [`write_member_after`], for a source whose term is not known.
///
/// # Errors
/// Fails if a disk operation fails.
pub fn write_member(
    config: &NodeConfig,
    encryption: Option<Encryption>,
    view: &StoreView,
    perform: Perform<'_>,
) -> Result<(), HaltReason> {
    write_member_after(Term(0), config, encryption, view, perform)
}

/// Creates the data directory of a member that starts with the state `view`, from a cluster that had reached the term
/// `source`.
///
/// Only the current term is raised. The state keeps its position in term 1, by which a fresh restore is recognized, and
/// on which members agree even if they know different terms of the source.
///
/// # Errors
/// Fails if a disk operation fails.
pub fn write_member_after(
    source: Term,
    config: &NodeConfig,
    encryption: Option<Encryption>,
    view: &StoreView,
    perform: Perform<'_>,
) -> Result<(), HaltReason> {
    let nothing = Recovery::new(WalConfig::of(config), &Listing { files: Vec::new() }).finish()?;
    let target = Target { log: nothing, last_value_file: None };
    write_state(config, encryption, view, beginning(config), term_after(source), target, perform)
}

/// The data directory into which a state is written.
pub(super) struct Target {
    pub(super) log: Recovered,
    /// If the state's value files are those of this directory, the highest number among its files.
    pub(super) last_value_file: Option<u64>,
}

/// Makes the target's log continue from the state `view` at `meta`, which must be beyond its last entry and in a later
/// term. `term` becomes the current term.
///
/// # Errors
/// Fails if a disk operation fails.
pub(super) fn write_state(
    config: &NodeConfig,
    encryption: Option<Encryption>,
    view: &StoreView,
    meta: SnapshotMeta,
    term: Term,
    Target { log, last_value_file }: Target,
    perform: Perform<'_>,
) -> Result<(), HaltReason> {
    let (keyring, mut entropy) = encryption.map(|it| (it.keyring, Some(it.entropy))).unwrap_or_default();
    let active = keyring.key_at(view.version(), log.fresh || log.is_encrypted());
    let mut generate = |purpose: &[u8]| Some(entropy.as_mut()?.generate(active.as_ref()?, purpose));
    let mut view = view.clone();
    if view.has_value_files() {
        let own = view.value_files().map(|(number, _)| number).filter(|number| *number < SPOOLED_NUMBERS);
        let last_number = own.chain(last_value_file).max().unwrap_or(0);
        let kept_below = last_value_file.map_or(0, |_| SPOOLED_NUMBERS);
        let store = Arc::make_mut(&mut view.store);
        copy_value_files(config, store, kept_below, last_number, &mut || generate(VALUE_FILE_MAGIC), perform)?;
    }
    write_checkpoint(config, CheckpointSealer::new(generate(SEALED_MAGIC)), &view, &meta, perform)
        .map_err(|error| HaltReason::of_disk("write the checkpoint".to_string(), &error))?;
    let mut queue = DiskQueue::default();
    let mut writer = Writer::open_encrypted(WalConfig::of(config), log.start, (active, entropy), &mut queue);
    if view.needs_version_5() {
        writer.fence_older_releases();
    }
    let hard_state = HardState { term, vote: NodeId(0), commit: meta.index };
    let is_repairable = meta.conf_state.elects_without(config.node_id);
    let membership = Membership { index: meta.index, is_repairable, founding: view.founding() };
    let written = writer.append([], Some(hard_state), Some(meta));
    let mut is_stopping = false;
    while !writer.is_stopped() {
        writer.flush(&mut queue);
        if writer.is_open() && writer.durable() >= written && !is_stopping {
            writer.record_membership(membership);
            writer.stop(&mut queue);
            is_stopping = true;
        }
        let mut out = Outputs::default();
        queue.drain(&mut out);
        if writer.lacks_space() && out.effects.is_empty() {
            return Err(HaltReason::of_disk("write the WAL".to_string(), &DiskError::NoSpace));
        }
        assert!(!out.effects.is_empty() || writer.is_stopped(), "the log waits for nothing");
        for effect in out.effects {
            let Effect::Disk { op, action } = effect else { unreachable!("the log only writes") };
            writer.on_disk_done(op, &perform(action), &mut queue)?;
        }
    }
    Ok(())
}

fn write_checkpoint(
    config: &NodeConfig,
    mut sealer: CheckpointSealer,
    view: &StoreView,
    meta: &SnapshotMeta,
    perform: Perform<'_>,
) -> Result<(), DiskError> {
    let name = checkpoint_name(meta.term, meta.index);
    let file: FileName = format!("{name}.tmp").into();
    // An interrupted attempt may have left a longer file, and no action truncates one.
    perform(DiskAction::Remove { file: file.clone() })?;
    let mut writer = SnapshotWriter::new(view.clone(), meta.clone(), view.cluster_id()).referring();
    let mut offset = 0;
    while let Some(bytes) = writer.next_chunk(config.checkpoint_chunk_bytes) {
        let bytes = sealer.seal(bytes);
        let size_bytes = offset + bytes.len() as u64;
        allocate(&file, size_bytes, perform)?;
        perform(DiskAction::Append { file: file.clone(), offset, bytes })?;
        offset = size_bytes;
    }
    perform(DiskAction::Sync { file: file.clone() })?;
    perform(DiskAction::Rename { from: file, to: name.into() })?;
    perform(DiskAction::SyncDir { dir: CHECKPOINT_DIR.into() })?;
    Ok(())
}

/// Allocates space for a checkpoint or one of its value files.
pub(super) fn allocate(file: &FileName, size_bytes: u64, perform: Perform<'_>) -> Result<(), DiskError> {
    let allocate = || DiskAction::Allocate { file: file.clone(), size_bytes };
    if let Err(DiskError::NoSpace) = perform(allocate()) {
        // The disk reserve exists for the next checkpoint, so release it for this one.
        perform(DiskAction::Remove { file: RESERVE_FILE.into() })?;
        perform(allocate())?;
    }
    Ok(())
}
