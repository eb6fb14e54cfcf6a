//! Drills of streaming calls.

// `abandoned_calls` requires: 1 Slow readers; 1 Concurrent RangeStream calls; 1 Calls cancelled by the client
// `abandoned_calls` requires: 1.5 Snapshot
// `backup` requires: 1.5 Snapshot
// `keep_alives` requires: 1 End of a stream; 1.3 KeepAlive
// `watchers` requires: 1 Encoding; 1 Watch streams; 3 WebSocket; 6 Watches

use bytes::Bytes;
use detcd_core::proto::etcdserverpb::{self as pb, watch_request::RequestUnion};
use detcd_core::proto::mvccpb::{self, event::EventType};
use detcd_sim::check::recovery::compare_restored;
use detcd_sim::prng::nth;
use detcd_sim::sorted::SortedMap;
use futures_util::future::join_all;

use super::messages::noise;
use super::{Drill, DrillError, DrillResult, or_retry, skip_unless};
use crate::check::restored_view;
use crate::clients::raw::{Call, DELETE, GRANT, KEEP_ALIVE, Protocol, RANGE, RANGE_STREAM, SNAPSHOT, WATCH, encode};
use crate::clients::{all_keys, streams};
use crate::host::world::{MS, sleep};

const WATCHED_PUTS: usize = 8;
/// Twice the credit of a watch stream, and a little more than the flow control window of a request stream.
const LONG_STREAM_BYTES: usize = 1_100 << 10;
const BACKUPS_MAX: usize = 4;

/// The type, key, value and revision of an event, and the previous value.
type Change = (EventType, Bytes, Bytes, i64, Option<Bytes>);

fn watch_request(request: RequestUnion) -> pb::WatchRequest {
    pb::WatchRequest { request_union: Some(request) }
}

/// Returns the request that creates a watcher on the keys of the drill.
pub(super) fn watch_keys(drill: &Drill, watch_id: i64) -> pb::WatchRequest {
    let (pb::RangeRequest { key, range_end, .. }, fragment) = (drill.keys(), watch_id % 2 == 0);
    let create = pb::WatchCreateRequest { key, range_end, watch_id, fragment, prev_kv: true, ..Default::default() };
    watch_request(RequestUnion::CreateRequest(create))
}

/// Many watchers share a stream whose client is slow to read. Each gets all its events unless it was canceled, even if
/// the client half-closes the stream.
pub(super) async fn watchers(drill: &Drill) -> DrillResult {
    let (count, writer) = (2 + drill.pick(0, 24) as i64, drill.session_anywhere(1).await?);
    let mut call = drill.session(2).await?.open(WATCH).await?;
    (1..=count).for_each(|id| call.send(&watch_keys(drill, id)));
    call.send(&watch_request(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 1 })));
    for (id, is_create) in (1..=count).map(|id| (id, true)).chain([(1, false)]) {
        let response: pb::WatchResponse = call.receive().await?;
        retry_unless!(response.cancel_reason.is_empty(), "watcher {id} is canceled: {}", response.cancel_reason);
        let answers = (response.watch_id, response.created, response.canceled) == (id, is_create, !is_create);
        ensure!(answers, "a request about watcher {id} is answered with {response:?}");
    }
    let is_half_closed = drill.flip(3);
    if is_half_closed {
        call.close();
    }
    let value_bytes = if drill.flip(4) { LONG_STREAM_BYTES / (2 * WATCHED_PUTS * (count - 1) as usize) } else { 10 };
    let (mut puts, mut deletions) = (Vec::<Change>::new(), Vec::new());
    for n in 0..WATCHED_PUTS {
        let (key, value) = (drill.key(n), noise(nth(drill.draw, n as u64), value_bytes));
        puts.push((EventType::Put, key.clone(), value.clone(), drill.put(&writer, key, value).await?, None));
    }
    let deleted: pb::DeleteRangeResponse = writer.unary(DELETE, &drill.deletion(false)).await?;
    let last = deleted.header.unwrap_or_default().revision;
    for (_, key, value, ..) in &puts {
        deletions.push((EventType::Delete, key.clone(), Bytes::new(), last, Some(value.clone())));
    }
    let expected = (2..=count).map(|id| (id, [&puts[..], &deletions].concat())).collect();
    receive_all(drill, &mut call, expected).await?;
    if !is_half_closed {
        call.send(&watch_request(RequestUnion::ProgressRequest(pb::WatchProgressRequest {})));
        let response: pb::WatchResponse = call.receive().await?;
        let is_progress = response.watch_id == -1 && response.header.unwrap_or_default().revision >= last;
        ensure!(is_progress, "a progress request after revision {last} is answered with {response:?}");
    }
    Ok(())
}

/// Receives exactly these changes for each watcher.
async fn receive_all(drill: &Drill, call: &mut Call, mut expected: SortedMap<i64, Vec<Change>>) -> DrillResult {
    while expected.values().any(|changes| !changes.is_empty()) {
        let response: pb::WatchResponse = call.receive().await?;
        skip_unless(response.compact_revision == 0 || !drill.world.compacts_itself())?;
        let (id, changes) = (response.watch_id, expected.entry(response.watch_id).or_default());
        ensure!(!response.events.is_empty() && (id % 2 == 0 || !response.fragment), "watcher {id} gets {response:?}");
        for event @ mvccpb::Event { kv, prev_kv, .. } in &response.events {
            let (kv, previous) = (kv.clone().unwrap_or_default(), prev_kv.as_ref().map(|kv| kv.value.clone()));
            // The previous value may be missing because auto-compaction has removed it.
            let previous =
                previous.or(changes.first().filter(|_| drill.world.compacts_itself()).and_then(|it| it.4.clone()));
            let change = (event.r#type(), kv.key, kv.value, kv.mod_revision, previous);
            ensure!(changes.first() == Some(&change), "watcher {id} gets a wrong event at revision {}", change.3);
            changes.remove(0);
        }
    }
    Ok(())
}

/// Renewals that are sent at once are answered in order. The stream ends with OK once the client has closed its side.
pub(super) async fn keep_alives(drill: &Drill) -> DrillResult {
    let session = drill.session(0).await?;
    let grant = pb::LeaseGrantRequest { id: 0, ttl: 100 };
    let lease = session.unary::<pb::LeaseGrantResponse>(GRANT, &grant).await?.id;
    let calls_max = drill.world.plan.nodes.iter().map(|node| node.calls_waiting_max).min().unwrap_or(1);
    let count = (2 << drill.pick(1, 9)).min(calls_max.div_ceil(2));
    let is_long = drill.pick(2, 4) == 0 && drill.world.settings.memory_budget_bytes >= 3 << 20 && count >= 8;
    let padding = if is_long { LONG_STREAM_BYTES / count } else { 0 };
    // The other leases do not exist.
    let ids: Vec<i64> = (0..count).map(|n| if drill.flip(10 + n as u64) { lease } else { -lease - n as i64 }).collect();
    let mut call = session.open(KEEP_ALIVE).await?;
    ids.iter().for_each(|&id| call.send_bytes(encode(session.protocol, &pb::LeaseKeepAliveRequest { id }, padding)));
    call.close();
    for id in ids {
        let response: pb::LeaseKeepAliveResponse = call.receive().await?;
        let ttl = if id == lease { grant.ttl } else { 0 };
        ensure!((response.id, response.ttl) == (id, ttl), "the renewal of lease {id} is answered with {response:?}");
    }
    if session.protocol != Protocol::WebSocket {
        call.finish().await?;
    }
    Ok(())
}

/// Calls that their clients drop at any moment give back their slots. There are more such calls than slots.
pub(super) async fn abandoned_calls(drill: &Drill) -> DrillResult {
    let settings = &drill.world.settings;
    let (method, slots) =
        [(SNAPSHOT, BACKUPS_MAX), (RANGE_STREAM, settings.range_streams_max), (RANGE, 1)][drill.pick(0, 3)];
    let mut session = drill.session(1).await?;
    session.protocol = if method == RANGE_STREAM { Protocol::Grpc } else { session.protocol };
    for n in 0..12 {
        let mut call = session.request(method, &all_keys(0)).await?;
        match drill.flip(10 + n) {
            true => drop(call.next().await),
            false => sleep(MS << drill.pick(30 + n, 7)).await,
        }
    }
    sleep(500 * MS).await;
    let session = session.authorized().await?;
    let slots = slots.min(drill.burst_max()).max(1);
    // Values could exceed the memory that one connection may hold.
    let keys = pb::RangeRequest { keys_only: true, ..all_keys(0) };
    let begin = async |_| session.request(method, &keys).await?.next().await;
    join_all((0..slots).map(begin)).await.into_iter().try_for_each(|first| first.map(drop))?;
    Ok(())
}

/// A backup has the history, leases, users and roles of its member.
pub(super) async fn backup(drill: &Drill) -> DrillResult {
    // Sometimes keep the earlier backup, so that disaster recovery also restores backups taken during faults.
    let (earlier, before) = (drill.clients.last_backup.take(), drill.view());
    let taken = streams::backup(&drill.clients, drill.machine, nth(drill.draw, drill.world.now())).await;
    let file = drill.clients.last_backup.borrow().clone();
    drill.clients.last_backup.replace(earlier.filter(|_| drill.flip(0)).or(file.clone()));
    let restored = restored_view(&or_retry(taken.and(file), "a backup")?).map_err(DrillError::Wrong)?;
    // Skip the comparison if a lease expiry or an auto-compaction has changed the store meanwhile.
    skip_unless(compare_restored(&before, &drill.view()).is_ok())?;
    compare_restored(&before, &restored).map_err(DrillError::Wrong)
}
