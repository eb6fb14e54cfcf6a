//! Tests authentication in whole clusters (contract, section 1.6), for the cases that the simulator's permission
//! checker cannot observe.

use detcd_core::StreamOp;
use detcd_core::api::Caller;
use detcd_core::config::CLUSTER_VERSION;
use detcd_core::proto::authpb::{Permission, permission};
use detcd_core::types::StreamId;

use super::*;

fn add_root() -> Request {
    Request::UserAdd(pb::AuthUserAddRequest { name: "root".into(), ..Default::default() })
}

/// Switches users on; root makes the calls from then on.
pub(super) fn switch_on(cluster: &mut Cluster, at: usize) {
    let grant = Request::UserGrantRole(pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() });
    for request in [add_root(), grant, Request::AuthEnable(pb::AuthEnableRequest {})] {
        cluster.ask(at, request).unwrap();
    }
    cluster.caller = Caller::certified("root");
}

#[test]
fn a_token_that_is_used_at_one_member_stays_good_at_all_and_ends_when_it_is_not() {
    let mut cluster = Cluster::new(3, |config| config.token_ttl = Duration::from_secs(30));
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    switch_on(&mut cluster, leader);
    cluster.ask(leader, Request::Login(pb::LoginRequest { token_hash: "hash".into() })).unwrap();
    cluster.caller = Caller::Token("hash".into());
    for at in [follower, follower, follower, leader] {
        cluster.run_ms(29_800);
        cluster.ask(at, get("key")).unwrap();
    }
    cluster.run_ms(20_000);
    cluster.kill(leader);
    cluster.run_ms(20_000);
    assert_eq!(cluster.ask(follower, get("key")), Err(Status::InvalidAuthToken), "a new leader gives no new time");
}

#[test]
fn only_a_new_watcher_is_a_use_of_the_token_of_its_stream() {
    use pb::watch_request::RequestUnion::{CancelRequest, CreateRequest, ProgressRequest};

    for (request, is_a_use) in [
        (CreateRequest(Default::default()), true),
        (ProgressRequest(Default::default()), false),
        (CancelRequest(Default::default()), false),
    ] {
        let mut cluster = Cluster::new(1, |config| config.token_ttl = Duration::from_secs(30));
        cluster.leader();
        switch_on(&mut cluster, 0);
        cluster.ask(0, Request::Login(pb::LoginRequest { token_hash: "hash".into() })).unwrap();
        cluster.caller = Caller::Token("hash".into());
        let (stream, request) = (StreamId(1), pb::WatchRequest { request_union: Some(request) });
        cluster.input(0, Input::Stream { stream, op: StreamOp::Open });
        for _ in 0..5 {
            let op = StreamOp::RequestBy(cluster.caller.clone(), request.clone());
            cluster.input(0, Input::Stream { stream, op });
            cluster.run_ms(10_000);
        }
        assert_eq!(cluster.ask(0, get("key")).err(), (!is_a_use).then_some(Status::InvalidAuthToken), "{request:?}");
    }
}

#[test]
fn who_may_do_nothing_costs_no_entry_and_raises_no_alarm() {
    let mut cluster = Cluster::new(3, |config| config.quota_bytes = 1_000);
    let leader = cluster.leader();
    switch_on(&mut cluster, leader);
    cluster.run_ms(1_000);
    let last = cluster.node(leader).status().last;
    for (caller, refusal) in
        [(Caller::Nobody, Status::UserEmpty), (Caller::certified("other"), Status::PermissionDenied)]
    {
        cluster.caller = caller;
        (0..3).for_each(|at| assert_eq!(cluster.ask(at, put("key", &"v".repeat(2_000))), Err(refusal)));
    }
    assert_eq!(cluster.node(leader).status().last, last);
}

#[test]
fn a_member_that_has_not_heard_of_users_opens_no_door() {
    let mut cluster = Cluster::new(3, |config| config.strict_reconfiguration = false);
    let leader = cluster.leader();
    cluster.run_ms(1_000);
    let behind = (leader + 1) % 3;
    cluster.held[behind] = true;
    switch_on(&mut cluster, leader);
    assert!(!cluster.node(behind).view().auth().is_enabled());
    cluster.caller = Caller::Nobody;
    let add = pb::MemberAddRequest { peer_ur_ls: vec!["http://other:1".into()], is_learner: true, id: 9 };
    let calls = [Request::MemberAdd(add), put("key", "value"), get("key")].map(|request| cluster.call(behind, request));
    cluster.run_ms(200);
    cluster.held[behind] = false;
    cluster.release(behind, cluster.withheld[behind].len());
    cluster.run_ms(2_000);
    for call in calls {
        assert_eq!(cluster.answers[&call], Err(Status::UserEmpty));
    }
}

fn watch(cluster: &mut Cluster, at: usize, stream: u64, caller: &Caller, keys: &[&'static str]) {
    cluster.input(at, Input::Stream { stream: StreamId(stream), op: StreamOp::Open });
    for key in keys {
        let create = pb::WatchCreateRequest { key: (*key).into(), ..Default::default() };
        let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
        let op = StreamOp::RequestBy(caller.clone(), pb::WatchRequest { request_union });
        cluster.input(at, Input::Stream { stream: StreamId(stream), op });
    }
    cluster.run_ms(200);
}

/// Adds the user and the role `app`, which have this access to these keys.
pub(super) fn add_app(cluster: &mut Cluster, at: usize, access: permission::Type, keys: &[&'static str]) {
    let name = || String::from("app");
    cluster.ask(at, Request::UserAdd(pb::AuthUserAddRequest { name: name(), ..Default::default() })).unwrap();
    cluster.ask(at, Request::RoleAdd(pb::AuthRoleAddRequest { name: name() })).unwrap();
    cluster.ask(at, Request::UserGrantRole(pb::AuthUserGrantRoleRequest { user: name(), role: name() })).unwrap();
    for key in keys {
        let perm = Some(Permission { perm_type: access.into(), key: (*key).into(), ..Default::default() });
        cluster
            .ask(at, Request::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest { name: name(), perm }))
            .unwrap();
    }
}

#[test]
fn no_anonymous_watcher_outlasts_the_start_of_authentication() {
    let mut cluster = Cluster::new(3, |_| {});
    let leader = cluster.leader();
    cluster.run_ms(1_000);
    let behind = (leader + 1) % 3;
    watch(&mut cluster, behind, 1, &Caller::Nobody, &["a"]);
    cluster.held[behind] = true;
    switch_on(&mut cluster, leader);
    watch(&mut cluster, behind, 2, &Caller::Nobody, &["a"]);
    watch(&mut cluster, behind, 3, &Caller::certified("root"), &["a"]);
    assert_eq!(cluster.node(behind).watcher_count(), 3);
    cluster.held[behind] = false;
    cluster.release(behind, cluster.withheld[behind].len());
    cluster.run_ms(1_000);
    assert_eq!(cluster.node(behind).watcher_count(), 1);
}

#[test]
fn a_change_of_users_or_roles_ends_only_the_watchers_that_lose_their_permission() {
    let mut cluster = Cluster::new(1, |config| config.token_ttl = Duration::from_secs(10));
    cluster.leader();
    switch_on(&mut cluster, 0);
    add_app(&mut cluster, 0, permission::Type::Read, &["a", "b"]);
    cluster.caller = Caller::certified("app");
    cluster.ask(0, Request::Login(pb::LoginRequest { token_hash: "hash".into() })).unwrap();
    cluster.caller = Caller::certified("root");
    watch(&mut cluster, 0, 1, &Caller::Token("hash".into()), &["a", "b", "b"]);
    watch(&mut cluster, 0, 2, &Caller::certified("root"), &["a"]);
    cluster.run_ms(30_000);
    let revoke = pb::AuthRoleRevokePermissionRequest { role: "app".into(), key: "a".into(), ..Default::default() };
    for (change, watchers) in [
        (Request::RoleAdd(pb::AuthRoleAddRequest { name: "other".into() }), 4),
        (Request::RoleRevokePermission(revoke), 3),
        (Request::UserDelete(pb::AuthUserDeleteRequest { name: "app".into() }), 1),
    ] {
        cluster.ask(0, change.clone()).unwrap();
        assert_eq!(cluster.node(0).watcher_count(), watchers, "with an expired token, after {change:?}");
    }
}

/// Contract, section 1.6: a watcher is long-lived, so an expired token must not get one from a lagging member.
#[test]
fn a_lagging_member_keeps_no_watcher_whose_token_had_expired() {
    let mut cluster = Cluster::new(3, |config| config.token_ttl = Duration::from_secs(10));
    let leader = cluster.leader();
    let behind = (leader + 1) % 3;
    let login = |hash: &'static str| Request::Login(pb::LoginRequest { token_hash: hash.into() });
    switch_on(&mut cluster, leader);
    cluster.ask(leader, login("idle")).unwrap();
    cluster.run_ms(8_000);
    cluster.ask(leader, login("fresh")).unwrap();
    cluster.run_ms(500);
    cluster.held[behind] = true;
    cluster.ask(leader, put("key", "value")).unwrap();
    cluster.run_ms(6_000);
    cluster.caller = Caller::Token("idle".into());
    assert_eq!(cluster.ask(leader, get("key")), Err(Status::InvalidAuthToken));
    for (stream, token) in [(1, "idle"), (2, "fresh")] {
        let create = pb::watch_request::RequestUnion::CreateRequest(Default::default());
        let request = pb::WatchRequest { request_union: Some(create) };
        for op in [StreamOp::Open, StreamOp::RequestBy(Caller::Token(token.into()), request)] {
            cluster.input(behind, Input::Stream { stream: StreamId(stream), op });
        }
    }
    cluster.run_ms(200);
    assert_eq!(cluster.node(behind).watcher_count(), 2, "it has not applied the expiry");
    cluster.held[behind] = false;
    cluster.release(behind, cluster.withheld[behind].len());
    cluster.run_ms(2_000);
    assert_eq!(cluster.node(behind).watcher_count(), 1);
}

#[test]
fn there_are_no_users_before_all_members_know_them() {
    let mut cluster =
        Cluster::new(3, |config| config.version = if config.node_id == NodeId(3) { 3 } else { CLUSTER_VERSION });
    cluster.leader();
    assert_eq!(cluster.ask(0, add_root()), Err(Status::NotCapable));
    cluster.kill(2);
    cluster.config_mut(2).version = CLUSTER_VERSION;
    cluster.open(2);
    cluster.run_ms(3_000);
    switch_on(&mut cluster, 0);
}

#[test]
fn a_clear_password_is_neither_taken_nor_shown() {
    let mut cluster = Cluster::new(1, |_| {});
    let add = pb::AuthUserAddRequest { name: "root".into(), password: "secret".into(), ..Default::default() };
    assert!(!format!("{add:?}").contains("secret"));
    cluster.leader();
    assert_eq!(cluster.ask(0, Request::UserAdd(add)), Err(Status::InvalidAuthManagement));
}

#[test]
fn a_use_of_a_token_outlasts_the_older_reports_that_its_member_applies_later() {
    // A member that looks at its tokens just between the use and the old report proposes the use anyway.
    for lag_ms in [25_000, 25_700] {
        let mut cluster = Cluster::new(3, |config| config.token_ttl = Duration::from_secs(30));
        let leader = cluster.leader();
        let behind = (leader + 1) % 3;
        switch_on(&mut cluster, leader);
        cluster.ask(leader, Request::Login(pb::LoginRequest { token_hash: "hash".into() })).unwrap();
        cluster.run_ms(500);
        cluster.caller = Caller::Token("hash".into());
        cluster.held[behind] = true;
        // Without reports of a quorum, it is not stranded.
        cluster.filter(|kind| usize::from(kind != "hello"));
        cluster.ask(leader, get("key")).unwrap();
        cluster.run_ms(lag_ms);
        let call = cluster.call(behind, get("key"));
        cluster.run_ms(1);
        cluster.held[behind] = false;
        cluster.release(behind, cluster.withheld[behind].len());
        cluster.run_ms(20_000);
        assert!(cluster.answers[&call].is_ok(), "{:?}", cluster.answers[&call]);
        assert_eq!(cluster.ask(leader, get("key")).err(), None, "it was used 20 s ago, after a lag of {lag_ms} ms");
    }
}

#[test]
fn a_token_that_has_ended_changes_no_roles_through_a_member_that_lags() {
    let mut cluster = Cluster::new(3, |_| {});
    let leader = cluster.leader();
    let behind = (leader + 1) % 3;
    switch_on(&mut cluster, leader);
    cluster.ask(leader, Request::Login(pb::LoginRequest { token_hash: "hash".into() })).unwrap();
    cluster.run_ms(500);
    cluster.held[behind] = true;
    cluster.ask(leader, Request::AuthDisable(pb::AuthDisableRequest {})).unwrap();
    cluster.ask(leader, Request::AuthEnable(pb::AuthEnableRequest {})).unwrap();
    cluster.caller = Caller::Token("hash".into());
    let add = || Request::RoleAdd(pb::AuthRoleAddRequest { name: "late".into() });
    assert_eq!(cluster.ask(leader, add()), Err(Status::InvalidAuthToken));
    let call = cluster.call(behind, add());
    cluster.run_ms(200);
    cluster.held[behind] = false;
    cluster.release(behind, cluster.withheld[behind].len());
    cluster.run_ms(2_000);
    assert_eq!(cluster.answers[&call], Err(Status::InvalidAuthToken));
}

/// Contract, section 1: etcd's Go client retries a write only after this error.
#[test]
fn a_write_whose_token_no_leader_confirms_fails_as_one_that_found_no_leader() {
    let mut cluster = Cluster::new(3, |_| {});
    let leader = cluster.leader();
    let alone = (leader + 1) % 3;
    switch_on(&mut cluster, leader);
    cluster.ask(leader, Request::Login(pb::LoginRequest { token_hash: "hash".into() })).unwrap();
    cluster.run_ms(500);
    (0..3).filter(|at| *at != alone).for_each(|at| cluster.kill(at));
    cluster.run_ms(3_000);
    let add = Request::RoleAdd(pb::AuthRoleAddRequest { name: "late".into() });
    for (token, request, expected) in [
        ("hash", add, Status::DeadlineExceeded),
        ("unknown", put("key", "value"), Status::DeadlineExceeded),
        ("unknown", get("key"), Status::Timeout),
        ("hash", Request::Alarm(pb::AlarmRequest::default()), Status::Timeout),
    ] {
        cluster.caller = Caller::Token(token.into());
        assert_eq!(cluster.ask(alone, request.clone()), Err(expected), "{request:?}");
    }
}

#[test]
fn a_keepalive_whose_token_ends_before_it_is_forwarded_again_fails_for_its_token() {
    let mut cluster = Cluster::new(3, |_| {});
    let leader = cluster.leader();
    switch_on(&mut cluster, leader);
    cluster.ask(leader, Request::LeaseGrant(pb::LeaseGrantRequest { id: 1, ttl: 60 })).unwrap();
    cluster.ask(leader, Request::Login(pb::LoginRequest { token_hash: "hash".into() })).unwrap();
    cluster.run_ms(500);
    cluster.filter(|kind| usize::from(kind != "forward-keep-alive"));
    cluster.caller = Caller::Token("hash".into());
    let call = cluster.call((leader + 1) % 3, Request::LeaseKeepAlive(pb::LeaseKeepAliveRequest { id: 1 }));
    cluster.run_ms(10);
    cluster.caller = Caller::certified("root");
    let change = pb::AuthUserChangePasswordRequest { name: "root".into(), ..Default::default() };
    cluster.ask(leader, Request::UserChangePassword(change)).unwrap();
    cluster.filter(|_| 1);
    cluster.run_ms(2_000);
    assert_eq!(cluster.answers[&call], Err(Status::InvalidAuthToken));
}

/// Contract, section 1.6: only a crash loses a use.
#[test]
fn a_member_reports_the_uses_of_tokens_before_it_stops() {
    for offset in [0, 1] {
        let mut cluster = Cluster::new(3, |config| config.token_ttl = Duration::from_secs(30));
        let leader = cluster.leader();
        let (stopping, other) = ((leader + offset) % 3, (leader + 2) % 3);
        switch_on(&mut cluster, leader);
        cluster.ask(leader, Request::Login(pb::LoginRequest { token_hash: "hash".into() })).unwrap();
        cluster.caller = Caller::Token("hash".into());
        cluster.run_ms(20_000);
        cluster.ask(stopping, get("key")).unwrap();
        cluster.input(stopping, Input::Stop);
        cluster.run_ms(500);
        assert!(cluster.stopped[stopping], "sooner than any election timeout");
        cluster.kill(stopping);
        cluster.run_ms(20_000);
        assert_eq!(cluster.ask(other, get("key")).err(), None, "it was used 21 s ago, on leader + {offset}");
    }
}

#[test]
fn a_member_stops_although_it_cannot_report_the_use_of_a_token() {
    let mut cluster = Cluster::new(3, |_| {});
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    switch_on(&mut cluster, leader);
    cluster.ask(leader, Request::Login(pb::LoginRequest { token_hash: "hash".into() })).unwrap();
    cluster.caller = Caller::Token("hash".into());
    cluster.ask(follower, get("key")).unwrap();
    cluster.filter(|_| 0);
    cluster.input(follower, Input::Stop);
    cluster.run_ms(2_200);
    assert!(cluster.stopped[follower], "after two election timeouts");
}
