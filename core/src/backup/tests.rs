//! Tests of backups with unusual contents, and of the rules by which an etcd's WAL is replayed.

use super::replay::Replay;
use super::*;
use crate::config::{Member, NodeConfig};
use crate::contract::validate::Limits;
use crate::contract::{Caller, Request, Status};
use crate::proto::etcdserverpb::AuthChange;
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::{authpb, mvccpb};
use crate::state_machine::store::Store;
use crate::state_machine::{Command, LeaseTime, StateMachine};
use crate::types::{ClusterId, LogIndex};

type Elements = Vec<(Vec<u8>, Vec<u8>)>;

/// Writes a bbolt file with these buckets, which are sorted by name.
fn file_of(buckets: &[(&'static str, Elements)]) -> Vec<u8> {
    let (mut page, mut named, mut bytes) = (NAMES_PAGE + 1, Vec::new(), Vec::new());
    for (name, elements) in buckets {
        let (tree, pages) = bolt::bucket(page, elements);
        named.push((*name, tree.root));
        page += tree.pages();
        bytes.extend(pages);
    }
    [bolt::first_pages(NAMES_PAGE, page), bolt::buckets(NAMES_PAGE, &named), bytes].concat()
}

fn backup_of(state: &StateMachine) -> Vec<u8> {
    let mut writer = BackupWriter::new(state.view(), Term(1));
    std::iter::from_fn(|| writer.next_piece(1)).flatten().collect()
}

fn config() -> NodeConfig {
    let members = vec![Member { id: NodeId(9), name: "m".into(), peer_urls: vec!["http://m:1".into()] }];
    NodeConfig::with_etcd_defaults(ClusterId(3), NodeId(9), members, 1)
}

fn reader(file: &[u8]) -> impl Fn(u64, usize) -> Option<Vec<u8>> {
    |offset, len| file.get(offset as usize..offset as usize + len).map(<[u8]>::to_vec)
}

fn restored(file: &[u8], revisions: Revisions) -> Restored {
    let restored = restore_with_warnings(&reader(file), &config(), revisions).expect("it restores");
    assert_eq!(restored.state.digest(), restored.state.recompute_digest());
    restored
}

fn record(revision: Revision, key: &'static str, lease: i64) -> (Vec<u8>, Vec<u8>) {
    let (create_revision, mod_revision) = (revision, revision);
    let stored =
        mvccpb::KeyValue { key: key.into(), create_revision, mod_revision, version: 1, lease, ..Default::default() };
    (revision_key(revision), stored.encode_to_vec())
}

fn lease(id: i64, ttl: i64, remaining_ttl: i64) -> (Vec<u8>, Vec<u8>) {
    (id.to_be_bytes().to_vec(), leasepb::Lease { id, ttl, remaining_ttl }.encode_to_vec())
}

#[test]
fn a_key_whose_lease_is_gone_is_restored_without_it_and_with_a_warning() {
    let keys = vec![record(2, "moved", 6), record(3, "orphan", 6), record(4, "moved", 5), record(5, "other", -7)];
    let file = file_of(&[("key", keys), ("lease", vec![lease(5, 60, 0)])]);
    let Restored { state, warnings } = restored(&file, Revisions::default());
    assert_eq!(warnings, [RestoreWarning::MissingLeases { keys: 2, first_key: "orphan".into(), lease: 6 }]);
    let lease_of = |key: &'static str| state.view().get(&key.into()).expect("it is restored").lease;
    assert_eq!(["moved", "orphan", "other"].map(lease_of), [5, 0, 0]);
    assert_eq!(state.view().value_before(&"moved".into(), 4).expect("history is kept").lease, 6);
}

#[test]
fn a_remaining_ttl_that_is_not_below_the_ttl_is_the_full_ttl() {
    let leases = vec![lease(1, 60, 59), lease(i64::MAX, 60, 60), lease(i64::MIN, 60, 62), lease(-1, 60, -1)];
    let view = restored(&file_of(&[("key", Vec::new()), ("lease", leases)]), Revisions::default()).state.view();
    let found: Vec<_> = view.leases_after(None).collect();
    let expected = [(i64::MIN, 0), (-1, 0), (1, 59), (i64::MAX, 0)];
    assert_eq!(found, expected.map(|(id, remaining_s)| (LeaseId(id), LeaseTime { ttl_s: 60, remaining_s })));
}

#[test]
fn a_value_that_looks_like_a_newer_meta_page_is_only_a_value() {
    // The first leaf is page 4, so the value continues through page 8, where a 32 KiB page size would have its meta.
    let mut meta = bolt::first_pages(1, 2)[PAGE_BYTES..PAGE_BYTES + 80].to_vec();
    meta[24..28].copy_from_slice(&32_768u32.to_le_bytes());
    meta[64..72].copy_from_slice(&99u64.to_le_bytes());
    let checksum = bolt::fnv_1a(&meta[16..72]);
    meta[72..].copy_from_slice(&checksum.to_le_bytes());
    let stored = mvccpb::KeyValue { value: vec![0; 20_000].into(), ..Default::default() };
    let (key, head) = record(2, "k", 0);
    let mut file = file_of(&[("key", vec![(key, [head, stored.encode_to_vec()].concat())])]);
    file[32_768..32_768 + 80].copy_from_slice(&meta);
    assert_eq!(restored(&file, Revisions::default()).state.view().revision(), 2);
    file[20] ^= 1;
    assert_eq!(restored(&file, Revisions::default()).state.view().revision(), 2, "by the second meta page");
}

#[test]
fn a_bumped_revision_survives_the_next_backup() {
    let file = file_of(&[("key", vec![record(2, "k", 0)])]);
    for (bump, mark_compacted) in [(1_000, false), (1_000, true), (Revision::MAX / 4, false)] {
        let bumped = restored(&file, Revisions { bump, mark_compacted }).state;
        let again = restored(&backup_of(&bumped), Revisions::default()).state;
        assert_eq!((again.view().revision(), again.digest()), (2 + bump, bumped.digest()));
    }
}

#[test]
fn users_of_old_etcd_versions_are_restored_unless_their_name_is_not_utf8() {
    let user = |name: &[u8]| {
        let stored = authpb::User { name: name.to_vec().into(), roles: vec!["root".into()], ..Default::default() };
        // One more role, with a name that is not UTF-8.
        (name.to_vec(), [stored.encode_to_vec(), vec![0x1a, 1, 0xfe]].concat())
    };
    let file = file_of(&[("authUsers", vec![user(b"root"), user(b"\xff")]), ("key", Vec::new())]);
    let Restored { state, warnings } = restored(&file, Revisions::default());
    assert_eq!(warnings, [RestoreWarning::InvalidName(Bytes::from_static(b"\xff"))]);
    assert_eq!(state.view().auth().user("root").expect("it needs no auth revision").roles, ["root"]);
}

#[test]
fn a_name_that_bbolt_cannot_store_is_rejected() {
    let limits = Limits { txn_ops_max: 1, request_bytes_max: 1 << 20 };
    for (bytes, expected) in [(32_768, Ok(())), (32_769, Err(Status::RequestTooLarge))] {
        let user = pb::AuthUserAddRequest { name: "n".repeat(bytes), ..Default::default() };
        assert_eq!(Request::UserAdd(user).check(&limits), expected);
        assert_eq!(Request::RoleAdd(pb::AuthRoleAddRequest { name: "n".repeat(bytes) }).check(&limits), expected);
    }
}

fn put(key: &'static str, lease: i64, prev_kv: bool) -> pb::PutRequest {
    pb::PutRequest { key: key.into(), lease, prev_kv, ..Default::default() }
}

fn txn_of(operation: Op) -> pb::TxnRequest {
    pb::TxnRequest { success: vec![pb::RequestOp { request: Some(operation) }], ..Default::default() }
}

fn txn(operation: Op) -> pb::InternalRaftRequest {
    pb::InternalRaftRequest { txn: Some(txn_of(operation)), ..Default::default() }
}

fn change(change: AuthChange) -> pb::InternalRaftRequest {
    pb::InternalRaftRequest { auth: Some(change), ..Default::default() }
}

fn grant_write(key: &'static str, range_end: &'static str) -> pb::InternalRaftRequest {
    let perm_type = authpb::permission::Type::Write.into();
    let perm = Some(authpb::Permission { perm_type, key: key.into(), range_end: range_end.into() });
    change(AuthChange::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest { name: "u".into(), perm }))
}

/// A store with auth enabled, in which the user `u` may only write `own`, and `other` is attached to lease 5.
fn store_with_users() -> Store {
    let mut requests = vec![
        pb::InternalRaftRequest { lease_grant: Some(pb::LeaseGrantRequest { id: 5, ttl: 60 }), ..Default::default() },
        pb::InternalRaftRequest { put: Some(put("other", 5, false)), ..Default::default() },
    ];
    for name in ["root", "u"] {
        let changes = [
            AuthChange::UserAdd(pb::AuthUserAddRequest { name: name.into(), ..Default::default() }),
            AuthChange::RoleAdd(pb::AuthRoleAddRequest { name: name.into() }),
            AuthChange::UserGrantRole(pb::AuthUserGrantRoleRequest { user: name.into(), role: name.into() }),
        ];
        requests.extend(changes.map(change));
    }
    requests.extend([grant_write("own", ""), change(AuthChange::Enable(pb::AuthEnableRequest {}))]);
    let mut state = StateMachine::genesis(ClusterId(3), &[]);
    for request in requests {
        state.apply(state.applied().next(), &Command::from(request)).result.expect("it is valid");
    }
    Store::clone(&state.view().store)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Applied,
    Assumed,
    Rejected,
    Ambiguous,
}

/// Replays a request by `user`, whose auth revision is `behind` the store's, for 3.4, 3.5, 3.6, 3.7 and no version.
fn outcomes(store: &Store, user: &str, behind: u64, request: pb::InternalRaftRequest) -> [Outcome; 5] {
    let header = Some(Caller::of(user, store.auth.revision() - behind).header(1));
    [Some(4), Some(5), Some(6), Some(7), None].map(|minor_version| {
        let mut replay = Replay::new(store.clone(), minor_version);
        match replay.apply(LogIndex(70), pb::InternalRaftRequest { header: header.clone(), ..request.clone() }) {
            Err(_) => Outcome::Ambiguous,
            Ok(()) if replay.store.digest() == store.digest() => Outcome::Rejected,
            Ok(()) if replay.assumed.is_empty() => Outcome::Applied,
            Ok(()) => Outcome::Assumed,
        }
    })
}

#[test]
fn a_transaction_that_only_older_releases_authorize_is_never_dropped_silently() {
    use Outcome::{Ambiguous, Applied, Assumed, Rejected};
    let store = store_with_users();
    let disputed = [Assumed, Assumed, Ambiguous, Rejected, Ambiguous];
    let nested = || txn(Op::RequestTxn(txn_of(Op::RequestPut(put("other", 0, false)))));
    assert_eq!(outcomes(&store, "u", 0, txn(Op::RequestPut(put("own", 5, false)))), disputed);
    assert_eq!(outcomes(&store, "u", 0, txn(Op::RequestPut(put("own", 0, true)))), disputed);
    assert_eq!(outcomes(&store, "u", 0, nested()), disputed);
    assert_eq!(outcomes(&store, "", 0, nested()), disputed);

    assert_eq!(outcomes(&store, "u", 0, txn(Op::RequestPut(put("own", 0, false)))), [Applied; 5]);
    assert_eq!(outcomes(&store, "u", 1, txn(Op::RequestPut(put("own", 0, false)))), [Rejected; 5]);
    assert_eq!(outcomes(&store, "u", 0, txn(Op::RequestPut(put("other", 0, false)))), [Rejected; 5]);
    assert_eq!(outcomes(&store, "u", 0, txn(Op::RequestPut(put("own", 6, true)))), [Rejected; 5], "no such lease");
    let alone = pb::InternalRaftRequest { put: Some(put("own", 5, false)), ..Default::default() };
    assert_eq!(outcomes(&store, "u", 0, alone), [Rejected; 5]);
}

#[test]
fn other_entries_on_which_patch_releases_disagree_refuse_the_import() {
    use Outcome::{Ambiguous, Applied, Assumed, Rejected};
    let mut store = store_with_users();
    let before_3_6 = |later| [Ambiguous, Ambiguous, later, later, Ambiguous];
    assert_eq!(outcomes(&store, "root", 0, grant_write("", "\0")), before_3_6(Rejected));
    let revoke = pb::InternalRaftRequest { lease_revoke: Some(pb::LeaseRevokeRequest { id: 5 }), ..Default::default() };
    assert_eq!(outcomes(&store, "root", 0, revoke.clone()), [Applied; 5]);
    assert_eq!(outcomes(&store, "root", 1, revoke), before_3_6(Applied));

    store.alarms.activate((pb::AlarmType::Nospace.into(), NodeId(1)));
    let delete = || txn(Op::RequestDeleteRange(pb::DeleteRangeRequest { key: "other".into(), ..Default::default() }));
    assert_eq!(outcomes(&store, "u", 0, delete()), before_3_6(Rejected));
    assert_eq!(outcomes(&store, "root", 0, txn(Op::RequestPut(put("own", 0, false)))), [Rejected; 5]);
    let nested = txn(Op::RequestTxn(txn_of(Op::RequestPut(put("own", 0, false)))));
    assert_eq!(outcomes(&store, "root", 0, nested), [Assumed, Assumed, Ambiguous, Rejected, Ambiguous]);
    store.alarms.activate((pb::AlarmType::Corrupt.into(), NodeId(1)));
    assert_eq!(outcomes(&store, "root", 0, delete()), before_3_6(Rejected));
}

#[test]
fn restoring_a_view_equals_restoring_its_backup() {
    let request =
        |request| Command::from(pb::InternalRaftRequest { header: Some(Caller::Member.header(0)), ..request });
    let none = pb::InternalRaftRequest::default;
    let delete = pb::DeleteRangeRequest { key: "a".into(), ..Default::default() };
    let requests = [
        pb::InternalRaftRequest { lease_grant: Some(pb::LeaseGrantRequest { id: -9, ttl: 60 }), ..none() },
        pb::InternalRaftRequest { put: Some(put("a", 0, false)), ..none() },
        pb::InternalRaftRequest { put: Some(put("b", -9, false)), ..none() },
        pb::InternalRaftRequest { delete_range: Some(delete), ..none() },
        pb::InternalRaftRequest { compaction: Some(pb::CompactionRequest { revision: 3, physical: false }), ..none() },
    ];
    for mut state in [StateMachine::genesis(ClusterId(8), &[]), StateMachine::from_store(store_with_users())] {
        for command in requests.clone().map(request) {
            state.apply(state.applied().next(), &command).result.expect("it is valid");
            for revisions in [Revisions::default(), Revisions { bump: 100, mark_compacted: true }] {
                let direct = restore_view(&state.view(), &config(), revisions).expect("it restores");
                assert_eq!(direct.digest(), restored(&backup_of(&state), revisions).state.digest(), "{command:?}");
            }
        }
    }
}

#[test]
fn a_database_is_unused_only_if_it_is_intact_and_has_never_had_data() {
    let is_unused = |file: &[u8]| is_unused_database(&reader(file));
    let unused = backup_of(&StateMachine::genesis(ClusterId(3), &config().members));
    assert!(is_unused(&unused) && is_unused(&file_of(&[])) && !is_unused(&unused[..PAGE_BYTES]));
    assert_eq!(members_of_backup(&reader(&unused)).expect("it is a backup")[0].name, "m");
    let compaction = (b"scheduledCompactRev".to_vec(), revision_key(2));
    for (bucket, element) in [("key", record(2, "k", 0)), ("lease", lease(1, 60, 0)), ("meta", compaction)] {
        assert!(!is_unused(&file_of(&[(bucket, vec![element])])), "{bucket}");
    }
    assert!(!is_unused(&backup_of(&StateMachine::from_store(store_with_users()))));
}
