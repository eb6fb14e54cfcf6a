//! Drills of streams whose clients stop reading (contract, section 1, "Slow readers", and section 1.5).

// `backup_slots` requires: 1 Slow readers; 1.5 Snapshot
// `backup_slots` forbids: 1 Slow readers; 1.5 Snapshot
// `compacted_readers` requires: 1 Slow readers
// `compacted_readers` forbids: 1 Slow readers
// `range_stream_slots` requires: 1 Slow readers; 1 Concurrent RangeStream calls
// `range_stream_slots` forbids: 1 Slow readers; 1 Concurrent RangeStream calls

use detcd_core::api::{Code, Status};
use detcd_core::proto::etcdserverpb::{self as pb, watch_request::RequestUnion};
use detcd_sim::history::Nanos;
use futures_util::future::{join_all, try_join_all};
use prost::Message as _;
use sha2::{Digest as _, Sha256};

use super::{KEYS, expect, refused};
use crate::clients::raw::{End, Method, Protocol, RANGE, RANGE_STREAM, Received, SNAPSHOT, Session, Stalled, WATCH};
use crate::drills::{Drill, DrillResult, or_retry, skip_unless};
use crate::host::world::{MS, SECOND, sleep};

const BACKUPS_MAX: usize = 4;
const BLOB_BYTES: usize = 32 << 10;
/// After these times without reading, a `RangeStream` and a backup give up their slots.
const RANGE_STALL_MAX: Nanos = 5 * SECOND;
const STALL_MAX: Nanos = 60 * SECOND;
/// The same after a compaction, while memory is scarce. A watch stream may get as much again.
const SCARCE_STALL_MAX: Nanos = 5 * SECOND;
/// A watch stream may keep unread events of this many pieces: 1 MiB by default.
const WATCH_PIECES_MAX: usize = 4;
/// With these, a backup has several blobs, and a client that does not read takes less than one value.
const VALUE_BYTES: usize = 8 << 10;
const WINDOW_BYTES: u32 = 4 << 10;

/// Fills all `slots` of a method with streams that nobody reads. Another call is refused until one of them ends, or, if
/// the drill `waits`, until they have stalled for `stall_max`. Returns the messages of a stream that was resumed.
async fn check_slots(
    drill: &Drill,
    method: Method,
    slots: usize,
    stall_max: Nanos,
    waits: bool,
) -> DrillResult<Vec<Received>> {
    drill.skip_on_slow_links()?;
    drill.fill(VALUE_BYTES).await?;
    let (session, keys) = (drill.slow_session(Protocol::Grpc, WINDOW_BYTES).await?, drill.keys());
    let (began, mut streams) = (drill.world.now(), Vec::new());
    for _ in 0..slots {
        streams.push(session.stall(method, &keys).await?);
    }
    let filled = drill.world.now();
    drill.sleep_after(began, if waits { stall_max - SECOND } else { 0 }).await;
    let surplus = session.stall(method, &keys).await;
    retry_unless!(drill.world.now() - began < drill.true_time(drill.machine, stall_max), "the calls take too long");
    refused(&format!("call {} of {}", slots + 1, method.0), surplus, Status::TooManyRequests)?;
    drill.sleep_after(filled, if waits { stall_max + SECOND } else { 0 }).await;
    let (messages, end) = streams.remove(0).resume().rest().await;
    expect("a stalled stream whose slot nobody has taken", end, End::Ok)?;
    streams.push(session.stall(method, &keys).await?);
    if waits {
        session.stall(method, &keys).await?;
        let (_, end) = streams.remove(0).resume().rest().await;
        retry_unless!(end.has_code(Code::ResourceExhausted), "a stream whose slot was taken ends with {end:?}");
    }
    drop(streams);
    drill.clean_up().await.map(|()| messages)
}

/// `RangeStream` calls have a limited number of slots, which they lose to new calls after 5 s without reading.
pub(super) async fn range_stream_slots(drill: &Drill) -> DrillResult {
    let slots = drill.world.settings.range_streams_max;
    // More would run out of memory first.
    skip_unless(slots <= 16)?;
    check_slots(drill, RANGE_STREAM, slots, RANGE_STALL_MAX, true).await.map(drop)
}

/// Backups have four slots, which they lose after 60 s. A backup comes in blobs of 32 KiB, and ends with its SHA-256.
pub(super) async fn backup_slots(drill: &Drill) -> DrillResult {
    let messages = check_slots(drill, SNAPSHOT, BACKUPS_MAX, STALL_MAX, drill.is_thorough(4)).await?;
    let decode = |message| match message {
        Received::Protobuf(bytes) => pb::SnapshotResponse::decode(bytes).ok(),
        Received::Json(_) => None,
    };
    let mut blobs: Vec<_> = or_retry(messages.into_iter().map(decode).collect(), "decoding a backup")?;
    let checksum = blobs.pop().unwrap_or_default();
    let file = blobs.iter().map(|it| &it.blob[..]).collect::<Vec<_>>().concat();
    let has_checksum = checksum.blob[..] == Sha256::digest(&file)[..] && checksum.remaining_bytes == 0;
    ensure!(has_checksum && file.len() > KEYS * VALUE_BYTES, "a backup of {} bytes ends with {checksum:?}", file.len());
    let mut left = file.len();
    for pb::SnapshotResponse { blob, remaining_bytes, version, .. } in blobs {
        ensure!(blob.len() == left.min(BLOB_BYTES), "a blob has {} of the remaining {left} bytes", blob.len());
        left -= blob.len();
        ensure!(remaining_bytes == left as u64, "a blob says that {remaining_bytes} bytes remain instead of {left}");
        ensure!(version == "3.7.0", "a blob has the storage version {version:?}");
    }
    Ok(())
}

/// A stalled call, with the number of events that it has to get if it is a watch stream.
struct Reader {
    method: Method,
    stalled: Stalled,
    events: usize,
}

impl Reader {
    /// Starts a watcher that replays the events of these revisions.
    async fn watch(drill: &Drill, session: &Session<'_>, revisions: &[i64]) -> DrillResult<Reader> {
        let pb::RangeRequest { key, range_end, .. } = drill.keys();
        let create = pb::WatchCreateRequest { key, range_end, start_revision: revisions[0], ..Default::default() };
        let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        Ok(Reader { method: WATCH, stalled: session.stall(WATCH, &request).await?, events: revisions.len() })
    }

    /// Starts one call of each kind that keeps old records in memory.
    async fn of_each_kind(drill: &Drill, session: &Session<'_>, revisions: &[i64]) -> DrillResult<Vec<Reader>> {
        let mut readers = vec![Reader::watch(drill, session, revisions).await?];
        for method in [RANGE, RANGE_STREAM, SNAPSHOT] {
            readers.push(Reader { method, stalled: session.stall(method, &drill.keys()).await?, events: 0 });
        }
        Ok(readers)
    }

    /// Reads the rest, which must be complete unless the member `has_released` it.
    async fn check(self, has_released: bool) -> DrillResult {
        let method = self.method;
        let end = self.read_on().await;
        let is_expected = match method {
            _ if !has_released => end == End::Ok,
            WATCH => end.has_code(Code::Unavailable),
            _ => end.is(Status::Compacted),
        };
        let expected = if has_released { "too long" } else { "an allowed time" };
        retry_unless!(is_expected, "{} ends with {end:?} after a stall of {expected}", method.0);
        Ok(())
    }

    async fn read_on(self) -> End {
        let (mut call, mut events) = (self.stalled.resume(), 0);
        loop {
            if self.method != WATCH {
                break call.rest().await.1;
            }
            match call.receive::<pb::WatchResponse>().await {
                Ok(response) => events += response.events.len(),
                Err(end) => break end,
            }
            if events == self.events {
                break End::Ok;
            }
        }
    }
}

/// A stalled response fails once its revision is compacted and it has stalled for 60 s, or for 5 to 10 s while memory
/// is scarce. It does not fail sooner, or without a compaction, or if it is a watch stream with few unread events.
pub(super) async fn compacted_readers(drill: &Drill) -> DrillResult {
    skip_unless(!drill.world.compacts_itself())?;
    drill.skip_on_slow_links()?;
    let is_scarce = !drill.is_thorough(4);
    drill.world.lock().machines[drill.machine].memory.is_scarce = is_scarce;
    let result = stall_readers(drill, if is_scarce { SCARCE_STALL_MAX } else { STALL_MAX }, drill.pick(1, 4) > 0).await;
    drill.world.lock().machines[drill.machine].memory.is_scarce = false;
    result.and(drill.clean_up().await)
}

async fn stall_readers(drill: &Drill, stall_max: Nanos, compacts: bool) -> DrillResult {
    let (revisions, session) =
        (drill.fill(VALUE_BYTES).await?, drill.slow_session(Protocol::Grpc, WINDOW_BYTES).await?);
    let few = (WATCH_PIECES_MAX * drill.world.settings.response_piece_bytes / (VALUE_BYTES + 200)).max(1);
    let modest = Reader::watch(drill, &session, &revisions[KEYS - few..]).await?;
    let has_value_files = drill.view().has_value_files();
    let late = Reader::of_each_kind(drill, &session, &revisions).await?;
    let began = drill.world.now();
    let early = Reader::of_each_kind(drill, &session, &revisions).await?;
    // The watchers need a moment to replay their events.
    sleep(500 * MS).await;
    if compacts {
        drill.compact().await?;
    }
    drill.sleep_after(began, stall_max - 3 * SECOND / 2).await;
    let early = try_join_all(early.into_iter().map(|reader| reader.check(false)));
    let late = async {
        drill.sleep_after(began, stall_max + SCARCE_STALL_MAX + SECOND).await;
        join_all(late.into_iter().map(|reader| reader.check(compacts))).await.into_iter().collect::<DrillResult>()
    };
    tokio::try_join!(biased; early, late)?;
    // Even a few events are released if they keep a value file on the disk.
    let end = modest.read_on().await;
    let is_released = compacts && has_value_files && end.has_code(Code::Unavailable);
    retry_unless!(end == End::Ok || is_released, "a watch with few unread events ends with {end:?}");
    Ok(())
}
