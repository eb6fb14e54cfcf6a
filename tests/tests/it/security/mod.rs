//! Tests authentication, authorization and the audit log on real members with certificates and users.

mod bypasses;
mod certificate_verdicts;
mod certificates;
pub mod encryption;
mod recordings;
mod tokens;

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use detcd_core::proto::{authpb, etcdserverpb as pb};
use detcd_tests::cluster::{Cluster, ClusterOptions};
use detcd_tests::rpc::auth_client::AuthClient;
use detcd_tests::rpc::kv_client::KvClient;
use detcd_tests::{block_on, etcd, launch};
use tonic::transport::Channel;
use tonic::{Code, Request};

const PASSWORD: &str = "correct-horse";
const VALUE: &str = "a-value-nobody-may-log";

fn prepare(members: usize, flags: &[String]) -> Cluster {
    let flags = [&["--bcrypt-cost=4".into(), "--log-level=debug".into()], flags].concat();
    Cluster::prepare(&ClusterOptions { program: launch::detcd(), members, flags }).expect("folders and ports")
}

fn start(members: usize, flags: &[String]) -> Cluster {
    let mut cluster = prepare(members, flags);
    cluster.start_all().expect("they come up");
    cluster
}

pub fn wait_for(what: &str, is_so: impl Fn() -> bool) {
    let begun = Instant::now();
    while !is_so() {
        assert!(begun.elapsed() < Duration::from_secs(60), "waited in vain for: {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn channel(cluster: &Cluster, place: usize) -> Channel {
    Channel::from_shared(cluster.endpoints().remove(place)).expect("a URL").connect_lazy()
}

/// Runs `openssl` in `folder`. Returns false if it is not installed.
fn openssl(folder: &Path, words: &str) -> bool {
    let Ok(output) = Command::new("openssl").args(words.split(' ')).current_dir(folder).output() else {
        etcd::skipped("keys and certificates as openssl makes them: there is none");
        return false;
    };
    assert!(output.status.success(), "{words}: {}", String::from_utf8_lossy(&output.stderr));
    true
}

/// Enables authentication with two users: root, and app, who may access the keys under `app/`.
async fn set_up(channel: &Channel) {
    let mut auth = AuthClient::new(channel.clone());
    for name in ["root", "app"] {
        let user = pb::AuthUserAddRequest { name: name.into(), password: PASSWORD.into(), ..Default::default() };
        auth.user_add(user).await.expect("a user");
        auth.role_add(pb::AuthRoleAddRequest { name: name.into() }).await.expect("a role");
        auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: name.into(), role: name.into() })
            .await
            .expect("both exist");
    }
    let perm = Some(authpb::Permission { perm_type: 2, key: "app/".into(), range_end: "app0".into() });
    auth.role_grant_permission(pb::AuthRoleGrantPermissionRequest { name: "app".into(), perm }).await.expect("granted");
    auth.auth_enable(pb::AuthEnableRequest {}).await.expect("there is a root");
}

async fn log_in(channel: &Channel, name: &str, password: &str) -> Result<String, Code> {
    let request = pb::AuthenticateRequest { name: name.into(), password: password.into() };
    let answer = AuthClient::new(channel.clone()).authenticate(request).await;
    answer.map(|answer| answer.into_inner().token).map_err(|status| status.code())
}

/// A request with a token, unless that is empty.
fn with<M>(token: &str, message: M) -> Request<M> {
    let mut request = Request::new(message);
    if !token.is_empty() {
        request.metadata_mut().insert("token", token.parse().expect("ASCII"));
    }
    request
}

async fn put(channel: &Channel, token: &str, key: &'static str) -> Code {
    let request = with(token, pb::PutRequest { key: key.into(), value: VALUE.into(), ..Default::default() });
    KvClient::new(channel.clone()).put(request).await.map_or_else(|status| status.code(), |_| Code::Ok)
}
