//! A client that writes its own HTTP/2 frames (RFC 9113), for the `protocol` checker: a member serves every legal
//! framing of a call, reports every illegal frame with the right error code, and obeys flow control.

use std::pin::pin;

use detcd_sim::check::ServerExcuse;
use detcd_sim::machine::MachineId;
use detcd_sim::prng::{below, nth, permille};
use flate2::{Compression, write::GzEncoder};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::Clients;
use super::connection::Transport;
use crate::falsify::awaited;
use crate::host::world::{Machine, SECOND, host_name, within};

pub(crate) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const HEALTH: &str = "/grpc.health.v1.Health/Check";
pub(super) const GRPC: (&str, &str) = ("content-type", "application/grpc");
/// The initial flow control window of a connection.
const WINDOW_BYTES: usize = 65_535;
/// More than the window that a member grants a connection, and how long it may take to grant more.
const SPENT_BYTES: usize = 5 << 20;
const SPEND_TIME_MAX: u64 = 20 * SECOND;

const DATA: u8 = 0;
pub(crate) const HEADERS: u8 = 1;
const PRIORITY: u8 = 2;
pub(crate) const RST_STREAM: u8 = 3;
pub(crate) const SETTINGS: u8 = 4;
const PUSH_PROMISE: u8 = 5;
pub(crate) const PING: u8 = 6;
pub(crate) const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
pub(crate) const CONTINUATION: u8 = 9;
const UNKNOWN: u8 = 0xee;

pub(crate) const END_STREAM: u8 = 1;
pub(crate) const END_HEADERS: u8 = 4;
const PADDED: u8 = 8;
const HAS_PRIORITY: u8 = 0x20;

const PROTOCOL_ERROR: u32 = 1;
const FLOW_CONTROL_ERROR: u32 = 3;
const FRAME_SIZE_ERROR: u32 = 6;
pub(crate) const REFUSED_STREAM: u32 = 7;
const COMPRESSION_ERROR: u32 = 9;

/// A frame's type, flags, stream and payload.
type Frame<'a> = (u8, u8, u32, &'a [u8]);

/// Frames that are illegal while stream 1 is open, with the error that each must cause.
const ILLEGAL: [(Frame<'static>, u32); 27] = [
    ((DATA, 0, 0, b"x"), PROTOCOL_ERROR),
    ((DATA, 0, 5, b"x"), PROTOCOL_ERROR),
    ((DATA, PADDED, 1, b"\x09x"), PROTOCOL_ERROR),
    ((HEADERS, END_HEADERS, 1, b"\0\x01a\x01b"), PROTOCOL_ERROR),
    ((HEADERS, END_HEADERS, 2, b"\x83"), PROTOCOL_ERROR),
    ((HEADERS, END_HEADERS, 3, b"\x83"), PROTOCOL_ERROR),
    ((HEADERS, END_HEADERS, 3, b"\xff\x7f"), COMPRESSION_ERROR),
    ((HEADERS, END_HEADERS, 3, b"\x83\x20"), COMPRESSION_ERROR),
    ((HEADERS, END_HEADERS | PADDED, 3, b"\x09\x83"), PROTOCOL_ERROR),
    ((HEADERS, END_HEADERS | HAS_PRIORITY, 3, b"\0\0\0\x03\0\x83"), PROTOCOL_ERROR),
    ((HEADERS, 0, 3, b"\x83"), PROTOCOL_ERROR),
    ((PRIORITY, 0, 1, b"\0"), FRAME_SIZE_ERROR),
    ((PRIORITY, 0, 1, b"\0\0\0\x01\0"), PROTOCOL_ERROR),
    ((RST_STREAM, 0, 1, b"\0"), FRAME_SIZE_ERROR),
    ((RST_STREAM, 0, 5, b"\0\0\0\x08"), PROTOCOL_ERROR),
    ((SETTINGS, 0, 0, b"\0"), FRAME_SIZE_ERROR),
    ((SETTINGS, 0, 1, b""), PROTOCOL_ERROR),
    ((SETTINGS, 0, 0, b"\0\x04\xff\xff\xff\xff"), FLOW_CONTROL_ERROR),
    ((SETTINGS, 0, 0, b"\0\x05\0\0\0\x01"), PROTOCOL_ERROR),
    ((PUSH_PROMISE, END_HEADERS, 1, b"\0\0\0\x02"), PROTOCOL_ERROR),
    ((PING, 0, 0, b"x"), FRAME_SIZE_ERROR),
    ((GOAWAY, 0, 0, b"x"), FRAME_SIZE_ERROR),
    ((WINDOW_UPDATE, 0, 0, b"\0\0\0\0"), PROTOCOL_ERROR),
    ((WINDOW_UPDATE, 0, 1, b"\0\0\0\0"), PROTOCOL_ERROR),
    ((WINDOW_UPDATE, 0, 0, b"\x7f\xff\xff\xff"), FLOW_CONTROL_ERROR),
    ((WINDOW_UPDATE, 0, 1, b"\x7f\xff\xff\xff"), FLOW_CONTROL_ERROR),
    ((CONTINUATION, END_HEADERS, 1, b""), PROTOCOL_ERROR),
];

/// Frames that are legal between any two frames of a call, outside its header block.
const HARMLESS: [Frame<'static>; 6] = [
    (DATA, 0, 1, b""),
    (PRIORITY, 0, 7, b"\0\0\0\x01\x10"),
    (SETTINGS, 0, 0, b"\0\x01\0\0\0\0"),
    (SETTINGS, 0, 0, b"\0\x04\0\x01\0\0"),
    (WINDOW_UPDATE, 0, 1, b"\0\0\0\x01"),
    (UNKNOWN, 0xff, 1, b"anything"),
];

pub(crate) fn encode((kind, flags, stream, payload): Frame<'_>) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Encodes a frame of stream 1, with padding in half of the cases.
fn padded(kind: u8, flags: u8, payload: &[u8], draw: u64) -> Vec<u8> {
    match below(draw, 40) as u8 {
        padding @ 0..20 => encode((kind, flags | PADDED, 1, &[&[padding], payload, &vec![0; padding.into()]].concat())),
        _ => encode((kind, flags, 1, payload)),
    }
}

/// Encodes the header block of a request. The dynamic table shrinks to 100 bytes, and then each field is added to it.
fn header_block(method: &str, path: &str, more: &[(&str, &str)]) -> Vec<u8> {
    let fields = [(":method", method), (":scheme", "http"), (":path", path)];
    let literal = |(name, value): &(&str, &str)| {
        [&[0x40, name.len() as u8], name.as_bytes(), &[value.len() as u8], value.as_bytes()].concat()
    };
    [0x3f, 100 - 31].into_iter().chain(fields.iter().chain(more).flat_map(literal)).collect()
}

/// Begins a health check on stream 1. Its header block is cut in three at random.
fn begin_call(is_compressed: bool, draw: u64) -> Vec<u8> {
    let timeout = ["1H", "9M", "99S", "99000000u"][below(nth(draw, 0), 4) as usize];
    let encoding = if is_compressed { "gzip" } else { "identity" };
    let block = header_block("POST", HEALTH, &[GRPC, ("grpc-encoding", encoding), ("grpc-timeout", timeout)]);
    let (first, rest) = block.split_at(below(nth(draw, 1), block.len() as u64) as usize);
    let (second, third) = rest.split_at(below(nth(draw, 2), rest.len() as u64) as usize);
    let headers = padded(HEADERS, HAS_PRIORITY, &[b"\0\0\0\0\x10", first].concat(), nth(draw, 3));
    let continued = [(CONTINUATION, 0, 1, second), (CONTINUATION, END_HEADERS, 1, third)].map(encode).concat();
    [PREFACE.to_vec(), encode((SETTINGS, 0, 0, b"")), headers, continued].concat()
}

/// Sends the call's empty message in two frames. An empty frame or trailers end the stream.
fn finish_call(is_compressed: bool, draw: u64) -> Option<Vec<u8>> {
    let message =
        if is_compressed { GzEncoder::new(Vec::new(), Compression::none()).finish().ok()? } else { Vec::new() };
    let message = [&[is_compressed.into()][..], &(message.len() as u32).to_be_bytes(), &message].concat();
    let (first, second) = message.split_at(below(nth(draw, 0), message.len() as u64) as usize);
    let harmless = encode(HARMLESS[below(nth(draw, 1), HARMLESS.len() as u64) as usize]);
    let end = match permille(nth(draw, 2), 500) {
        true => encode((HEADERS, END_HEADERS | END_STREAM, 1, b"\0\x01a\x01b")),
        false => padded(DATA, END_STREAM, b"", nth(draw, 3)),
    };
    Some([padded(DATA, 0, first, nth(draw, 4)), harmless, padded(DATA, 0, second, nth(draw, 5)), end].concat())
}

pub(crate) async fn write(transport: &mut Transport, bytes: &[u8]) -> Option<()> {
    transport.write_all(bytes).await.ok()?;
    transport.flush().await.ok()
}

/// Reads a frame's type, flags, stream and payload.
pub(crate) async fn read(transport: &mut Transport) -> Option<(u8, u8, u32, Vec<u8>)> {
    awaited("frame", pin!(decode(transport))).await
}

async fn decode(transport: &mut Transport) -> Option<(u8, u8, u32, Vec<u8>)> {
    let [length @ .., kind] = transport.read_u32().await.ok()?.to_be_bytes();
    let (flags, stream) = (transport.read_u8().await.ok()?, transport.read_u32().await.ok()?);
    let mut payload = vec![0; length.iter().fold(0, |length, byte| length << 8 | usize::from(*byte))];
    transport.read_exact(&mut payload).await.ok()?;
    Some((kind, flags, stream, payload))
}

/// What a member did about the frames that it received.
#[derive(Debug, PartialEq, Eq)]
enum Reaction {
    Responded,
    /// It ended the call without a response message.
    Failed,
    Error(u32),
    AnsweredPing,
}

/// Reads up to the first reaction. Returns `None` if the connection ends or the member declines it.
async fn reaction(transport: &mut Transport) -> Option<Reaction> {
    loop {
        let (kind, flags, _, payload) = read(transport).await?;
        let code_at = |offset: usize| Some(u32::from_be_bytes(*payload.get(offset..)?.first_chunk()?));
        let error = |code: &u32| ![0, REFUSED_STREAM].contains(code);
        match kind {
            DATA => return Some(Reaction::Responded),
            HEADERS if flags & END_STREAM != 0 => return Some(Reaction::Failed),
            RST_STREAM => return code_at(0).filter(error).map(Reaction::Error),
            GOAWAY => return code_at(4).filter(error).map(Reaction::Error),
            PING if flags & 1 != 0 => return Some(Reaction::AnsweredPing),
            _ => {}
        }
    }
}

/// Makes one call, whose frames are unusual or end with an illegal one.
pub(super) async fn call(clients: &Clients, machine: MachineId, draw: u64) -> Option<()> {
    let process = clients.world().lock().machines[machine].process;
    let (mut transport, is_compressed) = (clients.open(machine, &clients.tls, b"h2").await?, permille(draw, 300));
    let (rest, expected) = match ILLEGAL.get(below(nth(draw, 20), 2 * ILLEGAL.len() as u64) as usize) {
        Some((frame, code)) => ([*frame, (PING, 0, 0, b"8 bytes!")].map(encode).concat(), Reaction::Error(*code)),
        None => (finish_call(is_compressed, nth(draw, 21))?, Reaction::Responded),
    };
    let exchange = async {
        write(&mut transport, &[&begin_call(is_compressed, nth(draw, 22))[..], &rest].concat()).await?;
        reaction(&mut transport).await
    };
    let found = within(clients.timeout(), exchange).await??;
    // A member that is stopping may fail any call.
    let Machine { signalled_at, process: now_running, .. } = clients.world().lock().machines[machine];
    let is_stopping = signalled_at.is_some() || now_running != process || !clients.world().members().contains(&machine);
    if found == expected {
        clients.world().mark("server: unusual frames were handled");
    } else if found == Reaction::Failed && is_stopping {
        clients.world().excuse(ServerExcuse::StoppingMember);
    } else {
        clients.malformed(format!("{machine} reacts to the frames {rest:x?} with {found:?} instead of {expected:?}"));
    }
    Some(())
}

/// Makes long and short requests on one connection, and never enlarges a flow control window.
pub(super) async fn exhaust_windows(clients: &Clients, machine: MachineId, draw: u64) -> Option<()> {
    let mut transport = clients.open(machine, &clients.tls, b"h2").await?;
    let stream_window = 1u32 << (2 + 3 * below(nth(draw, 20), 7));
    let settings = encode((SETTINGS, 0, 0, &[&[0, 4][..], &stream_window.to_be_bytes()].concat()));
    within(clients.timeout(), write(&mut transport, &[PREFACE, &settings].concat())).await??;
    let metrics = header_block("GET", "/metrics", &[(":authority", &host_name(machine))]);
    let (health, mut received) = (header_block("POST", HEALTH, &[GRPC]), [0; 16]);
    for stream in (1..16).step_by(2) {
        let request = match permille(nth(draw, 30 + u64::from(stream)), 500) {
            true => encode((HEADERS, END_HEADERS | END_STREAM, stream, &metrics)),
            false => {
                [(HEADERS, END_HEADERS, stream, &health[..]), (DATA, END_STREAM, stream, &[0; 5])].map(encode).concat()
            }
        };
        within(clients.timeout(), write(&mut transport, &request)).await??;
        loop {
            let (kind, _, of, payload) = within(clients.timeout(), read(&mut transport)).await??;
            received[of as usize % 16] += if kind == DATA { payload.len() } else { 0 };
            if received[of as usize % 16] > stream_window as usize || received.iter().sum::<usize>() > WINDOW_BYTES {
                clients.malformed(format!("{machine} sends more than a flow control window allows"));
                return None;
            } else if (kind, of) == (HEADERS, stream) {
                break;
            }
        }
    }
    if received.iter().sum::<usize>() == WINDOW_BYTES {
        clients.world().mark("server: a connection's flow control window was exhausted");
    }
    Some(())
}

/// Sends more than the member's connection window, in calls that it refuses, fails or loses to a reset. Returns `None`
/// unless the member gives all that flow control credit back.
pub(crate) async fn spend_window(clients: &Clients, machine: MachineId, draw: u64) -> Option<()> {
    const PATHS: [&str; 5] = [HEALTH, "/no.Service/Call", "/etcdserverpb.Watch/Watch", "/v3/kv/range", "/nothing"];
    let path = PATHS[below(nth(draw, 0), PATHS.len() as u64) as usize];
    let host = host_name(machine);
    let block = header_block("POST", path, &[if path.contains('.') { GRPC } else { (":authority", &host) }]);
    // The announced message is short and invalid, incomplete, or too large.
    let announced = [1u32, 1 << 20, 1 << 30][below(nth(draw, 1), 3) as usize];
    let (data_bytes, padding) = [(16_000, 0), (8_000, 200), (5, 255)][below(nth(draw, 2), 3) as usize];
    let mut payload = [&[padding, 0][..], &announced.to_be_bytes()].concat();
    payload.resize(1 + data_bytes + usize::from(padding), 0);
    let (mut transport, mut window) = (clients.open(machine, &clients.tls, b"h2").await?, WINDOW_BYTES);
    let mut unsent = [PREFACE, &encode((SETTINGS, 0, 0, b""))].concat();
    for stream in (1..).step_by(2).take(SPENT_BYTES / WINDOW_BYTES) {
        unsent.extend(encode((HEADERS, END_HEADERS, stream, &block)));
        for _ in 0..WINDOW_BYTES / payload.len() {
            while window < payload.len() {
                // Each socket buffer takes a round trip, and a window may be hundreds of them.
                for chunk in std::mem::take(&mut unsent).chunks(16 * clients.world().settings.socket_buffer_bytes) {
                    within(SPEND_TIME_MAX, write(&mut transport, chunk)).await??;
                }
                if let (WINDOW_UPDATE, _, 0, credit) = within(SPEND_TIME_MAX, read(&mut transport)).await?? {
                    window += u32::from_be_bytes(*credit.first_chunk()?) as usize;
                }
            }
            window -= payload.len();
            unsent.extend(encode((DATA, PADDED, stream, &payload)));
        }
        let end = if permille(nth(draw, 3), 500) {
            (RST_STREAM, 0, stream, &[0, 0, 0, 8][..])
        } else {
            (DATA, END_STREAM, stream, &[][..])
        };
        unsent.extend(encode(end));
    }
    Some(())
}
