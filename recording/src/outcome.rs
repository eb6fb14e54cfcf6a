//! What came of a step, as bytes. A replay has to come to the same bytes; without a node, they are what can be shown.

use bytes::Bytes;
use detcd_core::api::{Response, Status};
use detcd_core::digest::Digest;
use detcd_core::log::{Entry, EntryKind};
use detcd_core::proto::etcdserverpb::WatchResponse;
use detcd_core::proto::mvccpb::Event;
use detcd_core::types::{CallId, DiskOp, LogIndex, NodeId, Revision, StreamId, Term};
use detcd_core::{DiskAction, Effect, NodeStatus, Note, Outputs, Phase, Role};

use crate::codec::{Put, Take};

const ROLES: [Role; 4] = [Role::Follower, Role::PreCandidate, Role::Candidate, Role::Leader];
const LOADING: Phase = Phase::Loading { read_bytes: 0, total_bytes: 0 };
const PHASES: [Phase; 5] = [LOADING, Phase::Repairing, Phase::Serving, Phase::Stopping, Phase::Halted];
const KINDS: [EntryKind; 3] = [EntryKind::Normal, EntryKind::ConfChange, EntryKind::ConfChangeV2];

/// What came of a step.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Outcome {
    /// How the member stands, if that has changed: phase, role, term, leader, indexes and the digest of its state.
    pub status: Option<NodeStatus>,
    /// What it did.
    pub done: Vec<Done>,
}

/// Something that a member did.
#[derive(Clone, Debug, PartialEq)]
pub enum Done {
    /// It applied an entry.
    Applied(Entry),
    /// It took over a snapshot.
    Installed,
    /// It sent somebody a frame with this [`fingerprint`].
    Sent(NodeId, u64),
    /// It asked its disk for something; with the fingerprint of what it wrote.
    Disk(DiskOp, u64),
    /// It answered a call.
    Replied(CallId, Box<Result<Response, Status>>),
    /// It let a call read the state after an entry.
    Read(CallId, LogIndex),
    /// It told a stream something: with so many events, from one revision to another.
    Pushed(StreamId, WatchResponse, u64, [Revision; 2]),
    /// It ended a stream.
    Ended(StreamId),
    /// It stopped, or halted for this reason.
    Over(Option<String>),
}

/// What stands for some bytes in an outcome.
pub fn fingerprint(bytes: &[u8]) -> u64 {
    Digest::of(bytes).0 as u64
}

fn place<T: PartialEq>(all: &[T], one: &T) -> u64 {
    all.iter().position(|other| other == one).unwrap_or(0) as u64
}

/// `told` is the last status that was written.
pub(crate) fn put(to: &mut Vec<u8>, out: &Outputs, status: &NodeStatus, told: &mut Option<NodeStatus>) {
    if told.as_ref() != Some(status) {
        let NodeStatus { phase, role, term, leader, commit, applied, last, durable, state, .. } = told.insert(*status);
        to.numbers([0, place(&PHASES, phase), place(&ROLES, role), term.0, leader.0]);
        to.numbers([commit.0, applied.0, last.0, durable.0]);
        to.blob(&state.0.to_le_bytes());
    }
    for note in &out.notes {
        match note {
            Note::Applying(Entry { term, index, kind, data }) => {
                to.numbers([1, term.0, index.0, place(&KINDS, kind)]);
                to.blob(data);
            }
            Note::Installed { .. } => to.numbers([2]),
            _ => {}
        }
    }
    out.effects.iter().for_each(|effect| put_effect(to, effect));
}

fn put_effect(to: &mut Vec<u8>, effect: &Effect) {
    match effect {
        Effect::Send { to: peer, frame, .. } => to.numbers([3, peer.0, fingerprint(frame)]),
        Effect::Disk { op, action: DiskAction::Append { bytes, .. } } => to.numbers([4, op.0, fingerprint(bytes)]),
        Effect::Disk { op, .. } => to.numbers([4, op.0, 0]),
        Effect::Reply { call, result: Ok(response) } => {
            to.numbers([5, call.0]);
            to.blob(response.name().as_bytes());
            to.measured(|to| response.encode(to));
        }
        Effect::Reply { call, result: Err(status) } => {
            to.numbers([6, call.0]);
            to.blob(status.message().as_bytes());
        }
        Effect::Read { call, view, .. } => to.numbers([7, call.0, view.applied().0]),
        Effect::Push { stream, batch } => {
            for message in batch {
                let revision = |event: &Event| event.kv.as_ref().map_or(0, |kv| kv.mod_revision.cast_unsigned());
                let events = message.events();
                let ends = [events.first(), events.last()].map(|end| end.map_or(0, |end| revision(end.event())));
                to.numbers([8, stream.0]);
                to.message(message.head());
                to.numbers([events.len() as u64, ends[0], ends[1]]);
            }
        }
        Effect::EndStream { stream, .. } => to.numbers([9, stream.0]),
        Effect::Stopped => to.numbers([10]),
        Effect::Halt(reason) => {
            to.numbers([11]);
            to.blob(reason.to_string().as_bytes());
        }
        Effect::Hash(_) | Effect::Discard(_) => {}
    }
}

pub(crate) fn take(mut from: Bytes) -> Option<Outcome> {
    let mut outcome = Outcome::default();
    while !from.is_empty() {
        match from.number()? {
            0 => {
                outcome.status = Some(NodeStatus {
                    phase: from.one_of(&PHASES)?,
                    role: from.one_of(&ROLES)?,
                    term: Term(from.number()?),
                    leader: NodeId(from.number()?),
                    commit: LogIndex(from.number()?),
                    applied: LogIndex(from.number()?),
                    last: LogIndex(from.number()?),
                    durable: LogIndex(from.number()?),
                    state: Digest(u128::from_le_bytes(from.blob()?[..].try_into().ok()?)),
                    ..NodeStatus::of_phase(LOADING)
                });
            }
            kind => outcome.done.push(take_done(kind, &mut from)?),
        }
    }
    Some(outcome)
}

fn take_done(kind: u64, from: &mut Bytes) -> Option<Done> {
    Some(match kind {
        1 => Done::Applied(Entry {
            term: Term(from.number()?),
            index: LogIndex(from.number()?),
            kind: from.one_of(&KINDS)?,
            data: from.blob()?,
        }),
        2 => Done::Installed,
        3 => Done::Sent(NodeId(from.number()?), from.number()?),
        4 => Done::Disk(DiskOp(from.number()?), from.number()?),
        5 => Done::Replied(CallId(from.number()?), Box::new(Ok(Response::decode(&from.text()?, from.blob()?)?))),
        6 => Done::Replied(CallId(from.number()?), Box::new(Err(Status::of_message(&from.text()?)?))),
        7 => Done::Read(CallId(from.number()?), LogIndex(from.number()?)),
        8 => {
            let (stream, head, count) = (StreamId(from.number()?), from.message()?, from.number()?);
            Done::Pushed(stream, head, count, [from.number()?, from.number()?].map(u64::cast_signed))
        }
        9 => Done::Ended(StreamId(from.number()?)),
        10 => Done::Over(None),
        11 => Done::Over(Some(from.text()?)),
        _ => return None,
    })
}
