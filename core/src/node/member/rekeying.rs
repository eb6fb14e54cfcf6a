//! Brings a member's files under its active master key, and determines when no other key is needed.
//!
//! No file is rewritten in place. The WAL rotates, each value file is collected, a checkpoint replaces everything
//! older, and both directories are fsynced. A crash at any point leaves an ordinary data directory, from which
//! the next boot continues.

use crate::config::NodeConfig;
use crate::effect::{DiskAction, HaltReason, Outputs};
use crate::encryption::{EncryptionState, EncryptionStatus, MasterKey, READABLE_SINCE};
use crate::mark::Mark;
use crate::node::member::Member;
use crate::snapshot::CHECKPOINT_DIR;
use crate::state_machine::{Command, StateMachine};
use crate::types::DiskOp;
use crate::wal::{Recovered, WAL_DIR};

/// The progress towards the active key. The default is for a member without a keyring.
#[derive(Default)]
pub(crate) struct Rekeying {
    key: Option<MasterKey>,
    state: EncryptionState,
    /// The outstanding directory fsyncs, once they have been issued.
    syncs: Option<Vec<DiskOp>>,
}

impl Rekeying {
    /// Starts a change to `key`, which [`Member::activate_key`] unblocks.
    pub(crate) fn to(key: Option<MasterKey>) -> Rekeying {
        Rekeying { key, state: EncryptionState::Blocked, syncs: None }
    }

    pub(super) fn status(&self) -> EncryptionStatus {
        EncryptionStatus { key: self.key.as_ref().map(MasterKey::id), state: self.state }
    }

    /// Notes that a disk operation has succeeded.
    pub(super) fn succeeded(&mut self, op: DiskOp) {
        self.syncs.iter_mut().for_each(|syncs| syncs.retain(|sync| *sync != op));
    }
}

/// Refuses to encrypt the data of a member that holds a cluster version whose release could not read it.
pub(crate) fn check_hold(config: &NodeConfig, recovered: &Recovered, state: &StateMachine) -> Result<(), HaltReason> {
    let version = state.as_view().version();
    // The commit index on disk may lag. If the entry is not committed, the running member stays blocked.
    let mut raised = recovered.entries.iter().filter_map(|entry| {
        Some(Command::decode(entry.kind, &entry.data).ok()?.request()?.cluster_version.as_ref()?.version)
    });
    let is_held = config.holds_version && version < READABLE_SINCE && raised.all(|to| to < READABLE_SINCE);
    if is_held && !recovered.is_encrypted() { Err(HaltReason::EncryptionHeld { version }) } else { Ok(()) }
}

impl Member {
    /// Handles [`crate::Input::ActiveKey`].
    pub(super) fn change_key(&mut self, key: Option<MasterKey>, out: &mut Outputs) {
        assert!(self.rekeying.state != EncryptionState::Disabled, "only a node with a keyring can change its key");
        if self.rekeying.key != key {
            if self.rekeying.state == EncryptionState::Rewriting {
                out.mark(Mark::KeyChangedAgain);
            }
            self.rekeying = Rekeying::to(key);
        }
    }

    /// Passes a new key to the WAL, unless this member may still be rolled back to a release without encryption.
    pub(super) fn activate_key(&mut self) {
        if self.rekeying.state == EncryptionState::Blocked
            && (self.rekeying.key.is_none()
                || self.log.writer.is_encrypted()
                || self.store.state.as_view().version() >= READABLE_SINCE)
        {
            self.log.writer.set_active_key(self.rekeying.key.clone());
            self.rekeying.state = EncryptionState::Rewriting;
        }
    }

    /// Returns whether the rewrite waits for another entry, because each checkpoint needs a higher index.
    pub(super) fn rewrite_needs_entry(&self) -> bool {
        self.snapshots.checkpoints.rewrite_at(&self.log).is_some_and(|index| index > self.log.consensus.last())
    }

    /// Completes the rewrite once the removal of all stale files is durable.
    pub(super) fn finish_rewrite(&mut self, out: &mut Outputs) {
        if self.rekeying.state != EncryptionState::Rewriting {
            return;
        }
        if self.rekeying.syncs.as_ref().is_some_and(Vec::is_empty) {
            self.rekeying.state = EncryptionState::Complete;
            out.mark(Mark::RewriteComplete);
        } else if self.rekeying.syncs.is_none()
            && self.log.writer.matches_active_key()
            && self.snapshots.all_match(self.log.writer.active_key())
            && self.snapshots.all_value_files_match(&self.log, &self.store, self.log.writer.active_key())
            && self.snapshots.damaged_files.is_empty()
            && !self.ctx.is_stopping
        {
            let sync = |dir: &str| self.log.disk.issue(DiskAction::SyncDir { dir: dir.into() });
            self.rekeying.syncs = Some([WAL_DIR, CHECKPOINT_DIR].map(sync).into());
        }
    }
}
