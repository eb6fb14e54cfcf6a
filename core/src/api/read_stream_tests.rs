//! Tests of streaming a range in chunks.

use prost::Message;

use super::*;
use crate::api::read::execute;
use crate::contract::{ReadRequest, Response, Status};
use crate::proto::mvccpb::KeyValue;
use crate::state_machine::{Command, StateMachine};

/// Returns a store with `keys` keys of ten bytes each, the last of them overwritten.
fn view(keys: usize) -> StoreView {
    let mut machine = StateMachine::default();
    let mut put = |key: usize, value: &'static str| {
        let put = pb::PutRequest { key: format!("k{key:04}").into(), value: value.into(), ..Default::default() };
        let entry = pb::InternalRaftRequest { put: Some(put), ..Default::default() };
        machine.apply(machine.applied().next(), &Command::from(entry)).result.expect("a put");
    };
    (0..keys).for_each(|key| put(key, "12345"));
    put(keys - 1, "again");
    machine.view()
}

fn all(limit: i64) -> pb::RangeRequest {
    pb::RangeRequest { key: Bytes::from_static(b"k"), range_end: Bytes::from_static(b"l"), limit, ..Default::default() }
}

fn chunks(view: &StoreView, request: &pb::RangeRequest, chunk_bytes: usize) -> Vec<pb::RangeResponse> {
    let header = pb::ResponseHeader { member_id: 7, ..Default::default() };
    let mut chunks = RangeChunks::new(view.clone(), request.clone(), header, chunk_bytes);
    let decode = |encoder: Result<Encoder, ReadError>| {
        let encoded = encoder.expect("readable").next_piece(usize::MAX);
        let response = pb::RangeStreamResponse::decode(&encoded[..]).expect("a message");
        assert_eq!(encoded, response.encode_to_vec());
        response.range_response.expect("a chunk")
    };
    std::iter::from_fn(|| chunks.next_encoder()).map(decode).collect()
}

/// Merges the chunks into one response.
fn whole(view: &StoreView, request: &pb::RangeRequest) -> pb::RangeResponse {
    let header = pb::ResponseHeader { member_id: 7, ..Default::default() };
    match execute(view, &ReadRequest::Range(request.clone()), header) {
        Ok(Response::Range(response)) => response,
        other => panic!("{other:?}"),
    }
}

#[test]
fn chunks_together_are_the_range() {
    let view = view(100);
    let requests = [
        all(0),
        all(-1),
        all(1),
        all(10),
        all(99),
        all(100),
        all(101),
        pb::RangeRequest { keys_only: true, ..all(35) },
        pb::RangeRequest { revision: 50, ..all(0) },
        pb::RangeRequest { count_only: true, ..all(0) },
        pb::RangeRequest { sort_target: SortTarget::Mod.into(), ..all(0) },
        pb::RangeRequest { sort_target: SortTarget::Value.into(), ..all(35) },
        pb::RangeRequest { key: Bytes::from_static(b"k0003"), range_end: Bytes::new(), ..all(0) },
        pb::RangeRequest { key: Bytes::from_static(b"nothing"), range_end: Bytes::new(), ..all(0) },
        pb::RangeRequest { range_end: Bytes::from_static(b"a"), ..all(0) },
    ];
    for request in requests {
        for chunk_bytes in [1, 100, 1_000, 1 << 20] {
            let mut chunks = chunks(&view, &request, chunk_bytes);
            let last = chunks.pop().expect("at least one");
            let is_bare = |chunk: &pb::RangeResponse| chunk.header.is_none() && !chunk.more && chunk.count == 0;
            assert!(chunks.iter().all(is_bare), "{request:?}");
            let kvs: Vec<KeyValue> = chunks.into_iter().flat_map(|chunk| chunk.kvs).chain(last.kvs.clone()).collect();
            assert_eq!(pb::RangeResponse { kvs, ..last }, whole(&view, &request), "{request:?}");
        }
    }
}

#[test]
fn chunks_grow_and_shrink_towards_their_size() {
    let view = view(100);
    let lens =
        |chunk_bytes| chunks(&view, &all(0), chunk_bytes).iter().map(|chunk| chunk.kvs.len()).collect::<Vec<_>>();
    assert_eq!(lens(1 << 20), [10, 20, 40, 30]);
    let small = lens(40);
    assert_eq!((small[0], small[1], small[2]), (10, 5, 2));
    assert!(small[2..].iter().all(|len| *len <= 2), "{small:?}");
}

#[test]
fn an_unreadable_revision_fails_the_stream_once() {
    let view = view(3);
    let request = pb::RangeRequest { revision: 50, ..all(0) };
    let mut chunks = RangeChunks::new(view, request, pb::ResponseHeader::default(), 100);
    assert_eq!(chunks.next_encoder().and_then(Result::err), Some(Status::FutureRevision.into()));
    assert!(chunks.next_encoder().is_none());
}

#[test]
fn a_sort_with_a_limit_returns_the_start_of_the_whole_sort() {
    let view = view(200);
    for target in [SortTarget::Key, SortTarget::Version, SortTarget::Create, SortTarget::Mod, SortTarget::Value] {
        for (order, limit) in [SortOrder::Ascend, SortOrder::Descend].into_iter().flat_map(|it| [(it, 1), (it, 40)]) {
            let (sort_target, sort_order) = (target.into(), order.into());
            let request = pb::RangeRequest { sort_target, sort_order, min_mod_revision: 9, ..all(0) };
            let mut expected = pb::RangeResponse { more: true, ..whole(&view, &request) };
            expected.kvs.truncate(usize::try_from(limit).expect("small"));
            assert_eq!(whole(&view, &pb::RangeRequest { limit, ..request }), expected, "{target:?} {order:?}");
        }
    }
}

#[test]
fn a_count_of_many_keys_that_were_created_since_its_revision_is_a_scan() {
    let view = view(500);
    let scans = |request| RangeChunks::new(view.clone(), request, Default::default(), 1_000).scans_next(100);
    assert!(scans(pb::RangeRequest { revision: 3, count_only: true, ..all(0) }));
    assert!(scans(pb::RangeRequest { revision: 3, ..all(1) }));
    assert!(!scans(pb::RangeRequest { count_only: true, ..all(0) }));
    assert!(!scans(all(1)));
    assert!(!scans(pb::RangeRequest { revision: 3, ..all(100) }), "the first chunk is not the last");
}
