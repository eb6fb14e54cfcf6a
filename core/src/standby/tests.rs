use std::time::Duration;

use super::takeover::{Conditions, Evidence, Fence, Start, decide};
use super::{Feed, KnownLeases, check_version, costs};
use crate::proto::etcdserverpb::{self as pb, AlarmType};
use crate::proto::mvccpb::{Event, KeyValue};

fn response(revisions: &[i64], fragment: bool) -> pb::WatchResponse {
    let event =
        |mod_revision| Event { kv: Some(KeyValue { mod_revision, ..Default::default() }), ..Default::default() };
    pb::WatchResponse { events: revisions.iter().copied().map(event).collect(), fragment, ..Default::default() }
}

/// Returns each whole revision with its number of events, and the error that ends the feed.
fn take_all(responses: Vec<pb::WatchResponse>) -> (Vec<(i64, usize)>, Option<String>) {
    let (mut feed, _) = Feed::after(1);
    let mut whole = Vec::new();
    let error = responses.into_iter().find_map(|response| feed.take(response, &mut whole).err());
    (whole.iter().map(|it| (it.revision, it.events.len())).collect(), error)
}

#[test]
fn a_revision_is_whole_only_after_its_last_fragment() {
    let first = response(&[2, 3, 3], true);
    assert_eq!(take_all(vec![first.clone(), response(&[3], true)]), (vec![(2, 1)], None));
    assert_eq!(take_all(vec![first, response(&[3, 4], false)]), (vec![(2, 1), (3, 3), (4, 1)], None));
}

#[test]
fn a_feed_ends_at_a_gap_a_repetition_and_a_revision_that_fits_no_frame() {
    let mut large = response(&[3], false);
    large.events[0].kv.as_mut().unwrap().value = vec![0; 32 << 20].into();
    for (last, cause) in [
        (response(&[4], false), "revision 4 instead of 3"),
        (response(&[2], false), "revision 2 instead of 3"),
        (large, "more than 32 MiB"),
    ] {
        let (whole, error) = take_all(vec![response(&[2], false), last]);
        assert!(whole == [(2, 1)] && error.as_ref().is_some_and(|error| error.contains(cause)), "{error:?}");
    }
}

#[test]
fn a_source_must_be_etcd_3_5_18_or_later() {
    let accepted =
        ["3.4.37", "3.5.9", "3.5.17", "", "3.5.18", "3.6.0-rc.1", "3.10.0"].map(|it| check_version(it).is_ok());
    assert_eq!(accepted, [false, false, false, false, true, true, true]);
}

#[test]
fn a_takeover_lifts_and_tolerates_only_the_earlier_fences_of_its_own_standby() {
    let alarm = |fence: Fence| pb::AlarmMember { member_id: fence.member_id(), alarm: AlarmType::Corrupt.into() };
    let own = |takeover| Fence::new(0x1234_5678_9abc_def0, takeover);
    let others = alarm(Fence::new(0x1234_5678_0000_def0, 1));
    let real = pb::AlarmMember { member_id: 1, alarm: AlarmType::Corrupt.into() };
    let alarms = [alarm(own(1)), alarm(own(2)), alarm(own(3)), others, real];
    assert_eq!(alarms.map(|alarm| own(2).supersedes(&alarm)), [true, false, false, false, false]);
    assert_eq!(alarms.map(|alarm| own(2).check_alarms(&[alarm]).is_ok()), [true, true, false, false, false]);
}

#[test]
fn a_source_that_serves_is_always_fenced_again_and_never_forced() {
    let start = |is_drained, source_serves, is_forced| {
        let standby = &pb::StandbyState { is_drained, ..Default::default() };
        decide(&Evidence { standby, source_serves, is_forced }).ok()
    };
    for is_drained in [false, true] {
        assert_eq!(start(is_drained, true, false), Some(Start::Fence));
        assert_eq!(start(is_drained, true, true), None);
    }
    assert_eq!([start(false, false, false), start(false, false, true)], [None, Some(Start::Force)]);
    assert_eq!(start(true, false, false), Some(Start::StopSource));
}

#[test]
fn each_condition_keeps_a_takeover_from_beginning() {
    let equal = pb::StandbyState { equal_revision: 5, ..Default::default() };
    let status = |db_size| [pb::StatusResponse { db_size, db_size_quota: 1000, ..Default::default() }];
    let met =
        Conditions { standby: &equal, revision: 5, alarms: &[], lag: Duration::from_millis(999), source: &status(950) };
    assert_eq!(met.unmet(), [""; 0]);
    for unmet in [
        Conditions { standby: &pb::StandbyState::default(), ..met },
        Conditions { standby: &pb::StandbyState { differs: true, ..equal.clone() }, ..met },
        Conditions { standby: &pb::StandbyState { stop_reason: "compacted".into(), ..equal.clone() }, ..met },
        Conditions { alarms: &[pb::AlarmMember { member_id: 1, alarm: AlarmType::Nospace.into() }], ..met },
        Conditions { lag: Duration::from_secs(1), ..met },
        Conditions { source: &status(951), ..met },
    ] {
        assert_eq!(unmet.unmet().len(), 1, "{unmet:?}");
    }
}

#[test]
fn a_source_whose_users_go_back_cannot_be_followed() {
    let check = |before, auth_revision| {
        super::check_auth_revision(before, &pb::AuthStatusResponse { auth_revision, ..Default::default() }).is_ok()
    };
    assert_eq!([check(2, 1), check(5, 5), check(5, 6), check(5, 4)], [true, true, true, false]);
}

#[test]
fn a_ttl_is_fetched_for_a_new_lease_and_again_once_its_id_may_have_been_granted_again() {
    let mut known = KnownLeases::default();
    let mut unknown = |key: &'static str, lease| {
        let events =
            vec![Event { kv: Some(KeyValue { key: key.into(), lease, ..Default::default() }), ..Event::default() }];
        known.take(&[pb::SourceRevision { events, ..Default::default() }]).len()
    };
    assert_eq!([unknown("a", 1), unknown("a", 1), unknown("b", 1), unknown("b", 0), unknown("c", 1)], [1, 0, 0, 0, 0]);
    assert_eq!([unknown("a", 0), unknown("c", 1), unknown("c", 2), unknown("a", 1)], [0, 1, 1, 1]);
}

#[test]
fn the_scan_of_a_backlog_grows_with_its_revisions_and_their_size() {
    let is_cheap = |backlog: i64, db_size_in_use| {
        let header = Some(pb::ResponseHeader { revision: 1 + backlog, ..Default::default() });
        let source = pb::StatusResponse { header, db_size_in_use, ..Default::default() };
        costs::scan_bytes_from(&Default::default(), &source) <= costs::SCAN_BYTES_MAX
    };
    assert_eq!([is_cheap(0, 1 << 30), is_cheap(1_000, 4 << 20)], [true; 2]);
    assert_eq!([is_cheap(50_000, 1 << 20), is_cheap(40, 40 << 20)], [false; 2]);
    let behind_by = |backlog: i64| {
        let header = Some(pb::ResponseHeader { revision: 3 + backlog, ..Default::default() });
        costs::scan_bytes_after(&pb::WatchResponse { header, ..response(&[2, 3], false) })
    };
    assert!(behind_by(0) == 0 && behind_by(50_000) > costs::SCAN_BYTES_MAX);
}
