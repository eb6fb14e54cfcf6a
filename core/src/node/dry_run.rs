//! A dry run of recovery, which reports whether a member could start from a data directory without writing to it.

use std::collections::BTreeSet;

use crate::config::NodeConfig;
use crate::effect::{DiskAction, Effect, FileName, HaltReason, Note, Outputs};
use crate::encryption::{Encryption, Entropy, KEY_BYTES, Keyring};
use crate::input::{DiskReply, Input, Listing};
use crate::snapshot::CHECKPOINT_DIR;
use crate::state_machine::parse_value_file_name;
use crate::time::Instant;
use crate::wal::ReadFile;

use super::Node;

/// The outcome of recovery from a data directory, as predicted by [`Node::try_open`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecoveryOutcome {
    /// Clean: the member starts from the data in the directory.
    GoesOn,
    /// Rebuild from peers: the data has this damage, so the member starts with an empty log and fetches everything
    /// again.
    BeginsAnew(HaltReason),
    /// Fatal: the member refuses to start, for this reason.
    Halts(HaltReason),
}

impl Node {
    /// Returns the outcome of starting a member with `config` on the files in `listing`, without modifying them.
    ///
    /// This runs the real recovery code, with `read` serving its reads, and stops before the first write. It only
    /// pretends to write value files, and stops early if an entry needs a value from one of those.
    pub fn try_open(config: NodeConfig, keyring: &Keyring, listing: Listing, read: ReadFile<'_>) -> RecoveryOutcome {
        let config = NodeConfig { background_threads: 0, ..config };
        let now = Instant::default();
        let mut out = Outputs::default();
        // No write is performed, so the data keys need not be random.
        let encryption = Encryption { keyring: keyring.clone(), entropy: Entropy::new([0; KEY_BYTES]) };
        let mut node = Node::open_encrypted(config, Some(encryption), listing, now, &mut out);
        let mut pretended = BTreeSet::new();
        loop {
            assert!(!out.effects.is_empty(), "a member that is opened waits for its disk");
            match out.effects.remove(0) {
                Effect::Disk { op, action: DiskAction::Read { file, offset, len } } if !pretended.contains(&file) => {
                    let result = read(&file, offset, len).map(DiskReply::Data);
                    node.step(now, Input::DiskDone { op, result }, &mut out);
                }
                Effect::Disk { op, ref action } if let Some(file) = written_for_values(action) => {
                    pretended.insert(file.clone());
                    node.step(now, Input::DiskDone { op, result: Ok(DiskReply::Done) }, &mut out);
                }
                Effect::Halt(reason) => return RecoveryOutcome::Halts(reason),
                _ => {
                    let damage = out.notes.into_iter().find_map(|note| match note {
                        Note::Damaged(reason) => Some(reason),
                        _ => None,
                    });
                    return damage.map_or(RecoveryOutcome::GoesOn, RecoveryOutcome::BeginsAnew);
                }
            }
        }
    }
}

/// Returns the file or directory, if `action` belongs to the writing or the removal of a value file.
fn written_for_values(action: &DiskAction) -> Option<&FileName> {
    match action {
        DiskAction::Allocate { file, .. }
        | DiskAction::Append { file, .. }
        | DiskAction::Sync { file }
        | DiskAction::Remove { file } => parse_value_file_name(file).and(Some(file)),
        DiskAction::SyncDir { dir } => (**dir == *CHECKPOINT_DIR).then_some(dir),
        DiskAction::Read { .. } | DiskAction::Rename { .. } => None,
    }
}
