//! Auto-compaction keeps neither less nor much more than its retention (contract, section 4). A physical compaction
//! waits for the removal, and the hashes of the last ten compactions stay available (sections 1.1 and 1.5).

// `drills` requires: 1.1 Compact; 4 Auto-compaction
// `drills` forbids: 4 Auto-compaction

use detcd_core::api::{Request, Response, Status};
use detcd_core::config::AutoCompaction;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::types::Revision;

use super::checked_cluster::{CheckedCluster, TICK, between, put, txn};
use super::falsifier::Falsifier;
use crate::prng::{nth, permille};

/// The number of compactions whose hash a member keeps.
const HASHES_KEPT: usize = 10;

/// Writes one revision per tick, so that the size of the history is also its age.
pub(super) fn automatic(draw: u64, falsifier: &Falsifier) -> Result<(), String> {
    let (period_ticks, kept): (u32, Revision) = (between(nth(draw, 0), 5, 30), between(nth(draw, 1), 1, 10));
    let period = Revision::from(period_ticks);
    // The history is longest just before a compaction. Periodic mode samples the revision ten times per period.
    let (mode, retained) = if permille(nth(draw, 2), 500) {
        (AutoCompaction::Periodic(TICK * period_ticks), period..=2 * period + period / 10 + 1)
    } else {
        (AutoCompaction::Revisions { kept, every: TICK * period_ticks }, kept..=kept + period)
    };
    let mut cluster = CheckedCluster::start(falsifier, between(nth(draw, 3), 1, 3), nth(draw, 4), |config| {
        config.auto_compaction = mode
    })?;
    let (mut compacted, mut compacted_at) = (1, None);
    for tick in 0..5 * period_ticks {
        cluster.succeed(0, Request::Put(put("k", "")))?;
        cluster.wait(1)?;
        let view = cluster.view(cluster.leader);
        if view.compacted() > compacted {
            if compacted_at.replace(tick).is_some_and(|before| tick - before < period_ticks) {
                return Err(format!("{} compacts twice within its interval", crate::terse::terse(&mode)));
            }
            compacted = view.compacted();
        }
        let revisions = view.revision() - compacted;
        if revisions > *retained.end() || compacted > 1 && revisions < *retained.start() {
            let (mode, (least, most)) = (crate::terse::terse(&mode), retained.into_inner());
            return Err(format!(
                "{mode} retains {revisions} revisions, one per {TICK:?}, instead of {least} to {most}"
            ));
        }
    }
    Ok(())
}

/// Compacts a dozen times, and then asks for the hashes from just before each compaction.
pub(super) fn physical(draw: u64, falsifier: &Falsifier) -> Result<(), String> {
    let sweep_records = between(nth(draw, 0), 1, 8);
    let mut cluster = CheckedCluster::start(falsifier, 2, nth(draw, 1), |config| config.sweep_records = sweep_records)?;
    let place = between(nth(draw, 2), 0, 1);
    let mut hashes = Vec::new();
    cluster.defers_hashes = true;
    for round in 0..HASHES_KEPT + 2 {
        // More records than the next few entries remove in passing.
        let keys = if round < 2 { 100 } else { 1 };
        let puts = (0..keys).map(|n| pb::request_op::Request::RequestPut(put(&format!("k{n}"), "")));
        cluster.succeed(place, Request::Txn(txn(puts)))?;
        let revision = cluster.view(place).revision();
        hashes.push((revision, hash_kv(&mut cluster, place, revision)?));
        cluster.succeed(place, Request::Compact(pb::CompactionRequest { revision, physical: true }))?;
        if cluster.view(place).is_sweeping() {
            return Err("a physical compaction returns before its records are removed".into());
        }
    }
    for (age, (revision, before)) in hashes.into_iter().rev().enumerate() {
        if age >= HASHES_KEPT {
            cluster.fail(place, Request::HashKv(pb::HashKvRequest { revision }), Status::Compacted)?;
        } else if hash_kv(&mut cluster, place, revision)? != before {
            return Err(format!("HashKV of revision {revision} changes when that revision is compacted"));
        }
    }
    cluster.succeed(place, Request::Put(put("k", "")))?;
    let revision = cluster.view(place).revision();
    cluster.succeed(place, Request::Compact(pb::CompactionRequest { revision, physical: false }))?;
    let is_deferred = cluster.hashing.iter().any(|(owner, _)| *owner == place);
    if is_deferred { Ok(()) } else { Err("the hash of a compaction is urgent although nothing waits for it".into()) }
}

fn hash_kv(cluster: &mut CheckedCluster, place: usize, revision: Revision) -> Result<pb::HashKvResponse, String> {
    Ok(pb::HashKvResponse { header: None, ..call!(cluster, place, HashKv(pb::HashKvRequest { revision })) })
}
