//! Tests the server over byte streams, with scripted clients that are well-behaved or misbehave.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use detcd_wire::frame::{self, HEAD_BYTES, Head, PREFACE, flag, kind};
use detcd_wire::grpc::{Code, Status};
use detcd_wire::{
    Body, Call, CallResponse, ConnectionConfig, Memory, Messages, Method, Part, Peer, Pieces, Protocol, Report,
    RequestCount, Server, Service, Socket, Upgrade,
};
use futures_util::future::BoxFuture;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use http_body_util::{BodyExt, Full};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;

const MESSAGE_BYTES_MAX: usize = 2 << 20;
const MEMORY_BYTES_MAX: usize = 8 << 20;

/// A protobuf message with one bytes field.
#[derive(Clone, PartialEq, prost::Message)]
struct Text {
    #[prost(bytes = "bytes", tag = "1")]
    text: Bytes,
}

/// A test service whose behaviour depends on the method name.
#[derive(Default)]
struct Echo {
    open: Arc<AtomicUsize>,
    ended: Mutex<Vec<Report>>,
    waits_for_slow_readers: AtomicBool,
}

/// Counts a call as open until it is dropped.
struct Open(Arc<AtomicUsize>);

impl Open {
    fn new(count: &Arc<AtomicUsize>) -> Open {
        count.fetch_add(1, Ordering::SeqCst);
        Open(Arc::clone(count))
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

type Texts = Pin<Box<dyn Stream<Item = Result<Text, Status>> + Send>>;

impl Service for Echo {
    fn find(&self, path: &[u8]) -> Result<Method, Status> {
        match path {
            b"/echo/Many" | b"/echo/Deaf" => Ok(Method { number: 2, asks: RequestCount::Often }),
            b"/echo/One" | b"/echo/Never" | b"/echo/Panics" | b"/echo/Flood" | b"/echo/Whose" | b"/echo/Ends"
            | b"/echo/Slow" => Ok(Method { number: 1, asks: RequestCount::Once }),
            _ => Err(Status::unknown_method(path, path.starts_with(b"/echo/"))),
        }
    }

    fn one(&self, call: Call, message: Bytes) -> CallResponse {
        let open = Open::new(&self.open);
        match &call.request.path[..] {
            b"/echo/One" => CallResponse::one(async move { detcd_wire::grpc::decode::<Text>(message) }),
            b"/echo/Never" => CallResponse::one(async move {
                std::future::pending::<()>().await;
                drop(open);
                Ok(Text::default())
            }),
            b"/echo/Panics" => CallResponse::one::<Text>(async { panic!("a fault of the service") }),
            b"/echo/Flood" => CallResponse::many(async move {
                let text = Text { text: vec![b'f'; 100_000].into() };
                Ok(Box::pin(stream::repeat(Ok(text)).map(move |text| (&open, text).1)) as Texts)
            }),
            b"/echo/Ends" => CallResponse::many(async move {
                let how = detcd_wire::grpc::decode::<Text>(message)?;
                let first = stream::iter([Ok(Part::Message(how.clone()))]);
                Ok(first.chain(stream::iter(std::iter::from_fn(move || match &how.text[..] {
                    b"finishes" => Some(Ok(Part::Finished)),
                    b"fails" => Some(Err(Status::new(Code::Aborted, "on purpose"))),
                    b"panics" => panic!("a bug in the service"),
                    _ => None,
                }))))
            }),
            b"/echo/Slow" => {
                let pieces = stream::repeat(Bytes::from_static(b"piece")).then(|piece| async move {
                    tokio::time::sleep(Duration::from_millis(30)).await;
                    Ok(piece)
                });
                CallResponse::One(Box::pin(async { Ok(Pieces::new(15, pieces).into_reply()) }))
            }
            b"/echo/Whose" => {
                CallResponse::one(async move { Ok(Text { text: format!("{:?}", call.peer.address).into() }) })
            }
            _ => unreachable!("there is no such method"),
        }
    }

    fn many(&self, call: Call, messages: Messages) -> CallResponse {
        if call.request.path == "/echo/Deaf" {
            let kept = stream::pending::<Result<Text, Status>>().map(move |text| (&messages, text).1);
            return CallResponse::many(async move { Ok(Box::pin(kept) as Texts) });
        }
        let texts = messages.map(|message| message.and_then(detcd_wire::grpc::decode::<Text>)).map_ok(Part::Message);
        CallResponse::many(async move { Ok(texts.chain(stream::iter([Ok(Part::Finished)]))) })
    }

    fn plain(&self, request: http::Request<Body>) -> impl Future<Output = http::Response<Body>> + Send + 'static {
        let path = request.uri().path().to_string();
        async move {
            let words = match path.as_str() {
                "/mirror" => return http::Response::new(request.into_body()),
                "/upgrade" => {
                    let response = http::Response::builder().status(101).extension(Upgrade(Arc::new(LastWord)));
                    return response.body(request.into_body()).expect("a response");
                }
                "/large" => "l".repeat(200_000),
                "/panics" => panic!("a bug in the service"),
                _ => format!("{path}: {} bytes", request.into_body().collect().await.expect("a body").to_bytes().len()),
            };
            http::Response::new(Body::new(Full::from(words).map_err(|never| match never {})))
        }
    }

    fn waits_for_slow_readers(&self) -> bool {
        self.waits_for_slow_readers.load(Ordering::SeqCst)
    }

    fn ended(&self, report: Report) {
        self.ended.lock().expect("nobody panics with it").push(report);
    }
}

/// A protocol that ends without reading anything.
struct LastWord;

impl Protocol for LastWord {
    fn serve<'a>(&'a self, socket: &'a mut dyn Socket) -> BoxFuture<'a, std::io::Result<()>> {
        Box::pin(socket.write_all(b"bye"))
    }
}

/// A server and its connections.
struct Served {
    server: Arc<Server<Echo>>,
    stop: watch::Sender<bool>,
    open: Arc<AtomicUsize>,
}

impl Served {
    fn new() -> Served {
        Served::with(ConnectionConfig::default())
    }

    fn with(config: ConnectionConfig) -> Served {
        let echo = Echo::default();
        let open = Arc::clone(&echo.open);
        let server = Arc::new(Server::new(echo, MESSAGE_BYTES_MAX, config, Memory::new(MEMORY_BYTES_MAX)));
        Served { server, stop: watch::Sender::new(false), open }
    }

    /// Opens a connection that buffers `bytes` bytes in each direction, and sends nothing on it.
    fn dial(&self, bytes: usize) -> (DuplexStream, JoinHandle<std::io::Result<()>>) {
        let (client, io) = tokio::io::duplex(bytes);
        let (server, mut stop) = (Arc::clone(&self.server), self.stop.subscribe());
        let task = tokio::spawn(async move {
            let stopped = async { drop(stop.wait_for(|stop| *stop).await) };
            server.serve(io, Peer { address: "[::1]:7".parse().ok(), certificate: None }, stopped).await
        });
        (client, task)
    }

    /// Returns a client that has sent the preface and SETTINGS.
    async fn client(&self) -> Client {
        let (stream, task) = self.dial(1 << 20);
        let mut client = Client { stream, task, next: 1 };
        client.write_headers(&[&PREFACE[..], &framed(kind::SETTINGS, 0, 0, &[])].concat()).await;
        client
    }
}

/// A raw HTTP/2 client that sends exactly the frames that a test specifies.
struct Client {
    stream: DuplexStream,
    task: JoinHandle<std::io::Result<()>>,
    next: u32,
}

fn framed(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    frame::write(&mut out, kind, flags, stream, payload);
    out
}

/// Encodes header fields as HPACK literals.
fn fields(fields: &[(&str, &str)]) -> Vec<u8> {
    let text = |text: &str| [&[u8::try_from(text.len()).expect("short")][..], text.as_bytes()].concat();
    fields.iter().flat_map(|(name, value)| [vec![0], text(name), text(value)].concat()).collect()
}

fn message(text: &[u8]) -> Vec<u8> {
    let message = prost::Message::encode_to_vec(&Text { text: Bytes::copy_from_slice(text) });
    [&[0][..], &u32::try_from(message.len()).expect("short").to_be_bytes(), &message].concat()
}

impl Client {
    async fn write_headers(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).await.expect("the server listens");
    }

    /// Sends the headers of a gRPC call, and returns its stream ID.
    async fn begin(&mut self, path: &str, more: &[(&str, &str)]) -> u32 {
        let stream = self.next;
        self.next += 2;
        let head = [(":method", "POST"), (":scheme", "http"), (":path", path), ("content-type", "application/grpc")];
        let block = fields(&[&head[..], more].concat());
        self.write_headers(&framed(kind::HEADERS, flag::END_HEADERS, stream, &block)).await;
        stream
    }

    /// Sends the headers of a non-gRPC request on stream 1.
    async fn request(&mut self, method: &str, path: &str, flags: u8, more: &[(&str, &str)]) {
        let block = fields(&[&[(":method", method), (":scheme", "http"), (":path", path)][..], more].concat());
        self.write_headers(&framed(kind::HEADERS, flag::END_HEADERS | flags, 1, &block)).await;
    }

    /// Returns the next frame on stream 1.
    async fn response_frame(&mut self) -> (Head, Vec<u8>) {
        loop {
            let (head, payload) = self.frame().await.expect("the connection is open");
            if head.stream == 1 {
                return (head, payload);
            }
        }
    }

    /// Sends a call with one request message, and returns its stream ID.
    async fn call(&mut self, path: &str, text: &[u8], more: &[(&str, &str)]) -> u32 {
        let stream = self.begin(path, more).await;
        self.write_headers(&framed(kind::DATA, flag::END_STREAM, stream, &message(text))).await;
        stream
    }

    async fn frame(&mut self) -> Option<(Head, Vec<u8>)> {
        let mut head = [0; HEAD_BYTES];
        self.stream.read_exact(&mut head).await.ok()?;
        let head = Head::read(&head);
        let mut payload = vec![0; head.length];
        self.stream.read_exact(&mut payload).await.ok()?;
        Some((head, payload))
    }

    /// Reads a response, and returns its body and its trailers as text.
    async fn answer(&mut self, stream: u32) -> (Vec<u8>, String) {
        let mut body = Vec::new();
        loop {
            let (head, payload) = self.frame().await.expect("the connection is open");
            assert_ne!(head.kind, kind::GOAWAY, "{}", String::from_utf8_lossy(&payload));
            match head.kind {
                _ if head.stream != stream => {}
                kind::DATA => body.extend_from_slice(&payload),
                kind::HEADERS if head.has(flag::END_STREAM) => {
                    return (body, String::from_utf8_lossy(&payload).into_owned());
                }
                kind::RST_STREAM => return (body, format!("reset {:?}", frame::number(&payload))),
                _ => {}
            }
        }
    }

    /// Waits for the server's GOAWAY, and returns its debug data.
    async fn goaway(mut self) -> String {
        let mut last = String::new();
        while let Some((head, payload)) = self.frame().await {
            if head.kind == kind::GOAWAY {
                last = String::from_utf8_lossy(&payload[8..]).into_owned();
            }
        }
        drop(self.stream);
        self.task.await.expect("no panic").expect_err("it had to end");
        last
    }

    async fn is_served(&mut self) {
        let stream = self.call("/echo/One", b"hello", &[]).await;
        assert_eq!(self.answer(stream).await.0, message(b"hello"));
    }
}

#[tokio::test]
async fn a_call_is_answered_and_reported() {
    let served = Served::new();
    let mut client = served.client().await;
    for text in [&b"hello"[..], &[b'l'; 1 << 20], b""] {
        let stream = client.begin("/echo/One", &[]).await;
        let whole = message(text);
        for (place, piece) in whole.chunks(10_000).enumerate() {
            let is_last = (place + 1) * 10_000 >= whole.len();
            client.write_headers(&framed(kind::DATA, u8::from(is_last), stream, piece)).await;
        }
        let window = 1_000_000_u32.to_be_bytes();
        client
            .write_headers(
                &[framed(kind::WINDOW_UPDATE, 0, 0, &window), framed(kind::WINDOW_UPDATE, 0, stream, &window)].concat(),
            )
            .await;
        let (body, _) = client.answer(stream).await;
        assert!(body == whole, "{} bytes came back of {}", body.len(), whole.len());
    }
    drop(client);
}

#[tokio::test]
async fn the_peer_is_known_and_unknown_methods_fail_immediately() {
    let served = Served::new();
    let mut client = served.client().await;
    let stream = client.call("/echo/Whose", b"", &[]).await;
    assert_eq!(client.answer(stream).await.0, message(b"Some([::1]:7)"));
    for (path, expected) in
        [("/echo/Nothing", "unknown method Nothing for service echo"), ("/a/b", "unknown service a")]
    {
        // The client sends only headers, and waits for the response.
        let stream = client.begin(path, &[]).await;
        assert!(client.answer(stream).await.1.contains(expected));
    }
}

#[tokio::test]
async fn an_invalid_message_ends_a_stream_after_the_earlier_ones() {
    let served = Served::new();
    let mut client = served.client().await;
    let stream = client.begin("/echo/Many", &[]).await;
    let broken = [message(b"before"), vec![7, 0, 0, 0, 1, 0], message(b"behind")].concat();
    client
        .write_headers(
            &[framed(kind::DATA, 0, stream, &broken), framed(kind::DATA, 0, stream, &message(b"later"))].concat(),
        )
        .await;
    let (body, status) = client.answer(stream).await;
    assert_eq!(body, message(b"before"));
    assert!(status.contains("unexpected payload format"), "{status}");
}

#[tokio::test]
async fn messages_of_a_stream_come_back_one_by_one() {
    let served = Served::new();
    let mut client = served.client().await;
    let stream = client.begin("/echo/Many", &[]).await;
    for text in [b"a", b"b", b"c"] {
        client.write_headers(&framed(kind::DATA, 0, stream, &message(text))).await;
        loop {
            let (head, payload) = client.frame().await.expect("an answer");
            if head.kind == kind::DATA {
                assert_eq!(payload, message(text));
                break;
            }
        }
    }
    client.write_headers(&framed(kind::DATA, flag::END_STREAM, stream, &[])).await;
    assert_eq!(client.answer(stream).await.0, b"");
}

#[tokio::test]
async fn plain_requests_reach_the_service_on_every_http_version() {
    let served = Served::new();
    let mut client = served.client().await;
    let head = [(":method", "POST"), (":scheme", "http"), (":path", "/plain?a=b"), (":authority", "a,b:1")];
    client.write_headers(&framed(kind::HEADERS, flag::END_HEADERS, 1, &fields(&head))).await;
    client.write_headers(&framed(kind::DATA, flag::END_STREAM, 1, b"body")).await;
    let mut body = Vec::new();
    while body.is_empty() {
        let (head, payload) = client.frame().await.expect("an answer");
        if head.kind == kind::DATA {
            body = payload;
        }
    }
    assert_eq!(body, b"/plain: 4 bytes");
    let (mut older, _task) = served.dial(1 << 16);
    let request = b"POST /plain HTTP/1.1\r\nhost: a\r\ncontent-length: 4\r\nconnection: close\r\n\r\nbody";
    for piece in request.chunks(1) {
        older.write_all(piece).await.expect("it listens");
        tokio::task::yield_now().await;
    }
    let mut answer = String::new();
    older.read_to_string(&mut answer).await.expect("an answer");
    assert!(answer.starts_with("HTTP/1.1 200 OK") && answer.ends_with("/plain: 4 bytes"), "{answer}");
}

#[tokio::test]
async fn a_panic_ends_its_own_call_alone() {
    let served = Served::new();
    let mut client = served.client().await;
    let stream = client.call("/echo/Panics", b"", &[]).await;
    assert!(client.answer(stream).await.1.contains("panicked"));
    client.is_served().await;
    let ended: Vec<Code> =
        Vec::from_iter(served.server.service().ended.lock().expect("free").iter().map(|call| call.code));
    assert_eq!(ended, [Code::Internal, Code::Ok]);
}

#[tokio::test(start_paused = true)]
async fn a_deadline_does_not_truncate_a_message() {
    let served = Served::new();
    let mut client = served.client().await;
    let late = client.call("/echo/Slow", b"", &[("grpc-timeout", "50m")]).await;
    let (body, status) = client.answer(late).await;
    assert_eq!(body, b"\0\0\0\0\x0fpiecepiecepiece");
    assert!(status.contains("context deadline exceeded"), "{status}");
}

#[tokio::test(start_paused = true)]
async fn a_call_ends_on_its_deadline_or_on_cancellation() {
    let served = Served::new();
    let mut client = served.client().await;
    let late = client.call("/echo/Never", b"", &[("grpc-timeout", "50m")]).await;
    let canceled = client.call("/echo/Never", b"", &[]).await;
    client.is_served().await;
    assert_eq!(served.open.load(Ordering::SeqCst), 2);
    client.write_headers(&framed(kind::RST_STREAM, 0, canceled, &[0, 0, 0, 8])).await;
    let begun = tokio::time::Instant::now();
    let (_, status) = client.answer(late).await;
    assert!(status.contains("context deadline exceeded"), "{status}");
    assert!((50..60).contains(&begun.elapsed().as_millis()), "{:?}", begun.elapsed());
    client.is_served().await;
    assert_eq!(served.open.load(Ordering::SeqCst), 0);
}

#[tokio::test(start_paused = true)]
async fn a_stopping_server_finishes_calls_in_progress() {
    let served = Served::new();
    let mut client = served.client().await;
    let stream = client.call("/echo/Never", b"", &[("grpc-timeout", "5S")]).await;
    served.stop.send_replace(true);
    let mut goodbyes = 0;
    let mut has_answer = false;
    while let Some((head, payload)) = client.frame().await {
        match head.kind {
            kind::PING => client.write_headers(&framed(kind::PING, flag::ACK, 0, &payload)).await,
            kind::GOAWAY => goodbyes += 1,
            kind::HEADERS => has_answer = head.stream == stream,
            _ => {}
        }
    }
    assert_eq!((goodbyes, has_answer), (2, true));
    drop(client.stream);
    client.task.await.expect("no panic").expect("it ended well");
}

#[tokio::test(start_paused = true)]
async fn a_client_that_stalls_in_a_preface_or_frame_is_disconnected() {
    let served = Served::new();
    let mut good = served.client().await;
    // Nothing, half a preface, and half an HTTP/1 request.
    for words in [&b""[..], &PREFACE[..10], b"GET / HT"] {
        let (mut client, task) = served.dial(1 << 16);
        client.write_all(words).await.expect("it listens");
        let begun = tokio::time::Instant::now();
        let _ = client.read_to_end(&mut Vec::new()).await;
        assert!((29..35).contains(&begun.elapsed().as_secs()), "{words:?}: {:?}", begun.elapsed());
        let _ = task.await.expect("no panic");
    }
    // No SETTINGS, half a frame, and half a header block, each followed by a slow trickle of bytes.
    let request = [(":method", "POST"), (":scheme", "http"), (":path", "/")];
    for words in [&[][..], &[0, 0, 8, 6], &framed(kind::HEADERS, 0, 1, &fields(&request))] {
        let mut client = served.client().await;
        client.write_headers(words).await;
        if words.is_empty() {
            client.write_headers(&[0, 0, 100, 77]).await;
        }
        assert_eq!(client.goaway().await, "timed out waiting for the rest of a frame");
    }
    good.is_served().await;
}

#[tokio::test(start_paused = true)]
async fn a_client_that_is_always_mid_frame_but_progresses_is_served() {
    let served = Served::new();
    let mut client = served.client().await;
    let ping = framed(kind::PING, 0, 0, b"and then");
    let call = client.call("/echo/Never", b"", &[]).await;
    client.write_headers(&ping[..5]).await;
    for _ in 0..20 {
        client.write_headers(&[&ping[5..], &ping[..5]].concat()).await;
        tokio::time::sleep(Duration::from_secs(6)).await;
    }
    client.write_headers(&ping[5..]).await;
    client.write_headers(&framed(kind::RST_STREAM, 0, call, &[0, 0, 0, 8])).await;
    client.is_served().await;
}

#[tokio::test(start_paused = true)]
async fn an_idle_client_is_sent_a_keepalive_ping() {
    let served = Served::new();
    let mut client = served.client().await;
    client.is_served().await;
    let begun = tokio::time::Instant::now();
    for _ in 0..2 {
        let (head, payload) = client.frame().await.expect("a ping");
        assert_eq!((head.kind, head.flags), (kind::PING, 0));
        client.write_headers(&framed(kind::PING, flag::ACK, 0, &payload)).await;
    }
    assert_eq!(begun.elapsed().as_secs() / 3600, 4);
    while client.frame().await.is_some() {}
    assert_eq!(begun.elapsed().as_secs() / 3600, 6);
    assert!((20..25).contains(&(begun.elapsed().as_secs() % 3600)), "{:?}", begun.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_keepalive_interval_below_the_other_timeouts_is_kept() {
    let served = Served::with(ConnectionConfig { silence_max: Some(Duration::from_secs(3)), ..Default::default() });
    let mut client = served.client().await;
    client.is_served().await;
    let begun = tokio::time::Instant::now();
    for due_s in [3, 6] {
        let (head, payload) = client.frame().await.expect("a ping");
        assert_eq!((head.kind, begun.elapsed().as_secs()), (kind::PING, due_s));
        client.write_headers(&framed(kind::PING, flag::ACK, 0, &payload)).await;
    }
}

/// Without limits, these clients would occupy hundreds of times the memory budget.
#[tokio::test(flavor = "multi_thread")]
async fn clients_that_do_not_read_or_do_not_finish_cost_a_bounded_amount_and_hold_up_nobody() {
    let served = Served::new();
    let mut good = served.client().await;
    let mut bad = Vec::new();
    for _ in 0..20 {
        let mut client = served.client().await;
        // This task blocks: the client reads nothing, so the server stops reading from it.
        bad.push(tokio::spawn(async move {
            let window = 0x3fff_ffff_u32.to_be_bytes();
            client.write_headers(&framed(kind::WINDOW_UPDATE, 0, 0, &window)).await;
            // Messages that lack their last byte, and messages that the service never reads.
            for path in ["/echo/One", "/echo/Deaf"].repeat(5) {
                let stream = client.begin(path, &[]).await;
                let length = 0x10_0000_u32.to_be_bytes();
                client.write_headers(&framed(kind::DATA, 0, stream, &[&[0][..], &length].concat())).await;
                for _ in 0..60 {
                    client.write_headers(&framed(kind::DATA, 0, stream, &[0; 16_000])).await;
                }
            }
            for _ in 0..50 {
                let stream = client.call("/echo/Flood", b"", &[]).await;
                client.write_headers(&framed(kind::WINDOW_UPDATE, 0, stream, &window)).await;
            }
            std::future::pending::<()>().await;
        }));
        good.is_served().await;
    }
    for _ in 0..100 {
        good.is_served().await;
    }
    let held = served.server.memory().held_bytes();
    assert!(held < 4 * MEMORY_BYTES_MAX, "{held} bytes are kept");
    bad.iter().for_each(JoinHandle::abort);
    good.is_served().await;
}

#[tokio::test(start_paused = true)]
async fn unread_responses_beyond_the_budget_get_no_large_request_refused() {
    let served = Served::new();
    let mut readers = Vec::new();
    while served.server.memory().held_bytes() <= MEMORY_BYTES_MAX {
        let mut reader = served.client().await;
        reader.call("/echo/Flood", b"", &[]).await;
        reader.response_frame().await;
        readers.push(reader);
    }
    let mut writer = served.client().await;
    let stream = writer.begin("/echo/One", &[]).await;
    for part in message(&[b'w'; 900_000]).chunks(16_000) {
        writer.write_headers(&framed(kind::DATA, 0, stream, part)).await;
    }
    loop {
        let (head, _) = writer.response_frame().await;
        assert!(head.kind != kind::HEADERS || !head.has(flag::END_STREAM), "the request is refused");
        if head.kind == kind::DATA {
            break;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_that_does_not_read_is_disconnected_when_memory_is_short() {
    let served = Served::new();
    let mut modest = served.client().await;
    // This client reads from the socket, but never sends a WINDOW_UPDATE.
    let mut hoarder = served.client().await;
    for _ in 0..150 {
        hoarder.call("/echo/Flood", b"", &[]).await;
    }
    let begun = tokio::time::Instant::now();
    let end = (&mut hoarder.task).await.expect("no panic").expect_err("it had to go");
    assert!(end.to_string().contains("while memory is short"), "{end}");
    assert!((30..40).contains(&begun.elapsed().as_secs()), "{:?}", begun.elapsed());
    modest.is_served().await;
}

#[tokio::test]
async fn excessive_pings_get_a_goaway_with_too_many_pings() {
    let served = Served::new();
    let mut client = served.client().await;
    client.is_served().await;
    client.write_headers(&framed(kind::PING, 0, 0, b"are you ").repeat(5)).await;
    assert_eq!(client.goaway().await, "too_many_pings");
}

/// The stream buffers writes until it is flushed, as TLS does when the socket is full.
#[tokio::test]
async fn bytes_that_the_transport_buffers_are_flushed() {
    let server =
        Server::new(Echo::default(), MESSAGE_BYTES_MAX, ConnectionConfig::default(), Memory::new(MEMORY_BYTES_MAX));
    let (mut near, far) = tokio::io::duplex(1 << 16);
    near.write_all(&[&PREFACE[..], &framed(kind::SETTINGS, 0, 0, &[])].concat()).await.expect("it fits");
    let far = tokio::io::BufWriter::new(far);
    tokio::select! {
        served = server.serve(far, Peer::default(), std::future::pending()) => panic!("{served:?}"),
        read = tokio::time::timeout(Duration::from_secs(20), near.read_u8()) => assert!(read.is_ok()),
    }
}

#[tokio::test]
async fn a_stream_ends_with_ok_only_if_the_service_finishes_it() {
    let served = Served::new();
    let mut client = served.client().await;
    for (how, code, text) in [
        ("finishes", Code::Ok, ""),
        ("fails", Code::Aborted, "on purpose"),
        ("panics", Code::Internal, "panicked"),
        ("stops", Code::Internal, "cut short"),
    ] {
        let stream = client.call("/echo/Ends", how.as_bytes(), &[]).await;
        let (body, trailers) = client.answer(stream).await;
        assert_eq!(body, message(how.as_bytes()));
        assert!(trailers.contains(text), "{how}: {trailers}");
        assert_eq!(served.server.service().ended.lock().expect("free").pop().map(|call| call.code), Some(code));
    }
}

#[tokio::test(start_paused = true)]
async fn a_plain_request_over_http2_is_answered_while_its_body_is_open() {
    let served = Served::new();
    let mut client = served.client().await;
    // The server ignores `grpc-timeout` on a plain request, and leaves it to the service.
    client.request("POST", "/mirror", 0, &[("expect", "100-continue"), ("grpc-timeout", "1m")]).await;
    assert!(client.response_frame().await.1.ends_with(b"100"));
    assert_eq!(client.response_frame().await.0.kind, kind::HEADERS);
    // In total, more than a stream's window and more than the largest message.
    let (chunk, window) = ([b'c'; 16_000], 16_000_u32.to_be_bytes());
    for _ in 0..150 {
        let updates = [0, 1].map(|stream| framed(kind::WINDOW_UPDATE, 0, stream, &window)).concat();
        client.write_headers(&[updates, framed(kind::DATA, 0, 1, &chunk)].concat()).await;
        let mut frame = client.response_frame().await;
        if frame.0.kind == kind::WINDOW_UPDATE {
            frame = client.response_frame().await;
        }
        assert!(frame.1 == chunk, "{:?}", frame.0);
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    client.write_headers(&framed(kind::DATA, flag::END_STREAM, 1, &[])).await;
    assert!(client.response_frame().await.0.has(flag::END_STREAM));
}

#[tokio::test(start_paused = true)]
async fn the_reset_after_an_early_response_to_a_plain_request_comes_a_second_later() {
    let served = Served::new();
    let mut client = served.client().await;
    client.request("HEAD", "/large", 0, &[]).await;
    assert!(client.response_frame().await.0.has(flag::END_STREAM));
    let answered = tokio::time::Instant::now();
    assert_eq!(client.response_frame().await.0.kind, kind::WINDOW_UPDATE);
    let (head, reason) = client.response_frame().await;
    assert_eq!((head.kind, reason), (kind::RST_STREAM, vec![0; 4]));
    assert_eq!(answered.elapsed().as_secs(), 1);
}

#[tokio::test]
async fn a_response_to_head_has_a_length_and_no_body() {
    let served = Served::new();
    let mut client = served.client().await;
    client.request("HEAD", "/large", flag::END_STREAM, &[]).await;
    let (head, fields) = client.response_frame().await;
    assert!(head.kind == kind::HEADERS && head.has(flag::END_STREAM));
    assert!(String::from_utf8_lossy(&fields).contains("200000"));
}

#[tokio::test]
async fn a_plain_request_that_panics_gets_status_500_on_every_version_of_http() {
    let served = Served::new();
    let mut client = served.client().await;
    client.request("GET", "/panics", flag::END_STREAM, &[]).await;
    assert!(client.response_frame().await.1.ends_with(b"500"));
    let (mut older, _task) = served.dial(1 << 16);
    older.write_all(b"GET /panics HTTP/1.1\r\nconnection: close\r\n\r\n").await.expect("it listens");
    let mut response = String::new();
    older.read_to_string(&mut response).await.expect("a response");
    assert!(response.starts_with("HTTP/1.1 500"), "{response}");
}

#[tokio::test(start_paused = true)]
async fn a_stalled_reader_stays_connected_for_as_long_as_the_service_waits_for_it() {
    let served = Served::new();
    let waits = &served.server.service().waits_for_slow_readers;
    waits.store(true, Ordering::SeqCst);
    let mut newer = served.client().await;
    newer.request("GET", "/large", flag::END_STREAM, &[]).await;
    let [(mut resumes, _), (mut older, older_task)] = [(); 2].map(|()| served.dial(1 << 10));
    for client in [&mut resumes, &mut older] {
        client.write_all(b"GET /large HTTP/1.1\r\nconnection: close\r\n\r\n").await.expect("it listens");
    }
    tokio::time::sleep(Duration::from_secs(600)).await;
    assert!(resumes.read_to_end(&mut Vec::new()).await.expect("a response") > 200_000);
    assert!(!older_task.is_finished() && !newer.task.is_finished());
    waits.store(false, Ordering::SeqCst);
    tokio::time::sleep(Duration::from_secs(40)).await;
    assert!(older_task.is_finished() && newer.task.is_finished());
}

/// A write to a closed `DuplexStream` fails where TCP would reset the connection (RFC 9112, section 9.6).
#[tokio::test(start_paused = true)]
async fn input_after_the_last_response_is_discarded_until_the_client_is_done_or_the_server_stops() {
    const LAST: &str = "GET /large HTTP/1.1\r\nconnection: close\r\n\r\n";
    // For this request, the service does not wait for slow readers.
    const IMPATIENT: &str = "GET /livez HTTP/1.1\r\nconnection: close\r\n\r\n";
    // The request, the milliseconds between writes and until the server stops, and the second in which a write fails.
    for (request, pause_ms, stop_ms, expected) in [
        (LAST, 30_000, u128::MAX, 630),
        ("GET /upgrade HTTP/1.1\r\nconnection: upgrade\r\nupgrade: a\r\n\r\n", 30_000, u128::MAX, 630),
        (LAST, 80_000, u128::MAX, 80),
        (LAST, 300, 10_000, 11),
        (IMPATIENT, 300, u128::MAX, 1),
        ("GET / HTTP/1.1\r\nno header\r\n\r\n", 300, u128::MAX, 1),
        ("POST /mirror HTTP/1.1\r\ncontent-length: 5\r\n\r\n", 300, 0, 2),
    ] {
        let served = Served::new();
        let waits = request != IMPATIENT && !request.contains("upgrade");
        served.server.service().waits_for_slow_readers.store(waits, Ordering::SeqCst);
        let (mut client, _task) = served.dial(1 << 20);
        let begun = tokio::time::Instant::now();
        let mut bytes = request.as_bytes();
        while client.write_all(bytes).await.is_ok() {
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
            served.stop.send_replace(begun.elapsed().as_millis() >= stop_ms);
            bytes = b"p";
        }
        assert_eq!(begun.elapsed().as_secs(), expected, "{request} {pause_ms} {stop_ms}");
    }
}
