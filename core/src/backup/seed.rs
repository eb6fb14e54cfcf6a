//! Reads what a standby takes from a snapshot of its source.

use std::sync::Arc;

use super::etcd_hash::bumps;
use super::read::{ReadAt, Reader};
use super::restore::{RestoreError, Restored, Revisions, restore_with_warnings, users};
use crate::config::NodeConfig;
use crate::proto::etcdserverpb as pb;
use crate::state_machine::StateMachine;
use crate::types::ClusterId;

/// Builds the initial state of a standby of the cluster `source`.
///
/// # Errors
/// Fails if the file that `read` reads is not a valid backup.
pub fn seed_standby(read: ReadAt<'_>, config: &NodeConfig, source: ClusterId) -> Result<Restored, RestoreError> {
    let Restored { state, warnings } = restore_with_warnings(read, config, Revisions::default())?;
    let mut store = Arc::unwrap_or_clone(state.view().store);
    store.begin_standby(pb::StandbyState { source: source.0, bumps: bumps(read)?, ..Default::default() });
    Ok(Restored { state: StateMachine::from_store(store), warnings })
}

/// Reads the users and roles of a backup. No other response of etcd has the hashes of passwords.
///
/// # Errors
/// Fails if the file that `read` reads is not a valid backup.
pub fn users_of_backup(read: ReadAt<'_>) -> Result<pb::SourceUsers, RestoreError> {
    Ok(users(&Reader::open(read)?, &mut Vec::new())?.to_source_users())
}
