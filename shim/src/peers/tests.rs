//! Tests the peer transport: framing, handshakes, reconnection and queue limits.

use std::time::Duration;

use bytes::{BufMut, BytesMut};
use detcd_core::state_machine::{Command, MemberAction, MemberChange, StateMachine};
use detcd_core::types::LogIndex;
use detcd_core::{Input, Member, NodeStatus, Phase};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

mod links;

use super::wire::{
    FRAME_BYTES_MAX, HandshakeStatus, Hello, read_frame, read_hello, read_welcome, write_frame, write_hello,
};
use super::*;
use crate::driver::Published;
use crate::driver::inbox::{Inbox, Item};
use crate::net::port::{Acceptor, Port};
use crate::os::host::{Host, Listener, Task};
use crate::os::urls::Url;

const CLUSTER: ClusterId = ClusterId(0xc1);
const A: NodeId = NodeId(0xa);
pub(super) const B: NodeId = NodeId(0xb);

/// Returns frames of many sizes, around the thresholds at which writes are batched.
fn frames() -> Vec<Bytes> {
    let sizes = [0, 1, 3, 100, 65_535, 65_536, 65_537, 5, 1 << 20, 7];
    sizes.iter().zip(1u8..).map(|(size, byte)| Bytes::from(vec![byte; *size])).collect()
}

#[tokio::test]
async fn frames_of_every_size_come_out_as_they_went_in() {
    // A narrow pipe, so that reads end in the middle of lengths and frames.
    let (mut near, mut far) = tokio::io::duplex(1_000);
    let writer = tokio::spawn(async move {
        for frame in frames() {
            write_frame(&mut near, &frame).await.expect("written");
        }
    });
    let mut buffer = BytesMut::new();
    for frame in frames() {
        let read = read_frame(&mut far, &mut buffer).await.expect("a frame").expect("a frame");
        assert!(read == frame, "{} bytes", frame.len());
    }
    writer.await.expect("the writer ends");
    assert_eq!(read_frame(&mut far, &mut buffer).await.expect("a clean end"), None);
}

#[tokio::test]
async fn cut_and_oversized_frames_are_errors() {
    let mut cut = &[0, 0, 0, 9, 1, 2][..];
    let error = read_frame(&mut cut, &mut BytesMut::new()).await.expect_err("cut");
    assert_eq!(error.kind(), std::io::ErrorKind::UnexpectedEof);
    let mut long = BytesMut::new();
    long.put_u32(u32::try_from(FRAME_BYTES_MAX).expect("it fits") + 1);
    let error = read_frame(&mut &long[..], &mut BytesMut::new()).await.expect_err("too long");
    assert!(error.to_string().ends_with("is too long"), "{error}");
}

#[tokio::test]
async fn a_hello_reads_back_and_noise_is_no_hello() {
    let (mut near, mut far) = tokio::io::duplex(1_000);
    let hello = Hello { cluster: CLUSTER, from: A, to: B };
    write_hello(&mut near, hello).await.expect("written");
    assert_eq!(read_hello(&mut far).await.expect("a hello"), hello);
    near.write_all(&[b'G'; 32]).await.expect("written");
    let error = read_hello(&mut far).await.expect_err("noise");
    assert!(error.to_string().contains("protocol"), "{error}");
}

fn identity() -> Identity {
    let (_, urls) = watch::channel(vec![Url::parse("http://moved:1").expect("a URL")]);
    Identity { cluster: CLUSTER, local: A, urls }
}

/// Returns a list of peer URLs that never changes.
fn at(url: &Url) -> watch::Receiver<Vec<Url>> {
    watch::channel(vec![url.clone()]).1
}

/// Returns the published state of member `B` in a cluster of `members`.
fn published(members: impl IntoIterator<Item = NodeId>) -> Arc<Published> {
    let member = |id: NodeId| Member { id, name: id.to_string(), peer_urls: vec![format!("http://{id}:1")] };
    let members: Vec<Member> = members.into_iter().map(member).collect();
    let status = NodeStatus { member: B, ..NodeStatus::of_phase(Phase::Serving) };
    Arc::new(Published::new(StateMachine::genesis(CLUSTER, &members).view(), status))
}

struct Bench {
    host: Host,
    inbox: Arc<Inbox>,
    url: Url,
    published: Arc<Published>,
    _serving: Task,
}

/// Starts member `B` on a free port. It knows `A` and can reach it.
async fn bench() -> Bench {
    let host = Host::start();
    let inbox = Arc::new(Inbox::default());
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let url = Url::parse(&format!("http://{}", listener.local_addr().expect("an address"))).expect("a URL");
    let published = published([A, B]);
    let outboxes = Outboxes::default();
    outboxes.to(A).open();
    let inbound = Inbound::new(host.clone(), Arc::clone(&published), Arc::clone(&inbox), outboxes);
    let _serving = host.spawn(inbound.serve(Port { listener: Listener::Network(listener), acceptor: Acceptor::Plain }));
    Bench { host, inbox, url, published, _serving }
}

async fn next(inbox: &Arc<Inbox>) -> Input {
    let inbox = Arc::clone(inbox);
    let taken = tokio::task::spawn_blocking(move || {
        let mut items = Vec::new();
        inbox.take(Duration::from_secs(10), &mut items);
        assert_eq!(items.len(), 1, "one item is expected: {items:?}");
        items.pop()
    });
    match taken.await.expect("no panic") {
        Some(Item::Input { input, .. }) => input,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn what_one_member_queues_the_other_one_receives() {
    let bench = bench().await;
    let outboxes = Outboxes::default();
    let outbox = outboxes.to(B);
    outboxes.send(B, Bytes::from_static(b"too early"));
    outboxes.send(NodeId(99), Bytes::from_static(b"to nobody"));
    let near = Arc::new(Inbox::default());
    let link = dial(Dialer::plain(&bench.host), identity(), B, at(&bench.url), outbox, Arc::clone(&near));
    let link = bench.host.spawn(link);
    assert!(matches!(next(&near).await, Input::Link { peer: B, up: true }));
    outboxes.send(B, Bytes::from_static(b"hello"));
    outboxes.flush();
    match next(&bench.inbox).await {
        Input::Peer { from, frame } => assert_eq!((from, &frame[..]), (A, &b"hello"[..])),
        other => panic!("{other:?}"),
    }
    drop(link);
}

#[tokio::test]
async fn foreign_peers_are_refused_with_the_reason() {
    let bench = bench().await;
    let table = [
        (Hello { cluster: ClusterId(7), from: A, to: B }, HandshakeStatus::OtherCluster),
        (Hello { cluster: CLUSTER, from: A, to: NodeId(7) }, HandshakeStatus::OtherMember),
        (Hello { cluster: CLUSTER, from: NodeId(7), to: B }, HandshakeStatus::Unknown),
        (Hello { cluster: CLUSTER, from: A, to: B }, HandshakeStatus::Taken),
    ];
    for (hello, verdict) in table {
        let mut stream = TcpStream::connect((bench.url.host(), bench.url.port())).await.expect("connected");
        write_hello(&mut stream, hello).await.expect("written");
        let welcome = read_welcome(&mut stream).await.expect("a welcome");
        assert_eq!((welcome.verdict, welcome.cluster, welcome.local), (verdict, CLUSTER, B));
    }
}

#[tokio::test]
async fn an_unknown_member_announces_its_urls_and_is_accepted() {
    is_introduced([B]).await;
}

#[tokio::test]
async fn a_member_unreachable_at_its_listed_urls_announces_its_current_ones() {
    is_introduced([A, B]).await;
}

/// `A` connects to `B`, which knows `members` and reaches nobody.
async fn is_introduced(members: impl IntoIterator<Item = NodeId>) {
    let host = Host::start();
    let inbox = Arc::new(Inbox::default());
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let url = Url::parse(&format!("http://{}", listener.local_addr().expect("an address"))).expect("a URL");
    let inbound = Inbound::new(host.clone(), published(members), Arc::clone(&inbox), Outboxes::default());
    let mut newcomers = inbound.newcomers();
    let _serving = host.spawn(inbound.serve(Port { listener: Listener::Network(listener), acceptor: Acceptor::Plain }));
    let (near, outboxes) = (Arc::new(Inbox::default()), Outboxes::default());
    let link = dial(Dialer::plain(&host), identity(), B, at(&url), outboxes.to(B), Arc::clone(&near));
    let _link = host.spawn(link);
    newcomers.changed().await.expect("it introduces itself");
    assert_eq!(newcomers.borrow().get(&A), Some(&*identity().urls.borrow()));
    assert!(matches!(next(&near).await, Input::Link { peer: B, up: true }));
    outboxes.send(B, Bytes::from_static(b"hello"));
    outboxes.flush();
    assert!(matches!(next(&inbox).await, Input::Peer { from: A, .. }));
}

#[tokio::test]
async fn a_removed_member_learns_of_its_removal_in_the_handshake() {
    let bench = bench().await;
    let mut state = StateMachine::genesis(CLUSTER, &[]);
    for (index, (node_id, action)) in (1..).zip([
        (A, MemberAction::AddVoter(Default::default())),
        (B, MemberAction::AddVoter(Default::default())),
        (A, MemberAction::Remove),
    ]) {
        let change = MemberChange { caller: Default::default(), proposer: B, id: index, node_id, action };
        state.apply(LogIndex(index), &Command::ConfChange(change)).result.expect("applied");
    }
    bench.published.publish_view(state.view());
    bench.published.publish_status(NodeStatus { member: B, ..NodeStatus::of_phase(Phase::Serving) });
    let near = Arc::new(Inbox::default());
    // It expects the member that had this URL before B.
    let (dialer, former) = (Dialer::plain(&bench.host), NodeId(0xc));
    let _dialling =
        bench.host.spawn(dial(dialer, identity(), former, at(&bench.url), Arc::default(), Arc::clone(&near)));
    let Input::Peer { from: B, frame } = next(&near).await else { panic!("no notice") };
    let (_, body) = detcd_core::peer::decode(CLUSTER, B, A, frame).expect("a frame");
    assert!(matches!(body, detcd_core::peer::Body::Hello(hello) if hello.is_removed));
}

#[tokio::test]
async fn a_joining_member_gets_the_member_list() {
    let bench = bench().await;
    let (_, answer) = ask_for_members(&Dialer::plain(&bench.host), &bench.url).await.expect("an answer");
    let list = answer.expect("a list").list;
    assert_eq!(list.header.expect("a header").cluster_id, CLUSTER.0);
    assert_eq!(list.members.iter().map(|member| NodeId(member.id)).collect::<Vec<_>>(), [A, B]);
}

#[tokio::test]
async fn a_new_connection_of_a_member_replaces_its_old_one() {
    let bench = bench().await;
    let mut streams = Vec::new();
    for _ in 0..2 {
        let mut stream = TcpStream::connect((bench.url.host(), bench.url.port())).await.expect("connected");
        write_hello(&mut stream, Hello { cluster: CLUSTER, from: A, to: B }).await.expect("written");
        read_welcome(&mut stream).await.expect("a welcome");
        streams.push(stream);
    }
    let read = streams[0].read(&mut [0; 1]).await;
    assert!(matches!(read, Ok(0) | Err(_)), "{read:?}");
    write_frame(&mut streams[1], b"new").await.expect("written");
    assert!(matches!(next(&bench.inbox).await, Input::Peer { from: A, .. }));
}

#[tokio::test]
async fn frames_that_wait_for_the_node_count_whichever_connection_they_came_on() {
    let bench = bench().await;
    let take = async |timeout: Duration| {
        let inbox = Arc::clone(&bench.inbox);
        let taken = tokio::task::spawn_blocking(move || {
            let mut items = Vec::new();
            inbox.take(timeout, &mut items);
            items
        });
        taken.await.expect("no panic")
    };
    let connect = async || {
        let mut stream = TcpStream::connect((bench.url.host(), bench.url.port())).await.expect("connected");
        write_hello(&mut stream, Hello { cluster: CLUSTER, from: A, to: B }).await.expect("written");
        read_welcome(&mut stream).await.expect("a welcome");
        stream
    };
    let mut first = connect().await;
    let long = Bytes::from(vec![0; FRAME_BYTES_MAX]);
    write_frame(&mut first, &long).await.expect("written");
    let waits = take(Duration::from_secs(30)).await;
    assert_eq!(waits.len(), 1);
    let mut second = connect().await;
    write_frame(&mut second, b"more").await.expect("written");
    let more = take(Duration::from_millis(300)).await;
    assert!(more.is_empty(), "the node has still to take what the member sent before: {more:?}");
    drop(waits);
    assert_eq!(take(Duration::from_secs(30)).await.len(), 1);
}

#[tokio::test]
async fn a_lost_link_is_reported_and_dialled_again() {
    let host = Host::start();
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let url = Url::parse(&format!("http://{}", listener.local_addr().expect("an address"))).expect("a URL");
    let inbox = Arc::new(Inbox::default());
    let link = dial(Dialer::plain(&host), identity(), B, at(&url), Arc::default(), Arc::clone(&inbox));
    let _link = host.spawn(link);
    for _ in 0..2 {
        let (mut stream, _) = listener.accept().await.expect("dialled");
        read_hello(&mut stream).await.expect("a hello");
        let welcome = super::wire::Welcome { verdict: HandshakeStatus::Taken, cluster: CLUSTER, local: B };
        super::wire::write_welcome(&mut stream, welcome).await.expect("written");
        assert!(matches!(next(&inbox).await, Input::Link { peer: B, up: true }));
        drop(stream);
        assert!(matches!(next(&inbox).await, Input::Link { peer: B, up: false }));
    }
}

#[tokio::test]
async fn a_working_link_survives_a_url_change_and_redials_the_new_url() {
    let host = Host::start();
    let (old, new) = (TcpListener::bind("127.0.0.1:0").await, TcpListener::bind("127.0.0.1:0").await);
    let (old, new) = (old.expect("a free port"), new.expect("a free port"));
    let url = |listener: &TcpListener| {
        Url::parse(&format!("http://{}", listener.local_addr().expect("an address"))).expect("a URL")
    };
    let (urls, urls_of) = watch::channel(vec![url(&old)]);
    let inbox = Arc::new(Inbox::default());
    let _link = host.spawn(dial(Dialer::plain(&host), identity(), B, urls_of, Arc::default(), Arc::clone(&inbox)));
    let welcome = super::wire::Welcome { verdict: HandshakeStatus::Taken, cluster: CLUSTER, local: B };
    let (mut first, _) = old.accept().await.expect("dialled");
    super::wire::write_welcome(&mut first, welcome).await.expect("written");
    assert!(matches!(next(&inbox).await, Input::Link { peer: B, up: true }));
    urls.send_replace(vec![url(&new)]);
    let early = tokio::time::timeout(Duration::from_millis(100), new.accept()).await;
    assert!(early.is_err(), "the first connection still works");
    drop(first);
    new.accept().await.expect("dialled");
}

#[tokio::test]
async fn frames_that_the_socket_does_not_accept_at_once_follow_in_order() {
    let bench = bench().await;
    let (near, outboxes) = (Arc::new(Inbox::default()), Outboxes::default());
    let link = dial(Dialer::plain(&bench.host), identity(), B, at(&bench.url), outboxes.to(B), Arc::clone(&near));
    let _link = bench.host.spawn(link);
    assert!(matches!(next(&near).await, Input::Link { peer: B, up: true }));
    // More than the socket's buffers hold. The node's thread must not block.
    let frames: Vec<Bytes> =
        (0..40_u8).map(|number| vec![number; 1_000_000 / (1 + usize::from(number % 3) * 499)].into()).collect();
    for frame in &frames {
        outboxes.send(B, frame.clone());
        outboxes.flush();
    }
    let inbox = Arc::clone(&bench.inbox);
    let received = tokio::task::spawn_blocking(move || {
        let (mut received, mut items) = (Vec::new(), Vec::new());
        while received.len() < 40 {
            inbox.take(Duration::from_secs(10), &mut items);
            assert!(!items.is_empty(), "{} frames came", received.len());
            received.extend(items.drain(..).map(|item| match item {
                Item::Input { input: Input::Peer { frame, .. }, .. } => frame,
                other => panic!("{other:?}"),
            }));
        }
        received
    });
    assert!(received.await.expect("no panic") == frames);
}

#[test]
fn a_full_queue_drops_what_comes_and_never_grows() {
    let outbox = outbound::Outbox::default();
    outbox.open();
    let big = Bytes::from(vec![0; FRAME_BYTES_MAX / 4]);
    for _ in 0..9 {
        outbox.push(big.clone());
    }
    assert_eq!(outbox.waiting(), (4, FRAME_BYTES_MAX));
    outbox.open();
    for _ in 0..10_000 {
        outbox.push(Bytes::from_static(b"x"));
    }
    assert_eq!(outbox.waiting().0, 4_096);
}

/// What is logged on this thread.
#[derive(Clone, Default)]
struct Log(Arc<std::sync::Mutex<Vec<u8>>>);

impl std::io::Write for Log {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().expect("nobody panics with the lock").extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

#[test]
fn an_oversized_frame_is_dropped_and_logged() {
    let outboxes = Outboxes::default();
    let outbox = outboxes.to(A);
    outbox.open();
    let log = Log::default();
    let writer = log.clone();
    let subscriber = tracing_subscriber::fmt().with_writer(move || writer.clone()).with_ansi(false).finish();
    tracing::subscriber::with_default(subscriber, || {
        outboxes.send(A, Bytes::from(vec![0; FRAME_BYTES_MAX]));
        outboxes.send(A, Bytes::from(vec![0; FRAME_BYTES_MAX + 1]));
    });
    assert_eq!(outbox.waiting(), (1, FRAME_BYTES_MAX));
    let text = String::from_utf8(log.0.lock().expect("nobody panics with the lock").clone()).expect("text");
    assert_eq!(text.lines().count(), 1, "{text}");
    assert!(text.contains("ERROR") && text.contains("bytes=67108865"), "{text}");
}
