//! Tests the Lock and Election services against a fake node, including cleanup after a client disconnects.

use detcd_core::api::Request;
use detcd_core::locks;
use detcd_core::proto::etcdserverpb as etcd;
use detcd_core::proto::etcdserverpb::response_op::Response as OpResponse;
use detcd_core::proto::mvccpb::{Event, KeyValue, event::EventType};
use detcd_core::proto::v3lockpb::{LockRequest, LockResponse};
use detcd_core::{Input, StreamOp};

use super::*;
use crate::driver::fake_node::FakeNode;
use crate::driver::inbox::{Answer, Item, Pushed, Waiting};
use crate::grpc::large_reads::tests::large_reads;

const TIMEOUT: Duration = Duration::from_secs(30);

type Locked = tokio::task::JoinHandle<Result<LockResponse, grpc::Status>>;

fn services_of(fake: &FakeNode, election_timeout: Duration) -> Arc<Services> {
    // The member never stops.
    let (_, stopping) = tokio::sync::watch::channel(false);
    let users = crate::users::Users::new(fake.calls.host().clone(), &Default::default()).expect("no keys");
    Services::new(large_reads(fake), users, stopping, election_timeout, 1 << 20)
}

fn services(fake: &FakeNode) -> Arc<Services> {
    services_of(fake, Duration::from_secs(1))
}

/// A client asks for the lock `n` with lease 2.
fn lock(fake: &FakeNode) -> Locked {
    let request = LockRequest { name: "n".into(), lease: 2 };
    let (services, metadata) = (services(fake), CallMetadata::default());
    tokio::spawn(async move { services.clone().converse(metadata.clone(), locks::Lock::new(&request)).await })
}

/// Waits until the node's input queue is not empty, and takes all items.
async fn items(fake: &FakeNode) -> Vec<Item> {
    let begin = std::time::Instant::now();
    loop {
        let items = fake.take();
        if !items.is_empty() {
            return items;
        }
        assert!(begin.elapsed() < TIMEOUT, "nothing came for the node");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Waits for one call.
async fn call(fake: &FakeNode) -> (Request, Waiting) {
    let mut items = items(fake).await;
    match (items.pop(), items.is_empty()) {
        (Some(Item::Call { request, waiting, .. }), true) => (request, waiting),
        (last, _) => panic!("one call is expected, not {items:?} and {last:?}"),
    }
}

fn range(key: &'static str, created: i64) -> etcd::ResponseOp {
    let kv = KeyValue { key: key.into(), create_revision: created, ..Default::default() };
    let found = etcd::RangeResponse { kvs: vec![kv], ..Default::default() };
    etcd::ResponseOp { response: Some(OpResponse::ResponseRange(found)) }
}

fn txn(succeeded: bool, responses: Vec<etcd::ResponseOp>) -> Answer {
    let header = Some(etcd::ResponseHeader { revision: 9, ..Default::default() });
    Answer::Reply(Ok(Response::Txn(etcd::TxnResponse { header, succeeded, responses })))
}

/// Responds to the client's requests so that its key is created at revision 9, behind that of lease 1.
async fn enters(fake: &FakeNode) {
    let (request, waiting) = call(fake).await;
    assert!(matches!(&request, Request::Txn(txn) if txn.compare.len() == 1), "{request:?}");
    waiting.answer(txn(true, vec![etcd::ResponseOp::default(), range("n/1", 5)]));
    let (request, waiting) = call(fake).await;
    assert!(matches!(&request, Request::Txn(txn) if txn.compare.is_empty()), "{request:?}");
    waiting.answer(txn(true, vec![range("n/1", 5), range("n/2", 9)]));
}

/// Accepts the watch stream that the waiting client opens.
async fn watches(fake: &FakeNode) -> mpsc::UnboundedSender<Pushed> {
    let mut pushes = None;
    let mut keys = Vec::new();
    while keys.len() < 2 {
        for item in items(fake).await {
            match item {
                Item::Open { pushes: new, .. } => pushes = Some(new),
                Item::Input { input: Input::Stream { op: StreamOp::RequestBy(_, request), .. }, .. } => {
                    let Some(etcd::watch_request::RequestUnion::CreateRequest(create)) = request.request_union else {
                        panic!("a creation is expected");
                    };
                    keys.push((create.key, create.start_revision));
                }
                Item::Input { input: Input::Stream { op: StreamOp::Credit(_), .. }, .. } => {}
                other => panic!("{other:?}"),
            }
        }
    }
    assert_eq!(keys, [("n/1".into(), 10), ("n/2".into(), 10)]);
    pushes.expect("a stream")
}

fn is_close(item: &Item) -> bool {
    matches!(item, Item::Input { input: Input::Stream { op: StreamOp::Close, .. }, permit: Some(_) })
}

/// Expects the cleanup request, which deletes the client's key if it has the same create revision.
async fn undoes(fake: &FakeNode) -> Waiting {
    let (request, waiting) = loop {
        let mut items = items(fake).await;
        items.retain(|item| !is_close(item) && !matches!(item, Item::Input { input: Input::Cancel { .. }, .. }));
        match items.pop() {
            None => {}
            Some(Item::Call { request, waiting, .. }) => break (request, waiting),
            Some(other) => panic!("{other:?}"),
        }
    };
    assert_eq!(request, Request::Txn(expected_undo()));
    waiting
}

fn expected_undo() -> etcd::TxnRequest {
    use etcd::compare::{CompareTarget, TargetUnion};
    let delete = etcd::DeleteRangeRequest { key: "n/2".into(), ..Default::default() };
    let unmodified = etcd::Compare {
        key: "n/2".into(),
        target: CompareTarget::Mod as i32,
        target_union: Some(TargetUnion::ModRevision(9)),
        ..Default::default()
    };
    let delete = etcd::RequestOp { request: Some(etcd::request_op::Request::RequestDeleteRange(delete)) };
    etcd::TxnRequest { compare: vec![unmodified], success: vec![delete], failure: Vec::new() }
}

fn deletion(key: &'static str) -> etcd::WatchResponse {
    let kv = Some(KeyValue { key: key.into(), mod_revision: 12, ..Default::default() });
    let event = Event { r#type: EventType::Delete as i32, kv, prev_kv: None };
    etcd::WatchResponse { events: vec![event], ..Default::default() }
}

#[tokio::test]
async fn a_lock_is_answered_when_its_turn_has_come() {
    let fake = FakeNode::new(2);
    let free = fake.calls.streams_free.available_permits();
    let locked = lock(&fake);
    enters(&fake).await;
    let pushes = watches(&fake).await;
    let created = etcd::WatchResponse { created: true, ..Default::default() };
    pushes.send(Pushed::Batch(vec![created.clone().into(), created.into()])).expect("it listens");
    pushes.send(Pushed::Batch(vec![deletion("n/1").into()])).expect("it listens");
    let mut items = items(&fake).await;
    // The watchers are closed before the lock is checked again.
    assert!(items.first().is_some_and(is_close), "{items:?}");
    let last = if items.len() > 1 { items.pop() } else { next_item(&fake).await };
    let Some(Item::Call { waiting, .. }) = last else { panic!("it looks: {last:?}") };
    waiting.answer(txn(true, vec![none(), range("n/2", 9)]));
    let response = locked.await.expect("no panic").expect("locked");
    assert_eq!(response.key, "n/2");
    drop(items);
    assert_eq!(fake.calls.streams_free.available_permits(), free);
    assert!(fake.take().is_empty(), "nothing is undone");
}

async fn next_item(fake: &FakeNode) -> Option<Item> {
    items(fake).await.pop()
}

fn none() -> etcd::ResponseOp {
    etcd::ResponseOp { response: Some(OpResponse::ResponseRange(etcd::RangeResponse::default())) }
}

#[tokio::test]
async fn a_client_that_disconnects_while_waiting_has_its_key_deleted() {
    let fake = FakeNode::new(2);
    let locked = lock(&fake);
    enters(&fake).await;
    let _pushes = watches(&fake).await;
    locked.abort();
    // The cleanup is retried after each transient error.
    for why in [Status::TooManyRequests, Status::NoLeader, Status::Timeout, Status::DeadlineExceeded] {
        undoes(&fake).await.answer(Answer::Reply(Err(why)));
    }
    undoes(&fake).await.answer(txn(true, vec![etcd::ResponseOp::default()]));
    tokio::time::sleep(2 * UNDO_PAUSE).await;
    assert!(fake.take().is_empty(), "once it is done, it is done");
}

#[tokio::test]
async fn a_client_that_disconnects_while_its_key_is_created_has_it_deleted_afterwards() {
    let fake = FakeNode::new(2);
    let locked = lock(&fake);
    let (_, waiting) = call(&fake).await;
    locked.abort();
    tokio::time::sleep(Duration::from_millis(20)).await;
    assert!(fake.take().is_empty(), "it is not known yet");
    waiting.answer(txn(true, vec![etcd::ResponseOp::default(), range("n/1", 5)]));
    undoes(&fake).await.answer(Answer::Reply(Err(Status::Stopped)));
}

#[tokio::test]
async fn a_stopping_member_ends_the_wait_with_its_own_status() {
    let fake = FakeNode::new(2);
    let locked = lock(&fake);
    enters(&fake).await;
    let pushes = watches(&fake).await;
    pushes.send(Pushed::End(Status::Stopped)).expect("it listens");
    undoes(&fake).await.answer(Answer::Reply(Err(Status::Stopped)));
    let error = locked.await.expect("no panic").expect_err("the member stops");
    assert_eq!((error.code, &error.message[..]), (grpc::Code::Unavailable, "etcdserver: server stopped"));
    // The same holds if the node drops the stream without a status.
    let locked = lock(&fake);
    enters(&fake).await;
    drop(watches(&fake).await);
    undoes(&fake).await.answer(Answer::Reply(Err(Status::Stopped)));
    assert_eq!(locked.await.expect("no panic").expect_err("the member stops").code, grpc::Code::Unavailable);
}

#[tokio::test]
async fn other_errors_have_the_code_unknown_and_keep_their_message() {
    let fake = FakeNode::new(2);
    let locked = lock(&fake);
    let (_, waiting) = call(&fake).await;
    waiting.answer(Answer::Reply(Err(Status::LeaseNotFound)));
    let error = locked.await.expect("no panic").expect_err("refused");
    assert_eq!((error.code, &error.message[..]), (grpc::Code::Unknown, "etcdserver: requested lease not found"));
}

#[tokio::test]
async fn without_a_free_watch_stream_the_lock_fails_and_its_key_is_deleted() {
    let fake = FakeNode::new(2);
    let all = u32::try_from(fake.calls.streams_free.available_permits()).expect("few");
    let taken = Arc::clone(&fake.calls.streams_free).acquire_many_owned(all).await.expect("never closed");
    let locked = lock(&fake);
    enters(&fake).await;
    undoes(&fake).await.answer(txn(true, vec![etcd::ResponseOp::default()]));
    let error = locked.await.expect("no panic").expect_err("refused");
    assert_eq!((error.code, &error.message[..]), (grpc::Code::Unknown, "etcdserver: too many requests"));
    drop(taken);
}

#[tokio::test]
async fn a_client_that_asks_for_a_leader_is_refused_without_one() {
    let fake = FakeNode::new(2);
    fake.lead(0);
    let metadata = CallMetadata { wants_leader: true, ..CallMetadata::default() };
    let services = services_of(&fake, Duration::from_millis(20));
    let error = services
        .clone()
        .converse(metadata.clone(), locks::Lock::new(&LockRequest::default()))
        .await
        .expect_err("nobody leads");
    assert_eq!((error.code, &error.message[..]), (grpc::Code::Unavailable, "etcdserver: no leader"));
    let error = services.observe(metadata, pb::LeaderRequest::default()).await.expect_err("nobody leads");
    assert_eq!((error.code, &error.message[..]), (grpc::Code::Unavailable, "etcdserver: no leader"));
    assert!(fake.take().is_empty());
}

#[tokio::test]
async fn an_observer_gives_credit_back_as_its_client_reads_and_ends_with_the_member() {
    use tokio_stream::StreamExt;

    let fake = FakeNode::new(2);
    let request = pb::LeaderRequest { name: "e".into() };
    let mut received = services(&fake).observe(CallMetadata::default(), request).await.expect("a stream");
    let (_, waiting) = call(&fake).await;
    let header = Some(etcd::ResponseHeader { revision: 9, ..Default::default() });
    let kv = KeyValue { key: "e/1".into(), mod_revision: 4, ..Default::default() };
    let found = etcd::RangeResponse { header, kvs: vec![kv.clone()], ..Default::default() };
    waiting.answer(Answer::Reply(Ok(Response::Range(found))));
    assert_eq!(received.next().await.expect("a response").expect("no error").kv, Some(kv.clone()));
    let mut opened = items(&fake).await;
    while opened.len() < 3 {
        opened.extend(items(&fake).await);
    }
    let Item::Open { pushes, .. } = opened.remove(0) else { panic!("{opened:?}") };
    let put = |revision: i64| {
        let kv = Some(KeyValue { value: vec![0; 50_000].into(), mod_revision: revision, ..kv.clone() });
        let event = Event { r#type: EventType::Put as i32, kv, prev_kv: None };
        etcd::WatchResponse { header, events: vec![event], ..Default::default() }.into()
    };
    pushes.send(Pushed::Batch((10..20).map(put).collect())).expect("it listens");
    tokio::time::sleep(Duration::from_millis(20)).await;
    assert!(fake.take().len() <= 1, "nobody has read yet");
    for revision in 10..20 {
        let kv = received.next().await.expect("a response").expect("no error").kv.expect("a key");
        assert_eq!(kv.mod_revision, revision);
    }
    tokio::time::sleep(Duration::from_millis(20)).await;
    let credit = |item: &Item| match item {
        Item::Input { input: Input::Stream { op: StreamOp::Credit(bytes), .. }, .. } => *bytes,
        other => panic!("{other:?}"),
    };
    let back: u64 = fake.take().iter().map(credit).sum();
    assert!((360_000..501_000).contains(&back), "{back}");
    pushes.send(Pushed::End(Status::Stopped)).expect("it listens");
    let error = received.next().await.expect("a response").expect_err("the member stops");
    assert_eq!((error.code, &error.message[..]), (grpc::Code::Unavailable, "etcdserver: server stopped"));
    assert!(received.next().await.is_none());
}
