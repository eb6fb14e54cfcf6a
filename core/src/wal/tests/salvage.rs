//! Tests that salvaging a corrupt WAL finds every undamaged record, and nothing that was never written.

use super::*;
use crate::encryption::Keyring;
use crate::log::HardState;
use crate::wal::{Salvaged, salvage};

fn found(disk: &Disk) -> Salvaged {
    let read = |file: &str, _: u64, _: u64| Ok(Bytes::from(disk.content(file)));
    salvage(&disk.listing(), &Default::default(), &read)
}

/// A stopped log of these entries, all known to be committed but for the last.
fn stopped(config: &WalConfig, entries: &[Entry]) -> (Disk, Vec<String>) {
    let mut wal = Incarnation::fresh(config);
    for entry in entries {
        let state = HardState { term: entry.term, vote: NodeId(1), commit: LogIndex(entry.index.0 - 1) };
        wal.writer.append([entry.clone()], Some(state), None);
        wal.settle();
    }
    let segments = wal.segments();
    (wal.stop(), segments)
}

#[test]
fn one_changed_byte_costs_two_entries_at_most() {
    let config = small_config();
    let entries: Vec<Entry> = (1..=40).map(|index| entry(1, index, &vec![index as u8; index as usize * 5])).collect();
    let (disk, segments) = stopped(&config, &entries);
    assert!(segments.len() > 2);
    let whole = found(&disk);
    assert_eq!((&whole.parts[0].entries, whole.parts.len()), (&entries, 1));
    assert_eq!(whole.owner, Some((config.node_id, config.cluster_id)));
    for segment in &segments {
        let used = disk.content(segment).iter().rposition(|&byte| byte != 0).unwrap() as u64 + 1;
        for offset in 0..used {
            let mut disk = disk.clone();
            disk.rot(segment, offset, 0x41);
            let parts = found(&disk).parts;
            let kept: Vec<&Entry> = parts.iter().flat_map(|part| &part.entries).collect();
            assert!(kept.iter().all(|kept| **kept == entries[kept.index.0 as usize - 1]), "{offset} of {segment}");
            assert!(kept.len() >= entries.len() - 2, "{offset} of {segment} costs {}", entries.len() - kept.len());
            assert!(kept.is_sorted_by_key(|entry| entry.index));
        }
    }
}

#[test]
fn entries_go_on_from_a_state_only_where_nothing_is_missing_between() {
    let config = small_config();
    let entries: Vec<Entry> = (1..=40).map(|index| entry(1, index, &[index as u8; 90])).collect();
    let (mut disk, segments) = stopped(&config, &entries);
    let place = disk.content(&segments[1]).windows(9).position(|bytes| bytes.iter().all(|&byte| byte == 20));
    disk.rot(&segments[1], place.expect("entry 20 is in the second segment") as u64, 1);
    let log = found(&disk);
    let after = |index, term| log.entries_after(LogIndex(index), Term(term)).iter().map(|entry| entry.index.0);
    assert!(after(0, 0).eq(1..=18), "19 was not known to be committed, and what is lost may have overwritten it");
    assert!(after(19, 1).next().is_none(), "20 is lost");
    assert!(after(20, 1).eq(21..=40));
    assert!(after(30, 1).eq(31..=40));
    assert!(after(30, 2).next().is_none(), "that state is of another history");
    assert!(after(41, 1).next().is_none());
}

#[test]
fn adjacent_parts_are_joined_only_if_the_damage_cannot_hide_an_overwrite() {
    let config = small_config();
    let found_after = |entries: &[Entry], damaged: &[u8]| {
        let (mut disk, segments) = stopped(&config, entries);
        let place = disk.content(&segments[0]).windows(damaged.len()).position(|bytes| bytes == damaged);
        disk.rot(&segments[0], place.expect("it is in the first segment") as u64, 1);
        found(&disk).entries_after(LogIndex(0), Term(0)).to_vec()
    };
    let (first, second) = (entry(1, 1, b"a"), entry(1, 2, b"b"));
    let overwritten = [first.clone(), second.clone(), entry(2, 2, b"damaged"), entry(2, 3, b"c")];
    assert_eq!(found_after(&overwritten, b"damaged"), std::slice::from_ref(&first));
    let repeated = [first.clone(), second.clone(), entry(1, 2, b"damaged"), entry(1, 3, b"c")];
    assert_eq!(found_after(&repeated, b"damaged"), [first, second, entry(1, 3, b"c")]);
}

#[test]
fn the_entries_of_a_new_leader_continue_the_log_across_damage_to_those_that_they_overwrite() {
    let committed = |term, index| Some(HardState { term: Term(term), vote: NodeId(0), commit: LogIndex(index) });
    let old = [entry(1, 1, b"a"), entry(1, 2, b"b"), entry(1, 3, b"c"), entry(1, 4, b"damaged")];
    let log = [old[0].clone(), old[1].clone(), entry(2, 3, b"x"), entry(2, 4, b"y")];
    for (commit, expected) in [(2, 4), (1, 1)] {
        let mut wal = Incarnation::fresh(&small_config());
        wal.writer.append(old[..2].to_vec(), committed(1, commit), None);
        wal.append(&old[2..]);
        wal.writer.append(log[2..].to_vec(), committed(2, 4), None);
        wal.writer.append([], None, Some(mark(2, 3)));
        wal.settle();
        let segment = wal.segments().remove(0);
        let mut disk = wal.stop();
        let place = disk.content(&segment).windows(7).position(|bytes| bytes == b"damaged");
        disk.rot(&segment, place.expect("it is in the first segment") as u64, 1);
        assert_eq!(found(&disk).entries_after(LogIndex(0), Term(0)), &log[..expected], "{commit}");
    }
}

#[test]
fn a_rebuild_that_has_fetched_some_entries_does_not_cost_the_end_of_the_former_log() {
    let config = small_config();
    let entries: Vec<Entry> = (1..=8).map(|index| entry(1, index, b"a")).collect();
    for fetched in 1..=entries.len() {
        let (mut disk, _) = stopped(&config, &entries);
        let (new, segments) = stopped(&config, &entries[..fetched]);
        disk.put("member/wal/0000000000000001-0000000000000000.wal", new.content(&segments[0]));
        assert_eq!(found(&disk).entries_after(LogIndex(0), Term(0)), entries, "{fetched}");
    }
}

#[test]
fn entries_that_a_snapshot_has_replaced_do_not_continue_from_it() {
    let mut wal = Incarnation::fresh(&small_config());
    wal.append(&[entry(1, 1, b"a"), entry(2, 2, b"damaged"), entry(2, 3, b"replaced")]);
    wal.writer.append([], Some(HardState { term: Term(3), vote: NodeId(0), commit: LogIndex(2) }), Some(mark(3, 2)));
    wal.settle();
    let segment = wal.segments().remove(0);
    let mut disk = wal.stop();
    let place = disk.content(&segment).windows(7).position(|bytes| bytes == b"damaged");
    disk.rot(&segment, place.expect("it is in the first segment") as u64, 1);
    assert_eq!(found(&disk).entries_after(LogIndex(2), Term(3)), []);
}

#[test]
fn an_entry_of_a_later_term_continues_a_checkpoint_only_if_it_was_in_the_log_with_it() {
    let next = entry(3, 3, b"next");
    let committed = |index| Some(HardState { term: Term(4), vote: NodeId(0), commit: LogIndex(index) });
    // A leader's snapshot with and without its record, and a checkpoint of the member's own.
    let cases = [(3, 1, true, vec![]), (3, 1, false, vec![]), (2, 2, true, vec![next.clone()])];
    for (term, commit, is_recorded, expected) in cases {
        let mut wal = Incarnation::fresh(&small_config());
        wal.writer.append([entry(1, 1, b"a"), entry(term, 2, b"damaged"), next.clone()], committed(commit), None);
        if is_recorded {
            wal.writer.append([], committed(2), Some(mark(2, 2)));
        }
        wal.settle();
        let segment = wal.segments().remove(0);
        let mut disk = wal.stop();
        let place = disk.content(&segment).windows(7).position(|bytes| bytes == b"damaged");
        disk.rot(&segment, place.expect("it is in the first segment") as u64, 1);
        assert_eq!(found(&disk).entries_after(LogIndex(2), Term(2)), expected, "{term} {is_recorded}");
    }
}

#[test]
fn joining_parts_does_not_commit_entries_that_a_snapshot_has_replaced() {
    let committed = |index| Some(HardState { term: Term(4), vote: NodeId(0), commit: LogIndex(index) });
    let later = [entry(3, 3, b"c"), entry(3, 4, b"d")];
    // A leader's snapshot, and a checkpoint of the member's own.
    for (term, commit, expected) in [(3, 1, &[][..]), (2, 2, &later[..])] {
        let mut wal = Incarnation::fresh(&small_config());
        wal.writer.append([entry(1, 1, b"a"), entry(term, 2, b"damaged"), later[0].clone()], committed(commit), None);
        wal.append(&[entry(3, 4, b"corrupt"), later[1].clone()]);
        wal.writer.append([], committed(2), Some(mark(2, 2)));
        wal.settle();
        let segment = wal.segments().remove(0);
        let mut disk = wal.stop();
        for value in [b"damaged", b"corrupt"] {
            let place = disk.content(&segment).windows(7).position(|bytes| bytes == value);
            disk.rot(&segment, place.expect("it is in the first segment") as u64, 1);
        }
        assert_eq!(found(&disk).entries_after(LogIndex(2), Term(2)), expected, "{term}");
    }
}

#[test]
fn plaintext_is_not_salvaged_if_the_keyring_rejects_it() {
    let (disk, _) = stopped(&small_config(), &[entry(1, 1, b"a")]);
    let keyring = Keyring { rejects_plaintext: true, ..Keyring::default() };
    assert_eq!(salvage(&disk.listing(), &keyring, &|file, _, _| Ok(Bytes::from(disk.content(file)))).parts, []);
}

#[test]
fn a_torn_tail_does_not_cost_the_entries_after_a_corrupt_value() {
    let entries = [entry(1, 1, b"damaged"), entry(1, 2, b"b"), entry(1, 3, b"c")];
    let (mut disk, segments) = stopped(&small_config(), &entries);
    let place = disk.content(&segments[0]).windows(7).position(|bytes| bytes == b"damaged");
    disk.rot(&segments[0], place.expect("it is in the first segment") as u64, 1);
    disk.rot(&segments[0], 1024, 1);
    assert_eq!(found(&disk).entries_after(LogIndex(1), Term(1)), &entries[1..]);
}

#[test]
fn the_copy_of_a_log_in_the_last_value_is_not_taken_for_the_log() {
    let config = WalConfig { segment_bytes: 64 << 10, record_bytes_max: 8 << 10, ..small_config() };
    let copied: Vec<Entry> = (1..=6).map(|index| entry(1, index, b"never written here")).collect();
    let (other, segments) = stopped(&config, &copied);
    for shift in 0..8 {
        let value = [&vec![7; shift][..], &other.content(&segments[0])[..1024], b"damaged"].concat();
        let entries = [entry(1, 1, b"a"), entry(1, 2, b"b"), entry(1, 3, &value)];
        let mut wal = Incarnation::fresh(&config);
        wal.append(&entries);
        let disk = wal.stop();
        let place = disk.content(&segments[0]).windows(value.len()).position(|bytes| bytes == value);
        let start = place.expect("it is in the first segment");
        // The end of the value, and each byte of its record's header, which has at most 28.
        for offset in ((start - 28).next_multiple_of(8)..start).chain([start + value.len() - 1]) {
            let mut disk = disk.clone();
            disk.rot(&segments[0], offset as u64, 1);
            assert_eq!(found(&disk).entries_after(LogIndex(0), Term(0)), &entries[..2], "{shift} {offset}");
        }
    }
}

#[test]
fn a_segment_of_another_log_is_left_out() {
    let config = small_config();
    let entries = |data: u8| -> Vec<Entry> { (1..=40).map(|index| entry(1, index, &[data; 90])).collect() };
    let (mut disk, segments) = stopped(&config, &entries(1));
    let (other, _) = stopped(&WalConfig { cluster_id: ClusterId(5), ..config }, &entries(2));
    disk.put(&segments[1], other.content(&segments[1]));
    let log = found(&disk);
    assert!(log.parts.len() == 2 && log.parts.iter().flat_map(|part| &part.entries).all(|entry| entry.data[0] == 1));
}

#[test]
fn the_copy_of_a_log_in_a_value_is_not_taken_for_the_log() {
    let config = WalConfig { segment_bytes: 64 << 10, record_bytes_max: 8 << 10, ..small_config() };
    let copied: Vec<Entry> = (4..=9).map(|index| entry(1, index, b"never written here")).collect();
    let (other, segments) = stopped(&config, &copied_from_one(&copied));
    let copy = other.content(&segments[0])[..1024].to_vec();
    for shift in 0..8 {
        let value = [&vec![7; shift][..], &copy, &[7; 20]].concat();
        let entries = [entry(1, 1, b"a"), entry(1, 2, b"b"), entry(1, 3, &value), entry(1, 4, b"c"), entry(1, 5, b"d")];
        let (mut disk, segments) = stopped(&config, &entries);
        let content = disk.content(&segments[0]);
        let record = content.windows(value.len()).position(|bytes| bytes == value).expect("it stands there") / 8 * 8;
        // Corrupt the length of the record that holds the value, so that its end is unknown.
        (0..64).step_by(8).for_each(|before| disk.rot(&segments[0], (record - before) as u64, 0xff));
        let parts = found(&disk).parts;
        assert!(parts.iter().flat_map(|part| &part.entries).all(|entry| entries.contains(entry)), "{parts:?}");
        assert!(parts.last().is_some_and(|part| part.entries.last() == entries.last()));
    }
}

/// A log begins with its first entry.
fn copied_from_one(rest: &[Entry]) -> Vec<Entry> {
    (1..=3).map(|index| entry(1, index, b"")).chain(rest.iter().cloned()).collect()
}
