//! Tests that the JSON gateway responds alike over HTTP/1.1, HTTP/2 and WebSocket, and as etcd does.

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::sync::mpsc;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tower::ServiceExt as _;

use super::*;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Transport {
    Http1,
    Http2,
    WebSocket,
}

const TRANSPORTS: [Transport; 3] = [Transport::Http1, Transport::Http2, Transport::WebSocket];
const WATCH: &str = r#"{"create_request":{"key":"dw=="}}"#;
/// Sends the header `Grpc-Timeout`, unless it is empty.
type Timeout = &'static str;

/// A call whose request stays open until `None` is sent.
pub struct Call {
    requests: mpsc::UnboundedSender<Option<String>>,
    responses: mpsc::UnboundedReceiver<Received>,
}

#[derive(Debug, PartialEq)]
enum Received {
    Status(u16),
    Json(Value),
    /// The HTTP body is complete.
    End,
    /// The WebSocket is closed with this code.
    Close(u16),
}

type Requests = UnboundedReceiverStream<Option<String>>;
type Responses = mpsc::UnboundedSender<Received>;

impl Call {
    pub fn open(transport: Transport, port: u16, path: &str, timeout: Timeout) -> Call {
        let ((requests, sent), (received, responses)) = (mpsc::unbounded_channel(), mpsc::unbounded_channel());
        let (path, sent) = (format!("/v3/{path}"), Requests::new(sent));
        match transport {
            Transport::Http1 => tokio::spawn(http1(port, path, timeout, sent, received)),
            Transport::Http2 => tokio::spawn(http2(port, path, timeout, sent, received)),
            Transport::WebSocket => tokio::spawn(websocket(port, path, timeout, sent, received)),
        };
        Call { requests, responses }
    }

    pub fn send(&self, text: &str) {
        drop(self.requests.send(Some(text.into())));
    }

    async fn next(&mut self) -> Received {
        tokio::time::timeout(TIMEOUT, self.responses.recv()).await.expect("in time").expect("the call is not cut off")
    }

    pub async fn json(&mut self) -> Value {
        loop {
            match self.next().await {
                Received::Status(_) => {}
                Received::Json(value) => return value,
                end => panic!("{end:?}"),
            }
        }
    }
}

/// Reports the complete JSON values at the front of `text`, and removes them.
fn report(text: &mut Vec<u8>, responses: &Responses) {
    // Spares parsing a long value again for each of its frames.
    if !text.contains(&b'\n') && !text.ends_with(b"}") {
        return;
    }
    let mut values = serde_json::Deserializer::from_slice(text).into_iter();
    while let Some(Ok(value)) = values.next() {
        drop(responses.send(Received::Json(value)));
    }
    let used = values.byte_offset();
    text.drain(..used);
}

/// Sends a request, with `encode` framing its body. Reports the status, and returns the head and the socket.
async fn begin(
    port: u16,
    head: String,
    mut requests: Requests,
    encode: fn(Option<String>) -> Vec<u8>,
    responses: &Responses,
) -> (http1::Response, BufReader<tokio::net::tcp::OwnedReadHalf>) {
    let (reader, mut writer) = TcpStream::connect(("127.0.0.1", port)).await.expect("connected").into_split();
    writer.write_all(head.as_bytes()).await.expect("written");
    let (upgraded, is_upgraded) = tokio::sync::oneshot::channel::<()>();
    let waits_for_upgrade = head.starts_with("GET");
    tokio::spawn(async move {
        if waits_for_upgrade {
            drop(is_upgraded.await);
        }
        while let Some(request) = requests.next().await {
            drop(writer.write_all(&encode(request)).await);
        }
    });
    let (mut reader, mut fields) = (BufReader::new(reader), String::new());
    while reader.read_line(&mut fields).await.expect("a header") > 2 {}
    drop(upgraded);
    let response = http1::Response::read_head(fields.as_bytes()).expect("a response");
    drop(responses.send(Received::Status(response.status)));
    (response, reader)
}

async fn http1(port: u16, path: String, timeout: Timeout, requests: Requests, responses: Responses) -> Option<()> {
    let request = http1::Request::http11(&format!("POST {path}"), "a").field("Grpc-Timeout", timeout);
    let request = request.field("Transfer-Encoding", "chunked");
    let encode = |text: Option<String>| http1::chunk(&text.unwrap_or_default());
    let (response, mut reader) = begin(port, request.head(), requests, encode, &responses).await;
    let mut text = Vec::new();
    if let Some(length) = response.content_length() {
        reader.take(length).read_to_end(&mut text).await.ok()?;
        report(&mut text, &responses);
        return responses.send(Received::End).ok();
    }
    loop {
        let mut line = String::new();
        reader.read_line(&mut line).await.ok()?;
        let length = u64::from_str_radix(line.trim(), 16).ok()?;
        if length == 0 {
            return responses.send(Received::End).ok();
        }
        (&mut reader).take(length).read_to_end(&mut text).await.ok()?;
        reader.read_u16().await.ok()?;
        // OpenStack's etcd3gw parses each chunk by itself.
        let is_whole = || text.trim_ascii().is_empty() || serde_json::from_slice::<Value>(&text).is_ok();
        assert!(path != "/v3/watch" || is_whole(), "a chunk is not one message");
        report(&mut text, &responses);
    }
}

async fn http2(port: u16, path: String, timeout: Timeout, requests: Requests, responses: Responses) -> Option<()> {
    let url = format!("http://127.0.0.1:{port}");
    let channel = Channel::from_shared(url.clone()).expect("a URL").connect().await.expect("connected");
    let body = axum::body::Body::from_stream(requests.map_while(|text| text).map(Ok::<_, std::io::Error>));
    let request = http::Request::post(url + &path).header("grpc-timeout", timeout).body(tonic::body::Body::new(body));
    let response = channel.oneshot(request.expect("a request")).await.expect("a response");
    responses.send(Received::Status(response.status().as_u16())).ok()?;
    let (mut body, mut text) = (axum::body::Body::new(response.into_body()).into_data_stream(), Vec::new());
    while let Some(chunk) = body.next().await {
        text.extend_from_slice(&chunk.ok()?);
        report(&mut text, &responses);
    }
    responses.send(Received::End).ok()
}

async fn websocket(port: u16, path: String, timeout: Timeout, requests: Requests, responses: Responses) -> Option<()> {
    // The key and its hash are the example of RFC 6455, section 1.3.
    let request = http1::Request::http11(&format!("GET {path}"), "a").field("Grpc-Timeout", timeout);
    let request = request.field("Connection", "Upgrade").field("Upgrade", "websocket");
    let request = request.field("Sec-WebSocket-Version", 13).field("Sec-WebSocket-Key", "dGhlIHNhbXBsZSBub25jZQ==");
    let (response, mut reader) = begin(port, request.head(), requests, frame_of, &responses).await;
    assert!(response.head.contains("s3pPLMBiTxaQ9kYGzzhZRbK+xOo="), "{response:?}");
    let mut text = Vec::new();
    loop {
        let [first, marker] = reader.read_u16().await.ok()?.to_be_bytes();
        let length = match marker {
            126 => reader.read_u16().await.ok()?.into(),
            127 => reader.read_u64().await.ok()?,
            short => short.into(),
        };
        if first == 0x88 {
            return responses.send(Received::Close(reader.read_u16().await.ok()?)).ok();
        }
        assert_eq!(first & 0x7f, u8::from(text.is_empty()), "a text frame, or its continuation");
        (&mut reader).take(length).read_to_end(&mut text).await.ok()?;
        if first & 0x80 == 0 {
            continue;
        }
        assert!(text.ends_with(b"}"), "one text message for each line");
        responses.send(Received::Json(serde_json::from_slice(&std::mem::take(&mut text)).expect("JSON"))).ok()?;
    }
}

/// Returns a text frame with a mask of zeros. The end of a request has no frame.
pub fn frame_of(text: Option<String>) -> Vec<u8> {
    let Some(text) = text else { return Vec::new() };
    let length = (text.len() as u64).to_be_bytes();
    let length = match text.len() {
        ..126 => vec![0x80 | length[7]],
        126..65_536 => [&[0xfe], &length[6..]].concat(),
        _ => [&[0xff], &length[..]].concat(),
    };
    [&[0x81], &length[..], &[0; 4], text.as_bytes()].concat()
}

/// A path, a timeout and a request body; then the HTTP status, and a value in the last line, by its JSON pointer.
type Case = (&'static str, Timeout, String, u16, &'static str, Value);

fn cases() -> Vec<Case> {
    // Its JSON is larger than a gRPC message may be, and the message is not.
    let large = format!(r#"{{"key":"YQ==","value":"{}"}}"#, "AAAA".repeat(140_000));
    let range = || r#"{"key":"YQ=="}"#.to_string();
    vec![
        ("kv/range", "", range(), 200, "/header/revision", json!("1")),
        ("kv/range", "0S", range(), 200, "/header/revision", json!("1")),
        ("kv/range", "1000000000000n", range(), 200, "/header/revision", json!("1")),
        ("kv/range", "x", range(), 400, "/message", json!("invalid grpc-timeout: x")),
        ("kv/range", "", "{}".into(), 400, "/message", json!("etcdserver: key is not provided")),
        ("kv/put", "", large, 400, "/message", json!("etcdserver: request is too large")),
        ("nothing", "", "{}".into(), 404, "/code", json!(5)),
        ("election/observe", "", r#"{"a"}"#.into(), 400, "/code", json!(3)),
        ("maintenance/snapshot", "", "{}".into(), 200, "/result/version", json!("3.7.0")),
        ("watch", "50m", " ".into(), 504, "/error/code", json!(4)),
    ]
}

async fn check(transport: Transport, port: u16, (path, timeout, body, status, pointer, value): Case) {
    let what = format!("{transport:?} {path} {timeout}");
    let mut call = Call::open(transport, port, path, timeout);
    call.send(&body);
    drop(call.requests.send(None));
    let (status, end) = match transport {
        Transport::WebSocket => (101, Received::Close(if status == 200 { 1000 } else { 1011 })),
        _ => (status, Received::End),
    };
    assert_eq!(call.next().await, Received::Status(status), "{what}");
    let mut last = Value::Null;
    loop {
        match call.next().await {
            Received::Json(line) => last = line,
            other => break assert_eq!(other, end, "{what}"),
        }
    }
    assert_eq!(last.pointer(pointer), Some(&value), "{what}: {last}");
}

/// Checks that both bidirectional streams respond to each request while more may follow. Returns the open watch.
async fn check_open_streams(transport: Transport, port: u16) -> Call {
    let mut leases = Call::open(transport, port, "lease/keepalive", "");
    for id in ["1", "2"] {
        leases.send(&json!({"ID": id}).to_string());
        assert_eq!(leases.json().await["result"]["ID"], id, "{transport:?}");
    }
    if transport != Transport::WebSocket {
        drop(leases.requests.send(None));
        assert_eq!(leases.next().await, Received::End, "{transport:?}");
    }
    let mut watch = Call::open(transport, port, "watch", "");
    for id in [Value::Null, json!("1")] {
        watch.send(WATCH);
        let response = watch.json().await;
        assert_eq!((&response["result"]["created"], &response["result"]["watch_id"]), (&json!(true), &id));
    }
    watch
}

async fn start() -> (Plan, Member) {
    let mut plan = Plan::new(1);
    plan.more = "--max-request-bytes 1000".into();
    let member = plan.start(0).await;
    ready(&member).await;
    (plan, member)
}

#[tokio::test(flavor = "multi_thread")]
async fn every_transport_gives_the_same_responses() {
    let (plan, member) = start().await;
    for transport in TRANSPORTS {
        // The HTTP/2 client here enforces timeouts itself; the tests of `wire` cover a timeout over HTTP/2.
        for case in cases().into_iter().filter(|case| transport != Transport::Http2 || !["0S", "50m"].contains(&case.1))
        {
            check(transport, plan.client_ports[0], case).await;
        }
    }
    stop(member).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_respond_while_their_request_is_open_and_fail_when_they_are_cut_short() {
    let (plan, member) = start().await;
    let (port, mut open) = (plan.client_ports[0], Vec::new());
    assert_eq!(http_with(port, "POST", "/v3/election/campaign", r#"{"name":"ZQ=="}"#).await.0, 200);
    for transport in TRANSPORTS {
        let failed = || if transport == Transport::WebSocket { Received::Close(1011) } else { Received::End };
        let mut broken = check_open_streams(transport, port).await;
        broken.send(r#"{"a"}"#);
        assert_eq!(broken.json().await["error"]["code"], 3, "{transport:?}");
        assert_eq!(broken.next().await, failed());
        let requests = [("watch", WATCH), ("lease/keepalive", "{}"), ("election/observe", r#"{"name":"ZQ=="}"#)];
        for (path, request) in requests {
            let mut call = Call::open(transport, port, path, "");
            call.send(request);
            assert!(call.json().await["result"].is_object(), "{transport:?} {path}");
            open.push((call, failed()));
        }
    }
    stop(member).await;
    for (mut call, end) in open {
        assert_eq!(call.json().await, json!({"error": {"code": 14, "message": "etcdserver: server stopped"}}));
        assert_eq!(call.next().await, end);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_websocket_client_that_leaves_gives_up_its_place_in_a_lock() {
    let (plan, member) = start().await;
    let (port, mut kv) = (plan.client_ports[0], KvClient::new(plan.channel(0).await));
    let mut wait_for_keys = async |count| {
        while kv.range(pb::RangeRequest { range_end: "m".into(), ..get("l") }).await.expect("keys").get_ref().count
            != count
        {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    assert_eq!(http_with(port, "POST", "/v3/lock/lock", r#"{"name":"bA=="}"#).await.0, 200);
    let waiter = Call::open(Transport::WebSocket, port, "lock/lock", "");
    waiter.send(r#"{"name":"bA=="}"#);
    (0..3).for_each(|_| waiter.send("{}"));
    tokio::time::timeout(TIMEOUT, wait_for_keys(2)).await.expect("it waits for the lock");
    drop(waiter);
    // Sooner than the leases of the two calls expire.
    tokio::time::timeout(Duration::from_secs(50), wait_for_keys(1)).await.expect("its key is deleted");
    stop(member).await;
}

/// Without TLS, etcd's gateway has no HTTP/2. Over WebSocket it serves only the bidirectional streams.
#[tokio::test(flavor = "multi_thread")]
async fn etcd_gives_these_responses_too() {
    let Some(program) = detcd_tests::etcd::peer("the gateway's responses") else { return };
    let flags = vec!["--max-request-bytes=1000".into()];
    let etcd = Cluster::start(&ClusterOptions { program, members: 1, flags }).expect("etcd starts");
    let port = etcd.members()[0].client_port();
    // etcd sets its storage version some time after the start.
    for case in cases().into_iter().filter(|case| case.0 != "maintenance/snapshot") {
        check(Transport::Http1, port, case).await;
    }
    check_open_streams(Transport::WebSocket, port).await;
}

/// Contract, section 1, "Large reads".
#[tokio::test(flavor = "multi_thread")]
async fn long_responses_and_events_arrive_whole() {
    let plan = Plan::new(1);
    let member = plan.start(0).await;
    ready(&member).await;
    let mut kv = KvClient::new(plan.channel(0).await);
    let keys = r#"{"key":"aw==","range_end":"bA==","prev_kv":true}"#;
    for transport in TRANSPORTS {
        for n in 0..4 {
            kv.put(put(&format!("k{n}"), vec![0; 300_000])).await.expect("a put");
        }
        let open = |path, body: &str| {
            let call = Call::open(transport, plan.client_ports[0], path, "");
            call.send(body);
            call
        };
        let mut watch = open("watch", &format!(r#"{{"create_request":{keys}}}"#));
        assert_eq!(watch.json().await["result"]["created"], true);
        let range = open("kv/range", keys).json().await;
        assert!(range["count"] == "4" && range["kvs"][3]["value"] == "AAAA".repeat(100_000), "{transport:?}");
        assert!(open("kv/deleterange", keys).json().await["prev_kvs"] == range["kvs"], "{transport:?}");
        let events = watch.json().await["result"]["events"].take();
        assert!((0..5).all(|n| events[n]["prev_kv"] == range["kvs"][n]), "{transport:?}");
    }
    stop(member).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_half_closed_get_is_answered() {
    let plan = Plan::new(1);
    let member = plan.start(0).await;
    ready(&member).await;
    for _ in 0..300 {
        let mut socket = TcpStream::connect(("127.0.0.1", plan.client_ports[0])).await.expect("connected");
        socket.write_all(http1::Request::http11("GET /health", "a").head().as_bytes()).await.expect("written");
        socket.shutdown().await.expect("half-closed");
        let mut response = String::new();
        tokio::time::timeout(TIMEOUT, socket.read_to_string(&mut response)).await.expect("in time").expect("read");
        assert!(response.contains(r#""health":"true""#), "{response}");
    }
    stop(member).await;
}
