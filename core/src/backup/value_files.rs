//! What the tools do with value files: keep a store within its memory, verify the files, and write new ones.

use super::restore::RestoreError;
use super::write::{Perform, allocate};
use crate::config::{NodeConfig, VALUE_FILES_SINCE};
use crate::effect::{DiskAction, FileName, HaltReason};
use crate::encryption::WriteKey;
use crate::input::DiskError;
use crate::snapshot::CHECKPOINT_DIR;
use crate::state_machine::store::Store;
use crate::state_machine::value_file::value_file_name;
use crate::state_machine::{StateMachine, StoreView, Unreadable};
use crate::values::builder::Builder;
use crate::values::{self, spool::spool};

/// Returns whether the cluster that a restore creates for `config` may have value files.
pub(super) fn may_restore_to_files(config: &NodeConfig) -> bool {
    config.value_budget_bytes.is_some() && !config.holds_version && config.version >= VALUE_FILES_SINCE
}

/// Moves values of a state that is being restored out of memory, if that is due.
pub(super) fn spool_restored(config: &NodeConfig, store: &mut Store) -> Result<(), RestoreError> {
    if may_restore_to_files(config) { spool(config, store).map_err(RestoreError::Disk) } else { Ok(()) }
}

/// Does the same for a member's state, to which a tool applies entries.
pub(crate) fn spool_state(config: &NodeConfig, state: &mut StateMachine) -> Result<(), HaltReason> {
    let store = &state.as_view().store;
    if !values::is_allowed(store) || values::due(config, store, 0).is_none() {
        return Ok(());
    }
    spool(config, state.store_mut()).map_err(spool_failed)
}

pub(super) fn spool_failed(error: String) -> HaltReason {
    HaltReason::Disk { what: "write a temporary file".into(), error }
}

/// Reads all values of `view` that are on disk, and yields those that are damaged.
pub fn unreadable_values(view: &StoreView) -> impl Iterator<Item = Box<Unreadable>> {
    let on_disk = view.store.mvcc.records_after(None).filter(|record| record.is_on_disk());
    on_disk.filter_map(|record| match record.try_value() {
        Ok(value) if record.with_value(&value).is_some() => None,
        Ok(_) => Some(Unreadable::new(record, "digest mismatch")),
        Err(unreadable) => Some(unreadable),
    })
}

/// Copies the values of `store` that are in the files from `kept_below` on into new value files, and makes those
/// durable. Their numbers are above `last_number`.
pub(super) fn copy_value_files(
    config: &NodeConfig,
    store: &mut Store,
    kept_below: u64,
    mut last_number: u64,
    generate_key: &mut dyn FnMut() -> Option<WriteKey>,
    perform: Perform<'_>,
) -> Result<(), HaltReason> {
    let mut after = None;
    loop {
        let mut builder = Builder::new(generate_key());
        for record in store.mvcc.records_after(after) {
            if builder.is_full(config.value_file_bytes) {
                break;
            }
            after = Some(record.at());
            if record.location().is_some_and(|location| location.file.number >= kept_below) {
                builder.add(record, &record.read_stored()?);
            }
        }
        if builder.is_empty() {
            return Ok(());
        }
        last_number += 1;
        let file = FileName::from(value_file_name(last_number));
        let (bytes, encoded) = builder.finish();
        write_file(&file, bytes, perform).map_err(|error| HaltReason::of_disk(format!("write {file}"), &error))?;
        encoded.into_records(last_number, None).iter().for_each(|record| store.mvcc.move_to_disk(record));
    }
}

fn write_file(file: &FileName, bytes: Vec<u8>, perform: Perform<'_>) -> Result<(), DiskError> {
    // An interrupted attempt may have left a longer file, and no action truncates one.
    perform(DiskAction::Remove { file: file.clone() })?;
    allocate(file, bytes.len() as u64, perform)?;
    perform(DiskAction::Append { file: file.clone(), offset: 0, bytes: bytes.into() })?;
    perform(DiskAction::Sync { file: file.clone() })?;
    perform(DiskAction::SyncDir { dir: CHECKPOINT_DIR.into() }).map(drop)
}
