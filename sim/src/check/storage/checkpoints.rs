//! A member writes a checkpoint when one is due, and only then.
//!
//! One is due when the cluster version has risen, or when the log since the last one is long enough and has grown by
//! the configured share of the state, which is staggered by member ID. A full disk justifies earlier ones, and a change
//! of the encryption key or an erasure one. So do the space that it frees, and damage in a value file.

use detcd_core::encryption::{EncryptionState, EncryptionStatus, Keyring};
use detcd_core::snapshot::{CheckpointLoader, SnapshotLoader, parse_checkpoint_name};
use detcd_core::types::LogIndex;
use detcd_core::{NodeConfig, StoreView};

use super::files::is_checkpoint;
use super::state_bytes;
use crate::check::encryption::has_encrypted_files;
use crate::check::{Finding, Source};
use crate::disk::{Disk, is_value_file};
use crate::observe::StepEnd;

/// The size that an entry counts for in addition to its data.
const ENTRY_FLAT_BYTES: u64 = 64;

/// The state in a checkpoint.
#[derive(Clone, Copy, Debug)]
struct State {
    index: LogIndex,
    bytes: u64,
    version: u64,
}

impl State {
    fn of(view: &StoreView) -> State {
        State { index: view.applied(), bytes: state_bytes(view), version: view.version() }
    }

    /// Loads the checkpoint at `index` from which a member has restarted, unless the member has value files.
    fn recovered((config, keyring): (&NodeConfig, &Keyring), index: LogIndex, disk: &Disk) -> Option<State> {
        // Recovery may have moved values to disk, and the size of the state depends on how many.
        if disk.files().any(is_value_file) {
            return None;
        }
        let file = disk.files().find(|file| parse_checkpoint_name(file).is_some_and(|(_, at)| at == index))?;
        let mut loader = CheckpointLoader::new(SnapshotLoader::for_member(config), keyring);
        loader.feed(&disk.peek(file, 0, disk.size_of(file)?)).ok()?;
        Some(State::of(&loader.finish().ok()?.1.view()))
    }
}

/// The entries that recovery has applied to the checkpoint at `after`, and the size of their data.
#[derive(Clone, Copy, Debug)]
pub(super) struct Replayed {
    pub after: LogIndex,
    pub entries: u64,
    pub bytes: u64,
}

/// The checkpoints of one incarnation of a member. Each comes with the value of `log_bytes` when it began.
#[derive(Debug, Default)]
pub(super) struct Checkpoints {
    /// The total size of the entries that the member has applied.
    log_bytes: u64,
    /// The newest durable checkpoint, if it is known.
    newest: Option<(State, u64)>,
    /// A later one that has begun. It may have been abandoned.
    writing: Option<(State, u64)>,
    /// Whether the member started without a checkpoint, so that its initial version may be lower than in `newest`.
    is_first: bool,
    encryption: EncryptionStatus,
    /// Whether the current key change may still take a checkpoint.
    may_rewrite: bool,
    /// Whether an erasure may still take one.
    pub(super) may_erase: bool,
}

impl Checkpoints {
    /// Starts with the first step of a member that has recovered.
    pub(super) fn new(config: (&NodeConfig, &Keyring), replayed: Replayed, step: &StepEnd<'_>) -> Checkpoints {
        let (index, log_bytes) = (replayed.after, replayed.bytes + replayed.entries * ENTRY_FLAT_BYTES);
        let is_first = !step.disk.files().any(is_checkpoint);
        let empty = State { index, bytes: 0, version: step.view.version() };
        let newest = if is_first { Some(empty) } else { State::recovered(config, index, step.disk) };
        // A member whose key is blocked writes plaintext, and finishes a decryption that began before the restart.
        let may_rewrite = step.status.encryption.state == EncryptionState::Blocked && has_encrypted_files(step.disk);
        Checkpoints {
            log_bytes,
            newest: newest.map(|state| (state, 0)),
            is_first,
            may_rewrite,
            ..Checkpoints::default()
        }
    }

    pub(super) fn follow_encryption(&mut self, status: EncryptionStatus) {
        // While a new key is blocked, the rewrite for the previous one continues.
        if std::mem::replace(&mut self.encryption, status) != status && status.state != EncryptionState::Blocked {
            self.may_rewrite = status.state == EncryptionState::Rewriting;
        }
    }

    pub(super) fn is_writing(&self) -> bool {
        self.writing.is_some()
    }

    pub(super) fn applied(&mut self, data_bytes: u64) {
        self.log_bytes += data_bytes + ENTRY_FLAT_BYTES;
    }

    /// Checks a checkpoint of `view` that has begun, unless it `is_excused` or repeats an abandoned one.
    pub(super) fn begun(&mut self, config: &NodeConfig, view: &StoreView, is_excused: bool) -> Result<(), Finding> {
        let is_repeated = self.writing.replace((State::of(view), self.log_bytes)).is_some();
        match self.progress(config, view) {
            Some((false, since))
                if !is_excused
                    && !is_repeated
                    && !self.is_first
                    && !std::mem::take(&mut self.may_erase)
                    && !std::mem::take(&mut self.may_rewrite) =>
            {
                Err(finding!("begins a checkpoint that is not due, {since}").about_file(".ckpt"))
            }
            _ => Ok(()),
        }
    }

    /// Checks the report that a checkpoint is durable.
    pub(super) fn durable(&mut self, disk: &Disk) -> Result<(), Finding> {
        (self.newest, self.is_first) = (self.writing.take(), false);
        let index = self.newest.map(|(state, _)| state.index).unwrap_or_default();
        let covers = |file: &&str| parse_checkpoint_name(file).is_some_and(|(_, at)| at >= index);
        if disk.files().filter(covers).any(|file| disk.is_durable(file)) {
            return Ok(());
        }
        Err(finding!("reports its checkpoint of index {index} as durable")
            .but(Source::Disk, "its disk lacks it")
            .about(index)
            .about_file(".ckpt"))
    }

    pub(super) fn installed(&mut self, view: &StoreView) {
        (self.newest, self.writing, self.is_first) = (Some((State::of(view), self.log_bytes)), None, false);
    }

    /// Checks that a member at rest owes no checkpoint.
    pub(super) fn check_none_is_due(&self, config: &NodeConfig, view: &StoreView) -> Result<(), Finding> {
        match self.progress(config, view) {
            Some((true, since)) => {
                Err(finding!("leaves its disk idle although a checkpoint is due, {since}").about_file(".ckpt"))
            }
            _ => Ok(()),
        }
    }

    /// Returns whether a checkpoint of `view` is due, and the growth since the last one, if that is known.
    fn progress(&self, config: &NodeConfig, view: &StoreView) -> Option<(bool, Growth)> {
        let (state, log_bytes) = self.newest?;
        let entries = view.applied().0.saturating_sub(state.index.0);
        let bytes = self.log_bytes - log_bytes;
        let is_long = entries >= config.checkpoint_entries.max(1) || bytes >= config.log_bytes_max;
        let due_bytes = state.bytes / 100 * config.checkpoint_growth_percent;
        let has_grown = || {
            let earlier = view.members().filter(|member| member.id < config.node_id.0).count() as u64;
            let delay_percent = config.checkpoint_stagger_percent * earlier / view.members().count().max(1) as u64;
            bytes >= due_bytes + due_bytes / 100 * delay_percent
        };
        Some((view.version() > state.version || is_long && has_grown(), Growth { entries, bytes, state }))
    }
}

/// The log since a checkpoint, for messages.
struct Growth {
    entries: u64,
    bytes: u64,
    state: State,
}

impl std::fmt::Display for Growth {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} entries and {} bytes after one of {} bytes", self.entries, self.bytes, self.state.bytes)
    }
}
