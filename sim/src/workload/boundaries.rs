//! Moves the keys and revisions of some requests onto a boundary that exists in the run at that moment, or next to it.
//! Independent draws rarely hit one.

use bytes::Bytes;
use detcd_core::api::Request;
use detcd_core::proto::authpb::Permission;
use detcd_core::proto::etcdserverpb::request_op::Request as Op;
use detcd_core::proto::etcdserverpb::{PutRequest, TxnRequest};
use detcd_core::types::Revision;

use super::below_i64;
use crate::prng::{nth, permille};

/// Out of 1,000 requests or operations of a transaction, how many are aimed.
const AIMED_PERMILLE: u64 = 150;

/// The boundaries in the newest state of the cluster.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Boundaries<'a> {
    /// The newest revision.
    pub revision: Revision,
    /// The compacted revision, or 0.
    pub compacted: Revision,
    /// The permissions that clients have granted, oldest first.
    pub permissions: &'a [Permission],
}

impl Boundaries<'_> {
    /// Aims `request` at a boundary, or leaves it as it is.
    pub fn aim(&self, request: &mut Request, draw: u64) {
        let is_aimed = permille(draw, AIMED_PERMILLE);
        match request {
            Request::Range(range) if is_aimed && range.revision > 0 => self.aim_revision(&mut range.revision, draw),
            Request::HashKv(hash) if is_aimed => self.aim_revision(&mut hash.revision, draw),
            Request::Compact(compaction) if is_aimed => self.aim_revision(&mut compaction.revision, draw),
            Request::Range(range) if is_aimed && range.range_end.is_empty() => self.aim_key(&mut range.key, draw, draw),
            Request::Put(put) => self.aim_put(put, draw),
            Request::Txn(txn) => self.aim_txn(txn, draw),
            Request::RoleRevokePermission(revoke) if permille(nth(draw, 0), 700) => {
                let Some(granted) = self.permission(draw) else { return };
                (revoke.key, revoke.range_end) = (granted.key.clone(), granted.range_end.clone());
            }
            _ => {}
        }
    }

    fn aim_put(&self, put: &mut PutRequest, draw: u64) {
        // The keys of one lease lie on both sides of one permission's end.
        if put.lease != 0 && permille(nth(put.lease.cast_unsigned(), 0), 700) {
            self.aim_key(&mut put.key, put.lease.cast_unsigned(), draw);
        } else if permille(draw, AIMED_PERMILLE) && !put.key.is_empty() {
            self.aim_key(&mut put.key, draw, draw);
        }
    }

    /// Aims the revisions that a transaction reads at. A put is aimed only if it is the sole operation, because the
    /// keys of several puts must differ.
    fn aim_txn(&self, txn: &mut TxnRequest, draw: u64) {
        let is_sole = txn.compare.is_empty() && txn.success.len() == 1;
        for (n, op) in (10..).zip(txn.success.iter_mut().chain(&mut txn.failure)) {
            let draw = nth(draw, n);
            match &mut op.request {
                Some(Op::RequestRange(range)) if permille(draw, AIMED_PERMILLE) => {
                    self.aim_revision(&mut range.revision, draw);
                }
                Some(Op::RequestPut(put)) if is_sole && put.lease != 0 => self.aim_put(put, draw),
                Some(Op::RequestTxn(nested)) => self.aim_txn(nested, draw),
                _ => {}
            }
        }
    }

    /// Draws the compacted or the newest revision, or a neighbour.
    fn aim_revision(&self, revision: &mut Revision, draw: u64) {
        let boundary = if permille(nth(draw, 4), 500) { self.compacted } else { self.revision };
        if boundary > 1 {
            *revision = boundary - 1 + below_i64(nth(draw, 1), 3);
        }
    }

    /// Selects a recent permission by `which`. The choice stays while further ones are granted, until one of them wins.
    pub fn permission(&self, which: u64) -> Option<&Permission> {
        let recent = self.permissions.iter().zip(10..10 + self.permissions.len() as u32).rev().take(8);
        recent.max_by_key(|(_, n)| nth(which, u64::from(*n))).map(|(permission, _)| permission)
    }

    /// Draws the first key of a recent permission, or the first key after it. `which` selects the permission.
    fn aim_key(&self, key: &mut Bytes, which: u64, draw: u64) {
        let Some(Permission { key: first, range_end, .. }) = self.permission(which) else { return };
        *key = match &range_end[..] {
            _ if permille(nth(draw, 3), 500) => first.clone(),
            // The successors of the other keys would exceed `Plan::keys_max`.
            [] if first.starts_with(b"k") => [first, &b"\0"[..]].concat().into(),
            [] | [0] => first.clone(),
            _ => range_end.clone(),
        };
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use detcd_core::proto::etcdserverpb as pb;

    use super::*;

    #[test]
    fn requests_reach_both_sides_of_each_boundary() {
        let permissions = [Permission { perm_type: 0, key: "k1".into(), range_end: "k4".into() }];
        let boundaries = Boundaries { revision: 30, compacted: 20, permissions: &permissions };
        let (mut revisions, mut keys) = (BTreeSet::new(), BTreeSet::new());
        for n in 0..800 {
            let mut request =
                Request::Range(pb::RangeRequest { key: "a".into(), revision: n % 2 * 7, ..Default::default() });
            boundaries.aim(&mut request, nth(1, n.cast_unsigned()));
            let Request::Range(range) = request else { unreachable!() };
            revisions.insert(range.revision);
            keys.insert(range.key);
        }
        assert_eq!(revisions, [0, 7, 19, 20, 21, 29, 30, 31].into());
        assert_eq!(keys, ["a", "k1", "k4"].map(Bytes::from).into());
    }

    #[test]
    fn a_range_in_a_nested_transaction_reaches_the_next_revision() {
        let txn = |op| TxnRequest { success: vec![pb::RequestOp { request: Some(op) }], ..Default::default() };
        let nested = |revision| {
            let range = Op::RequestRange(pb::RangeRequest { revision, ..Default::default() });
            Request::Txn(txn(Op::RequestTxn(txn(range))))
        };
        assert!((0..400).any(|n| {
            let mut request = nested(0);
            Boundaries { revision: 30, compacted: 0, permissions: &[] }.aim(&mut request, nth(1, n));
            request == nested(31)
        }));
    }
}
