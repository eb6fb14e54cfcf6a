//! Moves the keys and revisions of some requests onto a boundary that exists in the run at that moment, or next to it.
//! Independent draws rarely hit one.

use bytes::Bytes;
use detcd_core::api::Request;
use detcd_core::proto::authpb::Permission;
use detcd_core::types::Revision;

use super::below_i64;
use crate::prng::{below, nth, permille};

/// The boundaries in the newest state of the cluster.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Boundaries<'a> {
    /// The compacted revision, or 0.
    pub compacted: Revision,
    /// The permissions that clients have granted, oldest first.
    pub permissions: &'a [Permission],
}

impl Boundaries<'_> {
    /// Aims `request` at a boundary, or leaves it as it is.
    pub fn aim(&self, request: &mut Request, draw: u64) {
        let is_aimed = permille(draw, 150);
        match request {
            Request::Range(range) if is_aimed && range.revision > 0 => self.aim_revision(&mut range.revision, draw),
            Request::HashKv(hash) if is_aimed => self.aim_revision(&mut hash.revision, draw),
            Request::Compact(compaction) if is_aimed => self.aim_revision(&mut compaction.revision, draw),
            Request::Range(range) if is_aimed && range.range_end.is_empty() => self.aim_key(&mut range.key, draw, draw),
            // The keys of one lease lie on both sides of one permission's end.
            Request::Put(put) if put.lease != 0 && permille(nth(put.lease.cast_unsigned(), 0), 700) => {
                self.aim_key(&mut put.key, put.lease.cast_unsigned(), draw);
            }
            Request::Put(put) if is_aimed && !put.key.is_empty() => self.aim_key(&mut put.key, draw, draw),
            _ => {}
        }
    }

    /// Draws the compacted revision or a neighbour.
    fn aim_revision(&self, revision: &mut Revision, draw: u64) {
        if self.compacted > 1 {
            *revision = self.compacted - 1 + below_i64(nth(draw, 1), 3);
        }
    }

    /// Draws the first key of a recent permission, or the first key after it. `which` selects the permission.
    fn aim_key(&self, key: &mut Bytes, which: u64, draw: u64) {
        let age = below(nth(which, 2), self.permissions.len().clamp(1, 8) as u64) as usize;
        let Some(Permission { key: first, range_end, .. }) = self.permissions.iter().rev().nth(age) else { return };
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
        let boundaries = Boundaries { compacted: 20, permissions: &permissions };
        let (mut revisions, mut keys) = (BTreeSet::new(), BTreeSet::new());
        for n in 0..400 {
            let mut request =
                Request::Range(pb::RangeRequest { key: "a".into(), revision: n % 2 * 7, ..Default::default() });
            boundaries.aim(&mut request, nth(1, n.cast_unsigned()));
            let Request::Range(range) = request else { unreachable!() };
            revisions.insert(range.revision);
            keys.insert(range.key);
        }
        assert_eq!(revisions, [0, 7, 19, 20, 21].into());
        assert_eq!(keys, ["a", "k1", "k4"].map(Bytes::from).into());
    }
}
