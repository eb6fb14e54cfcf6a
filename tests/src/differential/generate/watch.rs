//! Generates requests on watch streams.

use bytes::Bytes;
use detcd_core::api::Request;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::proto::etcdserverpb::watch_create_request::FilterType;
use detcd_core::proto::etcdserverpb::watch_request::RequestUnion;

use super::{end_of_prefix, key_range};
use crate::differential::prng::Prng;
use crate::differential::step::Step;
use crate::differential::world::{STREAMS, World};

/// The maximum number of watchers on one stream.
const WATCHERS_MAX: usize = 6;

/// The size of the values that force a response to be fragmented: three and a half of them exceed the limit of one
/// message (contract, section 1.2).
const LONG_VALUE_BYTES: usize = 600 << 10;

/// The stream that such values are watched on.
const FRAGMENTS_STREAM: usize = 0;

/// The watch ID of their watcher, which no other watcher requests.
const FRAGMENTS_ID: i64 = 7_000_000;

/// A request on one of the streams.
pub(super) fn watch(prng: &mut Prng, world: &World) -> Step {
    let stream = usize::try_from(prng.below(STREAMS as u64)).expect("few streams");
    let ids: Vec<i64> = world.watchers[stream].iter().copied().collect();
    let full = ids.len() >= WATCHERS_MAX;
    let union = match prng.below(100) {
        0..=64 if !full => RequestUnion::CreateRequest(create(prng, world, &ids)),
        0..=84 => {
            let watch_id = if ids.is_empty() || prng.chance(10) { 4_321 } else { prng.pick(&ids) };
            RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id })
        }
        85..=95 => RequestUnion::ProgressRequest(pb::WatchProgressRequest {}),
        96 => return Step::Watch { stream, request: pb::WatchRequest { request_union: None } },
        _ => return Step::Reopen { stream },
    };
    Step::Watch { stream, request: pb::WatchRequest { request_union: Some(union) } }
}

fn create(prng: &mut Prng, world: &World, taken: &[i64]) -> pb::WatchCreateRequest {
    let (mut key, range_end) = key_range(prng);
    if prng.chance(5) {
        key = Bytes::new();
    }
    let filters = match prng.below(10) {
        0 => vec![FilterType::Noput as i32],
        1 => vec![FilterType::Nodelete as i32],
        2 => vec![FilterType::Nodelete as i32, FilterType::Noput as i32],
        // An unknown filter excludes nothing.
        3 => vec![9],
        _ => Vec::new(),
    };
    let watch_id = match prng.below(10) {
        0 if !taken.is_empty() => prng.pick(taken),
        1..=2 => prng.pick(&[1, 2, 3, 100, -3, i64::MAX]),
        _ => 0,
    };
    pb::WatchCreateRequest {
        key,
        range_end,
        start_revision: start_revision(prng, world),
        progress_notify: prng.chance(20),
        filters,
        prev_kv: prng.chance(50),
        watch_id,
        fragment: prng.chance(20),
    }
}

/// Draws a start revision: now, in the future, or after, at or before the compaction revision.
fn start_revision(prng: &mut Prng, world: &World) -> i64 {
    let first = world.compacted.max(1);
    match prng.below(20) {
        0 => -1,
        1..=7 => 0,
        8..=10 => world.head + prng.between(1, 20),
        11..=12 => first,
        13 => prng.between(1, first),
        14..=17 => prng.between(first.max(world.head - 100), world.head),
        _ => prng.between(first, world.head),
    }
}

/// Plans a watcher that accepts fragments, and a deletion whose previous values do not fit into one message.
pub(super) fn fragments() -> Vec<Step> {
    let key = Bytes::from_static(b"long/");
    let range_end = end_of_prefix(&key);
    let on_stream =
        |union| Step::Watch { stream: FRAGMENTS_STREAM, request: pb::WatchRequest { request_union: Some(union) } };
    let put = |number: u8| {
        let key = Bytes::from([&key[..], &[b'0' + number]].concat());
        let value = Bytes::from(vec![b'l'; LONG_VALUE_BYTES]);
        Step::Call(Request::Put(pb::PutRequest { key, value, ..Default::default() }))
    };
    let create = pb::WatchCreateRequest {
        key: key.clone(),
        range_end: range_end.clone(),
        watch_id: FRAGMENTS_ID,
        fragment: true,
        prev_kv: true,
        ..Default::default()
    };
    let mut steps = vec![on_stream(RequestUnion::CreateRequest(create))];
    steps.extend((0..5).map(put));
    steps.push(Step::Call(Request::DeleteRange(pb::DeleteRangeRequest { key, range_end, prev_kv: false })));
    let cancel = pb::WatchCancelRequest { watch_id: FRAGMENTS_ID };
    steps.push(on_stream(RequestUnion::CancelRequest(cancel)));
    steps
}
