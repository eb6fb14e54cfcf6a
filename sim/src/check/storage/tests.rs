use detcd_core::api::Request;
use detcd_core::types::{ClusterId, DiskOp, NodeId};

use super::*;
use crate::check::observations::judge;
use crate::machine::M1;

const SEGMENT: &str = "member/wal/0000000000000002-0000000000000009.wal";

/// Returns whether a member with one segment of 512 bytes may issue these actions.
fn passes(actions: Vec<DiskAction>) -> bool {
    let mut disk = Disk::default();
    disk.issue(DiskAction::Allocate { file: SEGMENT.into(), size_bytes: 512 }, true);
    let verdict = judge(Storage::new(&CheckConfig::new(1)), |run| {
        run.recover(M1, &[1]);
        for (op, action) in (1..).zip(actions) {
            run.io(M1, IoEvent::DiskIssued { op: DiskOp(op), action: &action, disk: &disk });
            disk.issue(action, true);
        }
    });
    verdict.is_ok()
}

#[test]
fn a_write_stays_within_the_allocated_size() {
    let write = |offset| vec![DiskAction::Append { file: SEGMENT.into(), offset, bytes: vec![0; 8].into() }];
    assert!(passes(write(504)));
    assert!(!passes(write(505)));
}

#[test]
fn wal_writes_in_flight_are_limited() {
    let fsyncs = |count| vec![DiskAction::Sync { file: SEGMENT.into() }; count];
    assert!(passes(fsyncs(1)));
    assert!(!passes(fsyncs(2)));
}

#[test]
fn a_new_segment_has_the_highest_number() {
    let create = |number: u64| {
        let to = format!("member/wal/{number:016x}-0000000000000000.wal").into();
        vec![DiskAction::Rename { from: "member/wal/next.tmp".into(), to }]
    };
    assert_eq!([1, 2, 3].map(|number| passes(create(number))), [false, false, true]);
}

#[test]
fn a_partial_checkpoint_is_removed_before_the_next_one_begins() {
    let create = |file: &str| DiskAction::Allocate { file: file.into(), size_bytes: 1 };
    let remove = DiskAction::Remove { file: "1.ckpt.tmp".into() };
    assert!(passes(vec![create("1.ckpt.tmp"), create("1.ckpt.tmp"), remove, create("2.ckpt.tmp")]));
    assert!(!passes(vec![create("1.ckpt.tmp"), create("2.ckpt.tmp")]));
}

#[test]
fn a_snapshot_record_needs_a_checkpoint_whose_contents_and_name_are_fsynced() {
    let file = || detcd_core::snapshot::checkpoint_name(Term(2), LogIndex(9)).into();
    let (mut disk, passes) =
        (Disk::default(), |disk: &Disk, index| files::check_snapshot_record(LogIndex(index), Term(2), disk).is_ok());
    let create = DiskAction::Allocate { file: file(), size_bytes: 8 };
    for action in [create, DiskAction::SyncDir { dir: "member/snap".into() }, DiskAction::Sync { file: file() }] {
        assert!(!passes(&disk, 9));
        disk.perform(action).expect("it has space");
    }
    assert!(passes(&disk, 9) && !passes(&disk, 10));
}

#[test]
fn a_wrong_reserve_is_reported_at_the_end_of_a_batch_of_calls() {
    let passes = |batches_calls: bool, steps: usize| {
        let usual = NodeConfig::with_etcd_defaults(ClusterId(1), NodeId(1), Vec::new(), 0);
        let verdict = judge(Storage::new(&CheckConfig::new(1)), |run| {
            run.io(M1, IoEvent::Recovered(&NodeConfig { batches_calls, ..usual }));
            run.call(M1, &Request::Put(Default::default()));
            for _ in 0..steps {
                run.end_step(M1);
            }
        });
        verdict.is_ok()
    };
    assert_eq!([passes(true, 1), passes(true, 2), passes(false, 1)], [true, false, false]);
}
