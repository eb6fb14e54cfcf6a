//! Tests of the WAL writer: group commit, out-of-order completions, segment rotation, full disks and I/O errors.

use super::*;
use crate::input::DiskError;
use crate::log::HardState;
use crate::wal::{Claim, WriteId};

fn state(term: u64, vote: u64, commit: u64) -> HardState {
    HardState { term: Term(term), vote: NodeId(vote), commit: LogIndex(commit) }
}

fn is_sync(action: &DiskAction) -> bool {
    matches!(action, DiskAction::Sync { .. })
}

/// Returns the operations in flight on the WAL's segments.
fn log_ops(wal: &Incarnation) -> Vec<&DiskAction> {
    let is_log = |action: &&DiskAction| match action {
        DiskAction::Append { file, .. } | DiskAction::Sync { file } => file.ends_with(".wal"),
        _ => false,
    };
    wal.outstanding.iter().map(|(_, _, action)| action).filter(is_log).collect()
}

#[test]
fn appends_between_two_flushes_share_one_write_and_one_sync() {
    let mut wal = Incarnation::fresh(&small_config());
    let first = wal.writer.append([entry(1, 1, b"a")], Some(state(1, 1, 0)), None);
    let second = wal.writer.append([entry(1, 2, b"b")], None, None);
    assert!(first < second);
    wal.writer.flush(&mut wal.queue);
    wal.issue();
    assert_eq!(log_ops(&wal).len(), 2);
    let written = wal.complete(0);
    assert_eq!(written.durable, None, "written is not durable");
    let synced = wal.complete(0);
    assert_eq!(synced.durable, Some(second));
    assert_eq!(wal.writer.durable(), second);
}

/// A fresh log with so many writes of one entry each, as far as they may be in flight.
fn wal_with_writes(count: u64) -> Incarnation {
    let mut wal = Incarnation::fresh(&small_config());
    for index in 1..=count {
        wal.writer.append([entry(1, index, b"x")], None, None);
        wal.writer.flush(&mut wal.queue);
    }
    wal.issue();
    wal
}

#[test]
fn no_more_writes_are_in_flight_than_allowed() {
    let mut wal = wal_with_writes(3);
    assert_eq!(log_ops(&wal).len(), 4, "two writes and their syncs");
    wal.settle();
    assert_eq!(wal.writer.durable(), WriteId(3));
}

#[test]
fn a_later_sync_makes_the_earlier_write_durable_and_the_earlier_sync_adds_nothing() {
    let mut wal = wal_with_writes(2);
    assert!(is_sync(&wal.outstanding[3].2));
    assert_eq!(wal.complete(0).durable, None);
    assert_eq!(wal.complete(1).durable, None);
    assert_eq!(wal.complete(1).durable, Some(WriteId(2)));
    assert_eq!(wal.complete(0).durable, None);
}

#[test]
fn a_sync_counts_when_no_write_before_it_can_fail_any_more() {
    let mut wal = wal_with_writes(2);
    assert!(is_sync(&wal.outstanding[1].2) && is_sync(&wal.outstanding[3].2));
    assert_eq!(wal.complete(3).durable, None, "neither write is reported");
    assert_eq!(wal.complete(2).durable, None, "the first one is not");
    assert_eq!(wal.complete(0).durable, Some(WriteId(2)));
    assert_eq!(wal.complete(0).durable, None);

    let third = wal.writer.append([entry(1, 3, b"x")], None, None);
    wal.writer.flush(&mut wal.queue);
    wal.writer.append([entry(1, 4, b"x")], None, None);
    wal.writer.flush(&mut wal.queue);
    wal.issue();
    assert_eq!(wal.complete(3).durable, None);
    assert_eq!(wal.complete(0).durable, Some(third), "its own write is reported, the next one is not");
}

#[test]
fn a_commit_index_alone_waits_for_the_next_write_and_nobody_waits_for_it() {
    let mut wal = Incarnation::fresh(&small_config());
    let write = wal.writer.append([entry(1, 1, b"x")], Some(state(1, 1, 0)), None);
    wal.settle();
    assert_eq!(wal.writer.append([], Some(state(1, 1, 1)), None), write);
    assert_eq!(wal.writer.append([], Some(state(1, 1, 1)), None), write, "the same again is nothing");
    wal.settle();
    assert!(wal.writer.pending_bytes() > 0);
    wal.append(&[entry(1, 2, b"y")]);
    assert_eq!(wal.writer.pending_bytes(), 0);
    let recovered = recover(&small_config(), &mut wal.disk).unwrap();
    assert_eq!(recovered.hard_state, state(1, 1, 1));
}

#[test]
fn a_changed_vote_alone_is_synced() {
    let mut wal = Incarnation::fresh(&small_config());
    let before = wal.writer.durable();
    let write = wal.writer.append([], Some(state(2, 1, 0)), None);
    assert!(write > before);
    wal.settle();
    assert_eq!(wal.writer.durable(), write);
    wal.disk.lose_power_at_random(1);
    assert_eq!(recover(&small_config(), &mut wal.disk).unwrap().hard_state, state(2, 1, 0));
}

#[test]
fn a_stop_makes_everything_durable_and_marks_it() {
    let config = small_config();
    let mut wal = Incarnation::fresh(&config);
    wal.append(&[entry(1, 1, b"x")]);
    wal.writer.append([], Some(state(1, 1, 1)), None);
    let mut disk = wal.stop();
    disk.lose_power_at_random(1);
    let recovered = recover(&config, &mut disk).unwrap();
    assert_eq!(recovered.hard_state.commit, LogIndex(1));
    assert_eq!(recovered.start.watermark.durable.offset, recovered.start.tail.offset);
}

#[test]
fn every_incarnation_has_another_boot_number() {
    let config = small_config();
    let mut disk = Incarnation::fresh(&config).stop();
    for boot in 2..6 {
        let (mut wal, recovered) = Incarnation::begin(&config, disk).unwrap();
        assert_eq!((recovered.boot, wal.writer.boot()), (boot, boot));
        assert!(!wal.writer.is_open(), "the boot is not durable yet");
        wal.settle();
        assert!(wal.writer.is_open());
        wal.disk.lose_power_at_random(boot);
        disk = wal.disk;
    }
}

#[test]
fn appends_before_the_log_is_open_are_kept() {
    let config = small_config();
    let (mut wal, _) = Incarnation::begin(&config, Disk::default()).unwrap();
    let write = wal.writer.append([entry(1, 1, b"early")], None, None);
    wal.settle();
    assert_eq!(wal.writer.durable(), write);
}

#[test]
fn segments_are_cut_and_named_by_the_next_index() {
    let config = small_config();
    let mut wal = Incarnation::fresh(&config);
    for index in 1..=30 {
        wal.append(&[entry(1, index, &[7; 200])]);
    }
    let segments = wal.segments();
    assert_eq!(segments.len(), 4);
    assert_eq!(segments[1], "member/wal/0000000000000001-0000000000000009.wal");
    let recovered = recover(&config, &mut wal.disk).unwrap();
    assert_eq!(recovered.entries.len(), 30);
    assert_eq!(recovered.cut, None);
}

#[test]
fn a_record_longer_than_a_segment_gets_a_segment_of_its_size() {
    let config = small_config();
    let mut wal = Incarnation::fresh(&config);
    wal.append(&[entry(1, 1, &[1; 100]), entry(1, 2, &[2; 5000]), entry(1, 3, &[3; 100])]);
    assert_eq!(wal.writer.durable(), WriteId(1));
    let recovered = recover(&config, &mut wal.disk).unwrap();
    assert_eq!(recovered.entries[1].data.len(), 5000);
    assert_eq!(recovered.entries.len(), 3);
}

#[test]
fn released_segments_go_oldest_first_and_the_one_with_the_index_stays() {
    let config = small_config();
    let mut wal = Incarnation::fresh(&config);
    for index in 1..=30 {
        wal.append(&[entry(1, index, &[7; 200])]);
    }
    let before = wal.segments();
    wal.writer.append([], Some(state(1, 1, 20)), Some(mark(1, 20)));
    wal.settle();
    wal.writer.release_before(LogIndex(20), &mut wal.queue);
    wal.settle();
    assert_eq!(wal.segments(), before[2..], "index 20 is in the third segment, which begins with 17");
    assert_eq!(wal.disk.content(&before[1]), Vec::<u8>::new());
    let recovered = recover(&config, &mut wal.disk).unwrap();
    assert_eq!((recovered.first_index, recovered.last_index()), (LogIndex(17), LogIndex(30)));
    assert!(recovered.continues_from(LogIndex(20), Term(1)));
    assert!(!recovered.continues_from(LogIndex(20), Term(2)));
    assert!(!recovered.continues_from(LogIndex(15), Term(1)));
    assert_eq!(recovered.entries_after(LogIndex(20))[0].index, LogIndex(21));
    assert_eq!(recovered.marks, [mark(1, 20)]);
}

#[test]
fn removals_that_a_crash_undoes_are_made_again() {
    let config = small_config();
    let mut wal = Incarnation::fresh(&config);
    for index in 1..=30 {
        wal.append(&[entry(1, index, &[7; 200])]);
    }
    let before = wal.segments();
    let kept = wal.disk.content(&before[0]);
    wal.writer.release_before(LogIndex(20), &mut wal.queue);
    wal.settle();
    wal.disk.put(&before[0], kept);
    let (mut wal, recovered) = Incarnation::begin(&config, wal.disk).unwrap();
    assert_eq!(recovered.first_index, LogIndex(17));
    wal.settle();
    assert!(wal.disk.content(&before[0]).is_empty());
}

#[test]
fn a_checkpoint_of_a_leader_replaces_the_log() {
    let config = small_config();
    let mut wal = Incarnation::fresh(&config);
    wal.append(&[entry(1, 1, b"a"), entry(1, 2, b"b")]);
    wal.writer.append([], Some(state(3, 0, 90)), Some(mark(3, 90)));
    wal.append(&[entry(3, 91, b"c")]);
    let recovered = recover(&config, &mut wal.disk).unwrap();
    assert_eq!(recovered.first_index, LogIndex(91));
    assert_eq!(recovered.entries, [entry(3, 91, b"c")]);
    assert!(recovered.continues_from(LogIndex(90), Term(3)));

    wal.writer.append([], None, Some(mark(4, 91)));
    wal.settle();
    let recovered = recover(&config, &mut wal.disk).unwrap();
    assert_eq!(recovered.entries, [], "the entry at 91 was another one");
    assert_eq!(recovered.first_index, LogIndex(92));
    assert_eq!(recovered.hard_state, state(4, 0, 91), "term and commit index are those that the mark proves");
}

#[test]
fn the_entry_that_shows_that_a_checkpoint_replaced_the_log_is_not_released() {
    let config = small_config();
    let mut wal = Incarnation::fresh(&config);
    for index in 1..=30 {
        wal.append(&[entry(1, index, &[7; 200])]);
    }
    // Index 8 is the last in the first segment: without it the entries behind it would seem to go on from the mark.
    wal.writer.append([], Some(state(2, 0, 8)), Some(mark(2, 8)));
    wal.settle();
    wal.writer.release_before(LogIndex(9), &mut wal.queue);
    wal.settle();
    let recovered = recover(&config, &mut wal.disk).unwrap();
    assert_eq!((recovered.first_index, recovered.entries.len()), (LogIndex(9), 0));

    let (mut wal, _) = Incarnation::begin(&config, wal.disk).unwrap();
    wal.settle();
    wal.writer.release_before(LogIndex(9), &mut wal.queue);
    wal.settle();
    assert_eq!(recover(&config, &mut wal.disk).unwrap().entries, []);

    wal.append(&[entry(2, 9, b"on")]);
    wal.writer.release_before(LogIndex(9), &mut wal.queue);
    wal.settle();
    assert_eq!(wal.segments()[0], "member/wal/0000000000000001-0000000000000009.wal");
    assert_eq!(recover(&config, &mut wal.disk).unwrap().entries, [entry(2, 9, b"on")]);
}

#[test]
fn a_term_that_only_an_entry_proves_gets_a_record_before_the_log_is_open() {
    let config = small_config();
    let mut wal = Incarnation::fresh(&config);
    wal.append(&[entry(3, 1, b"a")]);
    let (mut wal, recovered) = Incarnation::begin(&config, wal.disk).unwrap();
    assert_eq!(recovered.hard_state, state(3, 0, 0));
    while !wal.writer.is_open() {
        assert_eq!(wal.writer.durable(), WriteId(0));
        wal.complete(0);
    }
    wal.disk.lose_power_at_random(1);
    let recovered = recover(&config, &mut wal.disk).unwrap();
    assert_eq!(recovered.start.recorded_state, state(3, 0, 0));
}

#[test]
fn a_change_of_members_proves_that_the_one_before_it_is_committed() {
    let config = small_config();
    let change = |term, index| Entry { kind: EntryKind::ConfChange, ..entry(term, index, b"change") };
    for (entries, commit) in [
        (vec![change(2, 1), entry(2, 2, b"a"), change(2, 3)], 1),
        (vec![change(2, 1), change(3, 2), change(3, 3), entry(3, 4, b"a")], 2),
        (vec![entry(2, 1, b"a"), change(2, 2)], 0),
        (vec![change(1, 1), change(1, 2), change(2, 3)], 0),
    ] {
        let mut wal = Incarnation::fresh(&config);
        wal.append(&entries);
        assert_eq!(recover(&config, &mut wal.disk).unwrap().hard_state.commit, LogIndex(commit), "{entries:?}");
    }
}

#[test]
fn overwritten_entries_are_gone() {
    let config = small_config();
    let mut wal = Incarnation::fresh(&config);
    wal.append(&[entry(1, 1, b"a"), entry(1, 2, b"b"), entry(1, 3, b"c")]);
    wal.append(&[entry(2, 2, b"d")]);
    let recovered = recover(&config, &mut wal.disk).unwrap();
    assert_eq!(recovered.entries, [entry(1, 1, b"a"), entry(2, 2, b"d")]);
    assert_eq!(recovered.hard_state.term, Term(2));
}

#[test]
fn a_full_disk_is_survived() {
    let config = small_config();
    let mut wal = Incarnation::fresh(&config);
    wal.disk.is_full = true;
    let mut index = 0;
    while wal.writer.has_space() {
        index += 1;
        wal.append(&[entry(1, index, &[7; 150])]);
        assert!(index < 100, "the disk never gets full");
    }
    let durable = wal.writer.durable();
    for _ in 0..20 {
        index += 1;
        wal.append(&[entry(1, index, &[7; 150])]);
    }
    assert!(wal.writer.durable() < WriteId(index), "what does not fit is not durable");
    assert!(wal.writer.durable() >= durable, "the reserve is still used");
    wal.writer.retry_allocate(&mut wal.queue);
    wal.issue();
    assert!(!wal.writer.has_space(), "to ask for room is not to have it");
    wal.settle();
    wal.writer.retry_allocate(&mut wal.queue);
    wal.settle();
    assert!(!wal.writer.has_space());
    wal.disk.is_full = false;
    wal.writer.retry_allocate(&mut wal.queue);
    wal.settle();
    assert!(wal.writer.has_space());
    assert_eq!(wal.writer.durable(), WriteId(index));
    assert_eq!(recover(&config, &mut wal.disk).unwrap().entries.len() as u64, index);
}

#[test]
fn space_counts_as_regained_when_the_failed_allocation_succeeds() {
    let mut wal = Incarnation::fresh(&small_config());
    let regained = |wal: &mut Incarnation| {
        wal.writer.retry_allocate(&mut wal.queue);
        wal.writer.flush(&mut wal.queue);
        wal.issue();
        let mut regained = 0;
        while !wal.outstanding.is_empty() {
            regained += usize::from(wal.complete(0).regained_space);
        }
        regained
    };
    let mut index = 0;
    for is_full in [false, true] {
        wal.disk.is_full = is_full;
        let before = wal.segments().len();
        while wal.segments().len() == before {
            index += 1;
            wal.writer.append([entry(1, index, &[7; 150])], None, None);
            assert_eq!(regained(&mut wal), 0, "what was never refused is not regained");
        }
    }
    assert_eq!(regained(&mut wal), 0, "the disk is still full");
    wal.disk.is_full = false;
    assert_eq!(regained(&mut wal), 1);
    assert_eq!(regained(&mut wal), 0, "once is enough");
}

#[test]
fn a_rotation_is_reported_once_writes_go_to_the_new_segment() {
    let mut wal = Incarnation::fresh(&small_config());
    let mut rotations = 0;
    for index in 1..=60 {
        wal.writer.append([entry(1, index, &[7; 150])], None, None);
        wal.writer.flush(&mut wal.queue);
        wal.issue();
        while !wal.outstanding.is_empty() {
            let before = wal.segments().len();
            let rotated = wal.complete(0).rotated;
            assert_eq!(wal.segments().len() - before, usize::from(rotated));
            rotations += usize::from(rotated);
        }
    }
    assert_eq!(rotations, wal.segments().len() - 1, "opening the first one is no rotation");
    assert!(rotations > 2);
}

#[test]
fn on_a_full_disk_space_is_reserved_for_essential_records() {
    let config = small_config();
    let mut wal = Incarnation::fresh(&config);
    wal.disk.is_full = true;
    let (mut index, mut refused_at) = (0, Vec::new());
    for claim in [Claim::Proposal, Claim::Replication, Claim::Relief] {
        while wal.writer.has_space_for(60, claim) {
            index += 1;
            wal.append(&[entry(1, index, &[7; 10])]);
        }
        refused_at.push(index);
    }
    assert!(refused_at.is_sorted_by(|earlier, later| earlier < later), "{refused_at:?}");
    let vote = wal.writer.append([], Some(state(9, 1, 0)), None);
    wal.settle();
    assert_eq!(wal.writer.durable(), vote, "a vote finds room even then");
}

#[test]
fn a_full_disk_delays_creation_and_can_be_stopped() {
    let config = small_config();
    let full = Disk::full();
    let (mut wal, _) = Incarnation::begin(&config, full).unwrap();
    wal.settle();
    assert!(!wal.writer.is_open() && !wal.writer.has_space());
    wal.writer.retry_allocate(&mut wal.queue);
    wal.settle();
    assert!(!wal.writer.is_open());
    wal.disk.is_full = false;
    wal.writer.retry_allocate(&mut wal.queue);
    wal.settle();
    assert!(wal.writer.is_open() && wal.writer.has_space());

    let full = Disk::full();
    let (wal, _) = Incarnation::begin(&config, full).unwrap();
    wal.stop();
}

#[test]
fn a_stop_on_a_full_disk_ends() {
    let config = small_config();
    let mut wal = Incarnation::fresh(&config);
    wal.disk.is_full = true;
    for index in 1..30 {
        wal.append(&[entry(1, index, &[7; 150])]);
    }
    let durable = wal.writer.durable();
    let mut disk = wal.stop();
    assert_eq!(recover(&config, &mut disk).unwrap().entries.len() as u64, durable.0);
}

#[test]
fn a_failed_write_or_sync_is_a_reason_to_halt_that_names_file_and_operation() {
    for (at, what) in [(0, "write"), (1, "sync")] {
        let mut wal = Incarnation::fresh(&small_config());
        wal.writer.append([entry(1, 1, b"x")], None, None);
        wal.writer.flush(&mut wal.queue);
        wal.issue();
        let (_, op, _) = wal.outstanding[at];
        let failed = Err(DiskError::Io("input/output error".to_owned()));
        let halt = wal.writer.on_disk_done(op, &failed, &mut wal.queue).unwrap_err();
        let what = format!("{what} member/wal/0000000000000000-0000000000000000.wal");
        assert_eq!(halt, HaltReason::Disk { what, error: "input/output error".to_owned() });
    }
}

/// Returns the index of the first operation in flight that matches.
fn under_way(wal: &Incarnation, is_it: impl Fn(&DiskAction) -> bool) -> Option<usize> {
    wal.outstanding.iter().position(|(_, _, action)| is_it(action))
}

/// Completes all operations except this write, and then the write, whose failure must halt the WAL.
fn settle_and_fail(wal: &mut Incarnation, is_it: impl Fn(&DiskAction) -> bool) {
    let is_write = |action: &DiskAction| matches!(action, DiskAction::Append { .. }) && is_it(action);
    while let Some(other) = under_way(wal, |action| !is_write(action)) {
        wal.complete(other);
    }
    let failing = under_way(wal, is_write).expect("its write is not reported");
    wal.try_complete(failing).expect_err("its write fails");
}

#[test]
fn a_segment_gets_its_name_when_the_write_of_its_header_can_fail_no_more() {
    let config = small_config();
    let is_header = |action: &DiskAction| match action {
        DiskAction::Append { file, .. } | DiskAction::Sync { file } => file.ends_with("1.tmp"),
        _ => false,
    };
    let is_rename = |action: &DiskAction| matches!(action, DiskAction::Rename { .. });
    for fails in [false, true] {
        let mut wal = Incarnation::fresh(&config);
        let mut index = 0;
        while under_way(&wal, is_header).is_none() {
            wal.settle();
            wal.disk.fails_next_write = fails && index == 8;
            index += 1;
            wal.writer.append([entry(1, index, &[7; 200])], None, None);
            wal.writer.flush(&mut wal.queue);
            wal.issue();
        }
        assert_eq!((index, wal.outstanding.len()), (9, 2), "a write and a sync, and nothing else");
        wal.complete(1);
        assert_eq!(under_way(&wal, is_rename), None, "the write is not reported");
        if fails {
            settle_and_fail(&mut wal, is_header);
            let recovered = recover(&config, &mut wal.disk).expect("there is no segment without header");
            assert_eq!(recovered.last_index(), LogIndex(8));
        } else {
            wal.complete(0);
            assert!(under_way(&wal, is_rename).is_some());
            wal.settle();
            assert_eq!(wal.segments().len(), 2);
        }
    }
}

#[test]
fn a_mark_counts_when_its_write_can_fail_no_more() {
    let config = WalConfig { segment_bytes: 1024, mark_interval_bytes: u64::MAX, ..small_config() };
    let is_mark = |action: &DiskAction| match action {
        DiskAction::Append { file, .. } | DiskAction::Sync { file } => file.ends_with("durable.marks"),
        _ => false,
    };
    for fails in [false, true] {
        let mut wal = Incarnation::fresh(&config);
        for index in 1..20 {
            wal.append(&[entry(1, index, &[index as u8; 150])]);
        }
        wal.writer.append([], None, Some(mark(1, 15)));
        wal.settle();
        let released = wal.segments()[0].clone();
        wal.disk.fails_next_write = fails;
        wal.writer.release_before(LogIndex(16), &mut wal.queue);
        wal.issue();
        assert!(wal.outstanding.iter().all(|(_, _, action)| is_mark(action)) && wal.outstanding.len() == 2);
        wal.complete(1);
        assert_eq!(wal.outstanding.len(), 1, "what the mark releases stays, and so does the mark before it");
        if fails {
            settle_and_fail(&mut wal, is_mark);
            wal.disk.lose_power(|_| false);
            let recovered = recover(&config, &mut wal.disk).expect("no file is gone that the durable mark counts");
            assert_eq!(recovered.first_index, LogIndex(1));
        } else {
            wal.settle();
            assert!(wal.disk.content(&released).is_empty());
        }
    }
}

#[test]
fn completions_of_others_are_let_pass() {
    let mut wal = Incarnation::fresh(&small_config());
    let progress = wal.writer.on_disk_done(DiskOp(9999), &Ok(DiskReply::Done), &mut wal.queue);
    assert_eq!(progress, Ok(Progress::default()));
}

#[test]
fn marks_follow_the_log_by_themselves_and_on_request() {
    let config = small_config();
    let mut wal = Incarnation::fresh(&config);
    wal.append(&[entry(1, 1, &[7; 100])]);
    let marked = |wal: &mut Incarnation| recover(&config, &mut wal.disk).unwrap().start.watermark.durable;
    assert_eq!(marked(&mut wal).last_index, LogIndex(0), "the interval is not over");
    wal.writer.write_mark(&mut wal.queue);
    wal.settle();
    assert_eq!(marked(&mut wal).last_index, LogIndex(1));
    for index in 2..9 {
        wal.append(&[entry(1, index, &[7; 100])]);
    }
    assert!(marked(&mut wal).last_index > LogIndex(4), "the interval was over");
}

#[test]
fn a_released_segment_is_removed_only_when_the_mark_that_releases_it_is_durable() {
    let config = WalConfig { segment_bytes: 1024, mark_interval_bytes: u64::MAX, ..small_config() };
    let mut wal = Incarnation::fresh(&config);
    for index in 1..20 {
        wal.append(&[entry(1, index, &[index as u8; 150])]);
    }
    wal.writer.append([], None, Some(mark(1, 15)));
    wal.settle();
    let released = wal.segments()[0].clone();
    let removes =
        |wal: &Incarnation| wal.outstanding.iter().any(|(.., action)| matches!(action, DiskAction::Remove { .. }));
    // A mark that does not yet release it is on its way.
    wal.writer.write_mark(&mut wal.queue);
    wal.writer.release_before(LogIndex(16), &mut wal.queue);
    wal.issue();
    assert_ne!(wal.segments()[0], released);
    let durable_first = |wal: &Incarnation| {
        let mut disk = wal.disk.clone();
        // Everything that is not synced is lost.
        disk.lose_power(|_| false);
        recover(&config, &mut disk).expect("no file is gone that the durable mark counts").start.watermark.first_segment
    };
    let before = durable_first(&wal);
    while durable_first(&wal) == before {
        assert!(!removes(&wal), "a file goes that a loss of power would want back");
        assert!(!wal.disk.content(&released).is_empty());
        wal.complete(0);
    }
    assert!(removes(&wal), "it goes when it is not needed any more");
    wal.settle();
    assert!(wal.disk.content(&released).is_empty());
}

#[test]
fn what_is_kept_for_a_mark_goes_when_an_entry_follows_it_and_the_mark_stays() {
    let config = small_config();
    // The snapshot record starts the second segment if it does not fit into the first after the last entry.
    let with_last = |bytes: usize| {
        let mut wal = Incarnation::fresh(&config);
        (1..=8).for_each(|index| wal.append(&[entry(1, index, &[7; 200])]));
        wal.append(&[entry(1, 9, &vec![7; bytes])]);
        wal.writer.append([], None, Some(mark(1, 9)));
        wal.settle();
        wal.writer.release_before(LogIndex(10), &mut wal.queue);
        wal.settle();
        wal.writer.waits_for_entry().then_some(wal)
    };
    let mut wal = (0..200).find_map(with_last).expect("one of them does");
    assert_eq!(wal.segments().len(), 2, "the entry that it names tells its term");
    wal.writer.release_rest(LogIndex(10), &mut wal.queue);
    wal.append(&[entry(1, 10, b"on")]);
    assert_eq!((wal.segments().len(), wal.writer.waits_for_entry()), (2, false));
    for index in 11..=60 {
        wal.writer.release_rest(LogIndex(10), &mut wal.queue);
        wal.append(&[entry(1, index, &[7; 200])]);
    }
    let recovered = recover(&config, &mut wal.disk).unwrap();
    assert_eq!((recovered.first_index, recovered.marks), (LogIndex(10), vec![mark(1, 9)]));
}
