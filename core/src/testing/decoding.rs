//! Runs arbitrary client bytes through decoding and execution, and checks that nothing panics and that the state stays
//! consistent. The tests and the fuzz targets share it.

use std::time::Duration;

use crate::api::validate::{Limits, Proposal, check_size, is_read_only, propose, validate};
use crate::api::{Caller, ReadRequest, Request, Response, Status, read};
use crate::backup::{BackupWriter, Revisions, restore};
use crate::log::{ConfState, EntryKind, SnapshotMeta};
use crate::peer::{self, Speaker};
use crate::proto::detcdpeer::frame::Body;
use crate::proto::etcdserverpb as pb;
use crate::snapshot::{SnapshotLoader, SnapshotWriter};
use crate::state_machine::{Command, Compressor, StateMachine};
use crate::types::{ClusterId, LeaseId, NodeId, StreamId, Term};
use crate::watch::WatchHub;
use crate::{Instant, Member, NodeConfig, Outputs};
use bytes::Bytes;
use prost::Message;

/// etcd's defaults.
const LIMITS: Limits = Limits { txn_ops_max: 128, request_bytes_max: 1_572_864 };
const PROPOSAL: Proposal = Proposal { id: 1, drawn_lease: LeaseId(77), lease_ttl_min_s: 2 };

/// How far an input got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// The input could not be decoded.
    Undecodable,
    /// Stateless validation rejected the request.
    Refused(Status),
    /// The store executed the request, successfully or not.
    Answered,
}

/// Decodes the request of the RPC that `kind` selects.
fn decode(kind: u8, bytes: Bytes) -> Result<Request, prost::DecodeError> {
    Ok(match kind % 12 {
        0 => Request::Range(Message::decode(bytes)?),
        1 => Request::Put(Message::decode(bytes)?),
        2 => Request::DeleteRange(Message::decode(bytes)?),
        3..=5 => Request::Txn(Message::decode(bytes)?),
        6 => Request::Compact(Message::decode(bytes)?),
        7 => Request::LeaseGrant(Message::decode(bytes)?),
        8 => Request::LeaseRevoke(Message::decode(bytes)?),
        9 => Request::LeaseTimeToLive(Message::decode(bytes)?),
        10 => Request::Alarm(Message::decode(bytes)?),
        _ => Request::HashKv(Message::decode(bytes)?),
    })
}

/// A store with a few keys of some versions, a lease and a compaction.
fn store() -> StateMachine {
    let mut machine = StateMachine::default();
    let mut apply = |entry: pb::InternalRaftRequest| {
        machine.apply(machine.applied().next(), &Command::from(entry)).result.expect("it is valid");
    };
    let grant = pb::LeaseGrantRequest { id: 7, ttl: 60 };
    apply(pb::InternalRaftRequest { lease_grant: Some(grant), ..Default::default() });
    for (key, value, lease) in [("a", "1", 0), ("b", "", 7), ("a", "2", 7), ("a/b", "3", 0)] {
        let put = pb::PutRequest { key: key.into(), value: value.into(), lease, ..Default::default() };
        apply(pb::InternalRaftRequest { put: Some(put), ..Default::default() });
    }
    let compaction = pb::CompactionRequest { revision: 3, physical: false };
    apply(pb::InternalRaftRequest { compaction: Some(compaction), ..Default::default() });
    machine
}

/// Runs a client request. The first byte selects the RPC, and the rest is its encoded request.
pub fn call(data: &[u8]) -> Fate {
    let Some((kind, bytes)) = data.split_first() else { return Fate::Undecodable };
    let Ok(request) = decode(*kind, Bytes::copy_from_slice(bytes)) else { return Fate::Undecodable };
    if let Err(status) = validate(&request, &LIMITS) {
        return Fate::Refused(status);
    }
    match as_read(&request) {
        Some(read) => answer(read::execute(&store().view(), &read, pb::ResponseHeader::default())),
        None => write(request),
    }
}

fn as_read(request: &Request) -> Option<ReadRequest> {
    match request {
        Request::Range(range) => Some(ReadRequest::Range(range.clone())),
        Request::Txn(txn) if is_read_only(txn) => Some(ReadRequest::Txn(txn.clone())),
        Request::LeaseTimeToLive(request) => {
            Some(ReadRequest::LeaseTimeToLive { request: *request, remaining_ttl_s: Some(-1) })
        }
        Request::HashKv(request) => Some(ReadRequest::HashKv(*request)),
        _ => None,
    }
}

/// Encodes a write as a log entry, decodes that entry, and applies it to the store.
fn write(request: Request) -> Fate {
    let entry = propose(request, &Caller::Nobody, PROPOSAL).expect("it is a write");
    let bytes = Bytes::from(entry.encode_to_vec());
    if let Err(status) = check_size(bytes.len(), &LIMITS) {
        return Fate::Refused(status);
    }
    let command = Command::decode(EntryKind::Normal, &bytes).expect("what a client could send can be decoded again");
    let (mut machine, mut asked) = (store(), store());
    let applied = machine.apply(machine.applied().next(), &command);
    let as_asked = asked.apply(asked.applied().next(), &Command::from(entry));
    assert_eq!((&applied.result, machine.digest()), (&as_asked.result, asked.digest()), "the log keeps it as it is");
    assert_eq!(machine.digest(), machine.recompute_digest(), "the digest moves along with the state");
    answer(applied.result)
}

fn answer(result: Result<Response, Status>) -> Fate {
    if let Ok(mut response) = result {
        response.header_mut().get_or_insert_default();
        // Every field of it is looked at.
        assert!(!format!("{response:?}").is_empty());
    }
    Fate::Answered
}

/// Runs a sequence of watch requests, each prefixed with a one-byte length.
pub fn watch(mut data: &[u8]) -> Fate {
    let machine = store();
    let (view, header, now) = (machine.view(), pb::ResponseHeader::default(), Instant::default());
    let mut hub = WatchHub::new(1 << 10, Duration::from_secs(1)).with_fragment_bytes(100).with_slice_events(3);
    let mut out = Outputs::default();
    hub.open(StreamId(1));
    hub.credit(StreamId(1), 1 << 20, &view, &header, now, &mut out);
    let mut fate = Fate::Undecodable;
    while let Some((len, rest)) = data.split_first() {
        let (bytes, rest) = rest.split_at(rest.len().min(usize::from(*len)));
        data = rest;
        if let Ok(request) = pb::WatchRequest::decode(bytes) {
            hub.request(StreamId(1), request, &view, &header, now, &mut out);
            fate = Fate::Answered;
        }
    }
    while hub.pump(&view, &header, now, &mut out) {}
    fate
}

/// Processes `data` as a frame from a peer.
pub fn frame(data: &[u8]) -> Fate {
    match peer::decode(ClusterId(1), NodeId(2), NodeId(1), Bytes::copy_from_slice(data)) {
        Ok(_) => Fate::Answered,
        Err(_) => Fate::Undecodable,
    }
}

/// Returns a valid frame from member 2 that carries `raft` as its Raft message.
pub fn valid_frame(raft: Vec<u8>) -> Vec<u8> {
    let speaker = Speaker { cluster: ClusterId(1), member: NodeId(2), ..Speaker::default() };
    peer::encode(&speaker, NodeId(1), Body::Raft(raft.into())).into()
}

/// Returns a valid input for [`checkpoint`], with chunks of about `chunk_bytes`. If that is odd, the store has
/// compressed values.
pub fn valid_checkpoint(chunk_bytes: usize) -> Vec<u8> {
    let mut machine = store();
    for version in 0..3 * (chunk_bytes % 2) {
        let value = format!("{:?} {version}", (1_000..1_030).collect::<Vec<_>>()).into();
        let put = Some(pb::PutRequest { key: "c".into(), value, ..Default::default() });
        machine.apply(machine.applied().next(), &Command::from(pb::InternalRaftRequest { put, ..Default::default() }));
        machine.compress(&mut Compressor::new(0), u64::MAX);
    }
    let conf_state = ConfState { voters: vec![NodeId(1)], ..Default::default() };
    let meta = SnapshotMeta { index: machine.applied(), term: Term(1), conf_state };
    let mut writer = SnapshotWriter::new(machine.view(), meta, machine.view().cluster_id());
    let mut bytes = vec![50];
    while let Some(chunk) = writer.next_chunk(chunk_bytes) {
        bytes.extend_from_slice(&chunk);
    }
    bytes
}

/// Loads a checkpoint. The first byte sets the size of the pieces in which the rest is fed.
pub fn checkpoint(data: &[u8]) -> Fate {
    let Some((len, bytes)) = data.split_first() else { return Fate::Undecodable };
    let mut loader = SnapshotLoader::new();
    for piece in bytes.chunks(usize::from(*len).max(1)) {
        if loader.feed(piece).is_err() {
            return Fate::Undecodable;
        }
    }
    match loader.finish() {
        Ok((_, machine)) => {
            assert_eq!(machine.digest(), machine.recompute_digest(), "a checkpoint that is taken is whole");
            Fate::Answered
        }
        Err(_) => Fate::Undecodable,
    }
}

/// Returns a valid backup of the sample store.
pub fn valid_backup() -> Vec<u8> {
    let mut writer = BackupWriter::new(store().view(), Term(1));
    let mut bytes = Vec::new();
    while let Some(piece) = writer.next_piece(1) {
        bytes.extend_from_slice(&piece);
    }
    assert_eq!(bytes.len() as u64, writer.file_bytes());
    bytes
}

/// Restores `data` as a backup.
pub fn backup(data: &[u8]) -> Fate {
    let read = |offset: u64, len: usize| {
        let start = usize::try_from(offset).ok()?;
        data.get(start..start.checked_add(len)?).map(<[u8]>::to_vec)
    };
    let members = vec![Member { id: NodeId(9), name: "m".into(), peer_urls: vec!["http://m:1".into()] }];
    let config = NodeConfig::with_etcd_defaults(ClusterId(3), NodeId(9), members, 1);
    match restore(&read, &config, Revisions::default()) {
        Ok(machine) => {
            assert_eq!(machine.digest(), machine.recompute_digest(), "a backup that is taken is whole");
            Fate::Answered
        }
        Err(_) => Fate::Undecodable,
    }
}
