//! Tests link heartbeats, probes, and the check of who is at a URL.

use detcd_core::clones::Presence;

use super::super::round_trip::measure;
use super::super::wire::{Welcome, write_welcome};
use super::*;

const WELCOME: Welcome = Welcome { verdict: HandshakeStatus::Taken, cluster: CLUSTER, local: B };

async fn listener() -> (TcpListener, Url) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let url = Url::parse(&format!("http://{}", listener.local_addr().expect("an address"))).expect("a URL");
    (listener, url)
}

/// Has `A` dial a mock of `B`. Returns the mock's end, `A`'s inbox and `A`'s task.
async fn dialled(host: &Host) -> (TcpStream, Arc<Inbox>, Task) {
    let ((listener, url), inbox) = (listener().await, Arc::new(Inbox::default()));
    let link = host.spawn(dial(Dialer::plain(host), identity(), B, at(&url), Arc::default(), Arc::clone(&inbox)));
    let (mut stream, _) = listener.accept().await.expect("dialled");
    read_hello(&mut stream).await.expect("a hello");
    write_welcome(&mut stream, WELCOME).await.expect("written");
    assert!(matches!(next(&inbox).await, Input::Link { up: true, .. }));
    (stream, inbox, link)
}

/// The kernel acknowledges everything here, as a proxy does whose backend has vanished.
#[tokio::test]
async fn a_link_breaks_when_heartbeats_stop_but_not_to_an_older_peer_or_during_a_long_frame() {
    let (host, bench) = (Host::start(), bench().await);
    let (mut older, _, _older) = dialled(&host).await;
    let (mut slow, slow_inbox, _slow) = dialled(&host).await;
    let (mut vanished, vanished_inbox, _vanished) = dialled(&host).await;
    let mut accepted = TcpStream::connect((bench.url.host(), bench.url.port())).await.expect("connected");
    write_hello(&mut accepted, Hello { cluster: CLUSTER, from: A, to: B }).await.expect("written");
    for stream in [&mut slow, &mut vanished, &mut accepted] {
        write_frame(stream, &[]).await.expect("written");
    }
    slow.write_all(&[0, 0, 0, 7]).await.expect("written");
    for _ in 0..7 {
        assert_eq!(older.read_u32().await.expect("the link stays"), 0, "a heartbeat");
        slow.write_u8(1).await.expect("the link stays");
    }
    assert!(matches!(next(&slow_inbox).await, Input::Peer { from: B, frame } if frame.len() == 7));
    assert!(matches!(next(&vanished_inbox).await, Input::Link { up: false, .. }));
    let closed = host.within(Duration::from_secs(10), accepted.read_to_end(&mut Vec::new())).await;
    assert!(closed.is_some(), "the accepting side gives up, too");
}

#[tokio::test]
async fn frames_go_back_on_the_accepted_connection_but_not_to_an_older_peer() {
    let (host, inbox, outboxes) = (Host::start(), Arc::new(Inbox::default()), Outboxes::default());
    let (listener, url) = listener().await;
    outboxes.to(A);
    let inbound = Inbound::new(host.clone(), published([A, B]), Arc::clone(&inbox), outboxes.clone());
    let _serving = host.spawn(inbound.serve(Port { listener: Listener::Network(listener), acceptor: Acceptor::Plain }));
    let mut older = TcpStream::connect((url.host(), url.port())).await.expect("connected");
    write_hello(&mut older, Hello { cluster: CLUSTER, from: A, to: B }).await.expect("written");
    read_welcome(&mut older).await.expect("a welcome");
    introduction::write_urls(&mut older, &[]).await.expect("written");
    write_frame(&mut older, b"frame").await.expect("written");
    assert!(matches!(next(&inbox).await, Input::Peer { from: A, .. }));
    outboxes.send(A, Bytes::from_static(b"dropped"));

    let near = Arc::new(Inbox::default());
    let link = host.spawn(dial(Dialer::plain(&host), identity(), B, at(&url), Arc::default(), Arc::clone(&near)));
    assert_eq!(older.read(&mut [0]).await.expect("it is replaced"), 0, "it would take a byte as an error");
    assert!(matches!(next(&near).await, Input::Link { up: true, .. }));
    assert!(matches!(next(&inbox).await, Input::Link { peer: A, up: true }));
    let long = Bytes::from(vec![7; 1 << 20]);
    outboxes.send(A, long.clone());
    assert!(matches!(next(&near).await, Input::Peer { from: B, frame } if frame == long));
    drop(link);
    assert!(matches!(next(&inbox).await, Input::Link { peer: A, up: false }));
}

#[tokio::test]
async fn a_process_that_is_behind_its_twin_is_ignored_and_learns_of_it() {
    let bench = bench().await;
    let at = |process, index| Presence { process, incarnation: 1, last_index: LogIndex(index), ..Presence::default() };
    bench.published.publish_presence(Some(Presence { directory: 9, ..at(9, 0) }));
    let connect = async |presence: Presence, frame: &[u8]| {
        let mut stream = TcpStream::connect((bench.url.host(), bench.url.port())).await.expect("connected");
        write_hello(&mut stream, Hello { cluster: CLUSTER, from: A, to: B }).await.expect("written");
        read_welcome(&mut stream).await.expect("a welcome");
        let presence = format!("\0presence{}", serde_json::json!({ "sender": presence }));
        for frame in [presence.as_bytes(), frame, &[]] {
            write_frame(&mut stream, frame).await.expect("written");
        }
        let reply = read_frame(&mut stream, &mut BytesMut::new()).await.expect("a frame").expect("a presence");
        let reply: serde_json::Value = serde_json::from_slice(&reply[9..]).expect("JSON");
        reply["twins"][0]["presence"]["process"].as_u64()
    };
    for (round, twin) in [(b"first", None), (b"again", Some(1))] {
        connect(at(1, 100), round).await;
        assert!(matches!(next(&bench.inbox).await, Input::Peer { frame, .. } if frame == round[..]));
        assert_eq!(connect(at(2, 99), b"vote").await, twin, "the proof is a later connection");
    }
}

#[tokio::test]
async fn a_probe_tries_each_url_and_compares_the_clocks() {
    let (bench, hour) = (bench().await, Duration::from_secs(3_600));
    let (dialer, (listener, url)) = (Dialer::plain(&bench.host), listener().await);
    let now = bench.host.calendar_nanos();
    let _peer = bench.host.spawn(async move {
        for time in [Some(now + hour.as_nanos()), Some(now - hour.as_nanos()), None] {
            let (mut stream, _) = listener.accept().await.expect("dialled");
            read_hello(&mut stream).await.expect("a hello");
            write_welcome(&mut stream, WELCOME).await.expect("written");
            write_frame(&mut stream, b"").await.expect("written");
            if let Some(time) = time {
                write_frame(&mut stream, &time.to_be_bytes()).await.expect("written");
            }
        }
        loop {
            drop(listener.accept().await);
        }
    });
    let urls = [url, bench.url.clone()];
    // Ahead, behind, too old to say, and then only the second URL answers.
    for expected in [hour, hour, Duration::ZERO, Duration::ZERO] {
        let drift = measure(&dialer, &urls).await.expect("an answer").drift;
        assert!(drift.abs_diff(expected) <= expected / 10, "{drift:?}");
    }
}

#[tokio::test]
async fn only_a_port_that_cannot_be_a_member_counts_as_vacant() {
    let bench = bench().await;
    let dialer = Dialer::plain(&bench.host);
    let timeout = Duration::from_secs(10);
    let with_tls = |url: &Url| Url::of_host(true, url.host(), url.port()).expect("a URL");
    let tls_alert = &[0x15, 3, 3, 0, 2, 2, 40][..];
    for (reply, plain, secure) in [
        (&b""[..], Occupant::Nobody, Occupant::Nobody),
        (&b"HTTP/1.1 503 Service Unavailable\r\n\r\n"[..], Occupant::Nobody, Occupant::Unknown),
        (tls_alert, Occupant::Unknown, Occupant::Unknown),
    ] {
        let (listener, url) = listener().await;
        let _proxy = bench.host.spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                if !reply.is_empty() && stream.read(&mut [0; 4_096]).await.is_ok() {
                    stream.write_all(reply).await.expect("written");
                }
            }
        });
        assert_eq!(occupant(&dialer, &url, timeout).await, plain);
        assert_eq!(occupant(&dialer, &with_tls(&url), timeout).await, secure);
    }
    for url in [bench.url.clone(), with_tls(&bench.url)] {
        assert_eq!(occupant(&dialer, &url, timeout).await, Occupant::MemberOf(CLUSTER), "{url}");
    }
    let (_loading, url) = listener().await;
    assert_eq!(occupant(&dialer, &url, Duration::from_millis(50)).await, Occupant::Unknown);
}
