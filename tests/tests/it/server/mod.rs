//! Runs complete members inside the test process and tests them over gRPC and HTTP.

use std::time::Duration;

use detcd::End;
use detcd::config::Config;
use detcd::flags::{self, Command};
use detcd::host::Host;
use detcd::member::Member;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::proto::etcdserverpb::watch_request::RequestUnion;
use detcd_rpc::cluster_client::ClusterClient;
use detcd_rpc::kv_client::KvClient;
use detcd_rpc::lease_client::LeaseClient;
use detcd_rpc::maintenance_client::MaintenanceClient;
use detcd_rpc::watch_client::WatchClient;
use detcd_tests::cluster::{Cluster, ClusterOptions, free_port};
use detcd_tests::http1;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::Code;
use tonic::transport::Channel;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

mod errors;
mod gateway;
mod gateway_transports;
mod hostile;
mod large_reads;
mod ports;
mod shared_values;
mod tls;
mod tls_policies;

/// The timeout for anything that must happen. It is generous because test machines are busy.
const TIMEOUT: Duration = Duration::from_secs(120);

/// A cluster laid out by the harness, whose members run in this process.
struct Plan {
    cluster: Cluster,
    client_ports: Vec<u16>,
    /// Further flags for all members.
    more: String,
    /// Whether `--initial-cluster` lists only the member itself.
    names_no_others: bool,
}

impl Plan {
    fn new(members: usize) -> Plan {
        let options = ClusterOptions { members, ..ClusterOptions::three(detcd_tests::launch::detcd()) };
        let cluster = Cluster::prepare(&options).expect("a directory and ports");
        let client_ports = cluster.members().iter().map(|member| member.client_port()).collect();
        Plan { cluster, client_ports, more: String::new(), names_no_others: false }
    }

    fn config(&self, member: usize) -> Config {
        let member = &self.cluster.members()[member];
        let alone = self.names_no_others.then(|| format!("--initial-cluster={}={}", member.name(), member.peer_url()));
        let more = self.more.split_whitespace().map(String::from);
        match flags::parse(member.arguments().iter().cloned().chain(alone).chain(more), []) {
            Ok(Command::Run(given)) => Config::new(&given).expect("a good configuration"),
            other => panic!("{other:?}"),
        }
    }

    async fn start(&self, member: usize) -> Member {
        let config = self.config(member);
        let member = Member::start(config.clone(), Host::start()).await.expect("the member starts");
        if !config.data_dir.exists() {
            // It waits for the other founders.
            return member;
        }
        // It accepts no calls before that.
        let mut status = member.published().status();
        let begins = status.wait_for(|status| status.phase.takes_part());
        drop(tokio::time::timeout(TIMEOUT, begins).await.expect("in time").expect("it lives"));
        member
    }

    async fn channel(&self, member: usize) -> Channel {
        let url = format!("http://127.0.0.1:{}", self.client_ports[member]);
        Channel::from_shared(url).expect("a URL").connect().await.expect("connected")
    }
}

async fn ready(member: &Member) {
    tokio::time::timeout(TIMEOUT, member.ready()).await.expect("ready in time").expect("it lives");
}

async fn stop(member: Member) {
    assert_eq!(member.stop().await, Some(End::Stopped));
}

fn put(key: &str, value: impl Into<Vec<u8>>) -> pb::PutRequest {
    pb::PutRequest { key: key.to_string().into(), value: value.into().into(), ..Default::default() }
}

fn get(key: &str) -> pb::RangeRequest {
    pb::RangeRequest { key: key.to_string().into(), ..Default::default() }
}

/// Retries while the cluster is unavailable: on a busy machine, the leader may change at any time.
async fn insist<T>(what: &str, mut ask: impl AsyncFnMut() -> Result<T, tonic::Status>) -> T {
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    loop {
        let refusal = match ask().await {
            Ok(answer) => return answer,
            Err(error) => error,
        };
        assert_eq!(refusal.code(), Code::Unavailable, "{what}: {refusal:?}");
        assert!(tokio::time::Instant::now() < deadline, "no answer in time: {what}: {refusal:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

async fn value(channel: &Channel, key: &str) -> Option<String> {
    let mut client = KvClient::new(channel.clone());
    let response = insist("a range", async || client.range(get(key)).await).await.into_inner();
    response.kvs.first().map(|kv| String::from_utf8_lossy(&kv.value).into_owned())
}

/// Sends an HTTP/1 request after which the member closes `stream`. Returns `None` if it sends no byte in return.
async fn exchange(mut stream: impl AsyncRead + AsyncWrite + Unpin, request: http1::Request) -> Option<http1::Response> {
    stream.write_all(&request.to_bytes()).await.ok()?;
    // The response may be complete even if the connection is then reset, or closed without a TLS alert.
    let mut bytes = Vec::new();
    let _ = stream.read_to_end(&mut bytes).await;
    (!bytes.is_empty()).then(|| http1::Response::read(&bytes[..]).expect("a complete response"))
}

/// Sends an HTTP/1.1 request without a body, and returns the status and the body of the response.
async fn http(port: u16, method: &str, path: &str) -> (u16, String) {
    http_with(port, method, path, "").await
}

/// Like [`http`], with a body.
async fn http_with(port: u16, method: &str, path: &str, body: &str) -> (u16, String) {
    let request = http1::Request::http11(&format!("{method} {path}"), "localhost").field("Connection", "close");
    let stream = TcpStream::connect(("127.0.0.1", port)).await.expect("connected");
    let response = exchange(stream, request.body(body)).await.expect("a response");
    (response.status, response.body)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_member_keeps_what_it_acknowledged_over_a_restart() {
    let plan = Plan::new(1);
    let member = plan.start(0).await;
    ready(&member).await;
    let channel = plan.channel(0).await;
    let response = KvClient::new(channel.clone()).put(put("k", "v")).await.expect("a put").into_inner();
    let header = response.header.expect("a header");
    assert_eq!(header.revision, 2);
    assert_eq!(value(&channel, "k").await.as_deref(), Some("v"));
    let status = MaintenanceClient::new(channel.clone()).status(pb::StatusRequest {}).await.expect("a status");
    assert_eq!(status.get_ref().version, "3.7.4");
    assert_eq!(status.get_ref().leader, header.member_id);
    let members = ClusterClient::new(channel).member_list(pb::MemberListRequest::default()).await.expect("members");
    let members = members.into_inner().members;
    assert_eq!(members.len(), 1);
    assert_eq!(members[0].name, "m1");
    assert_eq!(members[0].client_ur_ls, [format!("http://127.0.0.1:{}", plan.client_ports[0])]);
    stop(member).await;

    let member = plan.start(0).await;
    ready(&member).await;
    assert_eq!(value(&plan.channel(0).await, "k").await.as_deref(), Some("v"));
    stop(member).await;
}

/// etcdctl divides by the size to tell what part of it is in use.
#[tokio::test(flavor = "multi_thread")]
async fn an_empty_store_has_a_size() {
    let plan = Plan::new(1);
    let member = plan.start(0).await;
    ready(&member).await;
    let mut client = MaintenanceClient::new(plan.channel(0).await);
    let status = client.status(pb::StatusRequest {}).await.expect("a status").into_inner();
    assert!(status.db_size_in_use > 0 && status.db_size >= status.db_size_in_use, "{status:?}");
    stop(member).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn health_and_version_are_served_beside_grpc() {
    let plan = Plan::new(1);
    let member = plan.start(0).await;
    ready(&member).await;
    let port = plan.client_ports[0];
    let healthy = (200, r#"{"health":"true","reason":""}"#.to_string());
    assert_eq!(http(port, "GET", "/health").await, healthy);
    assert_eq!(http(port, "GET", "/health?serializable=true").await, healthy);
    assert_eq!(http(port, "POST", "/health").await.0, 405);
    let versions = r#"{"etcdserver":"3.7.4","etcdcluster":"3.7.0","storage":"3.7.0"}"#.to_string();
    assert_eq!(http(port, "GET", "/version").await, (200, versions));
    assert_eq!(http(port, "PUT", "/version").await.0, 405);
    assert!(http(port, "GET", "/debug/vars").await.1.contains(r#""raftState":"StateLeader""#));
    assert_eq!(http(port, "GET", "/nothing").await.0, 404);
    stop(member).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn probes_are_answered_as_etcd_answers_them_on_a_port_of_their_own_too() {
    let port = free_port();
    let plan = Plan { more: format!("--listen-metrics-urls http://127.0.0.1:{port}"), ..Plan::new(1) };
    let member = plan.start(0).await;
    ready(&member).await;
    for port in [plan.client_ports[0], port] {
        for path in ["/livez", "/readyz", "/readyz/linearizable_read", "/readyz?exclude=non_learner"] {
            assert_eq!(http(port, "GET", path).await, (200, "ok\n".into()), "{path}");
        }
        let live = "[+]serializable_read ok\nok\n";
        assert_eq!(http(port, "GET", "/livez?verbose").await, (200, live.into()));
        let ready = "[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\n[+]non_learner ok\n\
            [+]quorum_member ok\nok\n";
        assert_eq!(http(port, "GET", "/readyz?verbose").await, (200, ready.into()));
        assert_eq!(http(port, "GET", "/livez/nothing").await.0, 404);
        assert_eq!(http(port, "POST", "/livez").await.0, 405);
    }
    let calls = Channel::from_shared(format!("http://127.0.0.1:{port}")).expect("a URL").connect().await;
    let error = KvClient::new(calls.expect("it listens")).put(put("k", "v")).await.expect_err("no calls there");
    assert_eq!((error.code(), error.message()), (Code::Unimplemented, "unknown service etcdserverpb.KV"));
    let mut maintenance = MaintenanceClient::new(plan.channel(0).await);
    let alarm = pb::AlarmRequest { action: 1, member_id: 1, alarm: pb::AlarmType::Corrupt.into() };
    maintenance.alarm(alarm).await.expect("it is put on");
    let (status, why) = http(port, "GET", "/readyz").await;
    assert!(status == 503 && why.starts_with("[-]data_corruption failed: alarm activated: CORRUPT\n"), "{why}");
    assert_eq!(http(port, "GET", "/livez").await.0, 200);
    stop(member).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn metrics_have_etcds_names_and_move_when_they_should() {
    let plan = Plan::new(1);
    let member = plan.start(0).await;
    ready(&member).await;
    let port = plan.client_ports[0];
    let metrics = async || http(port, "GET", "/metrics").await.1;
    let value = |text: &str, name: &str| -> f64 {
        let line = text.lines().find(|line| line.starts_with(&format!("{name} ")));
        line.and_then(|line| line.rsplit(' ').next()?.parse().ok()).unwrap_or_else(|| panic!("no {name}:\n{text}"))
    };
    let before = metrics().await;
    let put_ok = "grpc_server_handled_total{grpc_code=\"OK\",grpc_method=\"Put\",grpc_service=\"etcdserverpb.KV\",\
                  grpc_type=\"unary\"}";
    for (name, expected) in [
        ("etcd_server_has_leader", 1.0),
        ("etcd_server_is_leader", 1.0),
        ("etcd_server_leader_changes_seen_total", 1.0),
        ("etcd_server_quota_backend_bytes", f64::from(1 << 30) * 2.0),
        ("etcd_debugging_mvcc_watcher_total", 0.0),
        (put_ok, 0.0),
    ] {
        assert_eq!(value(&before, name), expected, "{name}");
    }
    let mut kv = KvClient::new(plan.channel(0).await);
    for _ in 0..5 {
        kv.put(put("k", vec![b'v'; 10_000])).await.expect("it is put");
    }
    let after = metrics().await;
    assert_eq!(value(&after, put_ok), 5.0);
    for (name, least) in [
        ("etcd_server_proposals_applied_total", 5.0),
        ("etcd_disk_wal_fsync_duration_seconds_count", 5.0),
        ("etcd_mvcc_db_total_size_in_bytes", 40_000.0),
        ("etcd_network_client_grpc_received_bytes_total", 50_000.0),
    ] {
        assert!(value(&after, name) - value(&before, name) >= least, "{name}");
    }
    if !detcd_tests::etcd::lacks_linux("the process_* metrics") {
        assert!(value(&after, "process_resident_memory_bytes") > 0.0);
    }
    stop(member).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_cannot_reach_the_others_is_live_but_not_ready() {
    let plan = Plan { more: "--heartbeat-interval 10 --election-timeout 50".into(), ..Plan::new(3) };
    let member = plan.start(0).await;
    let port = plan.client_ports[0];
    let (status, why) = http(port, "GET", "/readyz").await;
    assert!(status == 503 && why.contains("[-]linearizable_read failed: "), "{status} {why}");
    assert_eq!(http(port, "GET", "/livez").await, (200, "ok\n".into()));
    drop(member);
}

/// Probes use gRPC's health service. Their streams must not delay a shutdown.
/// `grpc.health.v1.HealthListResponse`, which tonic-health lacks.
#[derive(Clone, PartialEq, prost::Message)]
struct HealthList {
    #[prost(btree_map = "string, message", tag = "1")]
    statuses: std::collections::BTreeMap<String, HealthCheckResponse>,
}

#[tokio::test(flavor = "multi_thread")]
async fn grpcs_health_service_says_that_a_member_serves() {
    let plan = Plan::new(1);
    let member = plan.start(0).await;
    ready(&member).await;
    let mut health = HealthClient::new(plan.channel(0).await);
    let ask = |service: &str| HealthCheckRequest { service: service.into() };
    let serving = HealthCheckResponse { status: ServingStatus::Serving.into() };
    assert_eq!(health.check(ask("")).await.expect("an answer").into_inner(), serving);
    let unknown = health.check(ask("etcdserverpb.KV")).await.expect_err("etcd knows none by name either");
    assert_eq!((unknown.code(), unknown.message()), (Code::NotFound, "unknown service"));
    let mut grpc = tonic::client::Grpc::new(plan.channel(0).await);
    grpc.ready().await.expect("connected");
    let path = http::uri::PathAndQuery::from_static("/grpc.health.v1.Health/List");
    let list = grpc.unary::<(), HealthList, _>(tonic::Request::new(()), path, tonic_prost::ProstCodec::default()).await;
    assert_eq!(list.expect("a list").into_inner().statuses, [(String::new(), serving)].into());
    let mut watch = health.watch(ask("")).await.expect("a stream").into_inner();
    assert_eq!(watch.message().await.expect("no error"), Some(serving));
    stop(member).await;
    let end = tokio::time::timeout(TIMEOUT, watch.message()).await.expect("in time");
    assert_eq!(end.expect_err("the stream ends").message(), "etcdserver: server stopped");
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_beyond_the_limits_are_refused_with_grpcs_and_etcds_codes() {
    let mut plan = Plan::new(1);
    plan.more = "--max-request-bytes 10000".into();
    let member = plan.start(0).await;
    ready(&member).await;
    let mut client = KvClient::new(plan.channel(0).await);
    let error = client.put(put("k", vec![0; 20_000])).await.expect_err("too large for etcd");
    assert_eq!((error.code(), error.message()), (Code::InvalidArgument, "etcdserver: request is too large"));
    let error = client.put(put("k", vec![0; 600_000])).await.expect_err("too large for gRPC");
    assert_eq!(error.code(), Code::ResourceExhausted, "{error:?}");
    client.put(put("k", vec![0; 5_000])).await.expect("within the limits");
    stop(member).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_stream_brings_every_event_in_order_and_ends_with_the_member() {
    let plan = Plan::new(1);
    let member = plan.start(0).await;
    ready(&member).await;
    let channel = plan.channel(0).await;
    let (requests, stream) = tokio::sync::mpsc::channel(4);
    let create = pb::WatchCreateRequest { key: "k".into(), ..Default::default() };
    let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    requests.send(create).await.expect("the stream listens");
    let stream = tokio_stream::wrappers::ReceiverStream::new(stream);
    let mut watch = WatchClient::new(channel.clone()).watch(stream).await.expect("a stream").into_inner();
    let created = watch.message().await.expect("no error").expect("a response");
    assert!(created.created);
    assert!(http(plan.client_ports[0], "GET", "/metrics").await.1.contains("\netcd_debugging_mvcc_watcher_total 1\n"));
    // Far more than the credit of a stream, while nobody reads.
    const EVENTS: usize = 60;
    let mut client = KvClient::new(channel);
    for number in 0..EVENTS {
        client.put(put("k", vec![u8::try_from(number).expect("small"); 100_000])).await.expect("a put");
    }
    let mut seen = 0;
    while seen < EVENTS {
        let response = tokio::time::timeout(TIMEOUT, watch.message()).await.expect("in time");
        for event in response.expect("no error").expect("a response").events {
            let kv = event.kv.as_ref().expect("a key");
            assert_eq!(usize::from(kv.value[0]), seen);
            assert_eq!(kv.value.len(), 100_000);
            seen += 1;
        }
    }
    stop(member).await;
    let end = tokio::time::timeout(TIMEOUT, watch.message()).await.expect("in time");
    assert_eq!(end.expect_err("the stream ends").message(), "etcdserver: server stopped");
}

#[tokio::test(flavor = "multi_thread")]
async fn leases_live_by_keepalives_and_take_their_keys_along() {
    let plan = Plan::new(1);
    let member = plan.start(0).await;
    ready(&member).await;
    let channel = plan.channel(0).await;
    let mut leases = LeaseClient::new(channel.clone());
    let granted = leases.lease_grant(pb::LeaseGrantRequest { ttl: 60, id: 0 }).await.expect("a lease").into_inner();
    assert_eq!(granted.ttl, 60);
    let request = pb::PutRequest { lease: granted.id, ..put("k", "v") };
    KvClient::new(channel.clone()).put(request).await.expect("a put");
    let asks = [granted.id, 12_345].map(|id| pb::LeaseKeepAliveRequest { id });
    let mut alive = leases.lease_keep_alive(tokio_stream::iter(asks)).await.expect("a stream").into_inner();
    let first = alive.message().await.expect("no error").expect("a response");
    assert_eq!((first.id, first.ttl), (granted.id, 60));
    let unknown = alive.message().await.expect("no error").expect("a response");
    assert_eq!((unknown.id, unknown.ttl), (12_345, 0));
    assert!(alive.message().await.expect("no error").is_none(), "the stream ends with the requests");
    leases.lease_revoke(pb::LeaseRevokeRequest { id: granted.id }).await.expect("revoked");
    assert_eq!(value(&channel, "k").await, None);
    stop(member).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_renews_thousands_of_leases_at_once() {
    const REQUESTS: i64 = 20_000;
    let plan = Plan::new(3);
    let members = [plan.start(0).await, plan.start(1).await, plan.start(2).await];
    for member in &members {
        ready(member).await;
    }
    let mut leases = LeaseClient::new(plan.channel(0).await);
    for id in 1..=10 {
        leases.lease_grant(pb::LeaseGrantRequest { ttl: 60, id }).await.expect("a lease");
    }
    let asks = tokio_stream::iter((0..REQUESTS).map(|number| pb::LeaseKeepAliveRequest { id: 1 + number % 10 }));
    let mut alive = leases.lease_keep_alive(asks).await.expect("a stream").into_inner();
    for number in 0..REQUESTS {
        let response = alive.message().await.expect("no error").expect("a response");
        assert_eq!((response.id, response.ttl), (1 + number % 10, 60));
    }
    assert!(alive.message().await.expect("no error").is_none(), "the stream ends with the requests");
    for member in members {
        stop(member).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reached_quota_raises_an_alarm_that_every_service_shows() {
    let plan = Plan { more: "--quota-backend-bytes 5000".into(), ..Plan::new(1) };
    let member = plan.start(0).await;
    ready(&member).await;
    let channel = plan.channel(0).await;
    let mut kv = KvClient::new(channel.clone());
    let mut maintenance = MaintenanceClient::new(channel.clone());
    kv.put(put("k", vec![b'v'; 1000])).await.expect("room for one");
    let error = kv.put(put("l", vec![b'v'; 4000])).await.expect_err("no room for that");
    let expected = (Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded");
    assert_eq!((error.code(), error.message()), expected);
    let list = maintenance.alarm(pb::AlarmRequest::default()).await.expect("a list").into_inner();
    let [alarm] = list.alarms[..] else { panic!("whoever is refused finds the alarm: {list:?}") };
    assert_eq!(alarm.alarm(), pb::AlarmType::Nospace);
    let error = kv.put(put("l", "v")).await.expect_err("nothing more is taken");
    assert_eq!((error.code(), error.message()), expected);
    let status = maintenance.status(pb::StatusRequest {}).await.expect("a status").into_inner();
    assert_eq!(status.errors, [format!("memberID:{} alarm:NOSPACE", alarm.member_id)]);
    assert_eq!(status.db_size_quota, 5000);
    let (code, body) = http(plan.client_ports[0], "GET", "/health").await;
    assert_eq!((code, body.trim_end()), (503, r#"{"health":"false","reason":"ALARM NOSPACE"}"#));
    assert_eq!(http(plan.client_ports[0], "GET", "/health?exclude=CORRUPT").await.0, 503);
    assert_eq!(http(plan.client_ports[0], "GET", "/health?exclude=CORRUPT&exclude=NOSPACE").await.0, 200);

    let off = pb::AlarmRequest {
        action: pb::alarm_request::AlarmAction::Deactivate.into(),
        member_id: alarm.member_id,
        alarm: alarm.alarm,
    };
    assert_eq!(maintenance.alarm(off).await.expect("put off").into_inner().alarms, [alarm]);
    kv.put(put("l", "v")).await.expect("there is room for that");
    assert_eq!(http(plan.client_ports[0], "GET", "/health").await.0, 200);

    assert_eq!(maintenance.defragment(pb::DefragmentRequest {}).await.expect("done").into_inner().header, None);
    let revision = kv.range(get("k")).await.expect("a read").into_inner().header.expect("a header").revision;
    let hash = maintenance.hash_kv(pb::HashKvRequest { revision: 0 }).await.expect("a hash").into_inner();
    assert_eq!((hash.hash_revision, hash.compact_revision), (revision, -1));
    let again = maintenance.hash_kv(pb::HashKvRequest { revision }).await.expect("a hash").into_inner();
    assert_eq!(again, hash);
    let error = maintenance.hash_kv(pb::HashKvRequest { revision: revision + 1 }).await.expect_err("not yet");
    assert_eq!(error.message(), "etcdserver: mvcc: required revision is a future revision");
    let whole = maintenance.hash(pb::HashRequest {}).await.expect("a hash").into_inner();
    assert_eq!(whole.header.expect("a header").revision, revision);
    stop(member).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_range_comes_in_chunks_of_one_revision() {
    let plan = Plan::new(1);
    let member = plan.start(0).await;
    ready(&member).await;
    let mut kv = KvClient::new(plan.channel(0).await);
    for n in 0..200 {
        kv.put(put(&format!("k{n:03}"), "v")).await.expect("it is put");
    }
    let all = pb::RangeRequest { range_end: "l".into(), ..get("k") };
    let whole = kv.range(all.clone()).await.expect("a range").into_inner();
    let mut stream = kv.range_stream(all.clone()).await.expect("a stream").into_inner();
    let mut chunks = Vec::new();
    while let Some(chunk) = stream.message().await.expect("no error") {
        chunks.push(chunk.range_response.expect("a part"));
        // What is written meanwhile belongs to another revision.
        kv.put(put("k999", "late")).await.expect("it is put");
    }
    let lens: Vec<usize> = chunks.iter().map(|chunk| chunk.kvs.len()).collect();
    assert_eq!(lens, [10, 20, 40, 80, 50]);
    let last = chunks.last().expect("the last").clone();
    assert_eq!((last.count, last.more), (200, false));
    assert_eq!(last.header.expect("a header").revision, whole.header.expect("a header").revision);
    assert_eq!(chunks.into_iter().flat_map(|chunk| chunk.kvs).collect::<Vec<_>>(), whole.kvs);

    let mut refused = async |request| {
        let error = match kv.range_stream(request).await {
            Ok(stream) => stream.into_inner().message().await.expect_err("refused"),
            Err(error) => error,
        };
        (error.code(), error.message().to_string())
    };
    let custom = "RangeStream does not support custom sort orders";
    let descending = pb::RangeRequest { sort_order: 2, ..all.clone() };
    assert_eq!(refused(descending).await, (Code::Unimplemented, custom.into()));
    let filtered = pb::RangeRequest { min_mod_revision: 1, ..all.clone() };
    let filters = "RangeStream does not support revision filters";
    assert_eq!(refused(filtered).await, (Code::Unimplemented, filters.into()));
    assert_eq!(refused(get("")).await, (Code::InvalidArgument, "etcdserver: key is not provided".into()));
    let future = pb::RangeRequest { revision: 1 << 40, ..all };
    assert_eq!(refused(future).await.0, Code::OutOfRange);
    stop(member).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_without_a_quorum_says_so_in_every_way() {
    let plan = Plan::new(3);
    // A restarted member serves serializable reads alone only if it had applied its whole log. On a busy machine an
    // election can append an entry while it stops, so the restart is repeated.
    let mut attempts = 0;
    let member = loop {
        let members = [plan.start(0).await, plan.start(1).await, plan.start(2).await];
        for member in &members {
            ready(member).await;
        }
        for member in members {
            stop(member).await;
        }
        let member = plan.start(0).await;
        let health = tokio::time::timeout(TIMEOUT, http(plan.client_ports[0], "GET", "/health"));
        let (code, body) = health.await.expect("soon");
        assert_eq!((code, body.trim_end()), (503, r#"{"health":"false","reason":"RAFT NO LEADER"}"#));
        if http(plan.client_ports[0], "GET", "/health?serializable=true").await.0 == 200 {
            break member;
        }
        attempts += 1;
        assert!(attempts < 5, "the member never serves serializable reads without its peers");
        stop(member).await;
    };
    let channel = plan.channel(0).await;
    let mut request = tonic::Request::new(get("k"));
    request.metadata_mut().insert("hasleader", "true".parse().expect("ASCII"));
    let error = KvClient::new(channel.clone()).range(request).await.expect_err("nobody leads");
    assert_eq!((error.code(), error.message()), (Code::Unavailable, "etcdserver: no leader"));
    let mut watch = tonic::Request::new(tokio_stream::pending::<pb::WatchRequest>());
    watch.metadata_mut().insert("hasleader", "true".parse().expect("ASCII"));
    let error = WatchClient::new(channel).watch(watch).await.expect_err("nobody leads");
    assert_eq!(error.message(), "etcdserver: no leader");
    drop(member);
}

#[tokio::test(flavor = "multi_thread")]
async fn three_members_agree_and_go_on_without_one() {
    let plan = Plan::new(3);
    let mut members = Vec::new();
    for member in 0..3 {
        members.push(Some(plan.start(member).await));
    }
    for member in members.iter().flatten() {
        ready(member).await;
    }
    let channels = [plan.channel(0).await, plan.channel(1).await, plan.channel(2).await];
    for (number, channel) in channels.iter().enumerate() {
        let key = format!("k{number}");
        let mut client = KvClient::new(channel.clone());
        insist("a put through any member", async || client.put(put(&key, "v")).await).await;
        for other in &channels {
            assert_eq!(value(other, &key).await.as_deref(), Some("v"), "a read through any member is fresh");
        }
    }
    let status = MaintenanceClient::new(channels[0].clone()).status(pb::StatusRequest {}).await.expect("a status");
    let ids: Vec<u64> = (0..3).map(|member| plan.config(member).node_config(0).node_id.0).collect();
    // This was the leader a moment ago. The test is still valid if it has changed since.
    let leader = ids.iter().position(|id| *id == status.get_ref().leader).unwrap_or(0);
    stop(members[leader].take().expect("it runs")).await;
    let other = (leader + 1) % 3;
    let mut client = KvClient::new(channels[other].clone());
    insist("a put after a change of leader", async || client.put(put("after", "v")).await).await;
    members[leader] = Some(plan.start(leader).await);
    ready(members[leader].as_ref().expect("it runs")).await;
    assert_eq!(value(&plan.channel(leader).await, "after").await.as_deref(), Some("v"), "it catches up");
    for member in members.into_iter().flatten() {
        stop(member).await;
    }
}

/// Clients look for members in the list, and for their addresses there.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_is_ready_is_listed_with_its_address() {
    let plan = Plan::new(3);
    let mut members = vec![plan.start(0).await, plan.start(1).await];
    for member in &members {
        ready(member).await;
    }
    // It learns of the leader at once, before it has dialled it.
    members.push(plan.start(2).await);
    ready(&members[2]).await;
    let mut client = ClusterClient::new(plan.channel(2).await);
    let list = client.member_list(pb::MemberListRequest::default()).await.expect("listed").into_inner();
    let listed = list.members.iter().find(|member| member.name == "m3").expect("it is a member");
    assert_eq!(listed.client_ur_ls, [format!("http://127.0.0.1:{}", plan.client_ports[2])]);
    for member in members {
        stop(member).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn members_find_each_other_again_by_what_their_data_says() {
    let mut plan = Plan::new(3);
    let mut members = Vec::new();
    for member in 0..3 {
        members.push(plan.start(member).await);
    }
    for member in &members {
        ready(member).await;
    }
    let channel = plan.channel(0).await;
    let mut client = KvClient::new(channel.clone());
    let before = insist("a put", async || client.put(put("k", "v")).await).await.into_inner();
    for member in members.drain(..) {
        stop(member).await;
    }
    plan.names_no_others = true;
    for member in 0..3 {
        members.push(plan.start(member).await);
    }
    for (place, member) in members.iter().enumerate() {
        ready(member).await;
        assert_eq!(value(&plan.channel(place).await, "k").await.as_deref(), Some("v"));
    }
    let mut client = ClusterClient::new(plan.channel(1).await);
    let list = client.member_list(pb::MemberListRequest::default()).await.expect("listed").into_inner();
    assert_eq!(list.members.len(), 3);
    assert_eq!(list.header.expect("a header").cluster_id, before.header.expect("a header").cluster_id);
    for member in members {
        stop(member).await;
    }
}

/// A request that is no message of the stream's is the end of the stream, and the client learns why: it would wait for
/// ever on a stream that says nothing.
#[tokio::test(flavor = "multi_thread")]
async fn streams_end_with_the_reason_when_a_request_cannot_be_read() {
    let mut plan = Plan::new(1);
    plan.more = "--max-request-bytes 10000".into();
    let member = plan.start(0).await;
    ready(&member).await;
    let channel = plan.channel(0).await;
    let create = |key: Vec<u8>| {
        let create = pb::WatchCreateRequest { key: key.into(), ..Default::default() };
        pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
    };
    let requests = tokio_stream::iter([create(b"k".into()), create(vec![b'k'; 600_000])]);
    let requests = tokio_stream::StreamExt::chain(requests, tokio_stream::pending());
    let mut watch = WatchClient::new(channel.clone()).watch(requests).await.expect("a stream").into_inner();
    let error = loop {
        match tokio::time::timeout(TIMEOUT, watch.message()).await.expect("in time") {
            Ok(response) => assert!(response.expect("no end without a reason").created),
            Err(error) => break error,
        }
    };
    assert_eq!(error.code(), Code::ResourceExhausted, "{error:?}");

    let mut raw = tonic::client::Grpc::new(channel);
    raw.ready().await.expect("connected");
    let path = http::uri::PathAndQuery::from_static("/etcdserverpb.Lease/LeaseKeepAlive");
    let codec = tonic_prost::ProstCodec::<pb::WatchRequest, pb::LeaseKeepAliveResponse>::default();
    let requests = tokio_stream::StreamExt::chain(tokio_stream::iter([create(b"k".into())]), tokio_stream::pending());
    let mut alive = raw.streaming(tonic::Request::new(requests), path, codec).await.expect("a stream").into_inner();
    let end = tokio::time::timeout(TIMEOUT, alive.message()).await.expect("in time");
    assert_eq!(end.expect_err("no keepalive").code(), Code::Internal);
    stop(member).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn open_streams_do_not_hold_up_a_stop() {
    let plan = Plan::new(1);
    let mut took = Vec::new();
    // A machine that is busy may be slow once, or twice; a stop that waits for streams is slow every time.
    while took.len() < 5 {
        let member = plan.start(0).await;
        ready(&member).await;
        let channel = plan.channel(0).await;
        let mut leases = LeaseClient::new(channel.clone());
        let granted = leases.lease_grant(pb::LeaseGrantRequest { ttl: 60, id: 0 }).await.expect("a lease").into_inner();
        let asks = tokio_stream::iter([pb::LeaseKeepAliveRequest { id: granted.id }]);
        let asks = tokio_stream::StreamExt::chain(asks, tokio_stream::pending());
        let mut alive = leases.lease_keep_alive(asks).await.expect("a stream").into_inner();
        alive.message().await.expect("no error").expect("a response");
        let create = pb::WatchCreateRequest { key: "k".into(), ..Default::default() };
        let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests = tokio_stream::StreamExt::chain(tokio_stream::iter([create]), tokio_stream::pending());
        let mut watch = WatchClient::new(channel).watch(requests).await.expect("a stream").into_inner();
        watch.message().await.expect("no error").expect("a response");
        let begin = std::time::Instant::now();
        stop(member).await;
        took.push(begin.elapsed());
        let end = tokio::time::timeout(TIMEOUT, alive.message()).await.expect("in time");
        assert_eq!(end.expect_err("the stream ends").message(), "etcdserver: server stopped");
        let end = tokio::time::timeout(TIMEOUT, watch.message()).await.expect("in time");
        assert_eq!(end.expect_err("the stream ends").message(), "etcdserver: server stopped");
        if took.last() < Some(&Duration::from_millis(900)) {
            return;
        }
    }
    panic!("each stop took about a second: {took:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_longest_request_that_a_flag_allows_reaches_every_member() {
    const LIMIT: usize = 32 << 20;
    let mut plan = Plan::new(3);
    // On a busy machine this request takes seconds. With elections in between, it would never be committed.
    plan.more = format!("--max-request-bytes {LIMIT} --election-timeout 10000");
    let mut members = Vec::new();
    for member in 0..3 {
        members.push(plan.start(member).await);
    }
    for member in &members {
        ready(member).await;
    }
    let mut channels = Vec::new();
    for member in 0..3 {
        channels.push(plan.channel(member).await);
    }
    // Through each member, so that it is forwarded at least twice.
    for (number, channel) in channels.iter().enumerate() {
        let value = vec![u8::try_from(number).expect("small"); LIMIT - 100];
        let mut client = KvClient::new(channel.clone());
        insist("a long put", async || client.put(put("k", value.clone())).await).await;
    }
    for channel in channels {
        let request = pb::RangeRequest { keys_only: true, ..get("k") };
        let mut client = KvClient::new(channel);
        let response = insist("a read", async || client.range(request.clone()).await).await.into_inner();
        assert!(response.kvs.first().map(|kv| kv.version) >= Some(3), "{response:?}");
    }
    for member in members {
        stop(member).await;
    }
}
