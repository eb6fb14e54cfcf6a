//! Tests the connection state machine with a client that is scripted byte by byte.

use proptest::collection::vec;

use super::*;
use crate::frame::{HEAD_BYTES, Head, PREFACE};
use crate::limits::FIELDS_FRAMES_MAX;

const NOW: Duration = Duration::from_secs(1);

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    frame::write(&mut out, kind, flags, stream, payload);
    out
}

fn block(fields: &[(&str, &str)]) -> Vec<u8> {
    let (mut encoder, mut block) = (Encoder::default(), Vec::new());
    fields.iter().for_each(|(name, value)| encoder.field(name.as_bytes(), value.as_bytes(), &mut block));
    block
}

const REQUEST: [(&str, &str); 3] = [(":method", "POST"), (":scheme", "http"), (":path", "/s/m")];

fn request(stream: u32, flags: u8) -> Vec<u8> {
    frame(kind::HEADERS, flags | flag::END_HEADERS, stream, &block(&REQUEST))
}

/// A server connection, with the means to send it bytes and to inspect its events and output.
struct ScriptedClient {
    connection: Connection,
    now: Duration,
    events: Vec<String>,
}

impl ScriptedClient {
    /// Creates a connection on which the preface and SETTINGS have been exchanged.
    fn new() -> ScriptedClient {
        let mut client = ScriptedClient { connection: Connection::default(), now: NOW, events: Vec::new() };
        let greeting = [&PREFACE[..], &frame(kind::SETTINGS, 0, 0, &[])].concat();
        client.send(&greeting).expect("a greeting");
        let kinds: Vec<u8> = client.frames().iter().map(|(head, _)| head.kind).collect();
        assert_eq!(kinds, [kind::SETTINGS, kind::WINDOW_UPDATE, kind::SETTINGS]);
        client
    }

    fn send(&mut self, mut bytes: &[u8]) -> Result<(), Reason> {
        loop {
            match self.connection.receive(self.now, &mut bytes) {
                Ok(Some(Event::Begun { stream, request, is_last })) => {
                    let path = String::from_utf8_lossy(&request.path).into_owned();
                    self.events.push(format!("{stream} begins {path}{}", if is_last { "." } else { "" }));
                }
                Ok(Some(Event::Body { stream, bytes, is_last })) => {
                    self.connection.taken(stream, bytes.len());
                    self.events.push(format!("{stream} sends {}{}", bytes.len(), if is_last { "." } else { "" }));
                }
                Ok(Some(Event::Canceled { stream })) => self.events.push(format!("{stream} is canceled")),
                Ok(None) => return Ok(()),
                Err(failure) => return Err(failure.reason),
            }
        }
    }

    fn events(&mut self) -> Vec<String> {
        std::mem::take(&mut self.events)
    }

    /// Takes the bytes that the server has written.
    fn bytes(&mut self) -> Vec<u8> {
        let (out, mut pieces) = (self.connection.unsent(), [std::io::IoSlice::new(&[]); 100]);
        let count = out.pieces(&mut pieces);
        let bytes: Vec<u8> = pieces[..count].iter().flat_map(|piece| piece.iter().copied()).collect();
        out.advance(bytes.len());
        assert!(out.is_empty());
        bytes
    }

    /// Takes the frames that the server has written.
    fn frames(&mut self) -> Vec<(Head, Vec<u8>)> {
        self.connection.send(|_| {});
        let (bytes, mut frames) = (self.bytes(), Vec::new());
        let mut rest = &bytes[..];
        while let Some((head, behind)) = rest.split_first_chunk::<HEAD_BYTES>() {
            let head = Head::read(head);
            let (payload, behind) = behind.split_at(head.length);
            frames.push((head, payload.to_vec()));
            rest = behind;
        }
        assert!(rest.is_empty());
        frames
    }

    fn kinds(&mut self) -> Vec<(u8, u32)> {
        self.frames().iter().map(|(head, _)| (head.kind, head.stream)).collect()
    }

    /// Takes the server's output, and returns the stream ID and error code of each RST_STREAM.
    fn resets(&mut self) -> Vec<(u32, u32)> {
        let resets = self.frames().into_iter().filter(|(head, _)| head.kind == kind::RST_STREAM);
        resets.map(|(head, payload)| (head.stream, frame::number(&payload).expect("a reason"))).collect()
    }
}

#[test]
fn requests_parse_the_same_however_the_input_is_split() {
    let padded = [&[3][..], b"abc", &[0; 3]].concat();
    let conversation = [
        &PREFACE[..],
        &frame(kind::SETTINGS, 0, 0, &[]),
        &request(1, 0),
        &frame(kind::DATA, 0, 1, b"hello"),
        &frame(kind::DATA, flag::PADDED | flag::END_STREAM, 1, &padded),
        &frame(kind::HEADERS, flag::END_STREAM, 3, &block(&REQUEST[..1])),
        &frame(kind::CONTINUATION, flag::END_HEADERS, 3, &block(&REQUEST[1..])),
        &frame(kind::PING, 0, 0, b"12345678"),
    ]
    .concat();
    let mut expected = None;
    for pieces in [1, 2, 3, 7, 9, 10, 25, conversation.len()] {
        let mut client = ScriptedClient { connection: Connection::default(), now: NOW, events: Vec::new() };
        conversation.chunks(pieces).for_each(|piece| client.send(piece).expect("it is right"));
        let (events, frames) = (client.events(), client.kinds());
        let bytes =
            |event: &String| event.split(" sends ").nth(1).and_then(|sent| sent.replace('.', "").parse::<usize>().ok());
        assert_eq!(events.iter().filter_map(bytes).sum::<usize>(), 8, "{pieces}: {events:?}");
        let last: Vec<_> = events.iter().filter(|event| event.ends_with('.')).cloned().collect();
        assert_eq!(last.len(), 2, "{events:?}");
        assert_eq!(expected.get_or_insert(frames.clone()), &frames, "{pieces}");
    }
}

#[test]
fn a_response_is_headers_then_data_then_trailers() {
    let mut client = ScriptedClient::new();
    client.send(&request(1, flag::END_STREAM)).expect("a request");
    assert_eq!(client.events(), ["1 begins /s/m."]);
    let connection = &mut client.connection;
    connection.head(1, 200, &[(b"content-type", b"application/grpc")], false);
    assert!(connection.has_room(1, 5) && !connection.has_room(1, 65_536));
    connection.piece(1, 5, |out| out.extend_from_slice(b"hello"));
    connection.end(1, Some(&[(b"grpc-status", b"0")]));
    assert_eq!(client.kinds(), [(kind::HEADERS, 1), (kind::DATA, 1), (kind::HEADERS, 1)]);
    assert!(!client.connection.has_room(1, 0), "it is over");
}

#[test]
fn a_long_response_follows_flow_control_and_blocks_no_other_stream() {
    let mut client = ScriptedClient::new();
    client.send(&[request(1, flag::END_STREAM), request(3, flag::END_STREAM)].concat()).expect("requests");
    // Each stream's window is now 20,000 bytes, and the connection's is 65,535.
    let window = [&setting::INITIAL_WINDOW_SIZE.to_be_bytes()[..], &20_000_u32.to_be_bytes()].concat();
    client.send(&frame(kind::SETTINGS, 0, 0, &window)).expect("settings");
    client.frames();
    let connection = &mut client.connection;
    connection.body(1, vec![1; 50_000].into());
    connection.end(1, Some(&[(b"grpc-status", b"0")]));
    connection.body(3, vec![3; 10_000].into());
    connection.end(3, None);
    let lengths = |client: &mut ScriptedClient| {
        let lengths = client.frames().into_iter().map(|(head, _)| (head.stream, head.length, head.flags));
        lengths.filter(|(_, length, _)| *length > 100).collect::<Vec<_>>()
    };
    assert_eq!(lengths(&mut client), [(1, 16_384, 0), (3, 10_000, flag::END_STREAM), (1, 3_616, 0)]);
    assert_eq!(client.connection.held_bytes(), 30_000);
    client.send(&frame(kind::WINDOW_UPDATE, 0, 1, &100_000_u32.to_be_bytes())).expect("more");
    assert_eq!(lengths(&mut client), [(1, 16_384, 0), (1, 13_616, 0)]);
    // 5,535 bytes are left of the connection's window, and both streams are over.
    assert_eq!((client.connection.held_bytes(), client.connection.streams.len()), (0, 0));
    client.send(&request(5, flag::END_STREAM)).expect("a request");
    client.connection.body(5, vec![5; 10_000].into());
    assert_eq!(lengths(&mut client), [(5, 5_535, 0)]);
    client.send(&frame(kind::WINDOW_UPDATE, 0, 0, &100_000_u32.to_be_bytes())).expect("more");
    assert_eq!(lengths(&mut client), [(5, 4_465, 0)]);
}

#[test]
fn the_receive_window_is_returned_as_the_body_is_consumed() {
    let mut client = ScriptedClient::new();
    client.send(&request(1, 0)).expect("a request");
    let piece = frame(kind::DATA, 0, 1, &[0; 16_384]);
    for _ in 0..1_000 {
        client.send(&piece).expect("16 MB");
    }
    let updates = client.kinds();
    assert!(updates.contains(&(kind::WINDOW_UPDATE, 0)) && updates.contains(&(kind::WINDOW_UPDATE, 1)));
    // This stream's body is never consumed, so its window is not returned.
    client.send(&request(3, 0)).expect("a request");
    let mut input = &frame(kind::DATA, 0, 3, &[0; 16_384]).repeat(64)[..];
    while client.connection.receive(NOW, &mut input).expect("a megabyte").is_some() {}
    assert_eq!(client.send(&frame(kind::DATA, 0, 3, &[0])), Ok(()));
    assert_eq!(client.resets(), [(3, Reason::FlowControlError as u32)]);
}

#[test]
fn a_call_that_is_canceled_is_forgotten() {
    let mut client = ScriptedClient::new();
    client.send(&request(1, 0)).expect("a request");
    client.send(&frame(kind::RST_STREAM, 0, 1, &[0, 0, 0, 8])).expect("it is canceled");
    assert_eq!(client.events(), ["1 begins /s/m", "1 is canceled"]);
    client.connection.head(1, 200, &[], false);
    client.connection.body(1, "nobody wants it".into());
    client.connection.end(1, None);
    assert_eq!(client.kinds(), []);
}

#[test]
fn late_frames_for_a_finished_call_are_ignored() {
    let mut client = ScriptedClient::new();
    client.send(&request(1, 0)).expect("a request");
    client.connection.head(1, 200, &[(b"grpc-status", b"5")], true);
    assert_eq!(client.kinds(), [(kind::HEADERS, 1), (kind::RST_STREAM, 1)], "nobody needs the rest");
    let late = [frame(kind::DATA, 0, 1, b"late"), request(1, flag::END_STREAM), request(3, flag::END_STREAM)].concat();
    client.send(&late).expect("it did not know");
    assert_eq!(client.events(), ["1 begins /s/m", "3 begins /s/m."]);
    assert_eq!(client.kinds(), []);
}

/// Returns a client whose request on stream 1 has got its whole response before its end.
fn lingering_client() -> ScriptedClient {
    let mut client = ScriptedClient::new();
    client.send(&request(1, 0)).expect("a request");
    client.connection.allow_lingering(1);
    client.connection.head(1, 404, &[], true);
    assert_eq!(client.kinds(), [(kind::HEADERS, 1), (kind::WINDOW_UPDATE, 1)]);
    client
}

#[test]
fn a_lingering_stream_ignores_its_body_and_is_reset_after_a_second_of_silence() {
    let mut client = lingering_client();
    let second = Duration::from_secs(1);
    assert_eq!(client.connection.reset_lingering(NOW), Some(NOW + second));
    for stream in (3..1_000).step_by(2) {
        client.send(&request(stream, flag::END_STREAM)).expect("another request");
        client.connection.head(stream, 200, &[], true);
    }
    client.send(&frame(kind::DATA, 0, 1, b"more")).expect("it is ignored");
    let due = NOW + 2 * second;
    assert_eq!(client.connection.reset_lingering(NOW + second), Some(due));
    assert_eq!(client.connection.reset_lingering(due - Duration::from_millis(1)), Some(due));
    assert_eq!(client.resets(), []);
    assert_eq!(client.connection.reset_lingering(due), None);
    client.send(&frame(kind::DATA, 0, 1, b"in flight")).expect("it is ignored");
    assert_eq!(client.resets(), [(1, 0)]);
}

#[test]
fn a_lingering_stream_that_the_client_ends_is_not_reset() {
    let trailers = frame(kind::HEADERS, flag::END_HEADERS | flag::END_STREAM, 1, &block(&[("a", "b")]));
    for end in [frame(kind::DATA, flag::END_STREAM, 1, b"{}"), frame(kind::RST_STREAM, 0, 1, &[0, 0, 0, 8]), trailers] {
        let mut client = lingering_client();
        client.send(&end).expect("it ends the request");
        assert_eq!(client.connection.reset_lingering(NOW), None);
        assert_eq!(client.events(), ["1 begins /s/m"]);
        assert_eq!(client.kinds(), []);
    }
}

#[test]
fn only_a_bounded_number_of_streams_linger() {
    let mut client = ScriptedClient::new();
    for stream in (1..).step_by(2).take(CLOSED_STREAMS_MAX + 10) {
        client.send(&request(stream, 0)).expect("a request");
        client.connection.allow_lingering(stream);
        client.connection.head(stream, 404, &[], true);
    }
    assert_eq!(client.resets().len(), 10);
}

#[test]
fn a_draining_connection_finishes_streams_opened_before_the_client_saw_goaway() {
    let mut client = ScriptedClient::new();
    client.send(&request(1, flag::END_STREAM)).expect("a request");
    client.connection.drain();
    let frames = client.frames();
    let [(goaway, last), (ping, payload)] = &frames[..] else { panic!("{frames:?}") };
    assert_eq!((goaway.kind, frame::number(last), ping.kind), (kind::GOAWAY, Some(STREAM_ID_MAX), kind::PING));
    let acknowledgement = [request(3, flag::END_STREAM), frame(kind::PING, flag::ACK, 0, payload)].concat();
    client.send(&acknowledgement).expect("the connection accepts the frames");
    let frames = client.frames();
    assert_eq!((frames[0].0.kind, frame::number(&frames[0].1)), (kind::GOAWAY, Some(3)));
    client.send(&request(5, flag::END_STREAM)).expect("it is not looked at");
    assert_eq!(client.events(), ["1 begins /s/m.", "3 begins /s/m."]);
    for stream in [1, 3] {
        assert!(!client.connection.is_drained());
        client.connection.head(stream, 200, &[], true);
    }
    assert!(client.connection.is_drained());
}

#[test]
fn protocol_violations_end_the_connection_or_the_stream() {
    let field = |name, value| [&REQUEST[..], &[(name, value)]].concat();
    let headers = |stream, fields: &[(&str, &str)]| frame(kind::HEADERS, 5, stream, &block(fields));
    let ends = [
        (Reason::ProtocolError, headers(2, &REQUEST)),
        (Reason::ProtocolError, headers(0, &REQUEST)),
        (Reason::ProtocolError, [headers(5, &REQUEST), headers(3, &REQUEST)].concat()),
        (Reason::ProtocolError, frame(kind::DATA, 0, 1, b"a")),
        (Reason::ProtocolError, frame(kind::RST_STREAM, 0, 1, &[0; 4])),
        (Reason::ProtocolError, frame(kind::WINDOW_UPDATE, 0, 1, &[0, 0, 0, 1])),
        (Reason::ProtocolError, frame(kind::WINDOW_UPDATE, 0, 0, &[0; 4])),
        (Reason::FlowControlError, frame(kind::WINDOW_UPDATE, 0, 0, &[0x7f, 0xff, 0xff, 0xff])),
        (Reason::ProtocolError, frame(kind::PUSH_PROMISE, 4, 1, &[0; 4])),
        (Reason::ProtocolError, frame(kind::CONTINUATION, 4, 1, &[])),
        (Reason::ProtocolError, [frame(kind::HEADERS, 0, 1, &[]), frame(kind::PING, 0, 0, &[0; 8])].concat()),
        (Reason::ProtocolError, frame(kind::SETTINGS, 0, 1, &[])),
        (Reason::ProtocolError, frame(kind::SETTINGS, 0, 0, &[0, 2, 0, 0, 0, 2])),
        (Reason::ProtocolError, frame(kind::SETTINGS, 0, 0, &[0, 5, 0, 0, 0, 1])),
        (Reason::FlowControlError, frame(kind::SETTINGS, 0, 0, &[0, 4, 0x80, 0, 0, 0])),
        (Reason::FrameSizeError, frame(kind::SETTINGS, 0, 0, &[0; 5])),
        (Reason::FrameSizeError, frame(kind::SETTINGS, flag::ACK, 0, &[0; 6])),
        (Reason::FrameSizeError, frame(kind::PING, 0, 0, &[0; 7])),
        (Reason::FrameSizeError, frame(9, 0, 1, &[0; 16_385])),
        (Reason::CompressionError, frame(kind::HEADERS, 5, 1, &[0x80])),
        (Reason::StreamClosed, [request(1, 1), frame(kind::RST_STREAM, 0, 1, &[0; 4]), request(1, 1)].concat()),
    ];
    for (expected, bytes) in ends {
        assert_eq!(ScriptedClient::new().send(&bytes), Err(expected), "{:?}", &bytes[..bytes.len().min(40)]);
    }
    let resets = [
        (Reason::ProtocolError, headers(1, &field("Upper", "case"))),
        (Reason::ProtocolError, headers(1, &field("connection", "close"))),
        (Reason::ProtocolError, headers(1, &field("content-length", "many"))),
        (Reason::ProtocolError, headers(1, &field("content-length", "1"))),
        (Reason::ProtocolError, headers(1, &REQUEST[1..])),
        (Reason::ProtocolError, [request(1, 0), request(1, 0)].concat()),
        (Reason::StreamClosed, [request(1, 1), frame(kind::DATA, 0, 1, b"a")].concat()),
        (Reason::ProtocolError, [request(1, 0), frame(kind::WINDOW_UPDATE, 0, 1, &[0; 4])].concat()),
        (
            Reason::FlowControlError,
            [request(1, 0), frame(kind::WINDOW_UPDATE, 0, 1, &[0x7f, 0xff, 0xff, 0xff])].concat(),
        ),
    ];
    for (expected, bytes) in resets {
        let mut client = ScriptedClient::new();
        assert_eq!(client.send(&bytes), Ok(()), "{bytes:?}");
        assert_eq!(client.resets(), [(1, expected as u32)], "{bytes:?}");
        client.send(&request(3, 1)).expect("others are served");
    }
}

#[test]
fn a_body_must_match_its_content_length() {
    let begin = |length| {
        let mut client = ScriptedClient::new();
        let fields = [&REQUEST[..], &[("content-length", length)]].concat();
        client.send(&frame(kind::HEADERS, flag::END_HEADERS, 1, &block(&fields))).expect("a request");
        client
    };
    for (length, expected) in [("4", 0), ("3", 1), ("5", 1)] {
        let mut client = begin(length);
        client.send(&frame(kind::DATA, flag::END_STREAM, 1, b"body")).expect("a body");
        assert_eq!(client.resets().len(), expected, "{length}");
    }
}

#[test]
fn a_client_that_exceeds_a_limit_is_disconnected() {
    let nothing = frame(kind::SETTINGS, 0, 0, &[]);
    let canceled = |call: u32| [request(2 * call + 1, 1), frame(kind::RST_STREAM, 0, 2 * call + 1, &[0; 4])].concat();
    let provoked = |call: u32| [request(2 * call + 1, 0), request(2 * call + 1, 0)].concat();
    type Repeated<'a> = &'a dyn Fn(u32) -> Vec<u8>;
    let table: [(&str, u32, Repeated); 7] = [
        ("settings", 1_900, &|_| nothing.clone()),
        ("priorities", 1_900, &|_| frame(kind::PRIORITY, 0, 1, &[0; 5])),
        ("unknown frames", 1_900, &|_| frame(77, 0, 1, b"?")),
        ("canceled calls", 16_000, &canceled),
        ("provoked resets", 16_000, &provoked),
        ("pieces of fields", FIELDS_FRAMES_MAX - 2, &|place| match place {
            0 => frame(kind::HEADERS, 0, 1, &[]),
            _ => frame(kind::CONTINUATION, 0, 1, &[]),
        }),
        ("pings", 2, &|_| frame(kind::PING, 0, 0, &[0; 8])),
    ];
    for (what, allowed, bytes) in table {
        let mut client = ScriptedClient::new();
        for place in 0..allowed {
            assert_eq!(client.send(&bytes(place)), Ok(()), "{what}: {place}");
            client.bytes();
        }
        let beyond = (allowed..2 * allowed + 1_000).find_map(|place| client.send(&bytes(place)).err());
        assert_eq!(beyond, Some(Reason::EnhanceYourCalm), "{what}");
    }
}

#[test]
fn frames_without_progress_are_limited_whatever_the_state_of_their_stream() {
    let window = [&[0, 4][..], &65_535_u32.to_be_bytes()].concat();
    let table = [
        ("empty data", frame(kind::DATA, 0, 1, &[])),
        ("only padding", frame(kind::DATA, flag::PADDED, 1, &[1, 0])),
        ("ends", frame(kind::DATA, flag::END_STREAM, 1, &[])),
        ("trailers", frame(kind::HEADERS, flag::END_HEADERS | flag::END_STREAM, 1, &[])),
        ("resets", frame(kind::RST_STREAM, 0, 1, &[0; 4])),
        ("windows of the stream", frame(kind::WINDOW_UPDATE, 0, 1, &[0, 0, 0, 1])),
        ("windows of the connection", frame(kind::WINDOW_UPDATE, 0, 0, &[0, 0, 0, 1])),
        ("acknowledgements", frame(kind::PING, flag::ACK, 0, &[0; 8])),
        ("pings", frame(kind::PING, 0, 0, &[0; 8])),
        ("initial windows", frame(kind::SETTINGS, 0, 0, &window.repeat(2_700))),
    ];
    for (what, bytes) in table {
        for state in ["open", "lingering", "reset"] {
            let mut client = ScriptedClient::new();
            client.connection.allow_all_pings();
            client.send(&request(1, 0)).expect("a request");
            if state == "lingering" {
                client.connection.allow_lingering(1);
            }
            if state != "open" {
                client.connection.head(1, 404, &[], true);
            }
            let failure = (0..=30_000 / bytes.len() * 2).find_map(|_| client.send(&bytes).err());
            assert_eq!(failure, Some(Reason::EnhanceYourCalm), "{what}, {state}");
        }
    }
}

#[test]
fn a_client_may_reply_to_each_response_with_windows_a_ping_and_a_reset() {
    let mut client = ScriptedClient::new();
    for stream in (1..20_000).step_by(2) {
        client.send(&request(stream, 0)).expect("a request");
        client.connection.body(stream, "x".into());
        client.connection.end(stream, None);
        client.frames();
        let replies = [
            frame(kind::WINDOW_UPDATE, 0, stream, &[0, 0, 0, 1]),
            frame(kind::WINDOW_UPDATE, 0, 0, &[0, 0, 0, 1]),
            frame(kind::PING, 0, 0, &[0; 8]),
            frame(kind::DATA, flag::END_STREAM, stream, &[]),
            frame(kind::RST_STREAM, 0, stream, &[0; 4]),
        ];
        client.send(&replies.concat()).expect("they are no flood");
    }
}

#[test]
fn empty_data_does_not_keep_a_stream_lingering() {
    let mut client = ScriptedClient::new();
    client.send(&request(1, 0)).expect("a request");
    client.connection.allow_lingering(1);
    client.connection.head(1, 404, &[], true);
    let due = client.connection.reset_lingering(NOW).expect("it lingers");
    client.send(&frame(kind::DATA, 0, 1, &[])).expect("it is ignored");
    assert_eq!(client.connection.reset_lingering(due), None);
    assert_eq!(client.resets(), [(1, Reason::NoError as u32)]);
}

#[test]
fn fields_that_are_too_large_are_refused_and_the_connection_goes_on() {
    let mut client = ScriptedClient::new();
    let long = "v".repeat(10_000);
    client.send(&frame(kind::HEADERS, 0, 1, &block(&REQUEST))).expect("some fields");
    for place in 0..6 {
        let flags = if place == 5 { flag::END_HEADERS } else { 0 };
        client.send(&frame(kind::CONTINUATION, flags, 1, &block(&[("a", &long)]))).expect("more");
    }
    assert_eq!(client.events(), ["1 begins /s/m"], "60,000 bytes are a lot");
    // One table entry of 4,000 bytes, and then 100 references to it.
    let named = [&[0x40, 1, b'a'][..], &[127, 0x80 + 1, 30], &[b'v'; 127 + 1 + 30 * 128][..], &[0xbe; 100]].concat();
    client.send(&frame(kind::HEADERS, 5, 3, &named)).expect("it is refused");
    assert_eq!(client.events(), [] as [&str; 0]);
    let (head, block) = client.frames().pop().expect("an answer");
    assert_eq!((head.kind, head.stream, &block[..]), (kind::HEADERS, 3, &b"\x08\x03431"[..]));
    client.send(&request(5, 1)).expect("others are served");
}

#[test]
fn pings_are_allowed_if_rare_or_if_the_server_sends_data() {
    let ping = frame(kind::PING, 0, 0, &[0; 8]);
    let mut client = ScriptedClient::new();
    client.send(&request(1, 0)).expect("a request");
    for _ in 0..100 {
        client.connection.head(1, 200, &[], false);
        client.send(&ping).expect("it measures the way");
    }
    for _ in 0..10 {
        client.now += Duration::from_secs(5);
        client.send(&ping).expect("it asks every five seconds, and has a call");
    }
}

#[test]
fn streams_beyond_the_limit_are_refused_and_old_ones_can_all_be_canceled() {
    let mut client = ScriptedClient::new();
    client.connection.config.streams_max = 20_000;
    for call in 0..20_000 {
        client.send(&request(2 * call + 1, 0)).expect("a request");
    }
    client.events();
    client.send(&request(40_001, 0)).expect("it is refused");
    assert_eq!((client.events(), client.resets()), (Vec::new(), vec![(40_001, Reason::RefusedStream as u32)]));
    client.now += Duration::from_secs(1);
    for call in 0..20_000 {
        client.send(&frame(kind::RST_STREAM, 0, 2 * call + 1, &[0, 0, 0, 8])).expect("it is no rapid reset");
    }
}

proptest::proptest! {
    /// Almost valid frames in any order cause no panic, and buffer no more than the windows and limits allow.
    #[test]
    fn arbitrary_frames_cause_no_panic_and_bounded_buffering(
        frames in vec((0_u8..11, 0_u8..64, 0_u32..8, vec(0_u8..9, 0..12)), 0..60),
    ) {
        let mut client = ScriptedClient::new();
        for (kind, flags, stream, payload) in frames {
            let payload = if kind == kind::HEADERS && payload.len() > 6 { block(&REQUEST) } else { payload };
            if let Err(reason) = client.send(&frame(kind, flags, stream, &payload)) {
                client.connection.fail(Failure { reason, why: "" });
                break;
            }
            for stream in [1, 3, 5] {
                client.connection.body(stream, vec![0; 30_000].into());
            }
            client.connection.send(|_| {});
        }
        proptest::prop_assert!(client.connection.held_bytes() < 60 * 90_000 + 100_000);
    }
}
