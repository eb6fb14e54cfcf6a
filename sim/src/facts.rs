//! Structured data about each event of a traced run. All timelines, reports and explanations are built from it.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use bytes::Bytes;
use detcd_core::api::Status;
use detcd_core::digest::Digest;
use detcd_core::effect::FileName;
use detcd_core::proto::etcdserverpb::AlarmType;
use detcd_core::proto::mvccpb::Event;
use detcd_core::types::{CallId, DiskOp, LogIndex, NodeId, Revision, Term};
use detcd_core::{DiskAction, Effect, Input, NodeStatus, Note, StoreView};

use crate::disk::{LostChange, WalRecord, written_records};
use crate::history::{HistoryEvent, OpId};
use crate::machine::MachineId;
use crate::members::Members;
use crate::scenario::{FaultKind, Variant};
use crate::tag;

/// The names of the kinds of events, each with the tags that identify such events in the digest.
pub const KINDS: [(&str, &[u8]); 10] = [
    ("client", &[tag::INVOKE, tag::RETURN, tag::LOCK_OWNED, tag::LOCK_REQUEST, tag::LOCK_RESPONSE, tag::STEP]),
    ("watch", &[tag::WATCH_OPEN, tag::WATCH_RESPONSE, tag::WATCH_END]),
    (
        "call",
        &[
            tag::READ,
            tag::CALL,
            tag::CANCEL,
            tag::SERVICE_CALL,
            tag::SERVICE_RETURN,
            tag::SERVICE_STREAM,
            tag::SERVICE_CANCEL,
            tag::SERVICE_HANGUP,
            tag::HASH,
        ],
    ),
    ("stream", &[tag::STREAM_CLOSE, tag::STREAM_INPUT]),
    ("message", &[tag::FRAME, tag::LINK, tag::REMOVED]),
    ("disk", &[tag::DISK_DONE, tag::ARCHIVE]),
    ("timer", &[tag::WAKEUP, tag::MEMORY, tag::JOB]),
    ("start", &[tag::START]),
    ("fault", &[tag::FAULT_START, tag::FAULT_END, tag::HEAL, tag::FLAP, tag::KEY_RELOAD]),
    ("program", &[tag::PROGRAM]),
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
    pub unreported: Vec<Event>,
    /// The number of the member's steps before this event that are missing from a recording.
    pub missing: u64,
    /// The internal events that the member reported.
    pub notes: Vec<Note>,
    /// The status of the member after the event.
    pub status: Option<NodeStatus>,
    /// The current and the compacted revision of the member's store after the event.
    pub store: [Revision; 2],
    /// An alarm that is active in that store.
    pub alarm: Option<AlarmType>,
    /// That store, if [`crate::RunOptions::viewed`] has its index.
    pub view: Option<SharedView>,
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
    /// The scenario's word for a fault that starts, and its members or links.
    pub fault_label: Option<String>,
    /// The variant of a fault that starts.
    pub variant: Option<Variant>,
    /// The ID of the Lock or Election service call that this event starts, answers or creates a watcher for.
    pub conversation: Option<u64>,
    /// The machines whose members crashed or stopped.
    pub died: Vec<MachineId>,
    /// The directed links that a partition cuts in this event.
    pub cut: Vec<(MachineId, MachineId)>,
    /// What happened to calls, messages and files, in order.
    pub io: Vec<Io>,
}

/// A store in a trace. Two are equal if their digests are.
#[derive(Clone, Debug)]
pub struct SharedView(pub Arc<AssertUnwindSafe<StoreView>>);

impl PartialEq for SharedView {
    fn eq(&self, other: &SharedView) -> bool {
        self.0.digest() == other.0.digest()
    }
}

/// An input or output of a member, by which reports follow operations, entries and files through a run.
#[derive(Clone, Debug, PartialEq)]
pub enum Io {
    /// An attempt of this operation arrived as this call.
    Called(CallId, OpId),
    /// The call began to wait for an entry whose data has this digest.
    Proposed(CallId, Digest),
    /// The call may read the store as of this index.
    Read(CallId, LogIndex),
    /// The call was answered, with this error if any.
    Answered(CallId, Option<Status>),
    /// The client gave up on the call.
    Canceled(CallId),
    /// This frame was sent to a peer.
    Sent(MachineId, Bytes),
    /// The network dropped the frame that was just sent.
    Dropped,
    /// A write was issued: its file, its offset, its length in bytes, and the WAL entries in it.
    Write(FileName, u64, usize, Vec<(LogIndex, Term)>),
    /// A disk action other than a write was issued.
    Disk(DiskOp, DiskAction),
    /// A disk action completed, and whether it succeeded.
    DiskDone(DiskOp, bool),
    /// A power loss of this machine undid a change.
    Lost(MachineId, LostChange),
    /// A client has given up an attempt at this member, in this event or since the one before. It has the error, unless
    /// there was no response.
    AttemptFailed(OpId, MachineId, Option<Status>),
}

impl Facts {
    /// Records an input of the member.
    pub fn input(&mut self, input: &Input) {
        match input {
            Input::Cancel { call } => self.io.push(Io::Canceled(*call)),
            Input::DiskDone { op, result } => self.io.push(Io::DiskDone(*op, result.is_ok())),
            _ => {}
        }
    }

    /// Records the member's store after the event.
    pub fn has_store(&mut self, view: &StoreView) {
        self.store = [view.revision(), view.compacted()];
        self.alarm = view.alarms().first().map(|alarm| alarm.alarm());
    }

    /// Records the proposals that the member made in its step.
    pub fn proposals(&mut self, proposals: impl IntoIterator<Item = (CallId, Bytes)>) {
        self.io.extend(proposals.into_iter().map(|(call, data)| Io::Proposed(call, Digest::of(&data))));
    }

    /// Records an effect of the member.
    pub fn effect(&mut self, effect: &Effect, members: &Members) {
        self.io.extend(match effect {
            Effect::Send { to, frame, .. } => members.machine_of(*to).map(|to| Io::Sent(to, frame.clone())),
            Effect::Reply { call, result } => Some(Io::Answered(*call, result.as_ref().err().copied())),
            Effect::Read { call, view, .. } => Some(Io::Read(*call, view.applied())),
            Effect::Disk { action: DiskAction::Append { file, offset, bytes }, .. } => {
                Some(Io::Write(file.clone(), *offset, bytes.len(), entries_in(file, bytes)))
            }
            Effect::Disk { op, action } => Some(Io::Disk(*op, action.clone())),
            _ => None,
        });
    }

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

fn entries_in(file: &str, bytes: &[u8]) -> Vec<(LogIndex, Term)> {
    let entry = |(record, _)| if let WalRecord::Entry(index, term) = record { Some((index, term)) } else { None };
    if file.ends_with(".wal") { written_records(bytes).filter_map(entry).collect() } else { Vec::new() }
}

/// Equality is total because no message contains a floating-point number.
impl Eq for Facts {}

/// Returns the kind of the events that have this digest tag.
pub(crate) fn kind_of(tag: u8) -> &'static str {
    KIND_OF_TAG[usize::from(tag)].expect("each tag has a kind")
}

/// [`KINDS`] by tag. It is consulted for every event, so that a missing tag fails any run and not only its replay.
const KIND_OF_TAG: &[Option<&str>; 256] = &{
    let (mut table, mut kinds) = ([None; 256], KINDS.as_slice());
    while let [(kind, tags), other_kinds @ ..] = kinds {
        let mut tags = *tags;
        while let [tag, other_tags @ ..] = tags {
            (table[*tag as usize], tags) = (Some(*kind), other_tags);
        }
        kinds = other_kinds;
    }
    table
};
