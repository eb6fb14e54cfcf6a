//! Encodes a summary of a step's outputs. A replay must produce the same bytes. When only the store is replayed, the
//! summary is what gets displayed.

use bytes::Bytes;
use detcd_core::api::{Response, Status};
use detcd_core::digest::Digest;
use detcd_core::log::{Entry, EntryKind};
use detcd_core::proto::etcdserverpb::WatchResponse;
use detcd_core::types::{CallId, DiskOp, LogIndex, NodeId, Revision, StreamId, Term};
use detcd_core::{DiskAction, Effect, NodeStatus, Note, Outputs, Phase, Role};

use crate::codec::{Put, Take};

const ROLES: [Role; 4] = [Role::Follower, Role::PreCandidate, Role::Candidate, Role::Leader];
const LOADING: Phase = Phase::Loading { read_bytes: 0, total_bytes: 0 };
const PHASES: [Phase; 5] = [LOADING, Phase::Repairing, Phase::Serving, Phase::Stopping, Phase::Halted];
const KINDS: [EntryKind; 3] = [EntryKind::Normal, EntryKind::ConfChange, EntryKind::ConfChangeV2];

/// The recorded summary of one step's outputs.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Outcome {
    /// The member's status after the step, if it changed: phase, role, term, leader, log indexes and state digest.
    pub status: Option<NodeStatus>,
    /// The actions that the member took in the step.
    pub done: Vec<Done>,
}

impl Outcome {
    /// Returns whether both outcomes halt the member, and differ at most in the halt message, which builds may word
    /// differently.
    pub(crate) fn is_same_halt(&self, other: &Outcome) -> bool {
        let halts = |done: &Done| matches!(done, Done::Over(Some(_)));
        self.status == other.status
            && self.done.iter().any(halts)
            && self.done.len() == other.done.len()
            && self.done.iter().zip(&other.done).all(|(one, other)| one == other || (halts(one) && halts(other)))
    }
}

/// One action of a member in a recorded step.
#[derive(Clone, Debug, PartialEq)]
pub enum Done {
    /// Applied this entry to the state machine.
    Applied(Entry),
    /// Installed a snapshot received from a peer.
    Installed,
    /// Sent this peer a frame with this [`fingerprint`].
    Sent(NodeId, u64),
    /// Started this disk operation. The number is the [`fingerprint`] of the appended bytes, or 0 if it is no append.
    Disk(DiskOp, u64),
    /// Replied to this call with this response or error.
    Replied(CallId, Box<Result<Response, Status>>),
    /// Allowed this call to read the store as of this applied index.
    Read(CallId, LogIndex),
    /// Sent a watch response on this stream: the response without its events, the number of events, and their first and
    /// last revision.
    Pushed(StreamId, WatchResponse, u64, [Revision; 2]),
    /// Ended this watch stream.
    Ended(StreamId),
    /// Stopped cleanly (`None`), or halted for this reason.
    Over(Option<String>),
}

/// Returns the 64-bit hash that an [`Outcome`] stores instead of the bytes of a frame or disk write.
pub fn fingerprint(bytes: &[u8]) -> u64 {
    Digest::of(bytes).0 as u64
}

fn position<T: PartialEq>(all: &[T], one: &T) -> u64 {
    all.iter().position(|other| other == one).unwrap_or(0) as u64
}

/// Encodes a step's outcome. The status is included only if it differs from `last_status`, which is then updated.
pub(crate) fn put(to: &mut Vec<u8>, out: &Outputs, status: &NodeStatus, last_status: &mut Option<NodeStatus>) {
    if last_status.as_ref() != Some(status) {
        let NodeStatus { phase, role, term, leader, commit, applied, last, durable, state, .. } =
            last_status.insert(*status);
        to.numbers([0, position(&PHASES, phase), position(&ROLES, role), term.0, leader.0]);
        to.numbers([commit.0, applied.0, last.0, durable.0]);
        to.blob(&state.0.to_le_bytes());
    }
    for note in &out.notes {
        match note {
            Note::Applying(Entry { term, index, kind, data }) => {
                to.numbers([1, term.0, index.0, position(&KINDS, kind)]);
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
                let events = message.events();
                let ends =
                    [events.first(), events.last()].map(|end| end.map_or(0, |end| end.revision().cast_unsigned()));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_wording_of_a_halt_may_differ_between_builds() {
        let outcome = |done: &[Done]| Outcome { status: None, done: done.to_vec() };
        let halt = |reason: &str| Done::Over(Some(reason.into()));
        let recorded = outcome(&[Done::Installed, halt("data directory does not fit")]);
        assert!(recorded.is_same_halt(&outcome(&[Done::Installed, halt("data directory mismatch")])));
        assert!(!recorded.is_same_halt(&outcome(&[Done::Installed, Done::Over(None)])));
        assert!(!recorded.is_same_halt(&outcome(&[Done::Ended(StreamId(1)), halt("data directory mismatch")])));
        assert!(!recorded.is_same_halt(&outcome(&[Done::Installed])));
    }
}
