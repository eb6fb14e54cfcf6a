//! Tests the memory limits of large reads (contract, section 1, "Large reads").

use detcd_core::api::{ReadRequest, Request};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::state_machine::{Command, StateMachine};
use detcd_core::testing::cluster::Cluster;

use super::*;
use crate::driver::fake_node::FakeNode;

const BUDGET: usize = 4 << 20;

/// Returns the large reads of a fake member.
pub fn large_reads(fake: &FakeNode) -> Arc<LargeReads> {
    LargeReads::new(&fake.calls, Memory::new(BUDGET), LargeReadMetrics::new(&Default::default()))
}

#[tokio::test]
async fn greedy_connections_leave_memory_for_modest_ones_and_for_writes() {
    let reads = large_reads(&FakeNode::new(1));
    let hold = |bytes, has_written| {
        let mut ticket = reads.ticket(Reader { connection: Arc::default(), revision: 1, has_written });
        ticket.hold(bytes, 0).then_some(ticket)
    };
    assert!(hold(BUDGET / 2 + 1, false).is_none());
    let greedy = [BUDGET / 2, BUDGET / 4].map(|bytes| hold(bytes, false).expect("within the limits"));
    assert_eq!(reads.memory.held_bytes(), BUDGET / 4 * 3);
    assert!(hold(BUDGET / 8, false).is_none() && hold(BUDGET / MODEST_PARTS, false).is_some());
    assert!(hold(BUDGET / 4, true).is_some() && hold(BUDGET / 4 + 1, true).is_none());
    drop(greedy);
    assert_eq!((reads.memory.held_bytes(), lock(&reads.ledger).connections.len()), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn stalled_responses_fail_only_when_their_memory_is_needed() {
    let (reads, mut machine) = (large_reads(&FakeNode::new(1)), StateMachine::default());
    for key in ["a", "b"] {
        let put = Some(pb::PutRequest { key: key.into(), value: vec![0; BUDGET / 3].into(), ..Default::default() });
        machine.apply(machine.applied().next(), &Command::from(pb::InternalRaftRequest { put, ..Default::default() }));
    }
    let open = async || {
        let range = pb::RangeRequest { key: "a".into(), range_end: "c".into(), ..Default::default() };
        let unread = Unread { request: ReadRequest::Range(range), view: machine.view(), header: Default::default() };
        let opened = reads.answer(&Arc::default(), unread).await;
        tokio::time::sleep(Duration::from_secs(3600)).await;
        opened.map(|(mut reply, _)| reply.take_pieces().expect("a long response"))
    };
    let read = async |pieces: Result<Pieces, ReadError>| pieces.expect("admitted").try_collect::<Vec<_>>().await;
    let stalled = [open().await, open().await];
    let third = open().await;
    assert!(reads.memory.held_bytes() < BUDGET / 2);
    for pieces in stalled {
        assert_eq!(read(pieces).await.expect_err("evicted").code, grpc::Code::ResourceExhausted);
    }
    assert!(read(third).await.expect("it has waited").concat().len() > BUDGET / 3 * 2);
}

#[tokio::test(start_paused = true)]
async fn a_stalled_response_fails_when_the_revision_that_it_reads_is_compacted() {
    let (fake, mut machine) = (FakeNode::new(1), StateMachine::default());
    let reads = large_reads(&fake);
    let mut apply = |request| {
        machine.apply(machine.applied().next(), &Command::from(request));
        machine.view()
    };
    let [.., view] = ["a", "b", "c", "a", "a"].map(|key| {
        let put = Some(pb::PutRequest { key: key.into(), value: vec![0; BUDGET / 8].into(), ..Default::default() });
        apply(pb::InternalRaftRequest { put, ..Default::default() })
    });
    let compaction = Some(pb::CompactionRequest { revision: 5, physical: false });
    fake.published().publish_view(apply(pb::InternalRaftRequest { compaction, ..Default::default() }));
    for (revision, expected) in [(0, None), (5, None), (4, Some(grpc::Code::OutOfRange))] {
        let range = pb::RangeRequest { key: "a".into(), range_end: "d".into(), revision, ..Default::default() };
        let success = vec![pb::RequestOp { request: Some(pb::request_op::Request::RequestRange(range.clone())) }];
        for request in [ReadRequest::Range(range), ReadRequest::Txn(pb::TxnRequest { success, ..Default::default() })] {
            let unread = Unread { request, view: view.clone(), header: Default::default() };
            let (mut reply, _) = reads.answer(&Arc::default(), unread).await.expect("admitted");
            tokio::time::sleep(Duration::from_secs(3600)).await;
            let read = reply.take_pieces().expect("a long response").try_collect::<Vec<_>>().await;
            assert_eq!(read.err().map(|why| why.code), expected, "at revision {revision}");
        }
    }
}

fn store_of(keys: impl Iterator<Item = String>) -> StateMachine {
    let mut machine = StateMachine::default();
    for key in keys {
        let put = Some(pb::PutRequest { key: key.into(), ..Default::default() });
        machine.apply(machine.applied().next(), &Command::from(pb::InternalRaftRequest { put, ..Default::default() }));
    }
    machine
}

#[tokio::test]
async fn a_response_waits_for_memory_until_its_deadline() {
    let reads = large_reads(&FakeNode::new(1));
    let ticket = |has_written| reads.ticket(Reader { connection: Arc::default(), revision: 1, has_written });
    let mut greedy = [ticket(false), ticket(false)];
    assert!(greedy.iter_mut().all(|ticket| ticket.hold(BUDGET / 3, 0)));
    let [mut early, mut late, mut write] = [false, false, true].map(ticket);
    late.deadline = Instant::default();
    assert_eq!(late.wait_for(BUDGET / 4, 0).await, Err(Status::TooManyRequests));
    assert_eq!(write.wait_for(BUDGET / 2 + 1, 0).await, Err(Status::Timeout), "it has taken effect, and never fits");
    let waited =
        tokio::join!(biased; early.wait_for(BUDGET / 4, 0), write.wait_for(BUDGET / 2, 0), async { drop(greedy) });
    assert_eq!(waited, (Ok(()), Ok(()), ()));
}

#[tokio::test]
async fn hundreds_of_waiting_scans_are_answered() {
    let reads = Arc::into_inner(large_reads(&FakeNode::new(1))).expect("it is new");
    let reads = Arc::new(LargeReads { piece_bytes: 256, ..reads });
    let view = store_of((0..40).map(|number| format!("k{number}"))).view();
    let oldest =
        pb::RangeRequest { key: "k".into(), range_end: "l".into(), limit: 1, sort_target: 3, ..Default::default() };
    let ask = async |_| {
        let unread =
            Unread { request: ReadRequest::Range(oldest.clone()), view: view.clone(), header: Default::default() };
        reads.answer(&Arc::default(), unread).await.map(|(_, totals)| totals.keys)
    };
    assert_eq!(futures_util::future::join_all((0..400).map(ask)).await, vec![Ok(1); 400]);
}

#[tokio::test]
async fn a_deletion_larger_than_the_budget_is_answered() {
    use pb::request_op::Request::{RequestDeleteRange, RequestRange};
    let view = store_of((0..1_200).map(|number| format!("k{number:04000}"))).view();
    let success = [
        RequestDeleteRange(pb::DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false }),
        RequestRange(pb::RangeRequest { key: "x".into(), ..Default::default() }),
    ];
    let txn =
        pb::TxnRequest { success: success.map(|op| pb::RequestOp { request: Some(op) }).into(), ..Default::default() };
    let unread = Unread { request: ReadRequest::Txn(txn), view, header: Default::default() };
    let answer = large_reads(&FakeNode::new(1)).answer(&Arc::default(), unread).await;
    assert_eq!(answer.map(|(_, totals)| totals.deleted), Ok(1_200));
}

#[tokio::test(start_paused = true)]
async fn the_responses_of_one_connection_do_not_wait_for_each_other_forever() {
    let (reads, connection) = (large_reads(&FakeNode::new(1)), Arc::<Peer>::default());
    let ticket = |has_written| reads.ticket(Reader { connection: Arc::clone(&connection), revision: 1, has_written });
    let mut tickets = [true, false].map(ticket);
    assert!(tickets.iter_mut().all(|ticket| ticket.hold(BUDGET / 5, 0)));
    reads.waiting_free.forget_permits(usize::MAX);
    let waits = tickets.map(async |mut ticket| ticket.wait_for(BUDGET / 5 * 2, BUDGET / 5).await);
    assert_eq!(futures_util::future::join_all(waits).await, [Ok(()), Err(Status::TooManyRequests)]);
}

#[tokio::test(start_paused = true)]
async fn a_burst_of_reads_waits_although_running_ones_hold_all_the_memory() {
    let reads = large_reads(&FakeNode::new(1));
    let connection = Arc::<Peer>::default();
    let ticket = || reads.ticket(Reader { connection: Arc::clone(&connection), revision: 1, has_written: false });
    let mut running = ticket();
    assert!(running.hold(BUDGET / 2, 0));
    let mut waits = Vec::from_iter((0..200).map(|_| Box::pin(async { ticket().wait_for(BUDGET / 8, 0).await })));
    assert!(waits.iter_mut().all(|wait| futures_util::FutureExt::now_or_never(wait).is_none()));
    drop(running);
    assert!(futures_util::future::try_join_all(waits).await.is_ok());
}

#[tokio::test]
async fn lists_leave_disk_reads_to_other_connections_and_to_gets() {
    let reads = large_reads(&FakeNode::new(1));
    let ticket = |connection: &Arc<Peer>| {
        reads.ticket(Reader { connection: Arc::clone(connection), revision: 1, has_written: false })
    };
    let disk = Arc::new(tokio::sync::RwLock::new(()));
    let _stalled = disk.write().await;
    let (started, mut starts) = mpsc::unbounded_channel();
    for share in [OWN_LIST_READS_MAX, LIST_READS_MAX - OWN_LIST_READS_MAX] {
        let connection = Arc::default();
        for _ in 0..DISK_READS_MAX {
            let list = ticket(&connection);
            let disk = Arc::clone(&disk);
            let started = started.clone();
            tokio::spawn(async move { list.read_disk(move || (started.send(()), drop(disk.blocking_read()))).await });
        }
        for _ in 0..share {
            starts.recv().await.expect("each connection has its share");
        }
    }
    let mut get = ticket(&Arc::default());
    get.is_list = false;
    tokio::time::timeout(Duration::from_secs(60), get.read_disk(|| {})).await.expect("it does not wait for lists");
    assert!(starts.is_empty());
}

#[tokio::test]
async fn a_burst_of_gets_from_disk_takes_turns_instead_of_memory() {
    const GETS: usize = 1_000;
    let mut cluster = Cluster::new(1, |config| {
        config.value_budget_bytes = Some(0);
        config.value_file_bytes = 1;
    });
    cluster.run_ms(3_000);
    let put = pb::PutRequest { key: "a".into(), value: vec![1; 30_000].into(), ..Default::default() };
    cluster.ask(0, Request::Put(put)).expect("it writes");
    cluster.run_ms(100);
    let view = cluster.node(0).view();
    let reads = large_reads(&FakeNode::new(GETS));
    for count in [1, GETS] {
        let connections = Vec::from_iter((0..count).map(|_| Arc::default()));
        let get = async |number: usize| {
            let request = ReadRequest::Range(pb::RangeRequest { key: "a".into(), ..Default::default() });
            let unread = Unread { request, view: view.clone(), header: Default::default() };
            reads.answer(&connections[number % count], unread).await.err().map(|error| error.status())
        };
        // This cluster has no reader of value files, so a get that reaches the disk fails there.
        let errors = futures_util::future::join_all((0..GETS).map(get)).await;
        assert_eq!(errors, vec![Some(Status::ValueUnreadable); GETS], "{count} connections");
    }
}
