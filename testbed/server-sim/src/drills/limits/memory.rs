//! Drills of the memory for large reads and unread responses (contract, section 1).

// `large_reads` requires: 1 Large reads; 1 Beyond the limits
// `large_reads` forbids: 1 Large reads; 1 Beyond the limits
// `oversized_responses` requires: 1 Beyond the limits
// `oversized_responses` forbids: 1 Beyond the limits
// `shared_read_memory` requires: 1 Beyond the limits
// `shared_read_memory` forbids: 1 Slow readers
// `unread_responses` requires: 1 Memory for incomplete requests and unread responses, shared by all connections
// `unread_responses` forbids: 1 Memory for incomplete requests and unread responses, shared by all connections

use detcd_core::api::{Code, Status};
use detcd_core::proto::etcdserverpb::{self as pb, request_op::Request as Op};
use detcd_sim::history::Nanos;
use futures_util::future::join;

use super::{DELAY_MAX, KEYS, expect, refused};
use crate::clients::probes;
use crate::clients::raw::{Call, DELETE, End, Protocol, RANGE, RANGE_STREAM, Session, Stalled, TXN};
use crate::drills::connections::STALL_TIMEOUT;
use crate::drills::messages::noise;
use crate::drills::{Drill, DrillResult, or_retry, skip_unless};
use crate::host::world::{MS, SECOND, within};

/// The size of the last value. A read of all keys reserves that much, but its client stalls at the short ones.
const LARGE_BYTES: usize = 64 << 10;
/// The size of a value that is copied for each of its readers. They share one of [`LARGE_BYTES`].
const COPIED_BYTES: usize = 30 << 10;
const WINDOW_BYTES: u32 = 1 << 10;
/// More than a read holds beside its piece, and more than one holds while it waits.
const REQUEST_BYTES_MAX: usize = 6 << 10;
/// A read is large if it visits more than one key for this many bytes of a piece: 1,024 keys by default.
const PIECE_BYTES_PER_KEY: usize = 256;
/// One read can always wait for each of this many bytes of the budget.
const BUDGET_BYTES_PER_WAITER: usize = 16 << 10;
const STALL_MAX: Nanos = 5 * SECOND;
const WRITE_WAIT_MAX: Nanos = 60 * SECOND;

/// Reads whose client has stopped reading, and which keep their memory.
struct Hoard<'a> {
    session: Session<'a>,
    reads: Vec<Stalled>,
}

/// Returns the request for all keys. It is serializable, so that it waits for nothing but memory.
fn all(drill: &Drill) -> pb::RangeRequest {
    pb::RangeRequest { serializable: true, ..drill.keys() }
}

/// Returns how many reads can always wait for memory.
fn waiting_places(drill: &Drill) -> usize {
    drill.world.settings.memory_budget_bytes / BUDGET_BYTES_PER_WAITER
}

impl<'a> Hoard<'a> {
    async fn new(drill: &'a Drill, count: usize) -> DrillResult<Hoard<'a>> {
        let mut hoard = Hoard { session: drill.slow_session(Protocol::Grpc, WINDOW_BYTES).await?, reads: Vec::new() };
        hoard.grow_to(drill, count).await.map(|()| hoard)
    }

    async fn grow_to(&mut self, drill: &Drill, count: usize) -> DrillResult {
        while self.reads.len() < count {
            self.reads.push(self.session.stall(RANGE, &all(drill)).await?);
        }
        Ok(())
    }

    /// Writes the keys, and takes as much memory as one connection may. Also returns how much each read holds, and when
    /// the first one began.
    async fn half(drill: &'a Drill) -> DrillResult<(Hoard<'a>, usize, Nanos)> {
        drill.skip_on_slow_links()?;
        drill.fill(1 << 10).await?;
        drill.put(&drill.grpc().await?, drill.key("large"), noise(drill.draw, LARGE_BYTES)).await?;
        let (began, mut hoard) = (drill.world.now(), Hoard::new(drill, 1).await?);
        let metrics = or_retry(probes::scrape(&drill.clients, drill.machine).await, "a scrape")?;
        let bytes = probes::metric(&metrics, "detcd_server_large_reads_bytes").unwrap_or_default() as usize;
        let is_one_piece = (LARGE_BYTES..LARGE_BYTES + REQUEST_BYTES_MAX).contains(&bytes);
        retry_unless!(is_one_piece, "a read whose largest value has {LARGE_BYTES} bytes reserves {bytes}");
        hoard.grow_to(drill, drill.world.settings.memory_budget_bytes / 2 / bytes).await?;
        Ok((hoard, bytes, began))
    }

    /// Makes reads that wait for memory, until none is left even for a request. Returns them with their starts.
    async fn exhaust(&self, drill: &Drill) -> DrillResult<Vec<(Nanos, Call)>> {
        let mut waiting = Vec::new();
        let places = waiting_places(drill);
        let barrier = pb::RangeRequest { serializable: true, ..drill.one_key("none") };
        let first_timeout = drill.world.now() + drill.true_time(drill.machine, drill.request_timeout());
        for sent in 1..=places {
            let call = self.session.request(RANGE, &all(drill)).await?;
            waiting.push((drill.world.now(), call));
            if sent % drill.burst_max() == 0 {
                self.session.unary::<pb::RangeResponse>(RANGE, &barrier).await?;
            }
        }
        loop {
            // A read that times out frees its place. With auth, each call first logs in, which may take too long.
            skip_unless(drill.world.now() + SECOND < first_timeout)?;
            let mut call = self.session.request(RANGE, &all(drill)).await?;
            let began = drill.world.now();
            match within(20 * MS + 2 * drill.round_trip(), call.next()).await {
                Some(result) => break refused("a read without memory", result, Status::TooManyRequests)?,
                None => waiting.push((began, call)),
            }
            retry_unless!(waiting.len() < places + (LARGE_BYTES >> 10), "any number of reads wait for memory");
        }
        Ok(waiting)
    }
}

/// A connection's large reads get half of the memory budget. Further ones wait for memory until their timeout, or fail
/// at once if there is none for their request. Reads that are not large are served all the same.
pub(super) async fn large_reads(drill: &Drill) -> DrillResult {
    // A read of a value on disk needs memory, however small it is.
    skip_unless(drill.world.plan.nodes[drill.machine].value_budget_bytes.is_none())?;
    skip_unless(!drill.world.compacts_itself())?;
    // The first read must still be waiting after the last burst.
    let bursts_max = (drill.request_timeout() / 2 / (drill.round_trip() + 10 * MS)) as usize;
    skip_unless(waiting_places(drill) <= bursts_max * drill.burst_max())?;
    let (mut hoard, ..) = Hoard::half(drill).await?;
    let count = hoard.reads.len();
    let mut call = hoard.session.request(RANGE, &all(drill)).await?;
    let early = within(SECOND, call.next()).await.map(|result| result.map(drop));
    ensure!(early != Some(Ok(())), "a connection holds more than half of the memory for reads");
    hoard.reads.pop();
    expect("the keys of a read that has waited", call.receive::<pb::RangeResponse>().await?.kvs.len(), KEYS + 1)?;
    call.finish().await?;
    hoard.grow_to(drill, count).await?;
    let waiting = hoard.exhaust(drill).await?;
    check_which_are_large(drill, &hoard.session).await?;
    for (began, mut call) in waiting {
        check_wait(drill, began, drill.request_timeout(), &mut call, Status::TooManyRequests).await?;
    }
    check_deletion(drill, &hoard.session).await?;
    expect("a stalled read that holds up no other connection", hoard.reads.remove(0).resume().rest().await.1, End::Ok)?;
    drop(hoard);
    drill.clean_up().await
}

/// Returns a transaction that deletes the drill's keys and returns them. It is large whatever their size, because it
/// also reads at a given revision.
fn large_deletion(drill: &Drill) -> pb::TxnRequest {
    let read = pb::RangeRequest { revision: drill.view().revision(), count_only: true, ..drill.keys() };
    let operations = [Op::RequestRange(read), Op::RequestDeleteRange(drill.deletion(true))];
    pb::TxnRequest { success: operations.map(|op| pb::RequestOp { request: Some(op) }).into(), ..Default::default() }
}

/// Deletes the keys on a connection that has no memory left. A large response waits for 60 s, and another one does not.
async fn check_deletion(drill: &Drill, session: &Session<'_>) -> DrillResult {
    let node = &drill.world.plan.nodes[drill.machine];
    // The response to a write is large above this many keys and KiB together: 1,000 by default.
    let (cost_max, cost) = (node.scan_keys_max / 1_000, (2 * KEYS + 1 + (LARGE_BYTES >> 10)) as u64);
    if !drill.is_thorough(4) {
        // A deletion that is applied in slices is large, too.
        if cost <= cost_max.min(node.apply_slice_keys) {
            session.unary::<pb::DeleteRangeResponse>(DELETE, &drill.deletion(true)).await?;
        }
        return Ok(());
    }
    let mut call = match cost > cost_max {
        true => session.request(DELETE, &drill.deletion(true)).await?,
        false => session.request(TXN, &large_deletion(drill)).await?,
    };
    check_wait(drill, drill.world.now(), WRITE_WAIT_MAX, &mut call, Status::Timeout).await?;
    ensure!(drill.view().get(&drill.key("large")).is_none(), "a deletion that waits for memory is not applied");
    Ok(())
}

/// Checks that a call waits for `timeout` by the member's clock, and then fails with `status`.
async fn check_wait(drill: &Drill, began: Nanos, timeout: Nanos, call: &mut Call, status: Status) -> DrillResult {
    // A call does not wait so long for its next message.
    drill.sleep_after(began, timeout - 100 * MS).await;
    let timeout = drill.true_time(drill.machine, timeout);
    refused(
        "a call without memory",
        drill.check_timeout("the wait for memory", began, timeout, call.next()).await?,
        status,
    )
}

/// Makes reads on a connection that has no memory left. Exactly the large ones fail.
async fn check_which_are_large(drill: &Drill, session: &Session<'_>) -> DrillResult {
    let keys_max = drill.world.settings.response_piece_bytes / PIECE_BYTES_PER_KEY;
    let old = drill.view().get(&drill.key("00")).map_or(0, |kv| kv.mod_revision);
    let first = pb::RangeRequest { range_end: drill.key("01"), keys_only: true, ..all(drill) };
    let last = pb::RangeRequest { key: drill.key("large"), ..all(drill) };
    let single = |name| pb::RangeRequest { serializable: true, ..drill.one_key(name) };
    // The first case needs a piece in which a short read fits. The filter of the second one leaves an empty response.
    let cases = [
        (keys_max >= 8, first.clone(), false),
        (keys_max < KEYS, pb::RangeRequest { min_mod_revision: i64::MAX, ..all(drill) }, true),
        (true, pb::RangeRequest { revision: old, ..first }, true),
        (true, last.clone(), true),
        (true, pb::RangeRequest { revision: old, ..single("00") }, false),
    ];
    for (_, request, is_large) in cases.into_iter().filter(|case| case.0) {
        let result = session.unary::<pb::RangeResponse>(RANGE, &request).await.map(drop);
        let expected = if is_large { Err(too_many_requests()) } else { Ok(()) };
        expect(&format!("without memory, {request:?}"), result, expected)?;
    }
    let success = vec![pb::RequestOp { request: Some(Op::RequestRange(last.clone())) }];
    let mut txn = session.request(TXN, &pb::TxnRequest { success, ..Default::default() }).await?;
    expect("a large transaction without memory", txn.rest().await.1, too_many_requests())?;
    let mut stream = session.request(RANGE_STREAM, &last).await?;
    expect("a large chunk without memory", stream.rest().await.1, too_many_requests())?;
    Ok(session.unary::<pb::RangeResponse>(RANGE, &single("large")).await.map(drop)?)
}

fn too_many_requests() -> End {
    End::Failed(Status::TooManyRequests.code() as i32, Status::TooManyRequests.message().into())
}

/// The large reads of all connections get three quarters of the budget. One that this holds up takes the memory of
/// responses that have stalled for 5 s.
pub(super) async fn shared_read_memory(drill: &Drill) -> DrillResult {
    let shared_bytes = drill.world.settings.memory_budget_bytes / 4 * 3;
    let (mut first, bytes, began) = Hoard::half(drill).await?;
    let second = Hoard::new(drill, shared_bytes / bytes - first.reads.len()).await?;
    drill.sleep_after(began, STALL_MAX / 2).await;
    let mut call = drill.grpc().await?.request(RANGE, &all(drill)).await?;
    let stall_max = drill.true_time(drill.machine, STALL_MAX);
    drill.check_timeout("the wait for shared memory", began, stall_max, call.next()).await??;
    let (_, end) = first.reads.remove(0).resume().rest().await;
    retry_unless!(end.has_code(Code::ResourceExhausted), "a response that holds up another ends with {end:?}");
    drop([first, second]);
    drill.clean_up().await
}

/// A response that needs more than a connection may hold fails at once. That of a write fails as a timeout.
pub(super) async fn oversized_responses(drill: &Drill) -> DrillResult {
    let (settings, key) = (&drill.world.settings, drill.key(0));
    let bytes = settings.memory_budget_bytes / 2;
    // A value that takes many round trips to send would delay the Raft heartbeats queued behind it.
    skip_unless(bytes <= (8 * settings.socket_buffer_bytes).min(1 << 20))?;
    drill.skip_on_slow_links()?;
    let session = drill.grpc().await?;
    drill.put(&session, key.clone(), vec![0; bytes - REQUEST_BYTES_MAX]).await?;
    session.unary::<pb::RangeResponse>(RANGE, &all(drill)).await?;
    drill.put(&session, key.clone(), vec![0; bytes]).await?;
    let began = drill.world.now();
    let read = session.unary::<pb::RangeResponse>(RANGE, &all(drill)).await;
    refused("a read that cannot fit", read, Status::TooManyRequests)?;
    let deletion = session.unary::<pb::TxnResponse>(TXN, &large_deletion(drill)).await;
    refused("a deletion whose response cannot fit", deletion, Status::Timeout)?;
    retry_unless!(drill.world.now() - began < 2 * SECOND, "a response that cannot fit waits for memory");
    ensure!(drill.view().get(&key).is_none(), "a deletion whose response cannot fit is not applied");
    drill.clean_up().await
}

/// Unread responses may fill the budget for any time. Beyond it, a connection above its share is paused, and is
/// closed after 30 s. One within its share is not affected. A long value counts once, however many responses have it.
pub(super) async fn unread_responses(drill: &Drill) -> DrillResult {
    // It counts on the size of a response from memory. One from disk also has a copy of each value.
    skip_unless(drill.world.plan.nodes[drill.machine].value_budget_bytes.is_none())?;
    drill.once_in(1)?;
    drill.skip_on_slow_links()?;
    drill.put(&drill.grpc().await?, drill.key("copied"), noise(drill.draw, COPIED_BYTES)).await?;
    let budget = drill.world.settings.memory_budget_bytes;
    let read = drill.one_key("copied");
    let exceeds = drill.pick(0, 3) > 0;
    let session = async || drill.slow_session(Protocol::Grpc, WINDOW_BYTES).await;
    let (modest, greedy) = (session().await?, session().await?);
    let (mut began, mut unread) = (drill.world.now(), vec![modest.stall(RANGE, &read).await?]);
    while unread.len() < budget / COPIED_BYTES {
        unread.push(greedy.stall(RANGE, &read).await?);
    }
    if exceeds {
        let end = loop {
            let sent_at = drill.world.now();
            let within_share = async {
                modest.unary::<pb::RangeResponse>(RANGE, &drill.one_key("none")).await?;
                retry_unless!(!greedy.is_closed(), "a connection within its share waits for one above it");
                DrillResult::Ok(())
            };
            let limit = (began + STALL_TIMEOUT + DELAY_MAX).saturating_sub(sent_at);
            let (response, served) = join(within(limit, greedy.stall(RANGE, &read)), within_share).await;
            served?;
            match or_retry(response, "closing a connection above its share")? {
                Ok(response) => unread.push(response),
                Err(end) => break end,
            }
            began = sent_at;
            let held = (unread.len() - 1) * (COPIED_BYTES - WINDOW_BYTES as usize);
            ensure!(held <= budget, "a request is served beside {held} bytes of unread responses");
        };
        retry_unless!(end == End::Broken, "a request beyond the budget ends with {end:?}");
        drill.check_end("a connection above its share", began, STALL_TIMEOUT, || greedy.is_closed()).await?;
        unread.truncate(1);
    } else {
        drill.world.sleep_until(drill.world.now() + STALL_TIMEOUT + SECOND).await;
    }
    let (_, end) = or_retry(unread.pop(), "a read")?.resume().rest().await;
    expect("an unread response within the budget or the share", end, End::Ok)?;
    drop(unread);
    check_shared_value(drill).await?;
    drill.clean_up().await
}

/// Leaves more responses with one long value unread than the budget would hold if each had a copy.
async fn check_shared_value(drill: &Drill) -> DrillResult {
    drill.put(&drill.grpc().await?, drill.key("large"), noise(drill.draw, LARGE_BYTES)).await?;
    let session = drill.slow_session(Protocol::Grpc, WINDOW_BYTES).await?;
    let read = pb::RangeRequest { serializable: true, ..drill.one_key("large") };
    let mut unread = Vec::new();
    while unread.len() < drill.world.settings.memory_budget_bytes / LARGE_BYTES + 4 {
        let response = within(DELAY_MAX, session.stall(RANGE, &read)).await;
        unread.push(or_retry(response, "a read beside others of the same long value")??);
    }
    Ok(())
}
