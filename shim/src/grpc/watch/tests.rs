//! Tests how a watch stream ends.

use tokio::sync::mpsc;
use tokio_stream::StreamExt;

use super::*;
use crate::driver::fake_node::FakeNode;
use crate::driver::inbox::Pushed;

type Responses = Box<dyn Stream<Item = Result<WatchMessage, Status>> + Unpin>;

/// Opens a watch stream as the service does. Returns its responses, the node's sender, and the sender that aborts it.
fn open(fake: &FakeNode) -> (Responses, mpsc::UnboundedSender<Pushed>, oneshot::Sender<Status>) {
    let opened = WatchResponses::open(&fake.calls).expect("a free stream");
    let Some(Item::Open { pushes, .. }) = fake.take().into_iter().next() else { panic!("it is opened") };
    let (end, ended) = oneshot::channel();
    let requests = fake.calls.host().spawn(std::future::pending());
    (Box::new(responses(Backlog::new(opened, 1 << 10), ended, requests)), pushes, end)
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

/// Contract, section 1, "Slow readers".
#[tokio::test(start_paused = true)]
async fn a_long_response_is_taken_back_only_from_a_stalled_client_after_its_compaction() {
    use detcd_core::proto::{etcdserverpb as pb, mvccpb};
    use detcd_core::state_machine::{Command, StateMachine};
    use std::time::Duration;

    let (fake, mut machine) = (FakeNode::new(1), StateMachine::default());
    let put = Some(pb::PutRequest { key: "k".into(), ..Default::default() });
    let compaction = Some(pb::CompactionRequest { revision: 2, physical: false });
    machine.apply(machine.applied().next(), &Command::from(pb::InternalRaftRequest { put, ..Default::default() }));
    machine
        .apply(machine.applied().next(), &Command::from(pb::InternalRaftRequest { compaction, ..Default::default() }));
    fake.published().publish_view(machine.view());
    let is_released = async |mod_revision, events, has_begun: bool, pause_s| {
        let backlog = Backlog::new(WatchResponses::open(&fake.calls).expect("a free stream"), 100);
        let opened = fake.take().into_iter().find(|item| matches!(item, Item::Open { .. }));
        let Some(Item::Open { pushes, .. }) = opened else { panic!("it is opened") };
        let kv = Some(mvccpb::KeyValue { mod_revision, value: vec![0; 80].into(), ..Default::default() });
        let events = vec![mvccpb::Event { kv, ..Default::default() }; events];
        pushes
            .send(Pushed::Batch(vec![pb::WatchResponse { events, ..Default::default() }.into()]))
            .expect("it is open");
        let read = async {
            if !has_begun {
                return tokio::time::sleep(Duration::from_secs(pause_s)).await;
            }
            let message = std::future::poll_fn(|context| backlog.poll_next(context)).await.expect("a response");
            let mut pieces = backlog.reply(message).take_pieces().expect("it is long");
            while pieces.next().await.is_some() {
                tokio::time::sleep(Duration::from_secs(pause_s)).await;
            }
        };
        tokio::select! {
            biased;
            _ = Backlog::release_when_stalled(Arc::downgrade(&backlog), &fake.calls) => true,
            () = read => false,
        }
    };
    assert!(is_released(2, 10, true, 70).await && is_released(2, 10, false, 70).await);
    assert!(!is_released(2, 10, true, 50).await, "the client is slow, but makes progress");
    assert!(!is_released(3, 10, true, 70).await, "the store still has these events");
    assert!(!is_released(2, 2, false, 70).await, "credit bounds this response");
}
