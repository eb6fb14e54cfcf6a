//! Tests that malicious or malformed requests neither crash nor stall a member.

use bytes::{BufMut, BytesMut};
use tokio_stream::StreamExt as _;
use tower::ServiceExt as _;

use super::*;

/// How long a put may take while a hostile client is active.
const SOON: Duration = Duration::from_secs(10);

/// Returns a gRPC message whose prefix announces `len` bytes.
fn message(len: u32, bytes: &[u8]) -> Vec<u8> {
    let mut framed = BytesMut::new();
    framed.put_u8(0);
    framed.put_u32(len);
    framed.extend_from_slice(bytes);
    framed.to_vec()
}

/// Posts raw bytes. Returns the gRPC code if it is in the response headers.
async fn post(channel: &Channel, path: &str, body: Vec<u8>) -> Option<i32> {
    post_for_status(channel, path, body).await.map(|status| status.code() as i32)
}

/// Like [`post`], but returns the whole gRPC status.
async fn post_for_status(channel: &Channel, path: &str, body: Vec<u8>) -> Option<tonic::Status> {
    let request = http::Request::post(format!("http://127.0.0.1{path}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(tonic::body::Body::new(axum::body::Body::from(body)))
        .expect("a request");
    let response =
        tokio::time::timeout(SOON, channel.clone().oneshot(request)).await.expect("in time").expect("an answer");
    tonic::Status::from_header_map(response.headers())
}

async fn still_serves(channel: &Channel, key: &str) {
    let mut client = KvClient::new(channel.clone());
    let put = client.put(put(key, "v"));
    tokio::time::timeout(SOON, put)
        .await
        .expect("in time")
        .map(drop)
        .unwrap_or_else(|error| panic!("{key}: {error:?}"));
}

/// A transaction in a transaction, and so on, as bytes: the generated code would run out of stack.
fn nested_txn(levels: usize) -> Vec<u8> {
    fn field(tag: u8, inside: &[u8]) -> Vec<u8> {
        let mut out = vec![tag << 3 | 2];
        let mut len = inside.len();
        while len >= 0x80 {
            out.push(len as u8 | 0x80);
            len >>= 7;
        }
        out.push(len as u8);
        out.extend_from_slice(inside);
        out
    }
    // A `TxnRequest` has its operations in field 2; a `RequestOp` has a transaction in field 4.
    (0..levels).fold(Vec::new(), |inside, _| field(2, &field(4, &inside)))
}

#[tokio::test(flavor = "multi_thread")]
async fn malformed_and_oversized_messages_are_refused_and_nothing_else_happens() {
    let plan = Plan::new(1);
    let member = plan.start(0).await;
    ready(&member).await;
    let channel = plan.channel(0).await;
    const PUT: &str = "/etcdserverpb.KV/Put";
    let resource_exhausted = Code::ResourceExhausted as i32;
    assert_eq!(post(&channel, PUT, message(0x7fff_ffff, b"short")).await, Some(resource_exhausted), "2 GiB, it says");
    still_serves(&channel, "after 2 GiB").await;
    // A key whose length exceeds the message, and bytes that are not protobuf.
    for body in [&[0x0a, 0xff, 0xff, 0xff, 0xff, 0x07, 1][..], &[0xff; 40], &[0x0a]] {
        let status = post(&channel, PUT, message(u32::try_from(body.len()).expect("short"), body)).await;
        assert_eq!(status, Some(Code::Internal as i32), "{body:?}");
    }
    post(&channel, PUT, Vec::new()).await;
    post(&channel, "/etcdserverpb.KV/Nothing", message(0, &[])).await;
    still_serves(&channel, "after what is malformed").await;
    for levels in [33, 60, 10_000] {
        let txn = nested_txn(levels);
        let status =
            post(&channel, "/etcdserverpb.KV/Txn", message(u32::try_from(txn.len()).expect("short"), &txn)).await;
        let refused = [Code::InvalidArgument, Code::Internal].map(|code| Some(code as i32));
        assert!(refused.contains(&status), "{levels} levels: {status:?}");
        still_serves(&channel, "after nested transactions").await;
    }
    stop(member).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_that_never_reads_holds_up_nobody() {
    let plan = Plan::new(1);
    let member = plan.start(0).await;
    ready(&member).await;
    let channel = plan.channel(0).await;
    let create = |key: &'static str, range_end: &'static str| pb::WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(pb::WatchCreateRequest {
            key: key.into(),
            range_end: range_end.into(),
            ..Default::default()
        })),
    };
    // Its stream is open, and nobody ever takes a message from it. It has a connection of its own, as it does not give
    // back what HTTP/2 lets a connection have.
    let deaf = plan.channel(0).await;
    let requests = tokio_stream::iter([create("\0", "\0")]).chain(tokio_stream::pending());
    let deaf_stream = WatchClient::new(deaf).watch(requests).await.expect("a stream");
    let live = tokio_stream::iter([create("seen", "")]).chain(tokio_stream::pending());
    let mut live = WatchClient::new(channel.clone()).watch(live).await.expect("a stream").into_inner();
    assert!(live.message().await.expect("no error").expect("a response").created);
    let mut kv = KvClient::new(channel.clone());
    for _ in 0..64 {
        kv.put(put("large", vec![b'v'; 1 << 20])).await.expect("it is put");
    }
    kv.put(put("seen", "v")).await.expect("it is put");
    let event = tokio::time::timeout(SOON, live.message()).await.expect("in time").expect("no error");
    assert_eq!(event.expect("a response").events.len(), 1);
    drop(deaf_stream);
    stop(member).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn ranges_in_chunks_that_nobody_reads_hold_up_nobody() {
    let plan = Plan { more: "--heartbeat-interval 10 --election-timeout 50".into(), ..Plan::new(1) };
    let member = plan.start(0).await;
    ready(&member).await;
    let channel = plan.channel(0).await;
    let mut kv = KvClient::new(channel.clone());
    for n in 0..40 {
        kv.put(put(&format!("k{n:02}"), vec![b'v'; 20_000])).await.expect("it is put");
    }
    let all = pb::RangeRequest { range_end: "l".into(), ..get("k") };
    let deaf = plan.channel(0).await;
    // All at once: after five seconds, the first ones would be evicted for later ones.
    let opening = (0..600).map(|_| {
        let (mut client, all) = (KvClient::new(deaf.clone()), all.clone());
        async move { client.range_stream(all).await }
    });
    let streams = tokio::task::JoinSet::from_iter(opening).join_all().await;
    let refused = streams.iter().find_map(|opened| opened.as_ref().err()).expect("the number of streams is limited");
    assert_eq!((refused.code(), refused.message()), (Code::Unknown, "etcdserver: too many requests"));
    still_serves(&channel, "beside them").await;
    let admitted = async {
        loop {
            match kv.range_stream(all.clone()).await {
                Ok(stream) => break stream.into_inner(),
                Err(_) => tokio::time::sleep(Duration::from_millis(200)).await,
            }
        }
    };
    let mut stream = tokio::time::timeout(TIMEOUT, admitted).await.expect("stalled streams are evicted");
    let mut keys = 0;
    while let Some(chunk) = stream.message().await.expect("no error") {
        keys += chunk.range_response.expect("a part").kvs.len();
    }
    assert_eq!(keys, 40);
    drop(streams);
    stop(member).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flood_of_watchers_on_one_stream_holds_up_nobody() {
    const WATCHERS: usize = 100_000;
    let plan = Plan::new(1);
    let member = plan.start(0).await;
    ready(&member).await;
    let channel = plan.channel(0).await;
    let create = pb::WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(pb::WatchCreateRequest {
            key: "k".into(),
            ..Default::default()
        })),
    };
    let requests = tokio_stream::iter(std::iter::repeat_n(create, WATCHERS)).chain(tokio_stream::pending());
    let flood = plan.channel(0).await;
    let mut stream = WatchClient::new(flood).watch(requests).await.expect("a stream").into_inner();
    let counted = tokio::spawn(async move {
        let mut created = 0;
        while created < WATCHERS {
            let response = stream.message().await.expect("no error").expect("a response");
            created += usize::from(response.created);
        }
        stream
    });
    for n in 0..20 {
        still_serves(&channel, &format!("beside the flood {n}")).await;
    }
    let stream = tokio::time::timeout(TIMEOUT, counted).await.expect("in time").expect("all are created");
    drop(stream);
    still_serves(&channel, "after the flood").await;
    stop(member).await;
}

/// The message is that of grpc-go, so that `etcdctl` names the missing method.
#[tokio::test(flavor = "multi_thread")]
async fn a_method_that_is_not_there_is_named() {
    let plan = Plan::new(1);
    let member = plan.start(0).await;
    ready(&member).await;
    let channel = plan.channel(0).await;
    for (path, expected) in [
        ("/etcdserverpb.KV/Nothing", "unknown method Nothing for service etcdserverpb.KV"),
        ("/etcdserverpb.Nobody/Nothing", "unknown service etcdserverpb.Nobody"),
        ("/nothing", "unknown service nothing"),
    ] {
        let status = post_for_status(&channel, path, message(0, &[])).await.expect("a status");
        assert_eq!((status.code(), status.message()), (Code::Unimplemented, expected));
    }
    stop(member).await;
}

/// A frame of HTTP/2.
fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut frame = BytesMut::new();
    frame.put_uint(payload.len() as u64, 3);
    frame.put_u8(kind);
    frame.put_u8(flags);
    frame.put_u32(stream);
    frame.extend_from_slice(payload);
    frame.to_vec()
}

/// Returns the HPACK headers of a call, without a dynamic table. The method and the scheme are in the static table.
fn head(path: &str) -> Vec<u8> {
    let mut block = vec![0x83, 0x86];
    // `:path`, `:authority` and `content-type`, whose index does not fit into four bits.
    for (name, value) in [(&[4][..], path), (&[1], "127.0.0.1"), (&[15, 16], "application/grpc")] {
        block.extend_from_slice(name);
        block.push(u8::try_from(value.len()).expect("short"));
        block.extend_from_slice(value.as_bytes());
    }
    block
}

/// Calls that run out of time together are canceled together, and share a connection with watches.
#[tokio::test(flavor = "multi_thread")]
async fn a_storm_of_canceled_calls_does_not_end_their_connection() {
    const HEADERS: u8 = 1;
    const RST_STREAM: u8 = 3;
    const SETTINGS: u8 = 4;
    const PING: u8 = 6;
    const GOAWAY: u8 = 7;
    const END_HEADERS: u8 = 4;
    const CANCEL: [u8; 4] = [0, 0, 0, 8];
    let plan = Plan::new(1);
    let member = plan.start(0).await;
    ready(&member).await;
    let mut connection = TcpStream::connect(("127.0.0.1", plan.client_ports[0])).await.expect("it listens");
    let mut storm = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    storm.extend(frame(SETTINGS, 0, 0, &[]));
    for call in 0..3_000 {
        let stream = 2 * call + 1;
        storm.extend(frame(HEADERS, END_HEADERS, stream, &head("/etcdserverpb.KV/Range")));
        storm.extend(frame(RST_STREAM, 0, stream, &CANCEL));
    }
    storm.extend(frame(PING, 0, 0, b"go on..."));
    connection.write_all(&storm).await.expect("it reads");
    let answered = async {
        loop {
            let mut head = [0; 9];
            connection.read_exact(&mut head).await.expect("the connection lives on");
            let len = u32::from_be_bytes([0, head[0], head[1], head[2]]);
            let mut payload = vec![0; len as usize];
            connection.read_exact(&mut payload).await.expect("a whole frame");
            assert_ne!(head[3], GOAWAY, "{:?}", String::from_utf8_lossy(&payload));
            if (head[3], head[4]) == (PING, 1) {
                return payload;
            }
        }
    };
    assert_eq!(tokio::time::timeout(SOON, answered).await.expect("in time"), b"go on...");
    still_serves(&plan.channel(0).await, "after the storm").await;
    stop(member).await;
}

/// Returns what broken and hostile clients send repeatedly, on a connection that they never read.
fn nonsense() -> Vec<Vec<u8>> {
    const GREETING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    let call = |stream: u32, key: &str| {
        let request = [&[0x0a, u8::try_from(key.len()).expect("short")][..], key.as_bytes()].concat();
        let request = message(u32::try_from(request.len()).expect("short"), &request);
        [frame(1, 4, stream, &head("/etcdserverpb.KV/Range")), frame(0, 1, stream, &request)].concat()
    };
    let calls = |more: &dyn Fn(u32) -> Vec<u8>| (0..5_000).flat_map(|call| more(2 * call + 1)).collect::<Vec<u8>>();
    let widely = [frame(4, 0, 0, &[0, 4, 0x7f, 0xff, 0xff, 0xff]), frame(8, 0, 0, &[0x7f, 0, 0, 0])].concat();
    vec![
        Vec::new(),
        GREETING[..20].to_vec(),
        [GREETING, &frame(6, 0, 0, &[0; 8]).repeat(10_000)].concat(),
        [GREETING, &frame(4, 0, 0, &[0, 4, 0, 0, 0, 1]).repeat(10_000)].concat(),
        [GREETING, &calls(&|stream| [call(stream, "k"), frame(3, 0, stream, &[0, 0, 0, 8])].concat())].concat(),
        // All responses together would have five gigabytes.
        [GREETING, &widely, &calls(&|stream| call(stream, "large"))].concat(),
        [GREETING, &frame(0, 0, 1, b"nobody asked"), &call(5, "k"), &call(3, "k")].concat(),
        [GREETING, &frame(1, 0, 1, &head("/")), &frame(9, 0, 1, &[0; 100]).repeat(10_000)].concat(),
        [GREETING, &frame(1, 4, 1, &head("/etcdserverpb.KV/Put")), &frame(0, 0, 1, &message(1_000_000, &[0; 9_000]))]
            .concat(),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hundred_good_clients_do_not_notice_clumsy_and_hostile_ones() {
    let plan = Plan::new(1);
    let member = plan.start(0).await;
    ready(&member).await;
    KvClient::new(plan.channel(0).await).put(put("large", vec![b'v'; 1 << 20])).await.expect("it is put");
    let port = plan.client_ports[0];
    let mut bad = tokio::task::JoinSet::new();
    for words in (0..5).flat_map(|_| nonsense()) {
        bad.spawn(async move {
            loop {
                let Ok(mut connection) = TcpStream::connect(("127.0.0.1", port)).await else { continue };
                // The member may close the connection midway.
                let _ = connection.write_all(&words).await;
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        });
    }
    let mut good = tokio::task::JoinSet::new();
    for client in 0..100 {
        let mut kv = KvClient::new(plan.channel(0).await);
        good.spawn(async move {
            for n in 0..10 {
                // The others never stop, so a starved put would wait for ever. A slow one shows only a busy machine.
                let put = tokio::time::timeout(TIMEOUT, kv.put(put(&format!("client {client}, {n}"), "v"))).await;
                put.expect("it is not starved").expect("the put succeeds");
            }
        });
    }
    while let Some(served) = good.join_next().await {
        served.expect("it is served");
    }
    bad.abort_all();
    stop(member).await;
}
