//! The field accessors that raft-rs calls. It supports two protobuf libraries, and one of them has no public fields.

use std::mem::take;

use crate::eraftpb::{ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, ConfState};
use crate::eraftpb::{Entry, EntryType, Message, MessageType, Snapshot, SnapshotMetadata};

static NO_MEMBERS: ConfState = ConfState {
    voters: Vec::new(),
    learners: Vec::new(),
    voters_outgoing: Vec::new(),
    learners_next: Vec::new(),
    auto_leave: false,
};
static NOWHERE: SnapshotMetadata = SnapshotMetadata { conf_state: None, index: 0, term: 0 };
static NO_SNAPSHOT: Snapshot = Snapshot { data: Vec::new(), metadata: None };

/// Generates `get_FIELD`, `set_FIELD` and similar accessors, with the signatures that raft-rs expects for each field
/// type.
macro_rules! access {
    ($message:ty { $($way:ident $name:ident $field:ident: $type:ty),* $(,)? }) => {
        #[expect(missing_docs, reason = "the name says it")]
        impl $message {
            $(access! { $way $name $field: $type })*
        }
    };
    (number $name:ident $field:ident: $type:ty) => {
        #[inline]
        pub fn $name(&self) -> $type {
            self.$field
        }
    };
    // A number that is unknown here was never let in: members check what they receive.
    (kind $name:ident $field:ident: $type:ty) => {
        #[inline]
        pub fn $name(&self) -> $type {
            <$type>::try_from(self.$field).expect("a number that has a name")
        }
    };
    (list $name:ident $field:ident: $type:ty) => {
        #[inline]
        pub fn $name(&self) -> &[$type] {
            &self.$field
        }
    };
    (set $name:ident $field:ident: $type:ty) => {
        #[inline]
        pub fn $name(&mut self, value: $type) {
            self.$field = value.into();
        }
    };
    (change $name:ident $field:ident: $type:ty) => {
        #[inline]
        pub fn $name(&mut self) -> &mut $type {
            &mut self.$field
        }
    };
    (take $name:ident $field:ident: $type:ty) => {
        #[inline]
        pub fn $name(&mut self) -> $type {
            take(&mut self.$field)
        }
    };
}

access! { Entry {
    kind get_entry_type entry_type: EntryType,
    number get_term term: u64,
    number get_index index: u64,
    list get_data data: u8,
    take take_data data: Vec<u8>,
} }

access! { Message {
    kind get_msg_type msg_type: MessageType,
    number get_index index: u64,
    set set_index index: u64,
    set set_commit commit: u64,
    set set_entries entries: Vec<Entry>,
    change mut_entries entries: Vec<Entry>,
    take take_entries entries: Vec<Entry>,
    take take_context context: Vec<u8>,
    set set_snapshot snapshot: Snapshot,
} }

access! { ConfChangeSingle {
    kind get_change_type change_type: ConfChangeType,
} }

access! { ConfChangeV2 {
    kind get_transition transition: ConfChangeTransition,
} }

access! { ConfState {
    list get_voters voters: u64,
    set set_voters voters: Vec<u64>,
    list get_learners learners: u64,
    set set_learners learners: Vec<u64>,
    list get_voters_outgoing voters_outgoing: u64,
    set set_voters_outgoing voters_outgoing: Vec<u64>,
    list get_learners_next learners_next: u64,
    set set_learners_next learners_next: Vec<u64>,
} }

access! { SnapshotMetadata {
    set set_conf_state conf_state: ConfState,
} }

impl Message {
    /// Returns the message's snapshot, or an empty one if it has none.
    #[inline]
    pub fn get_snapshot(&self) -> &Snapshot {
        self.snapshot.as_ref().unwrap_or(&NO_SNAPSHOT)
    }

    /// Removes the snapshot from the message and returns it.
    pub fn take_snapshot(&mut self) -> Snapshot {
        self.snapshot.take().unwrap_or_default()
    }
}

impl Snapshot {
    /// Returns whether this is the empty placeholder rather than a real snapshot.
    pub fn is_empty(&self) -> bool {
        self.get_metadata().index == 0
    }

    /// Returns the snapshot's metadata: its index, term and membership.
    #[inline]
    pub fn get_metadata(&self) -> &SnapshotMetadata {
        self.metadata.as_ref().unwrap_or(&NOWHERE)
    }

    /// Returns the snapshot's metadata for modification.
    pub fn mut_metadata(&mut self) -> &mut SnapshotMetadata {
        self.metadata.get_or_insert_default()
    }

    /// Removes the metadata from the snapshot and returns it.
    pub fn take_metadata(&mut self) -> SnapshotMetadata {
        self.metadata.take().unwrap_or_default()
    }
}

impl SnapshotMetadata {
    /// Returns the membership as of the snapshot.
    #[inline]
    pub fn get_conf_state(&self) -> &ConfState {
        self.conf_state.as_ref().unwrap_or(&NO_MEMBERS)
    }

    /// Removes the membership from the metadata and returns it.
    pub fn take_conf_state(&mut self) -> ConfState {
        self.conf_state.take().unwrap_or_default()
    }
}

impl<Voters, Learners> From<(Voters, Learners)> for ConfState
where
    Voters: IntoIterator<Item = u64>,
    Learners: IntoIterator<Item = u64>,
{
    fn from((voters, learners): (Voters, Learners)) -> ConfState {
        let (voters, learners) = (voters.into_iter().collect(), learners.into_iter().collect());
        ConfState { voters, learners, ..ConfState::default() }
    }
}
