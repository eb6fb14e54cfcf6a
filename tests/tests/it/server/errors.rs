//! Tests every error of the KV, Lease, Watch and Maintenance services over the client port. Code and message must be
//! exact, because clients compare both (contract, section 2).

use std::collections::BTreeSet;

use detcd_core::api::Status;
use pb::alarm_request::AlarmAction;
use pb::request_op::Request as Op;

use detcd_rpc::auth_client::AuthClient;

use super::*;

/// The errors that no request to a single member causes, each with the tests that cover it.
const ELSEWHERE: &[Status] = &[
    // Ids are chosen by the server, and never twice.
    Status::MemberExists,
    // Several members, or older ones: core's tests of changes.
    Status::Unhealthy,
    Status::NotForLearner,
    Status::NotCapable,
    // Members of several versions: core's upgrade tests.
    Status::NotFinalized,
    // Only a follower returns this: the tests of core's members.
    Status::NotLeader,
    // Needs a full disk: the tests of core's members.
    Status::DiskFull,
    // Needs a memory limit: `monitoring::memory`.
    Status::NoMemory,
    // Twenty thousand calls at once: the tests of `calls`.
    Status::TooManyRequests,
    // A member of three without the others: here, below.
    Status::NoLeader,
    Status::Timeout,
    // A call that comes in while the member stops is a race: the tests of core's stopping.
    Status::Stopped,
    // Leaders that fail and links that break: the tests of core's members.
    Status::TimeoutLeaderFail,
    Status::TimeoutConnectionLost,
    // Needs a cut link or a bad disk: the drill `stranded_member`.
    Status::Stranded,
    Status::NotForwarded,
    // Needs a damaged value file: `backups::value_files`.
    Status::ValueUnreadable,
    // Only a standby returns these: the tests of core's standby, and `backups::standby`.
    Status::Standby,
    Status::NotStandby,
    Status::StandbyOutdated,
    Status::StandbyDiverged,
    // Never returned: a read whose leader is gone is retried with the next leader.
    Status::LeaderChanged,
    // The Lock and Election services have tests of their own.
    Status::DeadlineExceeded,
    Status::LockKeyLost,
    Status::NobodyElected,
    Status::NotElected,
    Status::LeaderMissing,
    // Signed tokens: tests/etcdctl compares them with etcd's.
    Status::AuthOldRevision,
    Status::VerifyOnly,
];

fn key_put() -> pb::PutRequest {
    put("k", "v")
}

fn op(request: Op) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

fn txn(success: Vec<pb::RequestOp>) -> pb::TxnRequest {
    pb::TxnRequest { success, ..Default::default() }
}

fn activate(kind: pb::AlarmType) -> pb::AlarmRequest {
    pb::AlarmRequest { action: AlarmAction::Activate.into(), member_id: 1, alarm: kind.into() }
}

/// The errors that the test has caused and verified so far.
struct Errors {
    expected: BTreeSet<Status>,
}

impl Errors {
    fn refused<T>(&mut self, expected: Status, answer: Result<T, tonic::Status>) {
        let Err(error) = answer else { panic!("{expected:?} was expected, and it was done") };
        assert_eq!((error.code() as i32, error.message()), (expected.code() as i32, expected.message()));
        self.expected.insert(expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_error_comes_with_its_code_and_its_text() {
    let more = "--max-txn-ops 3 --max-request-bytes 3000 --quota-backend-bytes 4000";
    let plan = Plan { more: more.into(), ..Plan::new(1) };
    let member = plan.start(0).await;
    ready(&member).await;
    let channel = plan.channel(0).await;
    let mut kv = KvClient::new(channel.clone());
    let mut leases = LeaseClient::new(channel.clone());
    let mut maintenance = MaintenanceClient::new(channel.clone());
    let mut errors = Errors { expected: BTreeSet::new() };
    let last = kv.put(key_put()).await.expect("it is put").into_inner().header.expect("a header").revision;

    errors.refused(Status::EmptyKey, kv.put(put("", "v")).await);
    errors.refused(Status::EmptyKey, kv.range(get("")).await);
    errors.refused(Status::EmptyKey, kv.delete_range(pb::DeleteRangeRequest::default()).await);
    errors.refused(Status::EmptyKey, kv.txn(txn(vec![op(Op::RequestPut(put("", "v")))])).await);
    let compare = pb::TxnRequest { compare: vec![pb::Compare::default()], ..Default::default() };
    errors.refused(Status::EmptyKey, kv.txn(compare).await);
    errors.refused(Status::KeyNotFound, kv.put(pb::PutRequest { ignore_value: true, ..put("absent", "") }).await);
    errors.refused(Status::KeyNotFound, kv.put(pb::PutRequest { ignore_lease: true, ..put("absent", "v") }).await);
    errors.refused(Status::KeyNotFound, kv.txn(txn(vec![pb::RequestOp { request: None }])).await);
    errors.refused(Status::ValueProvided, kv.put(pb::PutRequest { ignore_value: true, ..key_put() }).await);
    let leased = pb::PutRequest { ignore_lease: true, lease: 5, ..key_put() };
    errors.refused(Status::LeaseProvided, kv.put(leased).await);
    errors.refused(Status::TooManyOps, kv.txn(txn(vec![op(Op::RequestRange(get("k"))); 4])).await);
    errors.refused(Status::DuplicateKey, kv.txn(txn(vec![op(Op::RequestPut(key_put())); 2])).await);
    errors.refused(Status::InvalidSortOption, kv.range(pb::RangeRequest { sort_order: 3, ..get("k") }).await);
    errors.refused(Status::InvalidSortOption, kv.range(pb::RangeRequest { sort_target: 5, ..get("k") }).await);
    errors.refused(Status::RequestTooLarge, kv.put(put("k", vec![b'v'; 3_000])).await);
    errors.refused(Status::FutureRevision, kv.range(pb::RangeRequest { revision: last + 1, ..get("k") }).await);
    errors.refused(Status::FutureRevision, maintenance.hash_kv(pb::HashKvRequest { revision: last + 1 }).await);
    let compact = |revision| pb::CompactionRequest { revision, physical: false };
    errors.refused(Status::FutureRevision, kv.compact(compact(last + 1)).await);
    kv.compact(compact(last)).await.expect("it is there");
    errors.refused(Status::Compacted, kv.compact(compact(last)).await);
    errors.refused(Status::Compacted, kv.range(pb::RangeRequest { revision: last - 1, ..get("k") }).await);
    errors.refused(Status::Compacted, maintenance.hash_kv(pb::HashKvRequest { revision: last - 1 }).await);

    let grant = |id, ttl| pb::LeaseGrantRequest { id, ttl };
    errors.refused(Status::LeaseTtlTooLarge, leases.lease_grant(grant(5, 9_000_000_001)).await);
    errors.refused(Status::LeaseNotFound, kv.put(pb::PutRequest { lease: 5, ..key_put() }).await);
    errors.refused(Status::LeaseNotFound, leases.lease_revoke(pb::LeaseRevokeRequest { id: 5 }).await);
    leases.lease_grant(grant(5, 60)).await.expect("it is granted");
    errors.refused(Status::LeaseExists, leases.lease_grant(grant(5, 60)).await);

    let unknown = pb::MoveLeaderRequest { target_id: 7 };
    errors.refused(Status::BadLeaderTransferee, maintenance.move_leader(unknown).await);

    about_users(&mut errors).await;
    about_downgrades(&mut errors, &mut maintenance).await;
    about_members(&mut errors, ClusterClient::new(channel.clone())).await;

    kv.put(put("k", vec![b'v'; 1_800])).await.expect("room for one");
    errors.refused(Status::NoSpace, kv.put(put("k", vec![b'v'; 1_900])).await);
    maintenance.alarm(activate(pb::AlarmType::Corrupt)).await.expect("it is put on");
    errors.refused(Status::Corrupt, kv.put(key_put()).await);
    errors.refused(Status::Corrupt, leases.lease_revoke(pb::LeaseRevokeRequest { id: 5 }).await);

    let missing: Vec<&Status> =
        Status::ALL.iter().filter(|status| !errors.expected.contains(status) && !ELSEWHERE.contains(status)).collect();
    assert!(missing.is_empty(), "nothing here provokes {missing:?}");
    stop(member).await;
}

/// Uses a separate member, because this enables authentication.
async fn about_users(errors: &mut Errors) {
    let plan = Plan { more: "--bcrypt-cost 4".into(), ..Plan::new(1) };
    let member = plan.start(0).await;
    ready(&member).await;
    let mut auth = AuthClient::new(plan.channel(0).await);
    let status = auth.auth_status(pb::AuthStatusRequest {}).await.expect("a status").into_inner();
    assert_eq!((status.enabled, status.auth_revision), (false, 1));
    let login = |name: &str| pb::AuthenticateRequest { name: name.into(), password: "word".into() };
    let user = |name: &str| pb::AuthUserAddRequest { name: name.into(), password: "word".into(), ..Default::default() };
    let role = |name: &str| pb::AuthRoleAddRequest { name: name.into() };
    let grant = |role: &str| pb::AuthUserGrantRoleRequest { user: "root".into(), role: role.into() };
    errors.refused(Status::AuthNotEnabled, auth.authenticate(login("root")).await);
    errors.refused(Status::RootUserMissing, auth.auth_enable(pb::AuthEnableRequest {}).await);
    errors.refused(Status::UserNotFound, auth.user_grant_role(grant("root")).await);
    let options = Some(detcd_core::proto::authpb::UserAddOptions { no_password: true });
    for one in [user("root"), user("app"), pb::AuthUserAddRequest { options, ..user("certified") }] {
        auth.user_add(one).await.expect("it is new");
    }
    errors.refused(Status::UserExists, auth.user_add(user("root")).await);
    let wordy = pb::AuthUserAddRequest { password: "x".repeat(73), ..user("wordy") };
    errors.refused(Status::PasswordTooLong, auth.user_add(wordy).await);
    errors.refused(Status::RootRoleMissing, auth.auth_enable(pb::AuthEnableRequest {}).await);
    errors.refused(Status::RoleEmpty, auth.role_add(role("")).await);
    errors.refused(Status::RoleNotFound, auth.user_grant_role(grant("r")).await);
    auth.role_add(role("r")).await.expect("it is new");
    errors.refused(Status::RoleExists, auth.role_add(role("r")).await);
    let revoke = pb::AuthUserRevokeRoleRequest { name: "root".into(), role: "r".into() };
    errors.refused(Status::RoleNotGranted, auth.user_revoke_role(revoke).await);
    let permit = |perm| pb::AuthRoleGrantPermissionRequest { name: "r".into(), perm };
    errors.refused(Status::PermissionNotGiven, auth.role_grant_permission(permit(None)).await);
    errors.refused(Status::InvalidAuthManagement, auth.role_grant_permission(permit(Some(Default::default()))).await);
    let forbid = pb::AuthRoleRevokePermissionRequest { role: "r".into(), ..Default::default() };
    errors.refused(Status::PermissionNotGranted, auth.role_revoke_permission(forbid).await);

    auth.user_grant_role(grant("root")).await.expect("that role is always there");
    auth.auth_enable(pb::AuthEnableRequest {}).await.expect("there is a root");
    errors.refused(Status::AuthFailed, auth.authenticate(login("nobody")).await);
    errors.refused(Status::NoPasswordUser, auth.authenticate(login("certified")).await);
    errors.refused(Status::UserEmpty, auth.role_add(role("s")).await);
    let token = auth.authenticate(login("app")).await.expect("a token").into_inner().token;
    for (token, refusal) in [(&token[..], Status::PermissionDenied), (&token[1..], Status::InvalidAuthToken)] {
        let mut request = tonic::Request::new(role("s"));
        request.metadata_mut().insert("token", token.parse().expect("ASCII"));
        errors.refused(refusal, auth.role_add(request).await);
    }
    stop(member).await;
}

async fn about_downgrades(errors: &mut Errors, maintenance: &mut MaintenanceClient<Channel>) {
    let asked = |action, version: &str| pb::DowngradeRequest { action, version: version.into() };
    let answer = maintenance.downgrade(asked(0, "3.6")).await.expect("one minor version back").into_inner();
    assert_eq!(answer.version, "3.7");
    errors.refused(Status::WrongDowngradeFormat, maintenance.downgrade(asked(0, "old")).await);
    errors.refused(Status::InvalidDowngradeTarget, maintenance.downgrade(asked(0, "3.5")).await);
    errors.refused(Status::DowngradeNotPossible, maintenance.downgrade(asked(1, "3.6")).await);
    errors.refused(Status::UnknownMethod, maintenance.downgrade(asked(3, "3.6")).await);
}

async fn about_members(errors: &mut Errors, mut cluster: ClusterClient<Channel>) {
    let add = |url: &str| pb::MemberAddRequest { peer_ur_ls: vec![url.into()], is_learner: true, id: 0 };
    let update = |id, url: &str| pb::MemberUpdateRequest { id, peer_ur_ls: vec![url.into()] };
    let list = cluster.member_list(pb::MemberListRequest::default()).await.expect("the members").into_inner();
    let own = &list.members[0];
    for id in [0, 7] {
        errors.refused(Status::MemberNotFound, cluster.member_remove(pb::MemberRemoveRequest { id }).await);
    }
    errors.refused(Status::MemberNotFound, cluster.member_update(update(7, "http://n:1")).await);
    errors.refused(Status::MemberBadUrls, cluster.member_update(update(own.id, "n:1")).await);
    errors.refused(Status::MemberBadUrls, cluster.member_add(add("http://n")).await);
    errors.refused(Status::MemberBadUrls, cluster.member_add(pb::MemberAddRequest::default()).await);
    errors.refused(Status::PeerUrlExists, cluster.member_add(add(&own.peer_ur_ls[0])).await);
    errors.refused(Status::NotEnoughStarted, cluster.member_remove(pb::MemberRemoveRequest { id: own.id }).await);
    errors.refused(Status::MemberNotLearner, cluster.member_promote(pb::MemberPromoteRequest { id: own.id }).await);
    let added = cluster.member_add(add("http://n:1")).await.expect("a learner").into_inner();
    let learner = added.member.expect("the new member").id;
    errors.refused(Status::TooManyLearners, cluster.member_add(add("http://n:2")).await);
    errors.refused(Status::LearnerNotReady, cluster.member_promote(pb::MemberPromoteRequest { id: learner }).await);
    cluster.member_remove(pb::MemberRemoveRequest { id: learner }).await.expect("it never came");
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_quorum_calls_end_with_what_etcd_says() {
    let plan = Plan { more: "--heartbeat-interval 10 --election-timeout 50".into(), ..Plan::new(3) };
    // This one agrees to the founding, but never takes part.
    let mut waiting = plan.config(1);
    waiting.requires_all_founders = true;
    let _waiting = detcd::member::Member::start(waiting, detcd::host::Host::start()).await.expect("it starts");
    let member = plan.start(0).await;
    let channel = plan.channel(0).await;
    let mut kv = KvClient::new(channel.clone());
    let mut errors = Errors { expected: BTreeSet::new() };
    let begun = tokio::time::Instant::now();
    let mut reader = kv.clone();
    let (written, read) = tokio::join!(kv.put(key_put()), reader.range(get("k")));
    errors.refused(Status::DeadlineExceeded, written);
    errors.refused(Status::Timeout, read);
    let waited = begun.elapsed();
    assert!(waited >= Duration::from_secs(5), "5 s and two election timeouts, not {waited:?}");
    let mut request = tonic::Request::new(key_put());
    request.metadata_mut().insert("hasleader", "true".parse().expect("ASCII"));
    errors.refused(Status::NoLeader, kv.put(request).await);
    drop(member);
}
