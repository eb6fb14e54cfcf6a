//! Generates the requests that the recorder sends to a real cluster: reads, writes, transactions and lease operations
//! on a few keys under one prefix. It never compacts.

use bytes::Bytes;
use detcd_core::api::{Request, Response};
use detcd_core::proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use detcd_core::proto::etcdserverpb::{self as pb, request_op::Request as Op};
use detcd_core::types::Revision;
use detcd_sim::prng::{below, nth};
use detcd_sim::sorted::SortedMap;

const KEYS: u64 = 8;
const TTL_S: i64 = 3;

/// The key prefix of one recording. Its range is from `NAME/` (inclusive) to `NAME0` (exclusive).
#[derive(Clone, Debug)]
pub(super) struct Prefix(pub String);

impl Prefix {
    pub fn range(&self) -> pb::RangeRequest {
        let [key, range_end] = ['/', '0'].map(|last| format!("{}{last}", self.0).into());
        pb::RangeRequest { key, range_end, ..Default::default() }
    }

    pub fn deletion(&self) -> Request {
        let pb::RangeRequest { key, range_end, .. } = self.range();
        Request::DeleteRange(pb::DeleteRangeRequest { key, range_end, prev_kv: false })
    }
}

/// One client's request generator. It remembers the client's lease and the revisions that the client has read.
#[derive(Debug, Default)]
pub(super) struct Load {
    modified: SortedMap<Bytes, Revision>,
    lease: i64,
}

impl Load {
    pub fn request(&mut self, prefix: &Prefix, draw: u64) -> Request {
        let key = |n: u64| Bytes::from(format!("{}/k{}", prefix.0, (nth(draw, 0) % KEYS + n) % KEYS));
        let prev_kv = nth(draw, 1).is_multiple_of(3);
        let put = |n| pb::PutRequest { key: key(n), value: format!("{draw:x}").into(), prev_kv, ..Default::default() };
        let get = |n| pb::RangeRequest { key: key(n), ..Default::default() };
        let ops = |ops: Vec<Op>| ops.into_iter().map(|op| pb::RequestOp { request: Some(op) }).collect();
        match (below(draw, 200), self.lease) {
            (0..60, _) => Request::Range(get(0)),
            (60..70, _) => Request::Range(prefix.range()),
            (70..125, _) => Request::Put(put(0)),
            (125..140, _) => {
                Request::DeleteRange(pb::DeleteRangeRequest { key: key(0), prev_kv, ..Default::default() })
            }
            (140..175, _) => {
                let target_union = Some(TargetUnion::ModRevision(self.modified.get(&key(0)).copied().unwrap_or(0)));
                let same =
                    pb::Compare { key: key(0), target: CompareTarget::Mod.into(), target_union, ..Default::default() };
                let (success, failure) = (ops(vec![Op::RequestPut(put(0))]), ops(vec![Op::RequestRange(get(0))]));
                Request::Txn(pb::TxnRequest { compare: vec![same], success, failure })
            }
            (175..192, _) => {
                let success = ops(vec![Op::RequestPut(put(0)), Op::RequestRange(get(1)), Op::RequestPut(put(2))]);
                Request::Txn(pb::TxnRequest { success, ..Default::default() })
            }
            // The client's previous lease is left to expire.
            (192, _) | (_, 0) => Request::LeaseGrant(pb::LeaseGrantRequest { ttl: TTL_S, id: 0 }),
            (193, _) => Request::LeaseRevoke(pb::LeaseRevokeRequest { id: std::mem::take(&mut self.lease) }),
            (194..197, id) => Request::LeaseKeepAlive(pb::LeaseKeepAliveRequest { id }),
            (_, lease) => Request::Put(pb::PutRequest {
                key: format!("{}/leased{}", prefix.0, draw % 32).into(),
                lease,
                ..put(0)
            }),
        }
    }

    pub fn learn(&mut self, response: &Response) {
        match response {
            Response::Range(resp) => self.modified.extend(resp.kvs.iter().map(|kv| (kv.key.clone(), kv.mod_revision))),
            Response::LeaseGrant(resp) => self.lease = resp.id,
            _ => {}
        }
    }
}
