//! An event of a traced run as data. Every view of a run is made from these.

use bytes::Bytes;
use detcd_core::proto::mvccpb::Event;
use detcd_core::types::{NodeId, Revision};
use detcd_core::{NodeStatus, Note};

use crate::history::HistoryEvent;
use crate::machine::MachineId;
use crate::members::Members;
use crate::scenario::FaultKind;

/// The kinds of events, each with the tags by which its events go into the digest.
pub const KINDS: [(&str, &[u8]); 9] = [
    ("client", &[7, 10, 20, 26, 27]),
    ("watch", &[11, 14, 15]),
    ("call", &[4, 8, 9, 21, 22, 23, 24, 25, 29]),
    ("stream", &[12, 13]),
    ("message", &[1, 2, 28]),
    ("disk", &[3]),
    ("timer", &[5]),
    ("start", &[6]),
    ("fault", &[16, 17, 18, 19]),
];

/// What an event was, and what came of it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Facts {
    /// One of [`KINDS`].
    pub kind: &'static str,
    /// The event that set it off: that sent the message, asked the disk, or set the timer. None for what was planned.
    pub cause: Option<u64>,
    /// What clients did and saw, and the revisions that came about.
    pub history: Vec<HistoryEvent>,
    /// What became of keys in revisions that no event tells of: before the first one, or in a gap of a recording.
    pub untold: Vec<Event>,
    /// So many steps of its member before it are not recorded.
    pub missing: u64,
    /// What happened inside its member.
    pub notes: Vec<Note>,
    /// How that member stands after it.
    pub status: Option<NodeStatus>,
    /// The revision of its store then, and how far that is compacted.
    pub store: [Revision; 2],
    /// Whom it takes for the voters, by their names, if that may be new.
    pub voters: Option<Vec<String>>,
    /// Who sent the message that arrives.
    pub from: Option<MachineId>,
    /// That message; [`crate::contents::Contents`] reads it.
    pub frame: Option<Bytes>,
    /// To whom it sent something that was lost at once.
    pub lost: Vec<MachineId>,
    /// A fault begins or ends: a number that both events have, its kind, and whether it is on now.
    pub fault: Option<(usize, FaultKind, bool)>,
    /// The call of the lock or election service that is made or answered, or asks for a watcher.
    pub conversation: Option<u64>,
    /// Who lost its memory.
    pub died: Vec<MachineId>,
    /// The links that a partition cuts, each with its direction.
    pub cut: Vec<(MachineId, MachineId)>,
}

impl Facts {
    /// The member takes these for the voters.
    pub fn has_voters(&mut self, voters: impl Iterator<Item = NodeId>, members: &Members) {
        let name = |id: NodeId| members.machine_of(id).map_or_else(|| id.to_string(), |machine| machine.to_string());
        let names = self.voters.insert(voters.map(name).collect());
        names.sort_by(|one, other| (one.len(), one).cmp(&(other.len(), other)));
    }

    /// Something happened inside the member.
    pub fn note(&mut self, note: &Note, members: &Members) {
        if let Note::Configured { conf, .. } = note {
            self.has_voters(conf.voters.iter().copied(), members);
        }
        self.notes.push(note.clone());
    }
}

/// No message has a floating number.
impl Eq for Facts {}

/// The kind of the events with this tag.
pub(crate) fn kind_of(tag: u8) -> &'static str {
    KINDS.iter().find(|(_, tags)| tags.contains(&tag)).expect("each tag has a kind").0
}
