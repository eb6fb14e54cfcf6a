//! The disk loses everything that `DiskAction` allows it to lose. Otherwise the crash tests would prove nothing.

use std::collections::BTreeSet;

use super::*;

fn files(named: &[(&str, &[u8])]) -> Files {
    named.iter().map(|(name, content)| (name.to_string(), content.to_vec())).collect()
}

fn write(file: &str, offset: u64, bytes: &[u8]) -> DiskAction {
    DiskAction::Append { file: file.into(), offset, bytes: Bytes::copy_from_slice(bytes) }
}

fn perform(disk: &mut Disk, actions: impl IntoIterator<Item = DiskAction>) {
    actions.into_iter().for_each(|action| drop(disk.perform(&action).unwrap()));
}

/// Returns the different files that `crash` leaves over many seeds.
fn outcomes(disk: &Disk, crash: fn(&mut Disk, u64)) -> BTreeSet<Files> {
    let outcome = |seed| {
        let mut disk = disk.clone();
        crash(&mut disk, seed);
        disk.files
    };
    (0..2_000).map(outcome).collect()
}

#[test]
fn an_fsync_covers_only_earlier_writes_and_only_once_it_completes() {
    let mut disk = Disk::of(files(&[("d/f", b"..")]));
    perform(&mut disk, [write("d/f", 0, b"a")]);
    disk.issue(DiskOp(1), &DiskAction::Sync { file: "d/f".into() }).unwrap();
    perform(&mut disk, [write("d/f", 1, b"b")]);
    assert_eq!(outcomes(&disk, Disk::lose_power_at_random).len(), 4);
    disk.complete(DiskOp(1));
    let expected = [files(&[("d/f", b"a.")]), files(&[("d/f", b"ab")])];
    assert_eq!(outcomes(&disk, Disk::lose_power_at_random), expected.into());
}

#[test]
fn a_power_loss_keeps_any_subset_of_the_sectors_of_a_write() {
    let mut disk = Disk::of(files(&[("d/f", &[0; 1_536])]));
    perform(&mut disk, [write("d/f", 500, &[1; 600])]);
    let outcomes = outcomes(&disk, Disk::lose_power_at_random);
    let written = outcomes.iter().map(|files| files["d/f"].iter().filter(|byte| **byte == 1).count());
    assert_eq!(written.collect::<BTreeSet<_>>(), [0, 12, 76, 88, 512, 524, 588, 600].into());
}

#[test]
fn names_are_durable_only_after_an_fsync_of_their_own_directory() {
    let mut disk = Disk::of(files(&[("d/tmp", b"old")]));
    let (file, rename) = ("d/tmp", DiskAction::Rename { from: "d/tmp".into(), to: "d/f".into() });
    let allocate = DiskAction::Allocate { file: file.into(), size_bytes: 3 };
    perform(&mut disk, [DiskAction::Remove { file: file.into() }, allocate, write(file, 0, b"new")]);
    perform(&mut disk, [DiskAction::Sync { file: file.into() }, rename, DiskAction::SyncDir { dir: "e".into() }]);
    let named = [("d/tmp", b"old"), ("d/tmp", b"new"), ("d/f", b"old"), ("d/f", b"new")];
    let expected = named.into_iter().map(|(name, content)| files(&[(name, content)])).chain([Files::new()]);
    assert_eq!(outcomes(&disk, Disk::lose_power_at_random), expected.collect());
    perform(&mut disk, [DiskAction::SyncDir { dir: "d".into() }]);
    assert_eq!(outcomes(&disk, Disk::lose_power_at_random), [files(&[("d/f", b"new")])].into());
}

#[test]
fn a_kill_may_undo_only_the_operations_in_flight() {
    let mut disk = Disk::of(files(&[("d/f", b"..")]));
    perform(&mut disk, [write("d/f", 0, b"a")]);
    disk.issue(DiskOp(1), &write("d/f", 1, b"b")).unwrap();
    assert_eq!(outcomes(&disk, Disk::kill), [files(&[("d/f", b"a.")]), files(&[("d/f", b"ab")])].into());
    disk.kill(0);
    disk.lose_power(|_| false);
    assert_eq!(disk.content("d/f"), b"..");
}

#[test]
fn after_a_failed_fsync_a_write_can_be_read_but_never_becomes_durable() {
    let mut disk = Disk::of(files(&[("d/f", b"..")]));
    perform(&mut disk, [write("d/f", 0, b"a")]);
    disk.fail_syncs();
    perform(&mut disk, [write("d/f", 1, b"b"), DiskAction::Sync { file: "d/f".into() }]);
    assert_eq!(outcomes(&disk, Disk::kill), [files(&[("d/f", b"ab")])].into());
    assert_eq!(outcomes(&disk, Disk::lose_power_at_random), [files(&[("d/f", b".b")])].into());
}
