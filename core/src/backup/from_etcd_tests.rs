//! Tests of importing the entries of a stopped etcd's WAL.

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::config::Member;
use crate::state_machine::Command;
use crate::types::ClusterId;

fn config() -> NodeConfig {
    let members = vec![Member { id: NodeId(9), name: "m".into(), peer_urls: vec!["http://m:1".into()] }];
    NodeConfig::with_etcd_defaults(ClusterId(3), NodeId(9), members, 1)
}

fn entry(data: Vec<u8>) -> Entry {
    Entry { term: Term(1), index: LogIndex(8), kind: EntryKind::Normal, data: Bytes::from(data) }
}

/// Encodes a length-delimited field.
fn field(tag: u32, bytes: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    prost::encoding::bytes::encode(tag, &bytes.to_vec(), &mut out);
    out
}

#[test]
fn an_entry_is_applied_ignored_or_refused_by_what_it_asks_for() {
    let header = field(100, &[0x08, 7]);
    let asked = |entry: &Entry| request_of(entry, &config()).map(|request| request.is_some());
    let of = |tag, bytes: &[u8]| asked(&entry([header.clone(), field(tag, bytes)].concat()));
    let unknown = Err(StoppedEtcdError::Unknown(LogIndex(8)));
    assert_eq!(of(4, &field(1, b"key")), Ok(true), "a put");
    assert_eq!(of(4, &[]), unknown, "a put without a key, which etcd never took");
    assert_eq!(of(7, &[0x08, 3]), Ok(true), "a compaction");
    for (tag, what) in [(3, "a range"), (1012, "a token"), (1106, "a list"), (1300, "a version"), (1301, "a name")] {
        assert_eq!(of(tag, &[]), Ok(false), "{what}");
    }
    assert_eq!(of(1000, &[]), Ok(true), "users are switched on");
    assert_eq!(of(1100, &field(1, b"name")), Ok(true), "a user");
    assert_eq!(of(1100, &field(2, b"secret")), Ok(true), "a plaintext password");
    assert_eq!(of(12, &[]), unknown, "what a later version may have");
    assert_eq!(of(10_000, &[]), unknown, "detcd's own");
    assert_eq!(asked(&entry(header.clone())), unknown);
    assert_eq!(asked(&entry(Vec::new())), Ok(false), "a leader's first entry");
    let former = [vec![0x08, 5], field(2, b"PUT"), field(3, b"/0/version"), field(4, b"3.4.0")].concat();
    assert_eq!(asked(&entry(former)), Ok(false), "how etcd published versions up to 3.5");
    let conf_change = |kind| Entry { kind, ..entry(vec![1]) };
    assert_eq!(asked(&conf_change(EntryKind::ConfChange)), Ok(false));
    assert_eq!(asked(&conf_change(EntryKind::ConfChangeV2)), unknown);
}

#[test]
fn a_plaintext_password_is_replaced_by_its_hash_or_refused() {
    let change = |password: &str, hashed: &str| pb::InternalRaftRequest {
        auth: Some(pb::AuthChange::UserChangePassword(pb::AuthUserChangePasswordRequest {
            name: "u".into(),
            password: password.into(),
            hashed_password: hashed.into(),
        })),
        ..Default::default()
    };
    for (minor, password, hashed, expected) in
        [(4, "pw", "", "#pw"), (4, "", "", "#"), (5, "pw", "", "#pw"), (5, "", "", ""), (5, "pw", "hash", "hash")]
    {
        let mut request = change(password, hashed);
        assert_eq!(hash_password(&mut request, Some(minor), |password| Some(format!("#{password}"))), Some(()));
        assert_eq!(request, change("", expected));
    }
    assert_eq!(hash_password(&mut change("pw", ""), Some(4), |_| None), None);
}

#[test]
fn an_alarm_was_active_if_the_wal_disarms_it_before_raising_it() {
    use AlarmAction::{Activate, Deactivate, Get};
    let entries =
        [(Get, 1), (Activate, 2), (Deactivate, 1), (Deactivate, 2), (Activate, 1)].map(|(action, member_id)| {
            let alarm = pb::AlarmRequest { action: action.into(), member_id, alarm: pb::AlarmType::Nospace.into() };
            entry(pb::InternalRaftRequest { alarm: Some(alarm), ..Default::default() }.encode_to_vec())
        });
    assert_eq!(disarmed_alarms(&entries), [(pb::AlarmType::Nospace.into(), NodeId(1))]);
}

#[test]
fn a_short_ttl_is_raised_to_the_minimum_as_in_etcd() {
    let grant = pb::InternalRaftRequest {
        lease_grant: Some(pb::LeaseGrantRequest { id: 7, ttl: 1 }),
        ..pb::InternalRaftRequest::default()
    };
    let request = request_of(&entry(grant.encode_to_vec()), &config()).expect("it is known").expect("it is applied");
    assert_eq!(request.lease_grant.expect("it is one").ttl, 2);
}

#[test]
fn the_revision_bump_applies_after_the_wal_is_replayed() {
    let mut state = StateMachine::genesis(ClusterId(3), &[]);
    for value in ["a", "b"] {
        let put = pb::PutRequest { key: "k".into(), value: value.into(), ..pb::PutRequest::default() };
        let put = pb::InternalRaftRequest { put: Some(put), ..pb::InternalRaftRequest::default() };
        state.apply(state.applied().next(), &Command::from(put));
    }
    for (mark_compacted, compacted) in [(false, 0), (true, 1_003)] {
        let mut store = Store::clone(&state.view().store);
        bump_revision(&mut store, Revisions { bump: 1_000, mark_compacted }).expect("it fits");
        let raised = StateMachine::from_store(store);
        assert_eq!((raised.view().revision(), raised.view().compacted()), (1_003, compacted));
        assert_eq!(raised.view().get(&"k".into()), state.view().get(&"k".into()));
        assert_eq!(raised.digest(), raised.recompute_digest());
    }
    let mut store = Store::clone(&state.view().store);
    assert!(bump_revision(&mut store, Revisions { bump: -1, mark_compacted: false }).is_err());
}

proptest! {
    #[test]
    fn any_entry_is_applied_ignored_or_refused(
        tag in prop_oneof![1..13u32, Just(1000), Just(1301)],
        data in prop_oneof![
            prop::collection::vec(any::<u8>(), 0..60),
            prop::collection::vec((1..7u32, "[a-c]{0,2}"), 0..4)
                .prop_map(|fields| fields.iter().flat_map(|(tag, text)| field(*tag, text.as_bytes())).collect()),
        ],
        is_bare in any::<bool>(),
    ) {
        let data = if is_bare { data } else { field(tag, &data) };
        if let Ok(Some(request)) = request_of(&entry(data), &config()) {
            let mut state = StateMachine::genesis(ClusterId(3), &[]);
            state.apply(LogIndex(1), &Command::from(request));
            prop_assert_eq!(state.digest(), state.recompute_digest());
        }
    }
}
