//! Tests how a watch stream ends.

use tokio::sync::mpsc;
use tokio_stream::StreamExt;

use super::*;
use crate::runtime::fake_node::FakeNode;
use crate::runtime::inbox::Pushed;

type Responses = Box<dyn Stream<Item = Result<WatchMessage, Status>> + Unpin>;

/// Opens a watch stream as the service does. Returns its responses, the node's sender, and the sender that aborts it.
fn open(fake: &FakeNode) -> (Responses, mpsc::UnboundedSender<Pushed>, oneshot::Sender<Status>) {
    let opened = WatchResponses::open(&fake.calls).expect("a free stream");
    let Some(Item::Open { pushes, .. }) = fake.take().into_iter().next() else { panic!("it is opened") };
    let (end, ended) = oneshot::channel();
    let requests = fake.calls.host().spawn(std::future::pending());
    (Box::new(responses(opened, ended, requests)), pushes, end)
}

#[tokio::test]
async fn a_stream_that_the_node_ends_yields_earlier_responses_and_then_the_status() {
    let fake = FakeNode::new(1);
    let (mut responses, pushes, _end) = open(&fake);
    pushes.send(Pushed::Batch(vec![WatchMessage::default()])).expect("the stream listens");
    pushes.send(Pushed::End(api::Status::TooManyRequests)).expect("the stream listens");
    assert!(responses.next().await.expect("a response").is_ok());
    let error = responses.next().await.expect("the reason").expect_err("the reason");
    assert_eq!(error.message, "etcdserver: too many requests");
    assert!(responses.next().await.is_none());
}

#[tokio::test]
async fn a_node_that_is_gone_ends_its_streams() {
    let fake = FakeNode::new(1);
    let (mut responses, pushes, _end) = open(&fake);
    drop(pushes);
    let error = responses.next().await.expect("the reason").expect_err("the reason");
    assert_eq!(error.message, "etcdserver: server stopped");
    assert!(responses.next().await.is_none());
}

#[tokio::test]
async fn a_stream_that_its_request_task_ends_yields_the_status() {
    let fake = FakeNode::new(1);
    let (mut responses, _pushes, end) = open(&fake);
    end.send(status::to_grpc(api::Status::NoLeader)).expect("the stream listens");
    let error = responses.next().await.expect("the reason").expect_err("the reason");
    assert_eq!(error.message, "etcdserver: no leader");
    assert!(responses.next().await.is_none());
}
