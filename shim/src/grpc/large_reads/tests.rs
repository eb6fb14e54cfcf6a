//! Tests the memory limits of large reads (contract, section 1, "Large reads").

use detcd_core::proto::etcdserverpb as pb;
use detcd_core::state_machine::{Command, StateMachine};

use super::*;
use crate::runtime::fake_node::FakeNode;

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
        ticket.hold(bytes).map(|()| ticket)
    };
    assert_eq!(hold(BUDGET / 2 + 1, false).err(), Some(Status::TooManyRequests));
    let greedy = [BUDGET / 2, BUDGET / 4].map(|bytes| hold(bytes, false).expect("within the limits"));
    assert_eq!(reads.memory.held_bytes(), BUDGET / 4 * 3);
    assert_eq!(hold(BUDGET / 8, false).err(), Some(Status::TooManyRequests));
    assert!(hold(BUDGET / MODEST_PARTS, false).is_ok());
    assert!(hold(BUDGET / 4, true).is_ok());
    assert_eq!(hold(BUDGET / 4 + 1, true).err(), Some(Status::Timeout), "the write has taken effect");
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
    let read = async |pieces: Result<Pieces, Status>| pieces.expect("admitted").try_collect::<Vec<_>>().await;
    let stalled = [open().await, open().await];
    assert_eq!(open().await.err(), Some(Status::TooManyRequests));
    assert_eq!(reads.memory.held_bytes(), 0);
    for pieces in stalled {
        assert_eq!(read(pieces).await.expect_err("evicted").code, grpc::Code::ResourceExhausted);
    }
    assert!(read(open().await).await.expect("it has waited").concat().len() > BUDGET / 3 * 2);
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
