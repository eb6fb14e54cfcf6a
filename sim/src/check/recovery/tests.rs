use detcd_core::state_machine::{Command, StateMachine};
use detcd_core::types::{ClusterId, NodeId};
use detcd_core::{Member, NodeConfig};

use super::*;
use crate::check::observations::{appended, entry_record};
use crate::machine::M1;
use crate::observe::Notes;

fn config() -> NodeConfig {
    let member = |id| Member { id: NodeId(id), name: format!("m{id}"), peer_urls: vec![format!("http://m{id}:2380")] };
    NodeConfig::with_etcd_defaults(ClusterId(1), NodeId(1), vec![member(1), member(2), member(3)], 1)
}

/// Returns a store in which one key had these values, from revision 2 on.
fn store(values: &[&'static str]) -> StoreView {
    let mut state = StateMachine::genesis(ClusterId(1), &config().members);
    for value in values {
        let put = pb::PutRequest { key: "key".into(), value: (*value).into(), ..Default::default() };
        let request = pb::InternalRaftRequest { put: Some(put), ..Default::default() };
        state.apply(state.applied().next(), &Command::Request(Box::new(request)));
    }
    state.view()
}

#[test]
fn a_restored_store_must_have_the_same_keys_and_history() {
    let before = store(&["a", "b"]);
    let restored =
        procedures::back_up_and_restore(&before, Term(2), &config(), &KeyFile::default(), 1).expect("restored");
    assert_eq!(compare_restored(&before, &restored), Ok(()));
    assert!(compare_restored(&before, &store(&["a", "c"])).is_err_and(|why| why.ends_with("different keys")));
    assert!(compare_restored(&before, &store(&["c", "b"])).is_err_and(|why| why.ends_with("different history")));
}

#[test]
fn a_forced_cluster_must_keep_what_was_durable() {
    let before = store(&["a"]);
    assert_eq!(compare_forced(&before, &store(&["a", "b", "c"]), 3), Ok(()));
    assert_eq!(compare_forced(&before, &store(&[]), 1), Ok(()), "it had applied an entry before its own fsync");
    assert!(compare_forced(&before, &before, 3).is_err_and(|why| why.to_string().contains("keeps revision 2")));
    assert!(compare_forced(&before, &store(&["b"]), 2).is_err_and(|why| why.to_string().contains("changes the keys")));
}

#[test]
fn only_committed_entries_that_are_still_on_the_disk_count() {
    let mut checker = RecoveryCheck::new(&CheckConfig::new(3));
    checker.committed.extend([(4, 1), (5, 1), (6, 3)].map(|(index, term)| (LogIndex(index), Term(term), index as i64)));
    let (mut cluster, config) = (ClusterModel::new(&CheckConfig::new(3).members), config());
    let wal = [entry_record(4, 1), entry_record(5, 1), entry_record(6, 1)];
    for event in [IoEvent::Recovered(&config), IoEvent::Fsynced(&wal)] {
        cluster.update(&Observation::Io { machine: M1, event });
    }
    assert_eq!(checker.durable_revision(&cluster, &cluster[M1]), 5);
    let (notes, status) = ([appended(5, 2)], &detcd_core::NodeStatus::of_phase(Phase::Serving));
    cluster.update(&Observation::Stepped { machine: M1, notes: Notes::new(&notes), status, view: &store(&[]) });
    assert_eq!(checker.durable_revision(&cluster, &cluster[M1]), 4);
}
