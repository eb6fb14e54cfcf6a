//! A seeded round trip of backups, with etcd's programs as the judge.
//!
//! Each round writes a backup of a random store. `etcdutl` runs bbolt's consistency check on it and restores it. etcd
//! serves it, takes writes, compacts, defragments and saves a backup, which is restored here. The original store takes
//! the same writes, and must agree with etcd and with the restored one. detcd's side runs in this process, so that a
//! round starts only three programs.

mod generate;

use std::path::Path;
use std::time::Duration;

use detcd_core::api::{ReadRequest, Request, Response, read};
use detcd_core::backup::{self, Revisions};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::state_machine::StateMachine;
use detcd_core::types::{ClusterId, NodeId};
use detcd_core::{Member, NodeConfig, StoreView};
use detcd_tests::cluster::{Cluster, ClusterOptions};
use detcd_tests::rpc::auth_client::AuthClient;
use detcd_tests::rpc::kv_client::KvClient;
use detcd_tests::rpc::lease_client::LeaseClient;
use detcd_tests::rpc::maintenance_client::MaintenanceClient;
use detcd_tests::{block_on, etcd};
use tonic::transport::{Channel, Endpoint};

use self::generate::{Generator, PASSWORD, alarm, anchor, apply};
use super::{backup_of, etcdutl_restore, find_etcdutl, run, sole};

/// The number of rounds, unless `DETCD_ROUND_TRIPS` gives another.
const ROUNDS: u64 = 3;
const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn random_stores_survive_a_round_trip_through_etcd() {
    let untested = "round trips of backups through etcd";
    let (Some(server), Some(etcdutl)) = (etcd::peer(untested), find_etcdutl(untested)) else { return };
    let number = |name, default| std::env::var(name).map_or(default, |value| value.parse().expect("a number"));
    let (first, rounds): (u64, u64) = (number("DETCD_ROUND_TRIPS_SEED", 0), number("DETCD_ROUND_TRIPS", ROUNDS));
    let flags = ["--unsafe-no-fsync", "--heartbeat-interval=10", "--election-timeout=50"].map(String::from).to_vec();
    let mut cluster = Cluster::prepare(&ClusterOptions { flags, ..sole(&server) }).expect("a folder and ports");
    for seed in first..first + rounds {
        println!("DETCD_ROUND_TRIPS_SEED={seed}");
        round_trip(seed, &etcdutl, &mut cluster);
        cluster.kill(0);
        std::fs::remove_dir_all(cluster.members()[0].data_dir()).expect("it is there");
        std::fs::remove_file(cluster.folder().join("m1.log")).expect("it is there");
    }
}

fn round_trip(seed: u64, etcdutl: &Path, cluster: &mut Cluster) {
    let mut generator = Generator::new(seed);
    let mut state = generator.store(seed);
    // A bump leaves a record without a key in the backup, which etcd includes in its hash.
    let is_bumped = seed > 0 && state.view().revision() > 1 && generator.prng.chance(15);
    let is_bumped_by_etcdutl = is_bumped && generator.prng.chance(50);
    let bump = generator.prng.pick(&[1, 1_000_000_000, 1 << 60]);
    if is_bumped && !is_bumped_by_etcdutl {
        state = restore(&backup_of(&state), Revisions { bump, mark_compacted: generator.prng.chance(50) });
    }
    let (file, saved) = (cluster.folder().join("backup.db"), backup_of(&state));
    assert_eq!(contents(&restore(&saved, Revisions::default()).view()), contents(&state.view()), "restored here");
    std::fs::write(&file, &saved).expect("it can be written");
    run(etcdutl, &["snapshot", "status", file.to_str().expect("a name")]);
    if is_bumped_by_etcdutl {
        let flags = ["--skip-hash-check", "--mark-compacted", &format!("--bump-revision={bump}")];
        etcdutl_restore(etcdutl, cluster, 0, &file, &flags);
        state = restore(&saved, Revisions { bump, mark_compacted: true });
    } else {
        etcdutl_restore(etcdutl, cluster, 0, &file, &["--skip-hash-check"]);
    }
    cluster.start_all().expect("etcd starts on it");
    let saved_by_etcd = block_on(async {
        let endpoint = Endpoint::from_shared(cluster.endpoints().remove(0)).expect("a URL").timeout(TIMEOUT);
        let etcd = Etcd { channel: endpoint.connect().await.expect("etcd serves"), compares_hashes: !is_bumped };
        etcd.exercise(&mut generator, &mut state).await
    });
    assert_eq!(contents(&restore(&saved_by_etcd, Revisions::default()).view()), contents(&state.view()), "back here");
}

fn restore(file: &[u8], revisions: Revisions) -> StateMachine {
    let members = vec![Member { id: NodeId(9), name: "m".into(), peer_urls: Vec::new() }];
    let config = NodeConfig::with_etcd_defaults(ClusterId(3), NodeId(9), members, 1);
    let read = |offset: u64, len: usize| file.get(offset as usize..offset as usize + len).map(<[u8]>::to_vec);
    let restored = backup::restore_with_warnings(&read, &config, revisions).expect("it restores");
    assert!(restored.warnings.is_empty(), "{:?}", restored.warnings);
    restored.state
}

fn ask(view: &StoreView, request: ReadRequest) -> Response {
    read::execute(view, &request, pb::ResponseHeader::default()).expect("it can be read")
}

fn hash(view: &StoreView) -> u32 {
    let request = ReadRequest::HashKv(pb::HashKvRequest { revision: 0 });
    let Response::HashKv(response) = ask(view, request) else { unreachable!("the response to HashKV") };
    response.hash
}

/// Returns the names of the users and of the roles.
fn names(view: &StoreView) -> (Vec<String>, Vec<String>) {
    match (ask(view, ReadRequest::UserList), ask(view, ReadRequest::RoleList)) {
        (Response::UserList(users), Response::RoleList(roles)) => (users.users, roles.roles),
        _ => unreachable!("the responses to UserList and RoleList"),
    }
}

/// Everything that a backup must preserve.
#[derive(Debug, PartialEq)]
struct Contents {
    /// The current and the compacted revision, and the hash of the history.
    keys: (i64, i64, u32),
    /// The ID, TTL, remaining TTL and keys of each lease.
    leases: Vec<(i64, i64, i64, Vec<bytes::Bytes>)>,
    auth: (bool, u64),
    users: Vec<(String, Option<bytes::Bytes>, Vec<String>)>,
    roles: Vec<(String, Response)>,
}

fn contents(view: &StoreView) -> Contents {
    let (users, roles) = names(view);
    let lease = |id| {
        let lease = view.lease(id).expect("it is listed");
        (id.0, lease.ttl_s, lease.remaining_s, lease.keys.iter().cloned().collect())
    };
    let user = |name: String| {
        let user = view.auth().user(&name).expect("it is listed");
        (name, user.password_hash.clone(), user.roles.clone())
    };
    let role = |role: String| (role.clone(), ask(view, ReadRequest::RoleGet(pb::AuthRoleGetRequest { role })));
    Contents {
        keys: (view.revision(), view.compacted(), hash(view)),
        leases: view.leases().map(lease).collect(),
        auth: (view.auth().is_enabled(), view.auth().revision()),
        users: users.into_iter().map(user).collect(),
        roles: roles.into_iter().map(role).collect(),
    }
}

/// A client of the etcd that serves a restored backup.
struct Etcd {
    channel: Channel,
    compares_hashes: bool,
}

impl Etcd {
    /// Makes the same changes to etcd and to `state`, and returns etcd's backup.
    async fn exercise(&self, generator: &mut Generator, state: &mut StateMachine) -> Vec<u8> {
        if state.view().auth().is_enabled() {
            self.disable_auth().await;
            assert!(apply(state, Request::AuthDisable(pb::AuthDisableRequest {})));
        }
        self.compare(&state.view()).await;
        let mut requests = vec![alarm(pb::alarm_request::AlarmAction::Deactivate), anchor()];
        requests.extend((0..generator.prng.pick(&[0, 10, 30])).map(|_| generator.request(true)));
        for request in requests {
            self.write(request, state).await;
        }
        let view = state.view();
        let oldest = if generator.prng.chance(60) { view.revision() } else { view.compacted() + 1 };
        let revision = generator.prng.between(oldest, view.revision());
        self.write(Request::Compact(pb::CompactionRequest { revision, physical: true }), state).await;
        self.write(generator.request(false), state).await;
        let mut maintenance = MaintenanceClient::new(self.channel.clone());
        if generator.prng.chance(75) {
            maintenance.defragment(pb::DefragmentRequest {}).await.expect("etcd defragments");
        } else {
            // Free pages stay in the backup. `Hash` commits etcd's pending writes, which `Snapshot` may lack.
            maintenance.hash(pb::HashRequest {}).await.expect("etcd commits");
        }
        self.compare(&state.view()).await;
        let mut stream = maintenance.snapshot(pb::SnapshotRequest {}).await.expect("etcd saves").into_inner();
        let mut saved = Vec::new();
        while let Some(part) = stream.message().await.expect("the stream continues") {
            saved.extend_from_slice(&part.blob);
        }
        saved
    }

    async fn disable_auth(&self) {
        let mut auth = AuthClient::new(self.channel.clone());
        let login = pb::AuthenticateRequest { name: "root".into(), password: PASSWORD.into() };
        let token = auth.authenticate(login).await.expect("the password is restored").into_inner().token;
        let mut request = tonic::Request::new(pb::AuthDisableRequest {});
        request.metadata_mut().insert("token", token.parse().expect("ASCII"));
        auth.auth_disable(request).await.expect("root is restored");
    }

    /// Sends a write to etcd and applies it to `state`. Both must accept it, or both reject it.
    async fn write(&self, request: Request, state: &mut StateMachine) {
        let channel = || self.channel.clone();
        let result = match request.clone() {
            Request::Put(request) => KvClient::new(channel()).put(request).await.map(drop),
            Request::Txn(request) => KvClient::new(channel()).txn(request).await.map(drop),
            Request::DeleteRange(request) => KvClient::new(channel()).delete_range(request).await.map(drop),
            Request::Compact(request) => KvClient::new(channel()).compact(request).await.map(drop),
            Request::LeaseGrant(request) => LeaseClient::new(channel()).lease_grant(request).await.map(drop),
            Request::LeaseRevoke(request) => LeaseClient::new(channel()).lease_revoke(request).await.map(drop),
            Request::Alarm(request) => MaintenanceClient::new(channel()).alarm(request).await.map(drop),
            Request::UserAdd(request) => AuthClient::new(channel()).user_add(request).await.map(drop),
            Request::UserDelete(request) => AuthClient::new(channel()).user_delete(request).await.map(drop),
            Request::UserGrantRole(request) => AuthClient::new(channel()).user_grant_role(request).await.map(drop),
            Request::RoleDelete(request) => AuthClient::new(channel()).role_delete(request).await.map(drop),
            Request::RoleGrantPermission(grant) => {
                AuthClient::new(channel()).role_grant_permission(grant).await.map(drop)
            }
            other => unreachable!("{other:?} is not generated"),
        };
        assert_eq!(result.is_ok(), apply(state, request), "etcd answered {result:?}");
    }

    async fn compare(&self, view: &StoreView) {
        let mut maintenance = MaintenanceClient::new(self.channel.clone());
        // For an explicit revision, etcd may return the hash that it cached before compacting there.
        let request = pb::HashKvRequest { revision: 0 };
        let hashed = maintenance.hash_kv(request).await.expect("etcd hashes").into_inner();
        let revisions = (hashed.header.expect("a header").revision, hashed.compact_revision.max(0));
        assert_eq!(revisions, (view.revision(), view.compacted()), "the revisions in etcd");
        assert!(!self.compares_hashes || hashed.hash == hash(view), "the hash in etcd");

        let listed = LeaseClient::new(self.channel.clone()).lease_leases(pb::LeaseLeasesRequest {}).await;
        let mut leases: Vec<i64> = listed.expect("etcd lists").into_inner().leases.iter().map(|one| one.id).collect();
        leases.sort_unstable();
        assert_eq!(leases, view.leases().map(|id| id.0).collect::<Vec<_>>(), "the leases in etcd");

        let mut auth = AuthClient::new(self.channel.clone());
        let mut users = auth.user_list(pb::AuthUserListRequest {}).await.expect("etcd lists").into_inner().users;
        let mut roles = auth.role_list(pb::AuthRoleListRequest {}).await.expect("etcd lists").into_inner().roles;
        users.sort();
        roles.sort();
        assert!((users, roles) == names(view), "the users and roles in etcd");
    }
}
