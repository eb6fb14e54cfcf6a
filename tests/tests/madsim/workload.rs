//! Chooses a client's next request from the seed, the client's ID, the request's number and the earlier responses.

use std::collections::BTreeMap;

use bytes::Bytes;
use detcd_core::api::{Request, Response};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::seed::draw_below;

/// The number of keys: few enough that clients contend, and enough that old values survive.
const KEYS: u64 = 400;
/// How many keys a range request of the load returns at most.
const SCAN_LIMIT: i64 = 20;
/// One in this many requests is a compaction.
const COMPACT_EVERY: u64 = 2_000;
/// How many revisions behind the newest one a compaction or a historical read may be.
const PAST_REVISIONS: u64 = 500;
/// The longest TTL. It is short enough that some leases expire.
const TTL_S_MAX: u64 = 12;

/// The request generator of one client.
#[derive(Debug, Default)]
pub struct Workload {
    /// The last mod revision that the client has seen of each key.
    modified: BTreeMap<Bytes, i64>,
    /// Its lease, or 0.
    lease: i64,
    /// An earlier lease that it no longer renews, or 0.
    abandoned: i64,
}

impl Workload {
    /// Draws request `number` of `client`. `newest` is the newest revision that any client has seen.
    pub fn request(&self, seed: u64, client: u64, number: u64, newest: i64) -> Request {
        let draw = |word: u64, bound: u64| draw_below(seed, &[client, number, word], bound);
        let past = newest - draw(4, PAST_REVISIONS).cast_signed();
        if draw(5, COMPACT_EVERY) == 0 && past > 1 {
            return Request::Compact(pb::CompactionRequest { revision: past, ..Default::default() });
        }
        let revoke = |id| Request::LeaseRevoke(pb::LeaseRevokeRequest { id });
        match (draw(6, 100), self.kv_request(draw, format!("{client}.{number}").into())) {
            // An abandoned lease may have expired by now.
            (0, _) if self.abandoned != 0 && draw(8, 8) == 0 => revoke(self.abandoned),
            (0, _) if self.lease != 0 => revoke(self.lease),
            (1..4, _) if self.lease != 0 => Request::LeaseKeepAlive(pb::LeaseKeepAliveRequest { id: self.lease }),
            // No ID is granted twice.
            (0..5, _) => Request::LeaseGrant(pb::LeaseGrantRequest {
                id: (((client + 1) << 32) + number).cast_signed(),
                ttl: (2 + draw(7, TTL_S_MAX - 1)).cast_signed(),
            }),
            (5..25, Request::Put(put)) => Request::Put(pb::PutRequest { lease: self.lease, ..put }),
            (5..15, Request::Range(get)) if get.range_end.is_empty() && past > 1 => {
                Request::Range(pb::RangeRequest { revision: past, ..get })
            }
            (_, request) => request,
        }
    }

    /// Draws a read, or a write of `value` without a lease.
    fn kv_request(&self, draw: impl Fn(u64, u64) -> u64, value: Bytes) -> Request {
        let [key, other] = [1, 2].map(|word| Bytes::from(format!("k/{:04}", draw(word, KEYS))));
        match draw(0, 100) {
            0..50 => Request::Put(pb::PutRequest { key, value, prev_kv: draw(3, 4) == 0, ..Default::default() }),
            50..70 => Request::Range(pb::RangeRequest { key, ..Default::default() }),
            70..75 => Request::Range(pb::RangeRequest { key, serializable: true, ..Default::default() }),
            75..80 => Request::Range(pb::RangeRequest { key, limit: SCAN_LIMIT, ..all_keys() }),
            88.. if key != other => {
                Request::Txn(swap(&key, self.modified.get(&key).copied().unwrap_or(0), other, value))
            }
            _ => Request::DeleteRange(pb::DeleteRangeRequest { key, prev_kv: true, ..Default::default() }),
        }
    }

    /// Learns from the response to `request`, or from its failure.
    pub fn learn(&mut self, request: &Request, response: Option<&Response>) {
        match (request, response) {
            (Request::Put(put), Some(Response::Put(done))) => {
                self.modified.extend(done.header.map(|header| (put.key.clone(), header.revision)));
            }
            (Request::Range(get), Some(Response::Range(found))) if get.range_end.is_empty() && get.revision == 0 => {
                self.modified.insert(get.key.clone(), found.kvs.first().map_or(0, |kv| kv.mod_revision));
            }
            (Request::LeaseGrant(grant), Some(_)) => {
                let previous = std::mem::replace(&mut self.lease, grant.id);
                if self.abandoned == 0 {
                    self.abandoned = previous;
                }
            }
            (Request::LeaseKeepAlive(_), Some(Response::LeaseKeepAlive(renewed))) if renewed.ttl > 0 => {}
            (Request::LeaseKeepAlive(renewal), _) => self.forget(renewal.id),
            (Request::LeaseRevoke(revocation), _) => self.forget(revocation.id),
            (Request::Put(put), None) => self.forget(put.lease),
            _ => {}
        }
    }

    /// Stops using a lease that may be gone.
    fn forget(&mut self, lease: i64) {
        for known in [&mut self.lease, &mut self.abandoned] {
            if *known == lease {
                *known = 0;
            }
        }
    }
}

/// Returns a request for all keys of the workload.
pub fn all_keys() -> pb::RangeRequest {
    pb::RangeRequest { key: "k/".into(), range_end: "k0".into(), ..Default::default() }
}

/// Writes `key` and `other` if `key` still has the mod revision `expected`, and otherwise reads `key`.
fn swap(key: &Bytes, expected: i64, other: Bytes, value: Bytes) -> pb::TxnRequest {
    use pb::request_op::Request;
    let op = |request| pb::RequestOp { request: Some(request) };
    let put = |key, value| op(Request::RequestPut(pb::PutRequest { key, value, ..Default::default() }));
    let get = || op(Request::RequestRange(pb::RangeRequest { key: key.clone(), ..Default::default() }));
    let unchanged = pb::Compare {
        result: pb::compare::CompareResult::Equal.into(),
        target: pb::compare::CompareTarget::Mod.into(),
        key: key.clone(),
        target_union: Some(pb::compare::TargetUnion::ModRevision(expected)),
        ..Default::default()
    };
    pb::TxnRequest {
        compare: vec![unchanged],
        success: vec![put(key.clone(), value.clone()), get(), put(other, value)],
        failure: vec![get()],
    }
}
