//! Tests that a member holds a long value once, however many clients read it (docs/reference/resources.md).

use bytes::Bytes;
use detcd_core::proto::etcdserverpb::request_op::Request as Op;
use detcd_core::proto::v3electionpb::LeaderRequest;
use prost::Message;
use tokio::net::TcpSocket;
use tokio_stream::StreamExt as _;
use tower::ServiceExt as _;

use super::large_reads::{MB, Process};
use super::*;

const READERS: usize = 60;
const VALUE_BYTES: usize = 1_400_000;
/// Copies for all readers would take 84 MB or more.
const GROWTH_BYTES_MAX: usize = 30 * MB;
/// A reader stalls once it has this much, so that the member has begun to send the value.
const TAKEN_BYTES: usize = 2_000;

type Unread = axum::body::BodyDataStream;

/// Starts a member whose key `e/1` has two long versions, which are compressed if `is_cold` is set. Revision 4 has
/// a megabyte of short values.
async fn member(is_cold: bool) -> Process {
    let member = Process::with_values(0).await;
    let mut kv = KvClient::new(member.0.channel(0).await);
    for byte in *b"ab" {
        insist("a put", async || kv.put(put("e/1", vec![byte; VALUE_BYTES])).await).await;
    }
    let short = |n| pb::RequestOp { request: Some(Op::RequestPut(put(&format!("s{n}"), vec![0; 10_000]))) };
    kv.txn(pb::TxnRequest { success: (0..100).map(short).collect(), ..Default::default() }).await.expect("a txn");
    if is_cold {
        // Apply waits for compression before it has fallen 16 MiB behind the 16 MiB that stay plain.
        for _ in 0..45 {
            kv.put(put("newer", vec![0; MB])).await.expect("a put");
        }
    }
    member
}

/// Makes a call on a new HTTP/2 connection with a small window, and reads the beginning of the response.
async fn stall(member: &Process, path: &str, content_type: &str, request: Bytes) -> Unread {
    let endpoint = Channel::from_shared(member.0.cluster.endpoints().remove(0)).expect("a URL");
    let channel = endpoint.initial_stream_window_size(16 << 10).connect().await.expect("connected");
    let body = tonic::body::Body::new(axum::body::Body::from(request));
    let request = http::Request::post(path).header("content-type", content_type).body(body).expect("a request");
    let response = channel.oneshot(request).await.expect("a response");
    let mut body = axum::body::Body::new(response.into_body()).into_data_stream();
    let mut taken_bytes = 0;
    while taken_bytes < TAKEN_BYTES {
        taken_bytes += body.next().await.expect("a long response").expect("no error").len();
    }
    body
}

/// Like [`stall`], on a socket to which it writes `request`.
async fn stall_socket(member: &Process, request: &[u8]) -> TcpStream {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.set_recv_buffer_size(4 << 10).expect("a small buffer");
    let mut stream = socket.connect(([127, 0, 0, 1], member.0.client_ports[0]).into()).await.expect("connected");
    stream.write_all(request).await.expect("written");
    stream.read_exact(&mut [0; TAKEN_BYTES]).await.expect("a long response");
    stream
}

/// Checks that many readers, each made by `read`, take little memory.
async fn check<T>(member: &Process, what: &str, read: impl AsyncFn() -> T) {
    let before = member.resident_bytes();
    let mut readers = Vec::new();
    for _ in 0..READERS {
        readers.push(tokio::time::timeout(TIMEOUT, read()).await.expect(what));
    }
    let growth_bytes = member.resident_bytes().saturating_sub(before);
    assert!(growth_bytes < GROWTH_BYTES_MAX, "{READERS} readers of {what} take {growth_bytes} bytes");
}

fn framed(request: &impl Message) -> Bytes {
    [&[0][..], &(request.encoded_len() as u32).to_be_bytes(), &request.encode_to_vec()].concat().into()
}

fn watch(key: &'static str, range_end: &'static str) -> pb::WatchRequest {
    let key = key.into();
    let range_end = range_end.into();
    let create = pb::WatchCreateRequest { key, range_end, start_revision: 3, prev_kv: true, ..Default::default() };
    pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
}

#[tokio::test(flavor = "multi_thread")]
async fn grpc_clients_share_a_value_whether_or_not_it_is_compressed() {
    if detcd_tests::etcd::lacks_linux("the memory of shared values") {
        return;
    }
    let prefix = pb::RangeRequest { range_end: "f".into(), ..get("e") };
    let read = vec![pb::RequestOp { request: Some(Op::RequestRange(get("e/1"))) }];
    let write = vec![pb::RequestOp { request: Some(Op::RequestPut(put("e/1", ""))) }];
    let missing =
        pb::Compare { key: "none".into(), result: pb::compare::CompareResult::Greater.into(), ..Default::default() };
    let conflict = pb::TxnRequest { compare: vec![missing], success: write, failure: read.clone() };
    let election = LeaderRequest { name: "e".into() };
    let calls = [
        ("/etcdserverpb.KV/Range", framed(&get("e/1"))),
        ("/etcdserverpb.KV/Range", framed(&prefix)),
        ("/etcdserverpb.KV/RangeStream", framed(&prefix)),
        ("/etcdserverpb.KV/Txn", framed(&pb::TxnRequest { success: read, ..Default::default() })),
        ("/etcdserverpb.KV/Txn", framed(&conflict)),
        ("/etcdserverpb.Watch/Watch", framed(&watch("e/1", ""))),
        ("/etcdserverpb.Watch/Watch", framed(&watch("s", "t"))),
        ("/v3electionpb.Election/Leader", framed(&election)),
        ("/v3electionpb.Election/Observe", framed(&election)),
    ];
    for is_cold in [false, true] {
        let member = member(is_cold).await;
        for (path, request) in &calls {
            check(&member, path, async || stall(&member, path, "application/grpc", request.clone()).await).await;
        }
        let value = value(&member.0.channel(0).await, "e/1").await;
        assert!(value == Some("b".repeat(VALUE_BYTES)));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn gateway_clients_share_the_json_of_a_value() {
    const WATCH: &str = r#"{"create_request":{"key":"ZS8x","start_revision":3,"prev_kv":true}}"#;
    if detcd_tests::etcd::lacks_linux("the memory of shared values") {
        return;
    }
    let member = member(false).await;
    let channel = member.0.channel(0).await;
    check(&member, "a get", async || {
        // Each response has another revision in its header.
        KvClient::new(channel.clone()).put(put("other", "")).await.expect("a put");
        stall(&member, "/v3/kv/range", "application/json", r#"{"key":"ZS8x"}"#.into()).await
    })
    .await;
    check(&member, "a watch", async || stall(&member, "/v3/watch", "application/json", WATCH.into()).await).await;
    let post = http1::Request::http11("POST /v3/watch", "a").body(WATCH).to_bytes();
    check(&member, "a watch over HTTP/1.1", async || stall_socket(&member, &post).await).await;
    let upgrade = http1::Request::http11("GET /v3/watch", "a").field("Connection", "Upgrade");
    let upgrade = upgrade.field("Upgrade", "websocket").field("Sec-WebSocket-Version", 13);
    let upgrade = upgrade.field("Sec-WebSocket-Key", "dGhlIHNhbXBsZSBub25jZQ==").head();
    let upgrade = [upgrade.into_bytes(), super::gateway_transports::frame_of(Some(WATCH.into()))].concat();
    check(&member, "a watch over WebSocket", async || stall_socket(&member, &upgrade).await).await;
}
