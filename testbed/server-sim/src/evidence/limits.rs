//! The cases for the limits of members and connections (contract, section 1).

use bytes::Buf as _;
use detcd_core::api::{Code, Status};
use detcd_core::proto::etcdserverpb as pb;
use http::StatusCode;

use super::observations::{
    Next, begins, decoded, error, fails, fails_at_end, failure, frame, is_frame, payload, succeeds,
};
use super::{Case, forbids, requires};
use crate::clients::frames::{END_HEADERS, GOAWAY, HEADERS, PING, REFUSED_STREAM, RST_STREAM, SETTINGS};
use crate::clients::raw::{End, Stalled};
use crate::falsify::{Falsification, alter, preempt, withhold};
use crate::flags::{has_keepalive, streams_max};
use crate::host::world::{MS, SECOND};

const STALLS: &str = "1 Time to send the connection preface, a call's metadata, or the rest of a frame";
const MEMORY: &str = "1 Memory for incomplete requests and unread responses, shared by all connections";
const FEW_PENDING: &str = "knobs.calls_waiting_max = 27";

pub(super) fn cases() -> Vec<Case> {
    [reads(), members(), calls(), timeouts()].into_iter().flatten().collect()
}

fn too_many() -> End {
    error(Status::TooManyRequests)
}

fn is_too_many(end: &End) -> bool {
    end.is(Status::TooManyRequests)
}

fn is_exhausted(end: &End) -> bool {
    end.has_code(Code::ResourceExhausted)
}

fn ends(condition: fn(&End) -> bool) -> impl Fn(&Next) -> bool {
    move |next| next.as_ref().is_err_and(condition)
}

fn stays_open() -> Falsification {
    withhold("close", |(): &()| true)
}

fn reads() -> Vec<Case> {
    let has_one_large_value = |next: &Next| {
        decoded::<pb::RangeResponse>(next).is_some_and(|it| it.kvs.len() == 1 && it.kvs[0].value.len() >= 64 << 10)
    };
    let no_slot = alter("/RangeStream", Result::<Stalled, End>::is_ok, |it| *it = Err(too_many()));
    vec![
        requires("1 Large reads", "large_reads", "A read of one key is refused while large reads hold the memory.")
            .by(alter("/Range", has_one_large_value, |next| *next = Err(too_many())), "too many requests"),
        forbids("1 Large reads", "large_reads", "A large Txn is served beyond its connection's half of the budget.")
            .with("knobs.calls_waiting_max = 4")
            .by(succeeds("/Txn", is_too_many), "a large transaction without memory: Ok"),
        requires("1 Beyond the limits", "shared_read_memory", "A read that waits for memory fails after a second.")
            .by(preempt("/Range", SECOND, || Next::Err(too_many())), "the wait for shared memory lasts"),
        forbids("1 Beyond the limits", "large_reads", "A read is served although no memory is left for its request.")
            .by(succeeds("/Range", is_too_many), "a read without memory is served"),
        requires("1 Slow readers", "range_stream_slots", "A stalled stream fails although no call needs its slot.")
            .by(fails_at_end("/RangeStream", failure(Code::ResourceExhausted, "too slow")), "nobody has taken"),
        forbids("1 Slow readers", "range_stream_slots", "A stalled stream ends with OK after its slot was taken.")
            .by(succeeds("/RangeStream", is_exhausted), "whose slot was taken ends with Ok"),
        requires("1 Concurrent RangeStream calls", "range_stream_slots", "The call for the last slot is refused.")
            .by(no_slot.after(3), "too many requests"),
        forbids("1 Concurrent RangeStream calls", "range_stream_slots", "One call beyond the limit begins.")
            .by(begins("/RangeStream"), "call 5 of etcdserverpb.KV/RangeStream is served"),
        requires(MEMORY, "unread_responses", "An unread response within the budget is cut off.")
            .by(fails("/Range", End::Broken), "an unread response within the budget")
            .thorough()
            .picking(0, 3, 0),
        forbids(MEMORY, "unread_responses", "A connection above its share is not closed.")
            .by(withhold("/Range", Result::<Stalled, End>::is_err), "closing a connection above its share")
            .thorough()
            .picking(0, 3, 1),
    ]
}

fn members() -> Vec<Case> {
    vec![
        requires("1 Overload", "queue_shares", "Beside a flood, another client's only request is refused.")
            .by(preempt("/Range", 50 * MS, || Next::Err(too_many())), "another client's request gets")
            .with(FEW_PENDING)
            .with_peers(),
        forbids("1 Overload", "queue_shares", "One request beyond a flooding client's share stays in the queue.")
            .by(withhold("/Range", ends(is_too_many)), "requests wait instead of")
            .with(FEW_PENDING)
            .with_peers(),
        requires("1 Size of a client message", "size_limits", "A message of the maximum size is refused.")
            .by(fails("/Range", failure(Code::ResourceExhausted, "larger than max")), "larger than max")
            .picking(0, 6, 0)
            .picking(1, 3, 0),
        forbids("1 Size of a client message", "size_limits", "A message that is one byte too large is served.")
            .by(succeeds("/Range", is_exhausted), "above the size limit succeeds")
            .picking(0, 6, 0)
            .picking(1, 3, 1),
        requires("1 Watch streams", "anonymous_watch_streams", "Unauthenticated stream 1,024 is refused.")
            .by(fails("/Watch", too_many()), "too many requests")
            .with_users(),
        forbids("1 Watch streams", "anonymous_watch_streams", "Unauthenticated stream 1,025 is served.")
            .by(succeeds("/Watch", is_too_many), "watch stream 1025 is served")
            .with_users(),
        requires("1 Client connections", "connection_limit", "The last connection within the limit has to wait.")
            .by(withhold("frame", is_frame(SETTINGS)), "an exchange of frames fails")
            .thorough(),
        forbids("1 Client connections", "connection_limit", "One connection beyond the limit is served.")
            .by(preempt("frame", SECOND, || Some((SETTINGS, 0u8, 0u32, Vec::<u8>::new()))), "does not wait")
            .thorough(),
        requires("1 Client TLS handshakes in progress", "stalls", "A handshake is dropped after 25 s.")
            .by(preempt("close", 25 * SECOND, || ()), "a stalled TLS handshake lasts 25")
            .with_tls()
            .picking(0, 2, 0),
        forbids("1 Client TLS handshakes in progress", "handshake_limit", "The oldest of 1,025 handshakes is kept.")
            .by(stays_open(), "the oldest of too many handshakes lasts")
            .with_tls(),
    ]
}

fn calls() -> Vec<Case> {
    let refusal = Some((RST_STREAM, 0, 201, REFUSED_STREAM.to_be_bytes().into()));
    let too_large = End::Http(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE);
    // GOAWAY begins with the last stream that was served. Each call takes two stream IDs.
    let shifted = |calls: i32| {
        payload(GOAWAY, move |bytes| {
            let last = (&*bytes).get_i32() + 2 * calls;
            bytes[..4].copy_from_slice(&last.to_be_bytes());
        })
    };
    vec![
        requires("1 Concurrent calls and streams", "stream_limit", "Call 101 of a connection is refused.")
            .by(frame(HEADERS, refusal).after(100), "resets: [7]")
            .when(|world, machine| streams_max(world, machine).is_some())
            .thorough(),
        forbids("1 Concurrent calls and streams", "stream_limit", "One call beyond the limit is served.")
            .by(frame(RST_STREAM, Some((HEADERS, END_HEADERS, 32_769, vec![0x88]))), "a call beyond the limit")
            .when(|world, machine| streams_max(world, machine).is_some())
            .thorough(),
        requires("1 Metadata of a call", "metadata", "A call with 60 KiB of metadata gets the status 431.")
            .by(fails("/Range", too_large), "ends with Http(431)"),
        forbids("1 Metadata of a call", "metadata", "A call with more than 64 KiB of metadata is served.")
            .by(succeeds("/Range", |end| matches!(end, End::Http(_))), "too much metadata is served"),
        requires("1 Calls cancelled by the client", "cancellations", "GOAWAY comes 1,000 cancellations too early.")
            .by(shifted(-1_000), "cancellations are allowed instead of")
            .thorough(),
        forbids("1 Calls cancelled by the client", "cancellations", "GOAWAY comes 1,000 cancellations too late.")
            .by(shifted(1_000), "cancellations are allowed instead of")
            .thorough(),
        requires("1 Compression and grpc-timeout", "lenient_calls", "A request that is compressed with gzip fails.")
            .by(fails("/Range", failure(Code::Unimplemented, "no decompressor")), "no decompressor")
            .picking(0, 2, 1),
        forbids("1 Compression and grpc-timeout", "deadlines", "A call stays open past its deadline.")
            .by(withhold("/LeaseKeepAlive", ends(|end| end.is(Status::DeadlineExceeded))), "a call past its deadline"),
    ]
}

fn timeouts() -> Vec<Case> {
    vec![
        requires("1 Client pings", "pings", "The connection is closed at the second early ping.")
            .by(frame(PING, None).after(2), "3 pings")
            .picking(0, 2, 0),
        forbids("1 Client pings", "pings", "The third early ping gets no GOAWAY.")
            .by(withhold("frame", is_frame(GOAWAY)), "4 pings at once are allowed")
            .picking(0, 2, 1),
        requires("1 Idle time", "keepalive", "An idle connection is closed instead of being pinged.")
            .by(frame(PING, None), "disconnected without a ping")
            .when(has_keepalive),
        forbids("1 Idle time", "keepalive", "A client that does not answer the ping stays connected.")
            .by(stays_open(), "an unanswered ping lasts")
            .when(has_keepalive),
        requires(STALLS, "stalls", "A stalled connection is closed after 25 s.")
            .by(preempt("close", 25 * SECOND, || ()), "lasts 25"),
        forbids(STALLS, "stalls", "A stalled connection stays open.").by(stays_open(), "lasts 33"),
    ]
}
