//! Tests of what the `permissions` checker accepts and rejects.

use detcd_core::proto::{authpb, etcdserverpb as pb};
use detcd_core::types::{CallId, ClusterId, NodeId};
use detcd_core::{NodeConfig, NodeStatus, Phase, Readiness};

use super::*;
use crate::check::observations::{failed, header, invoke, range_answered};
use crate::history::ClientId;
use crate::machine::M1;
use crate::observe::{IoEvent, Notes};

const SECOND: Nanos = 1_000_000_000;

impl PermissionsCheck {
    fn edit(&mut self, at: Nanos, user: &str, change: AuthChange) -> Result<(), Finding> {
        let header = Some(pb::RequestHeader { id: 1, username: user.into(), auth_revision: u64::MAX });
        self.newest.0 = self.newest.0.next();
        self.applied(
            at,
            self.newest.0,
            1,
            &InternalRaftRequest { header, auth: Some(change), ..Default::default() },
            None,
        )
    }

    /// A range begins, at a member that has applied so much.
    fn reads(&mut self, range: pb::RangeRequest, applied: LogIndex) -> &mut PermissionsCheck {
        self.take(&invoke(1, 1, Request::Range(range))).expect("it may be asked");
        self.asks(&Caller::certified("app"), CallerRequest::Call { op: OpId(1), applied });
        self
    }
}

/// The user app may read from a before c, and c.
fn checker() -> PermissionsCheck {
    let mut checker =
        Permissions::new(&CheckConfig { token_ttl: Some(5 * SECOND), ..CheckConfig::new(1) }).expect("users").checker;
    let mut edits = vec![AuthChange::RoleAdd(pb::AuthRoleAddRequest { name: "app".into() })];
    for name in ["root", "app"] {
        edits.push(AuthChange::UserAdd(pb::AuthUserAddRequest { name: name.into(), ..Default::default() }));
        edits.push(AuthChange::UserGrantRole(pb::AuthUserGrantRoleRequest { user: name.into(), role: name.into() }));
    }
    for (key, end) in [("a", "c"), ("c", "")] {
        let perm = Some(authpb::Permission { perm_type: READ, key: key.into(), range_end: end.into() });
        edits.push(AuthChange::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest { name: "app".into(), perm }));
    }
    edits.push(AuthChange::Enable(pb::AuthEnableRequest {}));
    edits.into_iter().for_each(|edit| checker.edit(0, "root", edit).expect("root may"));
    checker
}

fn range(key: &'static str, end: &'static str) -> pb::RangeRequest {
    pb::RangeRequest { key: key.into(), range_end: end.into(), ..Default::default() }
}

fn revocation() -> AuthChange {
    AuthChange::RoleDelete(pb::AuthRoleDeleteRequest { role: "app".into() })
}

#[test]
fn an_answer_needs_the_permission_and_a_refusal_its_lack() {
    for (key, end, is_allowed) in
        [("a", "", true), ("b", "c\0", true), ("b", "d", false), ("c", "\0", false), ("d", "", false)]
    {
        let ends = |event| checker().reads(range(key, end), LogIndex(8)).take(&event).is_ok();
        assert_eq!(ends(range_answered(1, 1, 1)), is_allowed, "{key} {end:?}");
        assert_eq!(ends(failed(1, Status::Compacted)), is_allowed, "{key} {end:?}");
        assert_eq!(ends(failed(1, Status::PermissionDenied)), !is_allowed, "{key} {end:?}");
        assert!(!ends(failed(1, Status::InvalidAuthToken)));
    }
}

#[test]
fn only_who_may_ask_hears_that_a_key_a_user_or_a_role_is_not_there() {
    let role = || Request::RoleGet(pb::AuthRoleGetRequest { role: "other".into() });
    let user = || Request::UserGet(pb::AuthUserGetRequest { name: "other".into() });
    let put = || Request::Put(pb::PutRequest { key: "a".into(), ignore_value: true, ..Default::default() });
    for (name, request, actual, is_right) in [
        ("root", role(), Status::RoleNotFound, true),
        ("app", role(), Status::RoleNotFound, false),
        ("stranger", role(), Status::RoleNotFound, false),
        ("stranger", role(), Status::UserNotFound, true),
        ("root", user(), Status::UserNotFound, true),
        ("app", user(), Status::UserNotFound, false),
        ("root", put(), Status::KeyNotFound, true),
        ("app", put(), Status::KeyNotFound, false),
    ] {
        let mut checker = checker();
        checker.take(&invoke(1, 1, request)).expect("it may be asked");
        checker.asks(&Caller::certified(name), CallerRequest::Call { op: OpId(1), applied: LogIndex(8) });
        assert_eq!(checker.take(&failed(1, actual)).is_ok(), is_right, "{name}: {actual}");
    }
}

#[test]
fn a_revoked_permission_counts_only_for_what_had_begun_or_is_read_where_nobody_knows() {
    let mut during = checker();
    during.reads(range("a", ""), LogIndex(8)).edit(0, "root", revocation()).expect("root may");
    assert_eq!(during.take(&range_answered(1, 1, 1)), Ok(()));
    for (serializable, applied, is_allowed) in [(false, 8, false), (true, 8, true), (true, 9, false)] {
        let after = during.reads(pb::RangeRequest { serializable, ..range("a", "") }, LogIndex(applied));
        assert_eq!(after.take(&range_answered(1, 1, 1)).is_ok(), is_allowed, "{serializable} at {applied}");
    }
}

#[test]
fn only_root_edits_and_a_token_has_its_time() {
    assert!(checker().edit(0, "app", revocation()).is_err());
    for (seconds, is_allowed) in [(4, false), (5, true)] {
        let mut checker = checker();
        checker.edit(0, "app", AuthChange::Login(pb::LoginRequest { token_hash: "t".into() })).expect("a user may");
        let end = AuthChange::Tokens(pb::TokenUpkeep { used: Vec::new(), idle_since: 9 });
        assert_eq!(checker.edit(seconds * SECOND, "", end).is_ok(), is_allowed);
    }
}

/// A token is issued at 0 s and used at 3 s. Its member steps every 100 ms until 6 s, except during `paused_ms`.
fn token_used(paused_ms: Range<u64>) -> PermissionsCheck {
    let mut checker = checker();
    checker.edit(0, "app", AuthChange::Login(pb::LoginRequest { token_hash: "t".into() })).expect("a user may");
    let mut config = NodeConfig::with_etcd_defaults(ClusterId(1), NodeId(1), Vec::new(), 0);
    config.token_ttl = std::time::Duration::from_secs(5);
    let (serving, view) = (NodeStatus::of_phase(Phase::Serving), StoreView::default());
    let status = NodeStatus { leader: NodeId(1), readiness: Readiness::Ready, applied: LogIndex(9), ..serving };
    let mut cluster = ClusterModel::new(&CheckConfig::new(1).members);
    let mut see = |ms: u64, what| {
        cluster.update(&what);
        checker.check(&Observed { at: ms * 1_000_000, what }, &cluster).expect("no violation");
    };
    let (caller, request, call) = (Caller::Token("t".into()), Request::Range(range("a", "")), CallId(1));
    see(0, Observation::Io { machine: M1, event: IoEvent::Recovered(&config) });
    for ms in (0..6_000).step_by(100).filter(|ms| !paused_ms.contains(ms)) {
        see(ms, Observation::Stepped { machine: M1, notes: Notes::of_idle_step(), status: &status, view: &view });
        if ms == 3_000 {
            for event in
                [IoEvent::Called { call, caller: &caller, request: &request }, IoEvent::Answered { call, error: None }]
            {
                see(ms, Observation::Io { machine: M1, event });
            }
        }
    }
    checker
}

#[test]
fn a_clients_use_extends_a_token_unless_a_fault_kept_its_member_from_reporting_it() {
    let expiry = || AuthChange::Tokens(pb::TokenUpkeep { used: Vec::new(), idle_since: 9 });
    assert!(token_used(0..0).edit(6 * SECOND, "", expiry()).expect_err("early").to_string().contains("3000 ms after"));
    assert_eq!(token_used(0..0).edit(8 * SECOND, "", expiry()), Ok(()));
    assert_eq!(token_used(3_100..5_000).edit(6 * SECOND, "", expiry()), Ok(()));
}

#[test]
fn an_entry_reports_only_a_use_whose_report_is_outstanding() {
    let report = || AuthChange::Tokens(pb::TokenUpkeep { used: vec!["t".into()], idle_since: 0 });
    assert!(
        token_used(0..0).edit(6 * SECOND, "", report()).expect_err("invented").to_string().contains("no client made")
    );
    assert_eq!(token_used(3_100..5_000).edit(6 * SECOND, "", report()), Ok(()));
}

#[test]
fn a_watcher_is_created_if_and_only_if_all_its_keys_may_be_read() {
    let created = WatchResponse { header: header(1, 2), created: true, ..Default::default() };
    let refused =
        WatchResponse { canceled: true, cancel_reason: Status::PermissionDenied.long_form(), ..created.clone() };
    for (end, response, is_right) in
        [("", &created, true), ("", &refused, false), ("\0", &created, false), ("\0", &refused, true)]
    {
        let (mut checker, watcher) = (checker(), WatcherId(1));
        let request = pb::WatchCreateRequest { key: "c".into(), range_end: end.into(), ..Default::default() };
        checker.take(&HistoryEvent::WatchOpen { watcher, client: ClientId(1), request }).expect("it may be asked");
        checker.asks(&Caller::certified("app"), CallerRequest::Watcher(watcher));
        assert_eq!(checker.received(watcher, response).is_ok(), is_right, "{end:?} {response:?}");
    }
}

#[test]
fn a_watcher_does_not_outlast_a_revocation() {
    for is_before in [true, false] {
        let (mut checker, watcher) = (checker(), WatcherId(1));
        let request = pb::WatchCreateRequest { key: "c".into(), ..Default::default() };
        let open = HistoryEvent::WatchOpen { watcher, client: ClientId(1), request };
        for opens in [is_before, !is_before] {
            if opens { checker.take(&open) } else { checker.edit(0, "root", revocation()) }.expect("both may be");
        }
        checker.asks(&Caller::certified("app"), CallerRequest::Watcher(watcher));
        let created = WatchResponse { header: header(1, 1), created: true, ..Default::default() };
        checker.received(watcher, &created).expect("its member may lag");
        let kv = Some(KeyValue { key: "c".into(), mod_revision: 2, ..Default::default() });
        let events = vec![detcd_core::proto::mvccpb::Event { kv, ..Default::default() }];
        assert!(checker.received(watcher, &WatchResponse { events, ..Default::default() }).is_err());
        let reason = Status::PermissionDenied.long_form();
        let canceled = WatchResponse { created: false, canceled: true, cancel_reason: reason, ..created };
        assert_eq!(checker.received(watcher, &canceled), Ok(()));
    }
}
