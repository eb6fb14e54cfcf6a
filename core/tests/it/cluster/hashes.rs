//! Tests the hash of the history that is stored with each compaction (contract, section 1.5 HashKV).

use detcd_core::api::{Request, Response, Status};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::{Input, Mark, MemoryUse, NodeConfig};

use crate::cluster::put;
use detcd_core::testing::cluster::{Cluster, snapshots_soon};

/// How many compactions a member remembers.
const REMEMBERED: usize = 10;

/// Returns a member's `HashKV` response: the hash, and the two revisions that come with it.
fn hash(cluster: &mut Cluster, at: usize, revision: i64) -> Result<(u32, i64, i64), Status> {
    let response = cluster.ask(at, Request::HashKv(pb::HashKvRequest { revision }))?;
    let Response::HashKv(pb::HashKvResponse { header, hash, compact_revision, hash_revision }) = response else {
        panic!("{response:?}")
    };
    assert_eq!(header.expect("a header").revision, cluster.node(at).view().revision(), "it names the present");
    Ok((hash, compact_revision, hash_revision))
}

/// Puts and deletes, so that a compaction finds something to remove; then compacts. The revision, and the hash up to
/// it before.
fn compact(cluster: &mut Cluster) -> (i64, Result<(u32, i64, i64), Status>) {
    for value in ["1", "2"] {
        for key in ["a", "b", "c"] {
            cluster.ask(0, put(key, value)).expect("put");
        }
    }
    cluster
        .ask(0, Request::DeleteRange(pb::DeleteRangeRequest { key: "b".into(), ..Default::default() }))
        .expect("gone");
    let revision = cluster.node(0).view().revision();
    let before = hash(cluster, 0, revision);
    cluster.ask(0, Request::Compact(pb::CompactionRequest { revision, physical: true })).expect("compacted");
    (revision, before)
}

fn small(config: &mut NodeConfig) {
    snapshots_soon(config);
    config.checkpoint_growth_percent = 0;
}

#[test]
fn the_hash_up_to_a_compaction_is_what_it_was_before_for_ten_compactions() {
    let mut cluster = Cluster::new(3, |_| {});
    cluster.leader();
    let compactions: Vec<_> = (0..=REMEMBERED).map(|_| compact(&mut cluster)).collect();
    assert_eq!(compactions[0].1.expect("known").1, -1, "nothing was compacted before the first one");
    for at in 0..3 {
        for (revision, before) in &compactions[1..] {
            assert_eq!(hash(&mut cluster, at, *revision), *before);
        }
        assert_eq!(hash(&mut cluster, at, compactions[0].0), Err(Status::Compacted));
        assert_eq!(hash(&mut cluster, at, compactions[1].0 + 1), Err(Status::Compacted), "there was no compaction");
    }
    assert!(cluster.marked(0, Mark::HashOfCompaction));
}

#[test]
fn who_asks_for_the_hash_of_a_compaction_waits_until_it_is_taken() {
    let mut cluster = Cluster::new(1, |_| {});
    cluster.leader();
    cluster.holds_hashes = true;
    // The first call is canceled while its hash is being computed, and the second before its hash has started.
    let forgotten: Vec<_> = (0..2).map(|_| compact(&mut cluster)).collect();
    let compactions: Vec<_> = (0..REMEMBERED).map(|_| compact(&mut cluster)).collect();
    for (revision, _) in forgotten {
        assert_eq!(hash(&mut cluster, 0, revision), Err(Status::Compacted));
    }
    let ask = |cluster: &mut Cluster, (revision, _): &(i64, _)| {
        cluster.call(0, Request::HashKv(pb::HashKvRequest { revision: *revision }))
    };
    let calls: Vec<_> = compactions.iter().map(|compaction| ask(&mut cluster, compaction)).collect();
    cluster.run_ms(30_000);
    assert_eq!(cluster.hashing.len(), 1, "one at a time");
    assert!(calls.iter().all(|call| !cluster.answers.contains_key(call)), "however long it takes");
    cluster.release_hashes();
    cluster.run_ms(1);
    assert!(calls.iter().all(|call| cluster.answers[call].is_ok()));
    for (revision, before) in compactions {
        assert_eq!(hash(&mut cluster, 0, revision), before);
    }
}

#[test]
fn a_hash_is_urgent_only_while_something_waits_for_it() {
    for reason in ["request", "compaction", "memory", "writes"] {
        let mut cluster = Cluster::new(1, |_| {});
        cluster.leader();
        cluster.holds_hashes = true;
        let (revision, _) = compact(&mut cluster);
        assert!(cluster.hashing.len() == 1 && !cluster.node(0).is_hash_urgent());
        if reason == "request" {
            cluster.call(0, Request::HashKv(pb::HashKvRequest { revision }));
        } else if reason == "memory" {
            cluster.input(0, Input::Memory(MemoryUse { used_bytes: 81 << 30, limit_bytes: 100 << 30 }));
        } else if reason == "writes" {
            for _ in 0..9 {
                assert!(!cluster.node(0).is_hash_urgent());
                cluster.ask(0, put("large", &"v".repeat(1_000_000))).expect("a put");
            }
        } else {
            compact(&mut cluster).1.expect("a hash");
        }
        cluster.run_ms(1);
        assert!(cluster.node(0).is_hash_urgent(), "{reason}");
        cluster.release_hashes();
        cluster.run_ms(1);
        assert!(!cluster.node(0).is_hash_urgent());
    }
}

#[test]
fn a_member_that_began_with_a_checkpoint_answers_from_what_is_left() {
    let mut cluster = Cluster::new(3, small);
    cluster.leader();
    let (revision, before) = compact(&mut cluster);
    for _ in 0..40 {
        cluster.ask(0, put("d", "1")).expect("put");
    }
    let left = hash(&mut cluster, 0, revision + 1).expect("not compacted");
    cluster.kill(1);
    cluster.open(1);
    cluster.run_ms(3_000);
    let (_, compacted, up_to) = hash(&mut cluster, 1, revision).expect("it can be read");
    assert_eq!((compacted, up_to), (revision, revision), "the compaction was no part of the log any more");
    assert_eq!(hash(&mut cluster, 1, revision + 1), Ok(left));
    assert_eq!(hash(&mut cluster, 0, revision), before, "the others still know");
}

#[test]
fn hashes_that_fall_behind_their_compactions_are_skipped_only_while_memory_is_scarce() {
    for (used_percent, is_skipped) in [(79, false), (80, true)] {
        let mut cluster = Cluster::new(1, |_| {});
        cluster.leader();
        cluster.holds_hashes = true;
        let revisions = [(); 3].map(|()| compact(&mut cluster).0);
        cluster.input(0, Input::Memory(MemoryUse { used_bytes: used_percent * 100, limit_bytes: 10_000 }));
        cluster.run_ms(1);
        cluster.release_hashes();
        let results = revisions.map(|revision| hash(&mut cluster, 0, revision).err());
        assert_eq!(results, [None, is_skipped.then_some(Status::Compacted), None]);
    }
}
