//! Opens a data directory only to see whether a member would go on with it.

use crate::config::NodeConfig;
use crate::effect::{DiskAction, Effect, HaltReason, Note, Outputs};
use crate::input::{DiskReply, Input, Listing};
use crate::time::Instant;
use crate::wal::ReadFile;

use super::Node;

/// What a member would make of a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Trial {
    /// It goes on with all that is there.
    GoesOn,
    /// For this damage it gets everything back from the others.
    BeginsAnew(HaltReason),
    /// It halts.
    Halts(HaltReason),
}

impl Node {
    /// What a member of this configuration would make of these files. A member itself is asked: it reads everything
    /// before it writes anything, and here it goes no further.
    pub fn try_open(config: NodeConfig, listing: Listing, read: ReadFile<'_>) -> Trial {
        let now = Instant::default();
        let mut out = Outputs::default();
        let mut node = Node::open(config, listing, now, &mut out);
        loop {
            assert!(!out.effects.is_empty(), "a member that is opened waits for its disk");
            match out.effects.remove(0) {
                Effect::Disk { op, action: DiskAction::Read { file, offset, len } } => {
                    let result = read(&file, offset, len).map(DiskReply::Data);
                    node.step(now, Input::DiskDone { op, result }, &mut out);
                }
                Effect::Halt(reason) => return Trial::Halts(reason),
                _ => {
                    let damage = out.notes.into_iter().find_map(|note| match note {
                        Note::Damaged(reason) => Some(reason),
                        _ => None,
                    });
                    return damage.map_or(Trial::GoesOn, Trial::BeginsAnew);
                }
            }
        }
    }
}
