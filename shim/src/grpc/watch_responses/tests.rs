//! Tests the flow control and closing of watch streams.

use super::*;
use crate::driver::fake_node::FakeNode;

/// Opens a stream, and returns it with the node's sender and the initial credit.
fn open(fake: &FakeNode) -> (WatchResponses, mpsc::UnboundedSender<Pushed>, u64) {
    let opened = WatchResponses::open(&fake.calls).expect("a free stream");
    let mut items = fake.take();
    let [credit] = &credits(&items.split_off(1), opened.stream())[..] else { panic!("it has credit") };
    let Some(Item::Open { stream, pushes }) = items.pop() else { panic!("it is opened") };
    assert_eq!(stream, opened.stream());
    (opened, pushes, *credit)
}

/// A response of about `bytes` bytes.
fn response(bytes: usize) -> WatchMessage {
    pb::WatchResponse { cancel_reason: "x".repeat(bytes), ..pb::WatchResponse::default() }.into()
}

fn credits(items: &[Item], opened: StreamId) -> Vec<u64> {
    let credit = |item: &Item| match item {
        Item::Input { input: Input::Stream { stream, op: StreamOp::Credit(bytes) }, .. } if *stream == opened => *bytes,
        other => panic!("only credit is expected: {other:?}"),
    };
    items.iter().map(credit).collect()
}

#[tokio::test]
async fn credit_is_returned_for_exactly_the_bytes_read() {
    let fake = FakeNode::new(1);
    let (mut opened, pushes, first) = open(&fake);
    let batch: Vec<_> = (0..20).map(|_| response(100_000)).collect();
    let total: u64 = batch.iter().map(|response| response.encoded_len() as u64).sum();
    pushes.send(Pushed::Batch(batch)).expect("the stream listens");
    assert!(fake.take().is_empty(), "nothing was taken yet");
    let mut returned = Vec::new();
    for _ in 0..20 {
        opened.next().await.expect("no error");
        returned.extend(credits(&fake.take(), opened.stream()));
    }
    assert!(returned.iter().all(|bytes| *bytes >= first / 4), "{returned:?}");
    let owed = total - returned.iter().sum::<u64>();
    assert!(owed < first / 4, "what is kept back never starves the stream");
}

#[tokio::test]
async fn a_dropped_stream_keeps_its_permit_until_the_node_has_closed_it() {
    let fake = FakeNode::new(1);
    let free = fake.calls.streams_free.available_permits();
    let (opened, _pushes, _) = open(&fake);
    assert_eq!(fake.calls.streams_open(), 1);
    let stream = opened.stream();
    drop(opened);
    let items = fake.take();
    let [Item::Input { input: Input::Stream { stream: closed, op: StreamOp::Close }, .. }] = &items[..] else {
        panic!("{items:?}");
    };
    assert_eq!(*closed, stream);
    assert_eq!(fake.calls.streams_free.available_permits(), free - 1, "the node does not know yet");
    drop(items);
    assert_eq!(fake.calls.streams_free.available_permits(), free);
}

#[tokio::test]
async fn idle_streams_do_not_shrink_the_window_of_a_busy_one() {
    let fake = FakeNode::new(1);
    let mut streams = Vec::from_iter((0..2_000).map(|_| open(&fake)));
    let full = streams[0].2;
    let (busy, pushes, first) = streams.last_mut().expect("a stream");
    assert!(*first < full / 4);
    pushes.send(Pushed::Batch(vec![response(*first as usize)])).expect("the stream listens");
    busy.next().await.expect("no error");
    assert!(credits(&fake.take(), busy.stream())[0] >= full);
}

#[tokio::test]
async fn the_credit_of_a_new_stream_allows_for_the_memory_of_tiny_responses() {
    let fake = FakeNode::new(1);
    let streams = Vec::from_iter((0..1_000).map(|_| open(&fake)));
    let responses = streams[999].2 / RESPONSE_BYTES_MIN;
    assert!(1_000 * responses * size_of::<WatchMessage>() as u64 <= fake.calls.budgets.watch_credit_bytes);
}
