//! A copy of the previous release's store in today's types, for the checkers.
//!
//! Today's state machine applies each entry that the node applies, and must reach the same digest. When the node's
//! state jumps, the previous release writes it as a snapshot, and today's code loads that.

use detcd_core::log::Entry;
use detcd_core::snapshot::SnapshotLoader;
use detcd_core::state_machine::{Asker, Command, StateMachine};
use detcd_core::{Note, StoreView};
use previous::log::SnapshotMeta;
use previous::snapshot::SnapshotWriter;

const CHUNK_BYTES: usize = 1 << 16;

#[derive(Default)]
pub(crate) struct Mirror {
    state: StateMachine,
    /// Whether `state` is that of the node, so that the node's next entry can be applied to it.
    is_in_sync: bool,
}

impl Mirror {
    pub fn view(&self) -> StoreView {
        self.state.view()
    }

    /// Follows a note of the node, and appends it to `notes`. `Applying` is dropped, because only the mirror needs it.
    pub fn follow(&mut self, note: Note, notes: &mut Vec<Note>) {
        match &note {
            Note::Applying(entry) if self.is_in_sync => return self.apply(entry),
            Note::Applying(_) => return,
            Note::Applied { index, state, .. } if self.is_in_sync => {
                assert_eq!(self.state.digest(), *state, "the two releases apply entry {index} differently");
            }
            Note::Installed { .. } => self.is_in_sync = false,
            _ => {}
        }
        notes.push(note);
    }

    fn apply(&mut self, entry: &Entry) {
        let command = Command::decode(entry.kind, &entry.data).expect("today's release decodes the entry");
        self.state.apply_for(entry.index, &command, Asker::IsElsewhere);
    }

    /// Copies the node's store at the end of a step, unless the mirror is already in sync.
    pub fn catch_up(&mut self, view: previous::StoreView) {
        let (index, cluster_id, digest) = (view.applied(), view.cluster_id(), view.digest());
        if self.is_in_sync || cluster_id.0 == 0 {
            return;
        }
        let mut writer = SnapshotWriter::new(view, SnapshotMeta { index, ..SnapshotMeta::default() }, cluster_id);
        let mut loader = SnapshotLoader::new();
        let loaded = std::iter::from_fn(|| writer.next_chunk(CHUNK_BYTES)).try_for_each(|chunk| loader.feed(&chunk));
        (_, self.state) =
            loaded.and_then(|()| loader.finish()).expect("today's release loads the previous one's state");
        assert_eq!(self.state.digest().0, digest.0, "the two releases have different digests for one snapshot");
        self.is_in_sync = true;
    }
}
