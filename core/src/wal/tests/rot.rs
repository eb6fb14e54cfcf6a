//! Tests that recovery distinguishes torn writes from bit rot beyond the durability watermark.

use super::*;
use crate::log::HardState;
use crate::types::NodeId;
use crate::wal::CutTail;
use crate::wal::payload::Payload;
use crate::wal::record::detect_corruption;

const FIRST: &str = "member/wal/0000000000000000-0000000000000000.wal";
const MARKS: &str = "member/wal/durable.marks";

fn never_marking() -> WalConfig {
    WalConfig { segment_bytes: 16 << 10, mark_interval_bytes: u64::MAX, ..small_config() }
}

/// Appends entries of these lengths in term 1, without advancing the watermark. Also returns where each record ends.
fn wal_with(config: &WalConfig, lengths: &[usize]) -> (Incarnation, Vec<u64>) {
    let mut wal = Incarnation::fresh(config);
    wal.writer.append([], Some(HardState { term: Term(1), ..HardState::default() }), None);
    wal.settle();
    let mut ends = Vec::new();
    for (index, length) in (1..).zip(lengths) {
        wal.append(&[entry(1, index, &vec![index as u8; *length])]);
        ends.push(recover(config, &mut wal.disk).unwrap().start.tail.offset);
    }
    (wal, ends)
}

fn rot_of(config: &WalConfig, disk: &mut Disk) -> Option<&'static str> {
    recover(config, disk).unwrap().cut.and_then(|cut| cut.rot)
}

#[test]
fn a_flipped_bit_in_any_place_behind_the_mark_is_no_torn_tail() {
    let config = never_marking();
    let (wal, ends) = wal_with(&config, &[100, 1, 700, 0, 37, 100]);
    let marked = recover(&config, &mut wal.disk.clone()).unwrap().start.watermark.durable.offset;
    for offset in marked..*ends.last().unwrap() {
        for bit in 0..8 {
            let mut disk = wal.disk.clone();
            disk.rot(FIRST, offset, 1 << bit);
            match recover(&config, &mut disk).map(|recovered| recovered.cut) {
                Ok(Some(CutTail { offset: at, zero_until, rot, .. })) => {
                    assert!(at <= offset && offset < zero_until);
                    assert!(rot.is_some(), "bit {bit} at {offset} passes for torn");
                }
                // The checksum does not cover the type.
                Err(HaltReason::Damaged { offset: at, .. }) => assert!(at <= offset),
                other => panic!("bit {bit} at {offset} goes unseen: {other:?}"),
            }
        }
    }
}

/// In a segment of realistic size, one more bit in a length makes the record look as if most of it had been torn off.
#[test]
fn a_flipped_bit_in_the_length_of_the_last_record_is_no_torn_tail() {
    const SEGMENT_BYTES: u64 = 64 << 20;
    let vote = HardState { term: Term(4), vote: NodeId(3), commit: LogIndex(0) };
    let payloads = [Payload::HardState(vote), Payload::Entry(entry(4, 7, b"")), Payload::Entry(entry(4, 7, &[1; 700]))];
    for (payload, offset) in payloads.iter().flat_map(|payload| (0..512).step_by(8).map(move |at| (payload, at))) {
        let mut record = Vec::new();
        payload.put(&mut record, &mut 0);
        for bit in 0..64 {
            let mut tail = record.clone();
            tail[bit / 8] ^= 1 << (bit % 8);
            let used = tail.iter().rposition(|&byte| byte != 0).map_or(0, |last| last + 1);
            let rot = detect_corruption(&tail[..used], offset, SEGMENT_BYTES - offset);
            // A length that is alone in its sector and reads zero is all that a lost sector leaves.
            let is_lost = offset == 504 && tail[..8] == [0; 8];
            assert!(rot.is_some() != is_lost, "bit {bit} of {payload:?} at {offset} passes for torn");
        }
    }
}

#[test]
fn any_lost_sectors_of_a_write_are_a_torn_tail() {
    let config = never_marking();
    // Wherever the record begins in its sector, and whatever padding it needs.
    for (shift, more) in (0..64).flat_map(|shift| (0..8).map(move |more| (shift, more))) {
        let (mut wal, ends) = wal_with(&config, &[100 + 8 * shift, 1200 + more]);
        let (start, end) = (ends[0], ends[1]);
        let whole = wal.disk.content(FIRST);
        let first_sector = start / 512;
        for lost in 1..1_u32 << ((end - 1) / 512 - first_sector + 1) {
            let mut content = whole.clone();
            let is_lost = |offset: &u64| lost >> (offset / 512 - first_sector) & 1 == 1;
            (start..end).filter(is_lost).for_each(|offset| content[offset as usize] = 0);
            wal.disk.put(FIRST, content);
            let recovered = recover(&config, &mut wal.disk).unwrap();
            assert_eq!(recovered.last_index(), LogIndex(1), "a record without a part is no record");
            assert_eq!(recovered.cut.and_then(|cut| cut.rot), None, "start {start}, lost {lost:b}");
            assert_eq!(recovered.lost_until, None);
        }
    }
}

#[test]
fn a_torn_write_behind_an_intact_one_in_the_same_sector_is_torn() {
    let config = never_marking();
    let (mut wal, ends) = wal_with(&config, &[50, 50, 50]);
    for offset in ends[0]..ends[1] {
        let byte = wal.disk.content(FIRST)[offset as usize];
        wal.disk.rot(FIRST, offset, byte);
    }
    let recovered = recover(&config, &mut wal.disk).unwrap();
    assert_eq!((recovered.last_index(), recovered.lost_until), (LogIndex(1), None));
}

#[test]
fn a_record_that_would_go_beyond_its_file_is_rot() {
    let config = never_marking();
    let (mut wal, ends) = wal_with(&config, &[100, 100]);
    wal.disk.rot(FIRST, ends[0] + 4, 1);
    assert_eq!(rot_of(&config, &mut wal.disk), Some("record extends past the end of the file"));
}

#[test]
fn a_noted_mark_outlives_the_process_and_shows_that_damage_before_it_is_no_torn_tail() {
    let config = never_marking();
    let (mut wal, ends) = wal_with(&config, &[100, 100]);
    wal.writer.note_mark(&mut wal.queue);
    wal.issue();
    assert!(matches!(&wal.outstanding[..], [(.., DiskAction::Append { .. })]), "one write, and no sync");
    wal.settle();
    wal.writer.note_mark(&mut wal.queue);
    wal.issue();
    assert!(wal.outstanding.is_empty(), "nothing new is to be said");

    let mut killed = wal.disk.clone();
    killed.kill(1);
    // A whole lost record would pass for torn otherwise.
    for offset in ends[0]..ends[1] {
        let byte = killed.content(FIRST)[offset as usize];
        killed.rot(FIRST, offset, byte);
    }
    let Err(HaltReason::Damaged { offset, what, .. }) = recover(&config, &mut killed) else { panic!("not refused") };
    assert_eq!(offset, ends[0]);
    assert!(what.contains("the log was durable up to"), "{what}");
}

#[test]
fn noted_marks_never_take_the_slot_of_the_synced_one() {
    let config = never_marking();
    let (mut wal, _) = wal_with(&config, &[10]);
    let slots = |disk: &Disk| [0, 4096].map(|start: usize| disk.content(MARKS)[start..start + 96].to_vec());
    let mut synced = slots(&wal.disk);
    for index in 2..40 {
        wal.append(&[entry(1, index, b"more")]);
        if index % 5 == 0 {
            let before = recover(&config, &mut wal.disk).unwrap().start.watermark.sequence;
            wal.writer.write_mark(&mut wal.queue);
            wal.settle();
            assert!(recover(&config, &mut wal.disk).unwrap().start.watermark.sequence > before);
            synced = slots(&wal.disk);
            continue;
        }
        wal.writer.note_mark(&mut wal.queue);
        wal.issue();
        wal.settle();
        let now = slots(&wal.disk);
        assert_eq!(now.iter().zip(&synced).filter(|(now, synced)| now != synced).count(), 1);
        let newest = recover(&config, &mut wal.disk).unwrap().start.watermark.durable.last_index;
        assert_eq!(newest, LogIndex(index), "the noted mark is the newest");
        let mut lost = wal.disk.clone();
        lost.lose_power_at_random(index);
        recover(&config, &mut lost).expect("whatever is left of noted marks, the synced one is whole");
    }
}

#[test]
fn a_tail_without_marks_that_could_tell_of_it_is_refused() {
    let config = never_marking();
    let (mut wal, ends) = wal_with(&config, &[100, 100]);
    wal.writer.note_mark(&mut wal.queue);
    wal.settle();
    let older = 4096 * u64::from(recover(&config, &mut wal.disk).unwrap().start.watermark.sequence.is_multiple_of(2));
    wal.append(&[entry(1, 3, b"more")]);
    wal.disk.rot(FIRST, ends[1] + 30, 1);
    assert!(recover(&config, &mut wal.disk.clone()).is_ok());
    wal.disk.rot(MARKS, older, 1);
    let Err(HaltReason::Damaged { file, offset, .. }) = recover(&config, &mut wal.disk) else { panic!("not refused") };
    assert_eq!((&*file, offset), (FIRST, ends[1]));
}

#[test]
fn a_lost_sector_is_no_torn_tail_if_the_watermark_that_covered_it_is_corrupt() {
    let config = never_marking();
    let (mut wal, ends) = wal_with(&config, &[100, 700]);
    wal.writer.note_mark(&mut wal.queue);
    wal.settle();
    let newest = recover(&config, &mut wal.disk).unwrap().start.watermark.slot_offset();
    for offset in 512..1024 {
        let byte = wal.disk.content(FIRST)[offset as usize];
        wal.disk.rot(FIRST, offset, byte);
    }
    wal.disk.rot(MARKS, newest + 90, 1);
    let Err(HaltReason::Damaged { file, offset, .. }) = recover(&config, &mut wal.disk) else { panic!("not refused") };
    assert_eq!((&*file, offset), (FIRST, ends[0]));
}

/// Returns a disk whose WAL has a corrupt tail in term 1.
fn rotten() -> (WalConfig, Disk) {
    let config = never_marking();
    let (mut wal, ends) = wal_with(&config, &[100, 100, 100]);
    wal.disk.rot(FIRST, ends[1] - 30, 1);
    wal.disk.kill(1);
    (config, wal.disk)
}

#[test]
fn a_loss_is_written_down_before_its_traces_go() {
    let (config, disk) = rotten();
    let lost_until = recover(&config, &mut disk.clone()).unwrap().lost_until.expect("the tail is rotten");
    assert!(lost_until >= Term(1), "it acted in term 1");
    for steps in 0..40 {
        for seed in 0..20 {
            let (mut wal, recovered) = Incarnation::begin(&config, disk.clone()).unwrap();
            assert_eq!(recovered.hard_state, HardState { term: lost_until.next(), ..HardState::default() });
            for at in 0..steps {
                if !wal.outstanding.is_empty() {
                    wal.complete((at * seed) as usize % wal.outstanding.len());
                }
                wal.writer.flush(&mut wal.queue);
                wal.issue();
            }
            wal.disk.lose_power_at_random(seed);
            let again = recover(&config, &mut wal.disk).unwrap();
            assert_eq!(again.lost_until, Some(lost_until), "forgotten after {steps} steps with {seed}");
            assert!(again.hard_state.term > lost_until);
        }
    }
}

#[test]
fn a_loss_is_over_with_an_entry_of_a_later_term_and_not_before() {
    let (config, disk) = rotten();
    let (mut wal, recovered) = Incarnation::begin(&config, disk).unwrap();
    wal.settle();
    let lost_until = recovered.lost_until.unwrap();
    let state = HardState { term: Term(lost_until.0 + 30), vote: NodeId(0), commit: LogIndex(0) };
    wal.writer.append([entry(1, 2, b"again")], Some(state), None);
    wal.settle();
    assert_eq!(recover(&config, &mut wal.disk).unwrap().lost_until, Some(lost_until));
    wal.append(&[entry(lost_until.0 + 30, 3, b"later")]);
    let recovered = recover(&config, &mut wal.disk).unwrap();
    assert_eq!((recovered.lost_until, recovered.hard_state), (None, state));
    let mut disk = wal.stop();
    assert_eq!(recover(&config, &mut disk).unwrap().lost_until, None);
}

#[test]
fn nothing_is_done_in_a_term_before_a_synced_mark_allows_it() {
    let config = never_marking();
    let (mut wal, _) = wal_with(&config, &[10]);
    let allowed = recover(&config, &mut wal.disk).unwrap().start.watermark.term_max;
    let state = |term: Term| HardState { term, ..HardState::default() };
    let write = wal.writer.append([], Some(state(allowed)), None);
    wal.writer.flush(&mut wal.queue);
    wal.issue();
    assert!(wal.outstanding.iter().all(|(.., action)| !action_is_on(action, MARKS)), "that much is allowed already");
    wal.settle();
    assert_eq!(wal.writer.durable(), write);

    let write = wal.writer.append([], Some(state(allowed.next())), None);
    wal.writer.flush(&mut wal.queue);
    wal.issue();
    while wal.writer.durable() < write {
        let is_allowed = recover(&config, &mut wal.disk).unwrap().start.watermark.term_max > allowed;
        let is_written = wal.outstanding.iter().any(|(.., action)| action_is_on(action, FIRST));
        assert!(is_allowed || !is_written, "the term is written before it is allowed");
        wal.complete(0);
    }
    wal.disk.lose_power_at_random(3);
    let recovered = recover(&config, &mut wal.disk).unwrap();
    assert_eq!(recovered.hard_state.term, allowed.next());
    assert!(recovered.start.watermark.term_max > allowed);
}

fn action_is_on(action: &DiskAction, name: &str) -> bool {
    match action {
        DiskAction::Append { file, .. } | DiskAction::Sync { file } => &**file == name,
        _ => false,
    }
}
