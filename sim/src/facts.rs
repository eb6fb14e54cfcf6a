//! Structured data about each event of a traced run. All timelines, reports and explanations are built from it.

use bytes::Bytes;
use detcd_core::proto::mvccpb::Event;
use detcd_core::types::{NodeId, Revision};
use detcd_core::{NodeStatus, Note};

use crate::history::HistoryEvent;
use crate::machine::MachineId;
use crate::members::Members;
use crate::scenario::FaultKind;

/// The names of the kinds of events, each with the tags that identify such events in the digest.
pub const KINDS: [(&str, &[u8]); 10] = [
    ("client", &[7, 10, 20, 26, 27]),
    ("watch", &[11, 14, 15]),
    ("call", &[4, 8, 9, 21, 22, 23, 24, 25, 29]),
    ("stream", &[12, 13]),
    ("message", &[1, 2, 28]),
    ("disk", &[3]),
    ("timer", &[5, 31]),
    ("start", &[6]),
    ("fault", &[16, 17, 18, 19, 30]),
    ("program", &[40]),
];

/// What precedes the mistake of a user's program in the text of an event.
pub const WARNING: &str = "WARNING: ";

/// Structured data about one event and its consequences.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Facts {
    /// One of [`KINDS`].
    pub kind: &'static str,
    /// The number of the event that caused this one by sending the message, issuing the disk action or setting the
    /// timer. `None` for events that come from the plan.
    pub cause: Option<u64>,
    /// The history events that occurred: client operations, watch responses and new revisions.
    pub history: Vec<HistoryEvent>,
    /// Changes to keys in revisions that no event reports, because they precede the first event or fall into a gap of a
    /// recording.
    pub untold: Vec<Event>,
    /// The number of the member's steps before this event that are missing from a recording.
    pub missing: u64,
    /// The internal events that the member reported.
    pub notes: Vec<Note>,
    /// The status of the member after the event.
    pub status: Option<NodeStatus>,
    /// The current and the compacted revision of the member's store after the event.
    pub store: [Revision; 2],
    /// The names of the voters in the member's configuration, if they may have changed.
    pub voters: Option<Vec<String>>,
    /// The sender, if the event is the arrival of a peer message.
    pub from: Option<MachineId>,
    /// The peer message that arrived. [`crate::contents::Contents`] decodes it.
    pub frame: Option<Bytes>,
    /// The recipients of messages that this event sent and that were dropped immediately.
    pub lost: Vec<MachineId>,
    /// Set if a fault starts or ends: an index that both events share, the kind, and whether the fault is now active.
    pub fault: Option<(usize, FaultKind, bool)>,
    /// The ID of the Lock or Election service call that this event starts, answers or creates a watcher for.
    pub conversation: Option<u64>,
    /// The machines whose members crashed or stopped.
    pub died: Vec<MachineId>,
    /// The directed links that a partition cuts in this event.
    pub cut: Vec<(MachineId, MachineId)>,
}

impl Facts {
    /// Records the voters in the member's configuration.
    pub fn has_voters(&mut self, voters: impl Iterator<Item = NodeId>, members: &Members) {
        let name = |id: NodeId| members.machine_of(id).map_or_else(|| id.to_string(), |machine| machine.to_string());
        let names = self.voters.insert(voters.map(name).collect());
        names.sort_by(|one, other| (one.len(), one).cmp(&(other.len(), other)));
    }

    /// Records an internal event of the member.
    pub fn note(&mut self, note: &Note, members: &Members) {
        if let Note::Configured { conf, .. } = note {
            self.has_voters(conf.voters.iter().copied(), members);
        }
        self.notes.push(note.clone());
    }
}

/// Equality is total because no message contains a floating-point number.
impl Eq for Facts {}

/// Returns the kind of the events that have this digest tag.
pub(crate) fn kind_of(tag: u8) -> &'static str {
    KINDS.iter().find(|(_, tags)| tags.contains(&tag)).expect("each tag has a kind").0
}
