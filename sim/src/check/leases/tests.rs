use detcd_core::proto::etcdserverpb as pb;

use super::*;
use crate::check::observations::{Script, answered, failed, header, invoke, unknown};
use crate::machine::{M1, M2};

const L: i64 = 0x77;

fn script(skew_ppm: u64) -> Script {
    let config = CheckConfig {
        clock_skew_ppm_max: skew_ppm,
        settle: 1_000_000_000,
        message_life: 2_000_000_000,
        ..CheckConfig::new(3)
    };
    Script::new(Box::new(Leases::new(&config)))
}

fn grant(op: u64) -> HistoryEvent {
    invoke(op, 1, Request::LeaseGrant(pb::LeaseGrantRequest { id: L, ttl: 10 }))
}

fn granted(op: u64) -> HistoryEvent {
    let response = pb::LeaseGrantResponse { header: header(1, 1), id: L, ttl: 10, error: String::new() };
    answered(op, Response::LeaseGrant(response))
}

fn keep(op: u64) -> HistoryEvent {
    invoke(op, 1, Request::LeaseKeepAlive(pb::LeaseKeepAliveRequest { id: L }))
}

fn kept(op: u64, ttl: i64) -> HistoryEvent {
    answered(op, Response::LeaseKeepAlive(pb::LeaseKeepAliveResponse { header: header(1, 1), id: L, ttl }))
}

fn revoke(op: u64) -> HistoryEvent {
    invoke(op, 2, Request::LeaseRevoke(pb::LeaseRevokeRequest { id: L }))
}

fn gone(index: u64) -> Note {
    Note::LeaseGone { lease: LeaseId(L), index: LogIndex(index) }
}

/// Granted at 0 ms for 10 s.
fn alive(run: &mut Script) {
    run.at_ms(0).history(&grant(1)).at_ms(100).history(&granted(1));
}

#[test]
fn an_end_before_the_ttl_is_a_violation() {
    let checked = |ms: u64, skew_ppm: u64| {
        let mut run = script(skew_ppm);
        alive(&mut run);
        run.at_ms(ms).notes(M2, &[gone(5)]);
        run.verdict()
    };
    assert!(checked(9_999, 0).expect_err("early").detail.contains("too early"));
    assert_eq!(checked(10_000, 0), Ok(()));
    // A clock that is a tenth too fast measures 10 s in 9.09.
    assert!(checked(9_090, 100_000).is_err());
    assert_eq!(checked(9_091, 100_000), Ok(()));
}

#[test]
fn a_revocation_may_end_a_lease_that_is_granted_again_meanwhile_only_if_the_first_may_have_expired() {
    let checked = |ms: u64, overlaps: bool| {
        let revoked = answered(2, Response::LeaseRevoke(pb::LeaseRevokeResponse { header: header(1, 1) }));
        let mut run = script(0);
        alive(&mut run);
        run.at_ms(ms).history(&revoke(2));
        match overlaps {
            true => run.history(&grant(3)).at_ms(ms + 1).history(&revoked),
            false => run.history(&revoked).at_ms(ms + 1).history(&grant(3)),
        };
        run.history(&granted(3)).at_ms(ms + 2).history(&keep(4)).history(&kept(4, 0));
        run.verdict().is_ok()
    };
    assert_eq!([checked(10_000, true), checked(10_000, false), checked(9_000, true)], [true, false, false]);
}

fn revoked(op: u64) -> HistoryEvent {
    answered(op, Response::LeaseRevoke(pb::LeaseRevokeResponse { header: header(1, 1) }))
}

#[test]
fn a_revocation_that_is_acknowledged_within_the_first_ttl_has_ended_the_first_lease() {
    let mut run = script(0);
    alive(&mut run);
    run.at_ms(9_000).history(&revoke(2)).history(&grant(3)).at_ms(9_001).history(&revoked(2));
    run.at_ms(10_500).history(&granted(3)).at_ms(10_501).history(&keep(4)).history(&kept(4, 0));
    assert!(run.verdict().is_err());
}

#[test]
fn a_renewal_shows_that_a_revocation_during_the_grant_has_spared_the_lease() {
    let mut run = script(0);
    alive(&mut run);
    run.at_ms(10_000).history(&revoke(2)).history(&grant(3));
    run.at_ms(10_001).history(&revoked(2)).history(&granted(3));
    run.at_ms(10_002).history(&keep(4)).history(&kept(4, 10));
    run.at_ms(10_003).history(&keep(5)).history(&kept(5, 0));
    assert!(run.verdict().is_err());
}

#[test]
fn a_second_revocation_may_end_the_lease_that_is_being_granted() {
    let mut run = script(0);
    alive(&mut run);
    run.at_ms(2_000).history(&revoke(2)).history(&revoked(2));
    run.at_ms(3_000).history(&grant(3)).history(&revoke(4));
    run.at_ms(3_001).history(&revoked(4)).history(&granted(3));
    run.at_ms(3_002).history(&keep(5)).history(&kept(5, 0));
    assert_eq!(run.verdict(), Ok(()));
}

#[test]
fn a_keepalive_after_the_deadline_gets_ttl_0_only_after_the_revocation() {
    for (notes, is_allowed) in [(&[gone(5)][..], true), (&[], false)] {
        let mut run = script(0);
        run.lead(M1, 1);
        alive(&mut run);
        run.at_ms(11_000).history(&keep(2)).notes(M2, notes).history(&kept(2, 0));
        assert_eq!(run.verdict().is_ok(), is_allowed);
    }
}

#[test]
fn clocks_that_jump_ahead_end_a_lease_as_much_earlier_and_no_more() {
    let checked = |ms: u64| {
        let config = CheckConfig { clock_steps: 3_000_000_000, ..CheckConfig::new(3) };
        let mut run = Script::new(Box::new(Leases::new(&config)));
        alive(&mut run);
        run.at_ms(ms).notes(M2, &[gone(5)]);
        run.verdict()
    };
    assert!(checked(6_999).expect_err("early").detail.contains("too early"));
    assert_eq!(checked(7_000), Ok(()));
}

#[test]
fn an_acknowledged_keepalive_counts_from_its_invocation_and_an_unknown_one_does_not_count() {
    let checked = |acknowledged: bool, ms: u64| {
        let mut run = script(0);
        alive(&mut run);
        run.at_ms(8_000).history(&keep(2)).at_ms(9_000);
        run.history(&if acknowledged { kept(2, 10) } else { unknown(2) });
        run.at_ms(ms).notes(M2, &[gone(5)]);
        run.verdict()
    };
    assert!(checked(true, 17_999).is_err());
    assert_eq!(checked(true, 18_000), Ok(()));
    assert_eq!(checked(false, 10_000), Ok(()));
}

#[test]
fn an_end_while_a_keepalive_is_on_its_way_is_judged_when_it_is_answered() {
    let checked = |ttl: i64| {
        let mut run = script(0);
        alive(&mut run);
        run.at_ms(9_000).history(&keep(2));
        run.at_ms(10_500).notes(M1, &[gone(5)]).at_ms(11_000).history(&kept(2, ttl));
        run.verdict()
    };
    assert!(checked(10).is_err());
    assert_eq!(checked(0), Ok(()));
}

#[test]
fn a_revocation_excuses_unless_it_failed() {
    let checked = |outcome: Option<HistoryEvent>| {
        let mut run = script(0);
        alive(&mut run);
        run.at_ms(2_000).history(&revoke(2)).at_ms(3_000).notes(M2, &[gone(5)]);
        run.at_ms(4_000);
        if let Some(outcome) = outcome {
            run.history(&outcome);
        }
        run.finish()
    };
    assert_eq!(checked(None), Ok(()));
    assert_eq!(checked(Some(unknown(2))), Ok(()));
    assert!(checked(Some(failed(2, Status::NoLeader))).is_err());
}

#[test]
fn an_answer_that_takes_the_lease_for_gone_too_early_is_a_violation() {
    let checked = |ms: u64, outcome: fn(u64) -> HistoryEvent| {
        let mut run = script(0);
        alive(&mut run);
        run.at_ms(ms).history(&keep(2)).history(&outcome(2));
        run.verdict()
    };
    assert!(checked(5_000, |op| kept(op, 0)).expect_err("early").detail.contains("TTL 0"));
    assert_eq!(checked(10_000, |op| kept(op, 0)), Ok(()));
    assert_eq!(checked(5_000, unknown), Ok(()));
}

#[test]
fn renewing_a_lease_that_is_gone_is_a_violation() {
    let checked = |invoked_ms: u64| {
        let mut run = script(0);
        alive(&mut run);
        run.at_ms(2_000).history(&revoke(2));
        run.at_ms(invoked_ms).history(&keep(3));
        run.at_ms(3_000).notes(M2, &[gone(5)]);
        run.at_ms(3_500).history(&keep(4));
        run.at_ms(4_000).history(&kept(if invoked_ms < 3_000 { 3 } else { 4 }, 10));
        run.verdict()
    };
    assert!(checked(3_100).expect_err("dead").detail.contains("kept lease"));
    assert_eq!(checked(2_900), Ok(()));
}

#[test]
fn a_checkpoint_from_before_an_acknowledged_keepalive_must_be_cleared() {
    let checkpoint = |remaining_s, index| Note::LeaseCheckpointed { lease: LeaseId(L), remaining_s, index };
    let checked = |is_cleared: bool| {
        let mut run = script(0);
        alive(&mut run);
        run.at_ms(4_000).history(&keep(2)).notes(M1, &[checkpoint(7, LogIndex(5))]);
        if is_cleared {
            run.notes(M1, &[checkpoint(0, LogIndex(6))]);
        }
        run.at_ms(4_100).history(&kept(2, 10));
        run.verdict()
    };
    assert!(checked(false).expect_err("it ends after 11 s").detail.contains("3000 ms before the end"));
    assert_eq!(checked(true), Ok(()));
}

#[test]
fn a_key_that_outlives_its_lease_is_a_violation() {
    let event = |kind: EventType| {
        let lease = if kind == EventType::Put { L } else { 0 };
        let kv = detcd_core::proto::mvccpb::KeyValue { key: Bytes::from_static(b"k"), lease, ..Default::default() };
        HistoryEvent::Revision {
            revision: 2,
            events: [Event { r#type: kind.into(), kv: Some(kv), prev_kv: None }].into(),
        }
    };
    let checked = |deleted: bool| {
        let mut run = script(0);
        alive(&mut run);
        run.at_ms(500).history(&event(EventType::Put)).at_ms(11_000).notes(M2, &[gone(5)]);
        if deleted {
            run.history(&event(EventType::Delete));
        }
        run.at_ms(11_001).notes(M2, &[]);
        run.verdict()
    };
    assert!(checked(false).expect_err("left").detail.contains("its key"));
    assert_eq!(checked(true), Ok(()));
}

#[test]
fn a_lease_that_nobody_renews_and_that_does_not_end_is_a_liveness_violation() {
    let checked = |ms: u64, ended: bool| {
        let mut run = script(0);
        alive(&mut run);
        run.at_ms(50_000).tell(Observation::Healed);
        if ended {
            run.at_ms(60_000).notes(M1, &[gone(9)]);
        }
        run.at_ms(ms).finish()
    };
    assert_eq!(checked(66_001, false).expect_err("late").kind, crate::check::ViolationKind::Liveness);
    assert_eq!(checked(66_000, false), Ok(()));
    assert_eq!(checked(66_001, true), Ok(()));
}

#[test]
fn a_change_of_leader_gives_a_lease_with_a_checkpoint_what_remained_and_no_more() {
    let checked = |remaining_s: i64, ms: u64| {
        let mut run = script(0);
        alive(&mut run);
        run.at_ms(1_000).tell(Observation::Healed);
        run.at_ms(20_000).notes(M2, &[Note::Role { role: Role::Leader, term: Term(5), leader: NodeId(2) }]);
        let applied = Note::Applied { index: LogIndex(7), term: Term(5), state: detcd_core::digest::Digest(1) };
        // Until then it could not apply anything, and its clock had not begun.
        run.at_ms(49_999).finish().expect("nothing is due");
        run.view(M2, checkpointed(remaining_s)).at_ms(50_000).notes(M2, &[applied]);
        run.at_ms(ms).finish()
    };
    assert_eq!(checked(0, 66_000), Ok(()));
    assert!(checked(0, 66_001).is_err());
    assert_eq!(checked(4, 60_000), Ok(()));
    assert_eq!(checked(4, 60_001).expect_err("late").kind, crate::check::ViolationKind::Liveness);
}

/// A store whose lease has so many seconds left.
fn checkpointed(remaining_ttl: i64) -> StoreView {
    let mut state = detcd_core::state_machine::StateMachine::default();
    let requests = [
        pb::InternalRaftRequest { lease_grant: Some(pb::LeaseGrantRequest { id: L, ttl: 10 }), ..Default::default() },
        pb::InternalRaftRequest {
            lease_checkpoint: Some(pb::LeaseCheckpointRequest {
                checkpoints: vec![pb::LeaseCheckpoint { id: L, remaining_ttl }],
                seen_index: 1,
            }),
            ..Default::default()
        },
    ];
    for request in requests {
        let command = detcd_core::state_machine::Command::from(request);
        state.apply(state.applied().next(), &command).result.expect("allowed");
    }
    state.view()
}

#[test]
fn an_id_may_be_granted_again_if_its_lease_ended_while_the_grant_was_open() {
    let mut run = script(0);
    alive(&mut run);
    run.at_ms(9_000).history(&grant(2)).at_ms(10_000).notes(M1, &[gone(5)]).at_ms(11_000).history(&granted(2));
    assert_eq!(run.verdict(), Ok(()));
}
