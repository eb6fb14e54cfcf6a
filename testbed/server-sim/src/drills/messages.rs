//! Drills with large messages.

// `flow_control` requires: 1 Protocols of a client port; 1 Calls cancelled by the client
// `large_values` requires: 1 Protocols of a client port; 1 Encoding
// `large_values` requires: 1 Memory for incomplete requests and unread responses, shared by all connections
// `large_values` requires: 1 Compression and grpc-timeout; 3 JSON gateway
// `size_limits` requires: 1 Size of a client message
// `size_limits` requires: 1 Memory for incomplete requests and unread responses, shared by all connections
// `size_limits` forbids: 1 Size of a client message; 1 Size of a write, encoded as a log entry; 3 JSON gateway

use bytes::Bytes;
use detcd_core::api::{Code, Status};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::proto::mvccpb::KeyValue;
use detcd_sim::prng::nth;

use super::{Drill, DrillResult, or_retry, skip_unless};
use crate::clients::frames;
use crate::clients::raw::{DELETE, End, PUT, RANGE};

/// The default of `--max-request-bytes`, and the limit on a message that follows from it.
const REQUEST_BYTES_MAX: usize = 1_572_864;
const MESSAGE_BYTES_MAX: usize = REQUEST_BYTES_MAX + (512 << 10);

/// Returns bytes of all values, which do not compress.
pub(super) fn noise(draw: u64, bytes: usize) -> Bytes {
    (0..).flat_map(|n| nth(draw, n).to_le_bytes()).take(bytes).collect()
}

/// Large values that are written over one protocol come back unchanged over another, from any member.
pub(super) async fn large_values(drill: &Drill) -> DrillResult {
    // A value that takes many round trips to send would delay the Raft heartbeats queued behind it.
    let bytes_max = (512 << drill.pick(0, 11)).min(8 * drill.world.settings.socket_buffer_bytes).min(300 << 10);
    let (writer, reader) = (drill.session(1).await?, drill.session_anywhere(2).await?);
    let mut written = Vec::new();
    for n in 0..1 + drill.pick(3, 6) as u64 {
        let value = noise(nth(drill.draw, n), bytes_max - drill.pick(10 + n, bytes_max / 4));
        written.push((drill.key(n), value.clone(), drill.put(&writer, drill.key(n), value).await?));
    }
    let is_written =
        |kvs: Vec<KeyValue>| kvs.into_iter().map(|it| (it.key, it.value, it.mod_revision)).eq(written.clone());
    let range: pb::RangeResponse = reader.unary(RANGE, &drill.keys()).await?;
    ensure!(range.count == written.len() as i64 && is_written(range.kvs), "a range returns other values than written");
    if drill.flip(4) {
        let deleted: pb::DeleteRangeResponse = writer.unary(DELETE, &drill.deletion(true)).await?;
        ensure!(is_written(deleted.prev_kvs), "a deletion returns other values than written");
    }
    Ok(())
}

/// A message of the maximum size is served, and a larger one is refused. So is a write above its own limit.
pub(super) async fn size_limits(drill: &Drill) -> DrillResult {
    let settings = &drill.world.settings;
    skip_unless(settings.memory_budget_bytes >= 3 << 20 && settings.socket_buffer_bytes >= 64 << 10)?;
    let session = drill.session(0).await?;
    // The tag and the length of the key take four bytes.
    let read = |bytes: usize| pb::RangeRequest { key: vec![b'k'; bytes - 4].into(), ..Default::default() };
    let is_exhausted = |end: &End| end.has_code(Code::ResourceExhausted);
    let (result, is_expected): (_, &dyn Fn(&End) -> bool) = match drill.pick(1, 3) {
        0 => return Ok(session.unary::<pb::RangeResponse>(RANGE, &read(MESSAGE_BYTES_MAX)).await.map(drop)?),
        1 => (session.request(RANGE, &read(MESSAGE_BYTES_MAX + 1)).await?.next().await, &is_exhausted),
        _ => {
            let put =
                pb::PutRequest { key: drill.key(0), value: vec![0; REQUEST_BYTES_MAX].into(), ..Default::default() };
            (session.request(PUT, &put).await?.next().await, &|end| end.is(Status::RequestTooLarge))
        }
    };
    ensure!(result.is_err(), "a request above the size limit succeeds");
    retry_unless!(result.as_ref().is_err_and(is_expected), "a request above the size limit ends with {result:?}");
    Ok(())
}

/// A connection stays usable, however many bytes its failed calls had.
pub(super) async fn flow_control(drill: &Drill) -> DrillResult {
    or_retry(frames::spend_window(&drill.clients, drill.machine, drill.draw).await, "sending more than one window")
}
