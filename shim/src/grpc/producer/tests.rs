//! Tests how `RangeStream` and `Snapshot` end when the client is slow, the task fails or the member stops.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use detcd_core::StoreView;
use detcd_core::api::ReadRequest;
use detcd_core::proto::etcdserverpb as pb;
use detcd_wire::{IntoPart, Many};
use futures_util::TryStreamExt;

use super::*;
use crate::driver::fake_node::FakeNode;
use crate::driver::inbox::{Answer, Item};
use crate::grpc::backup::BACKUPS_MAX;
use crate::grpc::large_reads::tests::large_reads;
use crate::grpc::{CallMetadata, Services};

const HOUR: Duration = Duration::from_secs(3600);

fn services(fake: &FakeNode) -> (Arc<Services>, watch::Sender<bool>) {
    let (stop, stopping) = watch::channel(false);
    let users = crate::users::Users::new(fake.calls.host().clone(), &Default::default()).expect("no keys");
    (Services::new(large_reads(fake), users, stopping, Duration::from_secs(1), 1 << 20), stop)
}

/// Asks for a backup, and answers its linearizable read in the node's place.
async fn backup(fake: &FakeNode, services: &Arc<Services>) -> Result<Produced<pb::SnapshotResponse>, Status> {
    let backup = tokio::spawn(Arc::clone(services).snapshot(CallMetadata::default(), pb::SnapshotRequest {}));
    tokio::time::sleep(Duration::from_millis(1)).await;
    let Some(Item::Call { waiting, .. }) = fake.take().pop() else { panic!("a call is expected") };
    waiting.answer(Answer::Reply(Ok(api::Response::Range(pb::RangeResponse::default()))));
    backup.await.expect("no panic")
}

/// Reads a stream as a transport does, and returns the number of messages and the final status.
async fn read<M: Send + 'static>(stream: Produced<M>) -> (usize, Code)
where
    Part<M>: IntoPart,
{
    let (mut parts, mut messages) = (Many::new(stream.map_ok(IntoPart::into_part)), 0);
    loop {
        match parts.part().await {
            Ok(Part::Message(_)) => messages += 1,
            Ok(Part::Finished) => return (messages, Code::Ok),
            Err(status) => return (messages, status.code),
        }
    }
}

#[tokio::test]
async fn a_task_that_panics_or_is_aborted_fails_its_stream() {
    let host = Host::start();
    let panics = Produced::spawn(&host, |sender| async move {
        sender.send(()).await.expect("the stream is open");
        panic!("a bug")
    });
    assert_eq!(read(panics).await, (1, Code::Internal));
    let mut aborted = Produced::<()>::spawn(&host, |_| std::future::pending());
    aborted._task = host.spawn(async {});
    assert_eq!(read(aborted).await, (0, Code::Internal));
}

#[tokio::test(start_paused = true)]
async fn a_client_that_pauses_for_an_hour_gets_the_whole_backup_and_range() {
    let fake = FakeNode::new(1);
    let (services, _stop) = services(&fake);
    let (messages, code) = read(backup(&fake, &services).await.expect("a stream")).await;
    assert!(messages > 1 && code == Code::Ok, "{messages} {code:?}");
    let backup = backup(&fake, &services).await.expect("a stream");
    let request = pb::RangeRequest { key: "a".into(), ..Default::default() };
    let range = tokio::spawn(services.range_stream(CallMetadata::default(), request.clone()));
    tokio::time::sleep(Duration::from_millis(1)).await;
    let Some(Item::Call { waiting, .. }) = fake.take().pop() else { panic!("a call is expected") };
    let (request, view) = (ReadRequest::Range(request), StoreView::default());
    waiting.answer(Answer::Read { request, view, header: Default::default() });
    let range = range.await.expect("no panic").expect("a stream");
    tokio::time::sleep(HOUR).await;
    assert_eq!(read(backup).await, (messages, Code::Ok));
    assert_eq!(read(range).await, (1, Code::Ok));
}

#[tokio::test(start_paused = true)]
async fn stalled_backups_fail_when_another_needs_a_slot_or_the_member_stops() {
    let fake = FakeNode::new(1);
    let (services, stop) = services(&fake);
    let mut stalled = Vec::new();
    for _ in 0..BACKUPS_MAX {
        stalled.push(backup(&fake, &services).await.expect("a free slot"));
    }
    tokio::time::sleep(STALL_TIMEOUT / 2).await;
    assert_eq!(
        backup(&fake, &services).await.err(),
        Some(to_grpc(api::Status::TooManyRequests)),
        "none is stalled yet"
    );
    tokio::time::sleep(STALL_TIMEOUT).await;
    let newest = backup(&fake, &services).await.expect("the stalled ones are evicted");
    for stream in stalled {
        assert_eq!(read(stream).await, (1, Code::ResourceExhausted));
    }
    tokio::time::sleep(HOUR).await;
    stop.send_replace(true);
    tokio::time::sleep(Duration::from_millis(1)).await;
    assert_eq!(read(newest).await, (1, Code::Unavailable));
}

#[tokio::test(start_paused = true)]
async fn a_stalled_stream_does_not_pin_compacted_history() {
    let (host, is_compacted) = (Host::start(), Arc::new(AtomicBool::new(false)));
    let (stalled, flag) = (Stalled::new(&host, RANGE_EVICTABLE_AFTER), Arc::clone(&is_compacted));
    let stream = Produced::spawn(&host, move |sender| async move {
        loop {
            stalled.reserve(&sender, |_| flag.load(Ordering::Relaxed)).await?.send(());
        }
    });
    tokio::time::sleep(HOUR).await;
    assert_eq!(Arc::strong_count(&is_compacted), 2, "the task still runs");
    tokio::time::sleep(STALL_TIMEOUT / 4).await;
    is_compacted.store(true, Ordering::Relaxed);
    tokio::time::sleep(2 * COMPACTION_POLL_INTERVAL).await;
    assert_eq!(Arc::strong_count(&is_compacted), 1, "the task has ended without waiting for the client");
    assert_eq!(read(stream).await, (1, Code::OutOfRange));
}

/// Contract, section 1, "Slow readers".
#[tokio::test(start_paused = true)]
async fn a_backup_fails_near_the_alarm_if_much_has_been_swept_since_it_began() {
    use detcd_core::MemoryUse;
    use detcd_core::state_machine::{Command, StateMachine};

    use crate::driver::member_status::MemoryStatus;

    for (used_percent, value_bytes, expected) in
        [(87, 2_000, Code::OutOfRange), (86, 2_000, Code::Ok), (87, 500, Code::Ok)]
    {
        let fake = FakeNode::new(1);
        let mut machine = StateMachine::default();
        let mut apply = |request| {
            machine.apply(machine.applied().next(), &Command::from(request));
            fake.published().publish_view(machine.view());
        };
        for bytes in [value_bytes, 0] {
            let put = Some(pb::PutRequest { key: "k".into(), value: vec![0; bytes].into(), ..Default::default() });
            apply(pb::InternalRaftRequest { put, ..Default::default() });
        }
        let (services, _stop) = services(&fake);
        let stream = backup(&fake, &services).await.expect("a slot");
        tokio::time::sleep(Duration::from_secs(1)).await;
        let compaction = Some(pb::CompactionRequest { revision: 3, physical: false });
        apply(pb::InternalRaftRequest { compaction, ..Default::default() });
        let memory = MemoryUse { used_bytes: used_percent * 1_000, limit_bytes: 100_000 };
        MemoryStatus::publish(fake.published(), memory, memory);
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(read(stream).await.1, expected, "{value_bytes} bytes at {used_percent} %");
    }
}
