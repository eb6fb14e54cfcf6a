//! Tests of the `reconfiguration` checker on scripted observations.

use detcd_core::NodeConfig;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::types::ClusterId;

use super::*;
use crate::check::observations::{self, Script, judge};
use crate::machine::{M1, M2};

fn configured(index: u64, voters: &[u64]) -> [Note; 1] {
    [observations::configured(index, voters, &[])]
}

fn remove(id: u64) -> Request {
    Request::MemberRemove(pb::MemberRemoveRequest { id })
}

/// Runs a script on m1, a follower among three voters, and returns the violation.
fn violation(script: impl FnOnce(&mut Script)) -> Option<String> {
    let config = NodeConfig::with_etcd_defaults(ClusterId(1), NodeId(1), Vec::new(), 0);
    let verdict = judge(Reconfiguration::new(&CheckConfig::new(3)), |run| {
        script(run.io(M1, IoEvent::Recovered(&config)).notes(M1, &configured(3, &[1, 2, 3])));
    });
    verdict.err().map(|violation| violation.detail)
}

#[test]
fn only_an_unknown_member_is_not_found() {
    let refused = |id| violation(|run| _ = run.call(M1, &remove(id)).answer(M1, Some(Status::MemberNotFound)));
    assert_eq!(refused(9), None);
    assert!(refused(2).expect("m2 is a member").contains("nothing explains"));
}

#[test]
fn a_change_needs_a_request() {
    let found = violation(|run| _ = run.call(M1, &remove(2)).notes(M1, &configured(4, &[1, 2])));
    assert!(found.expect("m3 was removed instead").contains("without a request"));
}

#[test]
fn a_member_answers_a_change_when_it_applies_it() {
    let found = violation(|run| _ = run.call(M1, &remove(3)).notes(M1, &configured(4, &[1, 2])).notes(M1, &[]));
    assert!(found.expect("the call is still pending").contains("does not answer"));
}

#[test]
fn a_change_leaves_a_quorum_that_the_leader_had_heard_when_it_appended_the_change() {
    let remove_m3 = |appended_ms: u64, phase_of_m2: Phase| {
        let (index, term) = (LogIndex(4), Term(2));
        violation(|run| {
            run.status(M2).phase = phase_of_m2;
            run.notes(M2, &[]).lead(M1, 2).io(M1, IoEvent::ReceivedOther { from: NodeId(2) });
            run.at_ms(appended_ms).call(M1, &remove(3)).notes(M1, &[Note::Appended { index, term, entry: Digest(0) }]);
            run.at_ms(9_000).notes(M1, &[Note::Appended { index: index.next(), term, entry: Digest(0) }]);
            let [configured] = configured(4, &[1, 2]);
            run.notes(M1, &[Note::Applied { index, term, state: Digest(0) }, configured]);
        })
    };
    let risk = Some("the change at index 4 risks the quorum: of 2 voters, m2 were silent".to_string());
    assert_eq!(remove_m3(900, Phase::Serving), None);
    assert_eq!(remove_m3(1_100, Phase::Serving), risk);
    assert_eq!(remove_m3(900, Phase::Repairing), risk);
}

#[test]
fn an_entry_that_is_appended_again_in_its_term_is_judged_by_the_second_time() {
    let is_accepted = |silences_in_turn: [&[NodeId]; 2]| {
        let mut silences = Silences::default();
        for (first, silent) in (3..).zip(silences_in_turn) {
            (first..=5).for_each(|index| silences.record((LogIndex(index), Term(2)), silent.iter().copied()));
        }
        let [before, after] =
            [3, 2].map(|last| ConfState { voters: (1..=last).map(NodeId).collect(), ..Default::default() });
        let cluster = ClusterModel::new(&CheckConfig::new(3).members);
        silences.check(&cluster, (LogIndex(4), &before, &after), &[]).is_ok()
    };
    assert!(is_accepted([&[NodeId(2)], &[]]));
    assert!(!is_accepted([&[], &[NodeId(2)]]));
}
