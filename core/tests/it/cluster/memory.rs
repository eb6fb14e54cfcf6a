//! Tests that a member which is low on memory copies the survivors of a compaction (contract, section 1.5 NOMEMORY).

use detcd_core::api::Request;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::seed::draw_below;
use detcd_core::state_machine::Position;
use detcd_core::testing::cluster::Cluster;
use detcd_core::{Input, MemoryUse};

use crate::cluster::{get, put, value_of};

/// Passes a measurement to the member, and returns how many of its records then keep their memory.
fn records_in_place(cluster: &mut Cluster, percent: u64) -> usize {
    let before: Vec<_> = cluster.node(0).view().records_from(Position::default()).map(|it| it.downgrade()).collect();
    let digest = cluster.node(0).view().digest();
    cluster.input(0, Input::Memory(MemoryUse { used_bytes: percent << 20, limit_bytes: 100 << 20 }));
    cluster.run_ms(500);
    cluster.discarded[0].clear();
    assert_eq!(cluster.node(0).view().recompute_digest(), digest);
    before.iter().filter(|record| record.strong_count() > 0).count()
}

#[test]
fn survivors_are_copied_once_and_only_while_memory_is_scarce() {
    let mut cluster = Cluster::new(1, |config| config.apply_slice_keys = 7);
    cluster.leader();
    for number in 0..100 {
        cluster.ask(0, put(&format!("k{}", number % 50), "v")).unwrap();
    }
    cluster.run_ms(2_000);
    assert_eq!(records_in_place(&mut cluster, 80), 100);
    let revision = cluster.node(0).view().revision();
    cluster.ask(0, Request::Compact(pb::CompactionRequest { revision, physical: true })).unwrap();
    assert_eq!([79, 80, 80].map(|percent| records_in_place(&mut cluster, percent)), [50, 0, 50]);
}

#[test]
fn a_compacted_version_is_copied_with_the_survivor_that_was_compressed_against_it() {
    let mut cluster = Cluster::new(1, |config| {
        config.compress_hot_bytes = 0;
        config.compress_step_bytes = 1;
    });
    cluster.leader();
    cluster.run_ms(2_000);
    let text: String = (0..2_000).map(|number| draw_below(1, &[number], 100).to_string()).collect();
    for version in 0..2 {
        cluster.ask(0, put("k", &format!("{text}{version}"))).unwrap();
    }
    cluster.run_ms(2_000);
    let base = cluster.node(0).view().records_from(Position::default()).next().unwrap().downgrade();
    for _ in 0..50 {
        cluster.ask(0, put("other", "v")).unwrap();
    }
    let revision = cluster.node(0).view().revision();
    cluster.ask(0, Request::Compact(pb::CompactionRequest { revision, physical: true })).unwrap();
    assert!(records_in_place(&mut cluster, 79) == 2 && base.strong_count() > 0);
    assert!(records_in_place(&mut cluster, 80) == 0 && base.strong_count() == 0);
    assert_eq!(value_of(cluster.ask(0, get("k"))), Some(format!("{text}1")));
}
