//! The chunks of a `RangeStream` have their sizes, and a rejected watcher leaves its stream open (contract,
//! sections 1.1 and 1.2).

// `drills` requires: 1.1 RangeStream; 1.2 Rejected create
// `drills` forbids: 1.2 Rejected create

use detcd_core::api::Request;
use detcd_core::api::read_stream::RangeChunks;
use detcd_core::proto::etcdserverpb::{self as pb, request_op::Request as Op, watch_request::RequestUnion};
use detcd_core::types::StreamId;
use detcd_core::{Input, StreamOp};
use prost::Message as _;

use super::checked_cluster::{CheckedCluster, between, put, txn};
use super::falsifier::{DrillObservation, Falsifier};
use crate::prng::nth;

const KEYS: usize = 128;
const FIRST_CHUNK_KEYS: usize = 10;

/// Streams keys of one size, with a target far above or below the size of the first chunk.
pub(super) fn chunks(draw: u64, falsifier: &Falsifier) -> Result<(), String> {
    let mut cluster = CheckedCluster::start(falsifier, 1, nth(draw, 0), |_| {})?;
    let puts = (0..KEYS).map(|n| Op::RequestPut(put(&format!("k{n:03}"), &"v".repeat(100))));
    cluster.succeed(0, Request::Txn(txn(puts)))?;
    let (target_bytes, limit): (usize, usize) =
        (150 << between::<u8>(nth(draw, 1), 0, 5), between(nth(draw, 2), 110, 140));
    let request =
        pb::RangeRequest { key: "k".into(), range_end: "l".into(), limit: limit as i64, ..Default::default() };
    let (mut stream, mut chunks) =
        (RangeChunks::new(cluster.view(0), request, Default::default(), target_bytes), vec![]);
    while let Some(encoder) = stream.next_encoder() {
        let mut bytes = Vec::new();
        encoder.map_err(|error| format!("a chunk fails with \"{}\"", error.status()))?.write(&mut bytes);
        let chunk = pb::RangeStreamResponse::decode(&bytes[..]).map_err(|error| error.to_string())?;
        chunks.push(chunk.range_response.unwrap_or_default());
    }
    falsifier(DrillObservation::Chunks(&mut chunks));
    let sizes: Vec<usize> = chunks.iter().map(|chunk| chunk.kvs.len()).collect();
    let [earlier @ .., settled, last] = &chunks[..] else { return Err(format!("the chunks have {sizes:?} keys")) };
    let is_fitting = (target_bytes / 2..=target_bytes * 2).contains(&settled.encoded_len());
    let is_complete = sizes.iter().sum::<usize>() == limit.min(KEYS);
    ensure!(
        sizes[0] == FIRST_CHUNK_KEYS && is_fitting && is_complete,
        "chunks of {target_bytes} bytes have {sizes:?} keys"
    );
    let totals = |chunk: &pb::RangeResponse| (chunk.header.is_some(), chunk.count, chunk.more);
    let has_totals = earlier.iter().chain([settled]).any(|chunk| totals(chunk) != (false, 0, false));
    ensure!(
        !has_totals && totals(last) == (true, KEYS as i64, limit < KEYS),
        "a chunk has the totals {:?}",
        totals(last)
    );
    Ok(())
}

/// Creates a valid watcher before and after each invalid one.
pub(super) fn rejected_watchers(draw: u64, falsifier: &Falsifier) -> Result<(), String> {
    let mut cluster = CheckedCluster::start(falsifier, 1, nth(draw, 0), |_| {})?;
    let stream = StreamId(1);
    [StreamOp::Open, StreamOp::Credit(1 << 20)]
        .into_iter()
        .try_for_each(|op| cluster.input(0, Input::Stream { stream, op }))?;
    let valid = |watch_id| pb::WatchCreateRequest { key: "k".into(), watch_id, ..Default::default() };
    let cases = [
        (valid(1), 1, ""),
        (valid(1), -1, "mvcc: duplicate watch ID provided on the WatchStream"),
        (valid(0), 0, ""),
        (pb::WatchCreateRequest { range_end: "k".into(), ..valid(7) }, -1, "mvcc: watcher range is empty"),
        (valid(0), 2, ""),
        (
            pb::WatchCreateRequest { start_revision: -between::<i64>(nth(draw, 1), 1, 3), ..valid(7) },
            -1,
            "etcdserver: mvcc: required revision has been compacted",
        ),
        (valid(7), 7, ""),
    ];
    for (create, id, reason) in cases {
        let op = StreamOp::Request(pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) });
        cluster.input(0, Input::Stream { stream, op })?;
        let responses = std::mem::take(&mut cluster.watched);
        let found = responses.iter().map(|it| (it.created, it.canceled, it.watch_id, &*it.cancel_reason));
        ensure!(found.eq([(true, id < 0, id, reason)]), "watcher {id} (\"{reason}\") is answered with {responses:?}");
    }
    Ok(())
}
