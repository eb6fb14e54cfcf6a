//! A time selects one state for good, or is refused.

use detcd_core::archive::Selected;

use super::*;

const HOUR_MS: i64 = 3_600_000;

/// Returns the selected revision, or the candidates.
fn at(store: &Store, unix_ms: u64) -> Result<Revision, Vec<Revision>> {
    match open(store).restore(Target::Time(unix_ms)) {
        Ok(view) => Ok(view.revision()),
        Err(ReadError::Ambiguous { candidates, .. }) => Err(candidates.iter().map(|it| it.revision).collect()),
        Err(error) => panic!("{error}"),
    }
}

#[test]
fn a_selection_has_its_time_and_that_of_the_next_change() {
    let (store, newest) = archived(30);
    let select = |target| open(&store).select(target).unwrap().1;
    for target in [Target::Time(12_250), Target::Revision(124)] {
        assert_eq!(select(target), Selected { revision: 124, unix_ms: 12_200, next_ms: Some(12_300) });
    }
    assert_eq!(select(Target::Newest), Selected { revision: newest, unix_ms: 29_900, next_ms: None });
}

#[test]
fn a_restart_uploads_nothing_again_whatever_the_pages_and_the_retention() {
    for seconds in [10, 200, 700] {
        let (mut store, mut leader) = running(seconds);
        leader.flush(&mut store);
        leader.restart(false);
        leader.requests.clear();
        leader.idle_for(20, &mut store);
        assert!(!leader.requests.iter().any(|request| is_put(request, "log")));
        leader.assert_archived(&store, &Keyring::default());
    }
}

/// Release 0.3.0 uploaded the WAL again in this way.
#[test]
fn the_earliest_stamp_of_duplicates_counts() {
    let (mut store, mut leader) = running(30);
    leader.flush(&mut store);
    leader.restart(false);
    let mut again = Store::new();
    leader.write_for(10, &mut again, true);
    store.extend(again.into_iter().filter(|(name, _)| name.contains("/log/")));
    assert_eq!([12_250, 60_000, 90_150].map(|time| at(&store, time)), [Ok(124), Ok(301), Ok(302)]);
    assert_eq!(open(&store).select(Target::Revision(124)).unwrap().1.unix_ms, 12_200);
}

#[test]
fn a_restart_under_a_slow_clock_does_not_move_all_writes_before_the_oldest_base() {
    let mut store = Store::new();
    let mut leader = Member::new(true);
    leader.offset_ms = HOUR_MS;
    leader.write_for(30, &mut store, true);
    leader.flush(&mut store);
    let time = HOUR_MS.unsigned_abs() + 12_250;
    assert_eq!(at(&store, time), Ok(124));
    leader.offset_ms = 0;
    leader.restart(false);
    let mut again = Store::new();
    leader.idle_for(10, &mut again);
    store.extend(again.into_iter().filter(|(name, _)| name.contains("/log/")));
    assert_eq!(at(&store, time), Err(vec![301]));
}

#[test]
fn writes_that_only_a_restart_has_stamped_are_not_left_out_silently() {
    let (mut store, mut leader) = running(10);
    leader.idle_for(10, &mut store);
    leader.write_for(10, &mut store, false);
    leader.restart(false);
    leader.write_for(10, &mut store, true);
    assert_eq!([5_050, 25_000, 90_150].map(|time| at(&store, time)), [Ok(52), Err(vec![101, 201]), Ok(203)]);
}

#[test]
fn a_wrong_clock_makes_the_times_around_it_ambiguous() {
    // Revision 101 is written at 9.9 s, 102 at 20 s under the wrong clock, and 103 at 30 s.
    for (offset_ms, expected) in [
        (2 * HOUR_MS, [Ok(52), Err(vec![101, 102]), Err(vec![101, 102]), Err(vec![101, 153])]),
        (-18_000, [Err(vec![52, 102]), Err(vec![101, 102]), Err(vec![101, 102]), Ok(153)]),
    ] {
        let (mut store, mut leader) = running(10);
        leader.idle_for(10, &mut store);
        leader.offset_ms = offset_ms;
        leader.put("value");
        leader.offset_ms = 0;
        leader.now_ms += 10_000;
        leader.write_for(10, &mut store, true);
        leader.flush(&mut store);
        assert_eq!([5_050, 15_000, 25_000, 35_050].map(|time| at(&store, time)), expected);
    }
}

#[test]
fn a_wrong_clock_is_noticed_behind_a_segment_that_was_lost_for_a_while() {
    let (mut store, mut leader) = running(10);
    leader.idle_for(10, &mut store);
    let lost = store.remove_entry(names(&store, "log").last().unwrap());
    leader.offset_ms = -18_000;
    leader.put("value");
    leader.offset_ms = 0;
    leader.now_ms += 100;
    leader.put("value");
    leader.idle_for(10, &mut store);
    store.extend(lost);
    assert_eq!(at(&store, 5_050), Err(vec![52, 102]));
}

#[test]
fn a_time_in_a_gap_has_both_ends_as_candidates() {
    let (mut store, mut leader) = running(10);
    leader.write_for(180, &mut store, false);
    leader.write_for(20, &mut store, true);
    let spans = open(&store).spans();
    for time in [20_000, 150_000] {
        assert_eq!(at(&store, time), Err(vec![spans[0].last.revision, spans[1].bases[0].revision]));
    }
}

#[test]
fn a_fast_clock_deletes_nothing_and_does_not_put_off_later_bases() {
    let (mut store, mut leader) = running(220);
    leader.offset_ms = 1_000 * HOUR_MS;
    leader.write_for(20, &mut store, true);
    leader.offset_ms = 0;
    let bases = names(&store, "bases").len();
    leader.write_for(120, &mut store, true);
    assert_restores(&mut open(&store), 5);
    assert!(names(&store, "bases").len() > bases);
}

#[test]
fn a_follower_that_has_stalled_leaves_the_upload_to_the_leader_or_marks_its_stamps() {
    for (has_leader, expected) in [(true, Ok(3)), (false, Err(vec![1, 3]))] {
        let (mut store, mut leader) = running(0);
        let mut follower = Member::new(false);
        leader.idle_for(1, &mut store);
        follower.now_ms = 3_000;
        for member in [&mut leader, &mut follower] {
            member.put("value");
            member.put("value");
        }
        follower.flush(&mut store);
        if has_leader {
            leader.flush(&mut store);
        }
        follower.idle_for(10, &mut store);
        assert_eq!(at(&store, 2_000), expected);
    }
}
