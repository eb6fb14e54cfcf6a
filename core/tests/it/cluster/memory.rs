//! Tests that a member which is low on memory copies the survivors of a compaction (contract, section 1.5 NOMEMORY).

use detcd_core::api::Request;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::state_machine::Position;
use detcd_core::testing::cluster::Cluster;
use detcd_core::{Input, MemoryUse};

use crate::cluster::put;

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
