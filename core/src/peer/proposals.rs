//! A hand-written codec for forwarded proposals, which are by far the most frequent peer messages besides Raft's.

use bytes::Bytes;

use crate::fields::{BYTES, Head, NUMBER, Tag, delimited, key, put_length, varint};
use crate::proto::detcdpeer as pb;
use crate::proto::detcdpeer::forward_request::What;

/// The field numbers of `ForwardRequest`.
const TERM_TAG: Tag = 1;
const BOOT_TAG: Tag = 2;
const SEQUENCE_TAG: Tag = 3;
const PROPOSE_TAG: Tag = 8;

/// The number of the only field of `Proposals`.
const PROPOSAL_TAG: Tag = 1;

/// The field numbers of `Proposal`.
const PROPOSAL_SEQUENCE_TAG: Tag = 1;
const DATA_TAG: Tag = 2;
const CHANGES_MEMBERS_TAG: Tag = 3;
const IS_LENIENT_TAG: Tag = 4;

/// The maximum encoded size of a proposal's fields before its data.
const PROPOSAL_HEAD_BYTES_MAX: usize = 2 * 11;

/// The maximum encoded size of its fields after the data.
const PROPOSAL_TAIL_BYTES_MAX: usize = 2 * 11;

/// The maximum encoded size of a request without its proposals.
const REQUEST_HEAD_BYTES_MAX: usize = 4 * 11;

/// Encodes a request that forwards `proposals`, in two parts: the request's header and the proposal list.
pub(super) fn encode(
    request: &pb::ForwardRequest,
    proposals: &[pb::Proposal],
) -> (Head<REQUEST_HEAD_BYTES_MAX>, Vec<u8>) {
    let room_bytes =
        |proposal: &pb::Proposal| 11 + PROPOSAL_HEAD_BYTES_MAX + proposal.data.len() + PROPOSAL_TAIL_BYTES_MAX;
    let mut list = Vec::with_capacity(proposals.iter().map(room_bytes).sum());
    for proposal in proposals {
        let mut head = Head::<PROPOSAL_HEAD_BYTES_MAX>::new();
        head.number(PROPOSAL_SEQUENCE_TAG, proposal.sequence);
        if !proposal.data.is_empty() {
            head.length(DATA_TAG, proposal.data.len());
        }
        let mut tail = Head::<PROPOSAL_TAIL_BYTES_MAX>::new();
        tail.number(CHANGES_MEMBERS_TAG, u64::from(proposal.changes_members));
        tail.number(IS_LENIENT_TAG, u64::from(proposal.is_lenient));
        put_length(PROPOSAL_TAG, head.bytes().len() + proposal.data.len() + tail.bytes().len(), &mut list);
        list.extend_from_slice(head.bytes());
        list.extend_from_slice(&proposal.data);
        list.extend_from_slice(tail.bytes());
    }
    let mut head = Head::new();
    head.number(TERM_TAG, request.term);
    head.number(BOOT_TAG, request.boot);
    head.number(SEQUENCE_TAG, request.sequence);
    head.length(PROPOSE_TAG, list.len());
    (head, list)
}

/// Decodes a request that only forwards proposals, exactly as the generated code would, without copying their data.
/// Returns `None` for any other request and for malformed input.
pub(super) fn decode(bytes: &Bytes) -> Option<pb::ForwardRequest> {
    let mut request = pb::ForwardRequest::default();
    let mut rest = &bytes[..];
    while !rest.is_empty() {
        match key(&mut rest).ok()? {
            (TERM_TAG, NUMBER) => request.term = varint(&mut rest).ok()?,
            (BOOT_TAG, NUMBER) => request.boot = varint(&mut rest).ok()?,
            (SEQUENCE_TAG, NUMBER) => request.sequence = varint(&mut rest).ok()?,
            (PROPOSE_TAG, BYTES) if request.what.is_none() => {
                let proposals = decode_list(bytes, delimited(&mut rest).ok()?)?;
                request.what = Some(What::Propose(pb::Proposals { proposals }));
            }
            _ => return None,
        }
    }
    request.what.is_some().then_some(request)
}

/// Decodes the proposals in `rest`, which must be a subslice of `bytes`, so that their data is shared and not copied.
fn decode_list(bytes: &Bytes, mut rest: &[u8]) -> Option<Vec<pb::Proposal>> {
    let mut proposals = Vec::new();
    while !rest.is_empty() {
        match key(&mut rest).ok()? {
            (PROPOSAL_TAG, BYTES) => proposals.push(decode_one(bytes, delimited(&mut rest).ok()?)?),
            _ => return None,
        }
    }
    Some(proposals)
}

fn decode_one(bytes: &Bytes, mut rest: &[u8]) -> Option<pb::Proposal> {
    let mut proposal = pb::Proposal::default();
    while !rest.is_empty() {
        match key(&mut rest).ok()? {
            (PROPOSAL_SEQUENCE_TAG, NUMBER) => proposal.sequence = varint(&mut rest).ok()?,
            (DATA_TAG, BYTES) => proposal.data = bytes.slice_ref(delimited(&mut rest).ok()?),
            (CHANGES_MEMBERS_TAG, NUMBER) => proposal.changes_members = varint(&mut rest).ok()? != 0,
            (IS_LENIENT_TAG, NUMBER) => proposal.is_lenient = varint(&mut rest).ok()? != 0,
            _ => return None,
        }
    }
    Some(proposal)
}
