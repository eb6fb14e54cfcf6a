//! The frames exchanged between members: their encoding, and the validation of frames received from the network.

mod proposals;

use std::ops::Range;

use bytes::Bytes;
use prost::Message;

use crate::fields::{self, BYTES, Head, NUMBER, Tag};
use crate::proto::detcdpeer as pb;
use crate::proto::detcdpeer::forward_request::What;
use crate::types::{ClusterId, NodeId};

pub use crate::proto::detcdpeer::frame::Body;

/// The field numbers of `Frame` that the hand-written fast path uses.
const CLUSTER_TAG: Tag = 1;
const FROM_TAG: Tag = 2;
const TO_TAG: Tag = 3;
const RAFT_TAG: Tag = 4;
const FORWARD_TAG: Tag = 5;
const VERSION_TAG: Tag = 10;
const FOUNDING_TAG: Tag = 11;
const DIRECTORY_TAG: Tag = 12;
/// Frames have this field only during a held upgrade, and then take the slow decoder.
const HOLD_TAG: Tag = 16;
const TO_DIRECTORY_TAG: Tag = 17;
const TO_DIRECTORY_KEY: [u8; 2] = [0x88, 0x01];
const HISTORY_TAG: Tag = 18;
const HISTORY_KEY: [u8; 2] = [0x92, 0x01];

/// Whether a member lets the leader raise the cluster version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Hold {
    /// It has no objection.
    #[default]
    None = 0,
    /// It keeps the cluster at its current version, so that the upgrade can be rolled back.
    Held = 1,
    /// An operator has asked it to finalize the upgrade. This overrides every member's hold.
    Finalizing = 2,
}

/// The sender of a frame, with the IDs that distinguish it from another member that has the same member ID.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Speaker {
    /// The sender's cluster ID.
    pub cluster: ClusterId,
    /// The sender's member ID.
    pub member: NodeId,
    /// The newest cluster version that the sender supports.
    pub version: u64,
    /// The cluster incarnation ID of the sender's data, or 0 if it does not know one yet.
    pub founding: u64,
    /// The ID of the sender's data directory, or 0 if it has none.
    pub directory: u64,
    /// Whether the sender lets the leader raise the cluster version.
    pub hold: Hold,
    /// The sender's history, unless it has none yet or runs an older release.
    pub history: Option<pb::HistoryPoint>,
}

/// Encodes one frame.
pub fn encode(speaker: &Speaker, to: NodeId, body: Body) -> Bytes {
    if let Body::Forward(request) = &body
        && let Some(What::Propose(asked)) = &request.what
    {
        let (head, list) = proposals::encode(request, &asked.proposals);
        return encode_around(speaker, (to, 0), FORWARD_TAG, &[head.bytes(), &list]);
    }
    let Speaker { cluster, member, version, founding, directory, hold, history } = *speaker;
    let frame = pb::Frame {
        cluster_id: cluster.0,
        from: member.0,
        to: to.0,
        body: Some(body),
        version,
        founding,
        directory,
        hold: hold as u64,
        to_directory: 0,
        history,
    };
    Bytes::from(frame.encode_to_vec())
}

/// Encodes the frame with which a member tells `to` that it has been removed. The peer transport sends it in place of
/// accepting a connection, and the recipient's node checks the sender like that of any frame.
pub fn removal_notice(speaker: &Speaker, to: NodeId) -> Bytes {
    encode(speaker, to, Body::Hello(pb::Hello { is_removed: true, ..pb::Hello::default() }))
}

/// Encodes a frame for a Raft message given in parts. `to` is a member, and its directory ID or 0.
pub(crate) fn encode_raft(speaker: &Speaker, to: (NodeId, u64), message: &[&[u8]]) -> Bytes {
    encode_around(speaker, to, RAFT_TAG, message)
}

/// Encodes a frame whose body, the field `tag`, is given in parts.
fn encode_around(speaker: &Speaker, (to, to_directory): (NodeId, u64), tag: Tag, body: &[&[u8]]) -> Bytes {
    let body_len = body.iter().map(|part| part.len()).sum();
    let mut head = Head::<{ 5 * 11 }>::new();
    head.number(CLUSTER_TAG, speaker.cluster.0);
    head.number(FROM_TAG, speaker.member.0);
    head.number(TO_TAG, to.0);
    head.length(tag, body_len);
    let mut tail = Head::<{ 6 * 12 }>::new();
    tail.number(VERSION_TAG, speaker.version);
    tail.number(FOUNDING_TAG, speaker.founding);
    tail.number(DIRECTORY_TAG, speaker.directory);
    tail.number(HOLD_TAG, speaker.hold as u64);
    tail.number(TO_DIRECTORY_TAG, to_directory);
    let history_len = speaker.history.map(|history| history.encoded_len());
    if let Some(len) = history_len {
        tail.length(HISTORY_TAG, len);
    }
    let mut frame = Vec::with_capacity(head.bytes().len() + body_len + tail.bytes().len() + history_len.unwrap_or(0));
    frame.extend_from_slice(head.bytes());
    body.iter().for_each(|part| frame.extend_from_slice(part));
    frame.extend_from_slice(tail.bytes());
    if let Some(history) = &speaker.history {
        history.encode_raw(&mut frame);
    }
    Bytes::from(frame)
}

/// Parses a frame in the layout that [`encode`] writes, and returns its header and the tag and byte range of its body.
fn decode_around(frame: &[u8]) -> Option<(pb::Frame, Tag, Range<usize>)> {
    let mut head = pb::Frame::default();
    let mut rest = frame;
    let tag = loop {
        match fields::key(&mut rest).ok()? {
            (CLUSTER_TAG, NUMBER) => head.cluster_id = fields::varint(&mut rest).ok()?,
            (FROM_TAG, NUMBER) => head.from = fields::varint(&mut rest).ok()?,
            (TO_TAG, NUMBER) => head.to = fields::varint(&mut rest).ok()?,
            (tag, BYTES) => break tag,
            _ => return None,
        }
    };
    let body = fields::delimited(&mut rest).ok()?;
    let end = frame.len() - rest.len();
    head.version = fields::number_if_next(VERSION_TAG, &mut rest).ok()?.unwrap_or(0);
    head.founding = fields::number_if_next(FOUNDING_TAG, &mut rest).ok()?.unwrap_or(0);
    head.directory = fields::number_if_next(DIRECTORY_TAG, &mut rest).ok()?.unwrap_or(0);
    if let Some(value) = rest.strip_prefix(&TO_DIRECTORY_KEY) {
        rest = value;
        head.to_directory = fields::varint(&mut rest).ok()?;
    }
    if let Some(value) = rest.strip_prefix(&HISTORY_KEY) {
        rest = value;
        head.history = Some(pb::HistoryPoint::decode(fields::delimited(&mut rest).ok()?).ok()?);
    }
    rest.is_empty().then_some((head, tag, end - body.len()..end))
}

/// Decodes a frame, with a hand-written fast path for Raft messages and forwarded proposals.
fn decode_frame(frame: Bytes) -> Result<pb::Frame, prost::DecodeError> {
    let body = match decode_around(&frame) {
        Some((head, RAFT_TAG, body)) => {
            return Ok(pb::Frame { body: Some(Body::Raft(frame.slice(body))), ..head });
        }
        Some((head, FORWARD_TAG, body)) => proposals::decode(&frame.slice(body)).map(|request| (head, request)),
        _ => None,
    };
    match body {
        Some((head, request)) => Ok(pb::Frame { body: Some(Body::Forward(request)), ..head }),
        None => pb::Frame::decode(frame),
    }
}

/// Returns the name of a frame body's type. All Raft messages are reported as `raft`.
pub fn kind(body: &Body) -> &'static str {
    match body {
        Body::Raft(_) => "raft",
        Body::Forward(forward) => match &forward.what {
            Some(What::Propose(_)) => "forward-propose",
            Some(What::ReadIndex(_)) => "forward-read-index",
            Some(What::LeaseKeepAlive(_)) => "forward-keep-alive",
            Some(What::LeaseTimeToLive(_)) => "forward-time-to-live",
            None => "forward-empty",
        },
        Body::ForwardReply(_) => "forward-reply",
        Body::SnapshotFetch(_) => "snapshot-fetch",
        Body::SnapshotChunk(_) => "snapshot-chunk",
        Body::Unknown(_) => "unknown-directory",
        Body::Hello(_) => "hello",
        Body::HashRequest(_) => "hash-request",
        Body::HashReply(_) => "hash-reply",
        Body::ValueFetch(_) => "value-fetch",
        Body::ValueReply(_) => "value-reply",
    }
}

/// Decodes a frame received from `from`, and returns its sender and body.
///
/// # Errors
/// Returns a description if the frame is malformed or names another cluster, sender or recipient. The frame should then
/// be dropped.
pub fn decode(cluster: ClusterId, from: NodeId, to: NodeId, frame: Bytes) -> Result<(Speaker, Body), &'static str> {
    decode_addressed(cluster, from, to, frame).map(|(speaker, _, body)| (speaker, body))
}

/// Like [`decode`], but also returns the ID of the data directory that the frame is for, or 0 if it is for any.
pub(crate) fn decode_addressed(
    cluster: ClusterId,
    from: NodeId,
    to: NodeId,
    frame: Bytes,
) -> Result<(Speaker, u64, Body), &'static str> {
    let frame = decode_frame(frame).map_err(|_| "malformed frame")?;
    if frame.cluster_id != cluster.0 {
        return Err("frame is from another cluster");
    }
    if frame.from != from.0 || frame.to != to.0 {
        return Err("frame has the wrong sender or recipient");
    }
    let pb::Frame { version, founding, directory, to_directory, history, .. } = frame;
    let hold = match frame.hold {
        0 => Hold::None,
        2 => Hold::Finalizing,
        _ => Hold::Held,
    };
    let speaker = Speaker { cluster, member: from, version: version.max(1), founding, directory, hold, history };
    frame.body.map(|body| (speaker, to_directory, body)).ok_or("frame has no body")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_raft_message_written_in_place_makes_the_same_frame() {
        let holds = [Hold::None, Hold::Held, Hold::Finalizing].into_iter().cycle();
        for (len, hold) in [0, 1, 127, 128, 70_000].into_iter().zip(holds) {
            let message = vec![7; len];
            let (cluster, from, to) = (ClusterId(u64::MAX), NodeId(1), NodeId(300));
            let history = (len > 0).then_some(pb::HistoryPoint { commit: 300, commit_term: 2, applied: 9, digest: 5 });
            let speaker =
                Speaker { cluster, member: from, version: 2, founding: u64::MAX, directory: 1 << 40, hold, history };
            let body = Body::Raft(Bytes::from(message.clone()));
            let frame = pb::Frame {
                cluster_id: cluster.0,
                from: from.0,
                to: to.0,
                body: Some(body.clone()),
                version: 2,
                founding: u64::MAX,
                directory: 1 << 40,
                hold: hold as u64,
                to_directory: len as u64,
                history,
            };
            let in_place = encode_raft(&speaker, (to, len as u64), &[&message[..len / 2], &message[len / 2..]]);
            assert_eq!(frame.encode_to_vec(), in_place);
            assert_eq!(decode_addressed(cluster, from, to, in_place), Ok((speaker, len as u64, body)));
        }
    }

    fn number() -> impl Strategy<Value = u64> {
        prop_oneof![Just(0), 1..300u64, any::<u64>()]
    }

    fn forward() -> impl Strategy<Value = pb::ForwardRequest> {
        let data = prop::collection::vec(any::<u8>(), 0..200).prop_map(Bytes::from);
        let proposal = (number(), data, any::<bool>(), any::<bool>());
        let proposal = proposal.prop_map(|(sequence, data, changes_members, is_lenient)| pb::Proposal {
            sequence,
            data,
            changes_members,
            is_lenient,
        });
        let propose =
            prop::collection::vec(proposal, 0..4).prop_map(|proposals| What::Propose(pb::Proposals { proposals }));
        let what = prop_oneof![
            8 => propose.prop_map(Some),
            1 => any::<i64>().prop_map(|id| Some(What::LeaseKeepAlive(pb::LeaseKeepAlive { id }))),
            1 => Just(None),
        ];
        let caller = |what: &Option<What>| {
            let is_known = matches!(what, Some(What::LeaseKeepAlive(_)));
            is_known.then(|| pb::Caller { username: "alice".to_string(), auth_revision: 3 })
        };
        (number(), number(), number(), what).prop_map(move |(term, boot, sequence, what)| pb::ForwardRequest {
            caller: caller(&what),
            term,
            boot,
            sequence,
            what,
        })
    }

    proptest! {
        #[test]
        fn a_forwarded_request_is_written_and_read_as_the_generated_code_does(
            ids in prop::array::uniform6(number()),
            point in prop::option::of(prop::array::uniform4(number())),
            request in forward(),
            hold in prop::sample::select(&[Hold::None, Hold::Held, Hold::Finalizing][..]),
            spoil in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..3),
        ) {
            let [cluster_id, from, to, version, founding, directory] = ids;
            let body = Some(Body::Forward(request.clone()));
            let frame = pb::Frame { cluster_id, from, to, body, version, founding, directory, ..Default::default() };
            let history = point.map(|[commit, commit_term, applied, digest]| {
                pb::HistoryPoint { commit, commit_term, applied, digest }
            });
            let frame = pb::Frame { hold: hold as u64, history, ..frame };
            let mut bytes = frame.encode_to_vec();
            let (cluster, member) = (ClusterId(cluster_id), NodeId(from));
            let speaker = Speaker { cluster, member, version, founding, directory, hold, history };
            prop_assert_eq!(&encode(&speaker, NodeId(to), Body::Forward(request)), &bytes);
            for (place, byte) in spoil {
                let place = place.index(bytes.len());
                bytes[place] = byte;
            }
            let bytes = Bytes::from(bytes);
            prop_assert_eq!(decode_frame(bytes.clone()).ok(), pb::Frame::decode(bytes).ok());
        }
    }
}
