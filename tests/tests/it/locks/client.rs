//! The fixture of the lock tests: three members, and clients connected to each.

use std::time::{Duration, Instant};

use bytes::Bytes;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::proto::mvccpb::KeyValue;
use detcd_core::proto::{v3electionpb as election, v3lockpb as lock};
use detcd_tests::cluster::{Cluster, ClusterOptions};
use detcd_tests::launch;
use detcd_tests::rpc::election_client::ElectionClient;
use detcd_tests::rpc::kv_client::KvClient;
use detcd_tests::rpc::lease_client::LeaseClient;
use detcd_tests::rpc::lock_client::LockClient;
use tonic::transport::Channel;
use tonic::{Code, Status};

/// The timeout for anything that is expected to happen.
pub const TIMEOUT: Duration = Duration::from_secs(30);
/// How long a test waits to see that something does not happen.
pub const QUIET: Duration = Duration::from_millis(300);

/// Three fresh members, and a connection to each.
pub async fn three_members() -> (Cluster, Vec<Client>) {
    let cluster = Cluster::start(&ClusterOptions::three(launch::detcd())).expect("three members come up");
    let mut clients = Vec::new();
    for url in cluster.endpoints() {
        clients.push(Client(Channel::from_shared(url).expect("a URL").connect().await.expect("it listens")));
    }
    (cluster, clients)
}

/// A connection to one member.
#[derive(Clone)]
pub struct Client(pub Channel);

/// Retries a call until the cluster can serve it, because a busy machine may cause an election at any time. The Lock
/// and Election services report that with the code `Unknown`. It is a macro because the future of an async closure
/// could not be required to be `Send`.
macro_rules! insist {
    ($what:literal, $ask:expr) => {{
        let begin = Instant::now();
        loop {
            match $ask.await {
                Ok(answer) => break answer,
                Err(why) => assert!(matches!(why.code(), Code::Unavailable | Code::Unknown), "{}: {why:?}", $what),
            }
            assert!(begin.elapsed() < TIMEOUT, "no answer in time: {}", $what);
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }};
}

impl Client {
    pub fn locks(&self) -> LockClient<Channel> {
        LockClient::new(self.0.clone())
    }

    pub fn elections(&self) -> ElectionClient<Channel> {
        ElectionClient::new(self.0.clone())
    }

    pub fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.0.clone())
    }

    pub fn leases(&self) -> LeaseClient<Channel> {
        LeaseClient::new(self.0.clone())
    }

    /// Grants a lease that is never renewed.
    pub async fn grant(&self, ttl: i64) -> i64 {
        let grant = pb::LeaseGrantRequest { ttl, id: 0 };
        insist!("a lease", self.leases().lease_grant(grant)).into_inner().id
    }

    pub async fn revoke(&self, id: i64) {
        let revoke = pb::LeaseRevokeRequest { id };
        insist!("a revocation", self.leases().lease_revoke(revoke));
    }

    /// Returns all keys under `prefix`, in the order of their creation.
    pub async fn below(&self, prefix: &str) -> Vec<KeyValue> {
        let (key, mut end) = (Bytes::from(prefix.to_owned()), prefix.as_bytes().to_vec());
        *end.last_mut().expect("a prefix") += 1;
        let range = pb::RangeRequest { key, range_end: end.into(), ..Default::default() };
        let found = insist!("a range", self.kv().range(range.clone()));
        let mut kvs = found.into_inner().kvs;
        kvs.sort_by_key(|kv| kv.create_revision);
        kvs
    }

    /// Waits until there are `count` keys under `prefix`.
    pub async fn wait_for(&self, count: usize, prefix: &str) -> Vec<KeyValue> {
        let begin = Instant::now();
        loop {
            let kvs = self.below(prefix).await;
            if kvs.len() == count {
                return kvs;
            }
            assert!(begin.elapsed() < TIMEOUT, "not {count} keys below {prefix} in time but {}", kvs.len());
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    pub async fn lock(&self, name: &str, lease: i64) -> Result<lock::LockResponse, Status> {
        let request = lock::LockRequest { name: Bytes::from(name.to_owned()), lease };
        self.locks().lock(request).await.map(tonic::Response::into_inner)
    }

    /// Starts a `Lock` call, and returns once its key exists, which makes it contender number `count`.
    pub async fn waits(&self, name: &str, lease: i64, count: usize) -> Waiting<lock::LockResponse> {
        let (client, name) = (self.clone(), name.to_owned());
        let prefix = format!("{name}/");
        let waiting = Waiting(tokio::spawn(async move { client.lock(&name, lease).await }));
        self.wait_for(count, &prefix).await;
        waiting
    }

    pub async fn unlock(&self, key: &Bytes) -> lock::UnlockResponse {
        let request = lock::UnlockRequest { key: key.clone() };
        insist!("an unlock", self.locks().unlock(request.clone())).into_inner()
    }

    pub async fn campaign(&self, name: &str, lease: i64, value: &str) -> Result<election::CampaignResponse, Status> {
        let (name, value) = (Bytes::from(name.to_owned()), Bytes::from(value.to_owned()));
        let request = election::CampaignRequest { name, lease, value };
        self.elections().campaign(request).await.map(tonic::Response::into_inner)
    }

    /// Starts a `Campaign` call, and returns once its key exists, which makes it candidate number `count`.
    pub async fn runs(&self, name: &str, lease: i64, value: &str, count: usize) -> Waiting<election::CampaignResponse> {
        let (client, name, value) = (self.clone(), name.to_owned(), value.to_owned());
        let prefix = format!("{name}/");
        let waiting = Waiting(tokio::spawn(async move { client.campaign(&name, lease, &value).await }));
        self.wait_for(count, &prefix).await;
        waiting
    }
}

/// A call that is under way.
pub struct Waiting<T>(tokio::task::JoinHandle<Result<T, Status>>);

impl<T> Waiting<T> {
    /// Waits for the call's result, for at most [`TIMEOUT`].
    pub async fn end(self) -> Result<T, Status> {
        tokio::time::timeout(TIMEOUT, self.0).await.expect("it ends in time").expect("no panic")
    }

    /// Asserts that the call does not return within [`QUIET`].
    pub async fn waits_on(&mut self) {
        assert!(tokio::time::timeout(QUIET, &mut self.0).await.is_err(), "it ended");
    }

    /// Whether it has ended.
    pub fn is_over(&self) -> bool {
        self.0.is_finished()
    }

    /// Cancels the call, as a client that disconnects does.
    pub fn leave(self) {
        self.0.abort();
    }
}
