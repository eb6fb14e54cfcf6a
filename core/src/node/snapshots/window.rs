//! The sliding window of a snapshot transfer.
//!
//! Heartbeats queue behind the chunks, so the window holds only what keeps the link busy: four chunks, and twice the
//! bandwidth-delay product. On a slow link the chunks shrink, too.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;

use crate::config::NodeConfig;
use crate::effect::{Effect, Garbage, Outputs};
use crate::snapshot::SnapshotWriter;
use crate::state_machine::Record;
use crate::time::{Instant, nanos};

/// This many chunks may always be in flight. It is the whole window of release 0.4.0.
const CHUNKS_IN_FLIGHT_MIN: usize = 4;

/// The most chunks that one step encodes and sends.
const CHUNKS_PER_STEP_MAX: usize = 8;

/// The factor by which the window grows in each round trip, while chunks hardly queue.
const STARTUP_GAIN: u64 = 5;

/// With chunks of the default size this is 16 MiB, four times Linux's default limit on a socket's send buffer.
const CHUNKS_IN_FLIGHT_MAX: usize = 64;

/// The values on disk are read this many chunks ahead, at most.
const CHUNKS_READ_AHEAD_MAX: usize = 16;

/// The size of the chunks on a slow link, and at the start of a transfer.
const CHUNK_BYTES_MIN: usize = 16 << 10;

/// The chunks in flight may delay other messages by one of this many parts of the election timeout.
const DELAY_PARTS: u32 = 4;

const NANOS_PER_S: u64 = 1_000_000_000;

/// Returns the largest window, in chunks: half of the log's budget, which follows the memory limit.
pub(crate) fn chunks_in_flight_max(config: &NodeConfig) -> usize {
    let chunks = config.log_bytes_max / 2 / config.checkpoint_chunk_bytes.max(1) as u64;
    chunks.clamp(CHUNKS_IN_FLIGHT_MIN as u64, CHUNKS_IN_FLIGHT_MAX as u64) as usize
}

/// The buffered chunks of a snapshot, from the first unacknowledged one to one past the last that was sent.
pub(crate) struct Window {
    /// Produces the bytes after `uncut`. It is dropped, with its view of the state, after the last of them.
    writer: Option<SnapshotWriter>,
    /// The size of what the writer produces at once, unless a value is larger.
    write_bytes: usize,
    uncut: Bytes,
    made: VecDeque<Chunk>,
    /// The number of the first chunk in `made`.
    first: u64,
    /// All chunks before this number have been sent, and do not count as lost.
    sent: u64,
    election_timeout: Duration,
    /// The size to which further chunks are cut.
    chunk_bytes: usize,
    /// The limit on the bytes in flight, once they exceed [`CHUNKS_IN_FLIGHT_MIN`] chunks.
    flight_bytes: usize,
    /// The shortest time from sending a chunk to its acknowledgement.
    delay_min: Duration,
    /// The highest rate so far, which lost chunks do not affect. It is 0 before the first acknowledgement.
    bytes_per_s_max: u64,
    /// When the transfer began, or the follower last acknowledged a chunk or read a part of its file back.
    pub(crate) progressed_at: Instant,
    resent_at: Instant,
    /// How many chunks the follower's last request has allowed to be in flight.
    count_max: usize,
}

struct Chunk {
    data: Bytes,
    /// When it was first sent, and the bytes that were in flight with it.
    sent: Option<(Instant, usize)>,
}

/// The response to a follower's fetch request.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum WindowAction {
    /// Send the chunks in this range, which may be empty.
    Send(Range<u64>),
    /// Ignore the request: a later one has already arrived.
    Overtaken,
    /// The follower claims chunks that were never produced, so it is continuing an earlier attempt.
    Ahead,
}

impl Window {
    /// Creates a window that splits the output of `writer` into chunks of at most about `write_bytes`.
    pub(crate) fn new(writer: SnapshotWriter, write_bytes: usize, election_timeout: Duration, now: Instant) -> Window {
        Window {
            writer: Some(writer),
            write_bytes,
            uncut: Bytes::new(),
            made: VecDeque::new(),
            first: 0,
            sent: 0,
            election_timeout,
            chunk_bytes: CHUNK_BYTES_MIN,
            flight_bytes: 0,
            delay_min: Duration::MAX,
            bytes_per_s_max: 0,
            progressed_at: now,
            resent_at: now,
            count_max: 0,
        }
    }

    /// Handles a request from a follower that has all chunks before `first` and can take `capacity` more. If the
    /// request is a repeat, there is nothing new to send and chunk `first` is overdue, it is resent.
    pub(crate) fn acknowledge(&mut self, first: u64, capacity: u32, now: Instant, out: &mut Outputs) -> WindowAction {
        let Some(confirmed) = first.checked_sub(self.first) else { return WindowAction::Overtaken };
        if confirmed > self.made.len() as u64 {
            return WindowAction::Ahead;
        }
        let capacity = capacity as usize;
        let again = confirmed == 0 && self.sent > first;
        let newest = self.made.drain(..confirmed as usize).next_back();
        if let Some(Chunk { sent, .. }) = newest {
            self.progressed_at = now;
            // A follower with less capacity waits for its disk, which says nothing about the link.
            if let Some((at, bytes)) = sent
                && capacity >= CHUNKS_IN_FLIGHT_MIN
            {
                self.adapt(bytes, now - at);
            }
        }
        self.first = first;
        if again && (now - self.progressed_at).saturating_sub(self.delay_min) >= self.election_timeout / 2 {
            // A broken connection loses the whole window. Resending it chunk by chunk would take a timeout for each.
            self.sent = self.sent.min(first + CHUNKS_IN_FLIGHT_MIN as u64);
        }
        let begin = self.sent.max(first);
        // Only progress lets the window grow.
        let count_max = if again { CHUNKS_IN_FLIGHT_MIN } else { (begin - first) as usize + CHUNKS_PER_STEP_MAX };
        self.count_max = capacity.min(count_max);
        let unsent = self.resume(now, out);
        if !unsent.is_empty() {
            return WindowAction::Send(unsent);
        }
        if again && unsent.end > first && self.is_overdue(now) {
            self.resent_at = now;
            return WindowAction::Send(first..first + 1);
        }
        WindowAction::Send(first..first)
    }

    /// Returns the chunks to send that the last request allows, and whose values have been read.
    pub(crate) fn resume(&mut self, now: Instant, out: &mut Outputs) -> Range<u64> {
        let begin = self.sent.max(self.first);
        let count = self.fill(self.count_max, out);
        let end = self.first + count as u64;
        if begin < end {
            self.sent = end;
            let mut bytes = 0;
            for chunk in self.made.iter_mut().take(count) {
                bytes += chunk.data.len();
                chunk.sent.get_or_insert((now, bytes));
            }
        }
        begin..end
    }

    /// Returns the records on disk that the writer will need for its next `chunks`, each only once.
    pub(crate) fn wanted(&mut self, chunks: usize) -> Vec<Record> {
        let ahead_bytes = self.write_bytes.saturating_mul(chunks.min(CHUNKS_READ_AHEAD_MAX));
        self.writer.as_mut().map(|writer| writer.wanted(ahead_bytes)).unwrap_or_default()
    }

    /// Takes the value or frame of such a record.
    pub(crate) fn supply(&mut self, record: &Record, stored: Vec<u8>) {
        if let Some(writer) = &mut self.writer {
            writer.supply(record, stored);
        }
    }

    /// Returns whether the first chunk has taken twice the time that the link needs. Each resend doubles the wait.
    fn is_overdue(&self, now: Instant) -> bool {
        let needed_ns = (self.made[0].data.len() as u64).saturating_mul(NANOS_PER_S).checked_div(self.bytes_per_s_max);
        let since = self.progressed_at.max(self.resent_at);
        let wait = (2 * Duration::from_nanos(needed_ns.unwrap_or(0))).max(since - self.progressed_at);
        now - since >= wait.min(self.election_timeout / 2)
    }

    /// Sizes the window and its chunks for a link that has delivered `bytes` within `delay`.
    fn adapt(&mut self, bytes: usize, delay: Duration) {
        let bytes_per_s = (bytes as u64).saturating_mul(NANOS_PER_S) / nanos(delay).max(1);
        self.delay_min = self.delay_min.min(delay);
        self.bytes_per_s_max = self.bytes_per_s_max.max(bytes_per_s);
        let target = self.delay_min + self.election_timeout / DELAY_PARTS;
        let window_bytes = (bytes as u64).saturating_mul(nanos(target)) / nanos(delay).max(1);
        // A full link with a gain of 2 has twice the shortest delay, so the window overshoots only once.
        let gain = if delay <= self.delay_min * 3 / 2 { STARTUP_GAIN } else { 2 };
        let link_bytes = gain * (self.bytes_per_s_max.saturating_mul(nanos(self.delay_min)) / NANOS_PER_S);
        let flight_bytes = window_bytes.min(link_bytes + (CHUNKS_IN_FLIGHT_MIN * self.write_bytes) as u64);
        self.flight_bytes = usize::try_from(flight_bytes).unwrap_or(usize::MAX);
        self.chunk_bytes = (self.flight_bytes / CHUNKS_IN_FLIGHT_MIN).min(self.write_bytes).max(CHUNK_BYTES_MIN);
    }

    /// Returns a chunk that [`WindowAction::Send`] named, and whether it is the last of the snapshot.
    pub(crate) fn chunk(&self, number: u64) -> (Bytes, bool) {
        let offset = (number - self.first) as usize;
        (self.made[offset].data.clone(), self.writer.is_none() && offset + 1 == self.made.len())
    }

    /// Returns whether every chunk of the snapshot has been sent at least once.
    pub(crate) fn is_all_sent(&self) -> bool {
        self.writer.is_none() && self.made.back().is_none_or(|last| last.sent.is_some())
    }

    /// Returns how many chunks may be in flight, at most `count_max`. Produces them and one more, which shows whether
    /// the snapshot ends with them.
    fn fill(&mut self, count_max: usize, out: &mut Outputs) -> usize {
        let mut count = 0;
        let mut bytes = 0;
        loop {
            self.make(count + 1, out);
            let Some(chunk) = self.made.get(count) else { return count };
            bytes += chunk.data.len();
            if count == count_max || count >= CHUNKS_IN_FLIGHT_MIN && bytes > self.flight_bytes {
                return count;
            }
            count += 1;
        }
    }

    /// Produces chunks until `count` are buffered, the snapshot ends, or a value has not been read yet.
    fn make(&mut self, count: usize, out: &mut Outputs) {
        while self.made.len() < count
            && let Some(writer) = &mut self.writer
        {
            if self.uncut.is_empty() {
                if writer.is_blocked(self.write_bytes) {
                    return;
                }
                let Some(bytes) = writer.next_chunk(self.write_bytes) else { return self.discard(out) };
                self.uncut = bytes;
            }
            let length = self.uncut.len().div_ceil((self.uncut.len() / self.chunk_bytes).max(1));
            self.made.push_back(Chunk { data: self.uncut.split_to(length), sent: None });
        }
    }

    /// Passes the view of the state to the driver to drop, since that may be slow.
    pub(crate) fn discard(&mut self, out: &mut Outputs) {
        let writer = self.writer.take();
        out.effects.extend(writer.map(|writer| Effect::Discard(Garbage(writer.into_view()))));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::SnapshotMeta;
    use crate::proto::etcdserverpb as pb;
    use crate::state_machine::{Command, StateMachine};
    use crate::types::{ClusterId, LogIndex};

    /// The snapshot of a few keys, in chunks as short as they can be, and how many there are.
    fn window() -> (Window, u64) {
        let mut state = StateMachine::default();
        for index in 1..=12 {
            let put = pb::PutRequest { key: format!("k{index}").into(), ..Default::default() };
            let put = pb::InternalRaftRequest { put: Some(put), ..Default::default() };
            state.apply(LogIndex(index), &Command::from(put));
        }
        let meta = SnapshotMeta { index: state.applied(), ..SnapshotMeta::default() };
        let writer = || SnapshotWriter::new(state.view(), meta.clone(), ClusterId(0));
        let mut all = writer();
        let count = std::iter::from_fn(|| all.next_chunk(1)).count() as u64;
        assert!(count > 10);
        (Window::new(writer(), 1, Duration::from_secs(1), Instant::default()), count)
    }

    fn acknowledge(window: &mut Window, first: u64, capacity: u32) -> WindowAction {
        window.acknowledge(first, capacity, Instant::default(), &mut Outputs::default())
    }

    #[test]
    fn the_chunks_in_flight_are_limited_and_each_is_sent_once() {
        let (mut window, _) = window();
        assert_eq!(acknowledge(&mut window, 0, 9), WindowAction::Send(0..4));
        assert_eq!(acknowledge(&mut window, 1, 4), WindowAction::Send(4..5));
        assert_eq!(
            acknowledge(&mut window, 3, 2),
            WindowAction::Send(3..3),
            "there is room for those on their way only"
        );
        assert_eq!(acknowledge(&mut window, 5, 3), WindowAction::Send(5..8));
    }

    #[test]
    fn a_repeated_acknowledgement_resends_the_first_missing_chunk() {
        let (mut window, _) = window();
        acknowledge(&mut window, 0, 4);
        assert_eq!(acknowledge(&mut window, 2, 4), WindowAction::Send(4..6));
        assert_eq!(acknowledge(&mut window, 2, 4), WindowAction::Send(2..3));
        assert_eq!(acknowledge(&mut window, 2, 4), WindowAction::Send(2..3));
        assert_eq!(acknowledge(&mut window, 1, 4), WindowAction::Overtaken);
        assert_eq!(acknowledge(&mut window, 6, 4), WindowAction::Send(6..10));
    }

    #[test]
    fn chunks_of_large_values_follow_the_rate_of_the_link_and_are_resent_only_when_overdue() {
        let mut state = StateMachine::default();
        for index in 1..=4 {
            let put = pb::PutRequest { key: "k".into(), value: vec![0; 1_400_000].into(), ..Default::default() };
            state.apply(
                LogIndex(index),
                &Command::from(pb::InternalRaftRequest { put: Some(put), ..Default::default() }),
            );
        }
        for (bytes_per_ms, expected) in [(50, 16_000..20_000), (1_000, 55_000..80_000), (100_000, 256_000..300_000)] {
            let writer = SnapshotWriter::new(
                state.view(),
                SnapshotMeta { index: state.applied(), ..Default::default() },
                ClusterId(0),
            );
            let mut window = Window::new(writer, 256 << 10, Duration::from_secs(1), Instant::default());
            let (mut now, out) = (Instant::default(), &mut Outputs::default());
            for first in 0..18 {
                window.acknowledge(first, 4, now, out);
                let takes = Duration::from_micros(1 + window.chunk(first).0.len() as u64 * 1_000 / bytes_per_ms);
                if first > 8 {
                    assert_eq!(window.acknowledge(first, 4, now + takes, out), WindowAction::Send(first..first));
                }
                now = now + takes;
            }
            let length = window.chunk(17).0.len();
            assert!(expected.contains(&length), "{length} bytes at {bytes_per_ms} bytes/ms");
            assert_eq!(window.acknowledge(17, 4, now + Duration::from_secs(2), out), WindowAction::Send(17..18));
        }
    }

    /// Sends 40 MB over a link that loses what is in flight at `breaks_at_ms`. Returns the duration, and the wait
    /// behind chunks after each acknowledgement, both in milliseconds.
    fn transfer(bytes_per_us: u64, round_trip_ms: u64, capacity: u32, mut breaks_at_ms: u128) -> (u128, Vec<u128>) {
        let mut state = StateMachine::default();
        for index in 1..=400 {
            let put = pb::PutRequest { key: "k".into(), value: vec![0; 100_000].into(), ..Default::default() };
            let put = pb::InternalRaftRequest { put: Some(put), ..Default::default() };
            state.apply(LogIndex(index), &Command::from(put));
        }
        let meta = SnapshotMeta { index: state.applied(), ..Default::default() };
        let writer = SnapshotWriter::new(state.view(), meta, ClusterId(0));
        let start = Instant::default();
        let mut window = Window::new(writer, 256 << 10, Duration::from_secs(1), start);
        let mut now = start;
        let mut link_free_at = start;
        let mut waits_ms = Vec::new();
        let mut in_flight = VecDeque::new();
        let mut received = std::collections::BTreeSet::new();
        let mut next = 0;
        while !window.is_all_sent() || !window.made.is_empty() {
            let WindowAction::Send(numbers) = window.acknowledge(next, capacity, now, &mut Outputs::default()) else {
                panic!("the acknowledgements are in order");
            };
            assert!(numbers.clone().count() <= CHUNKS_PER_STEP_MAX && numbers.end <= next + u64::from(capacity));
            for number in numbers {
                let takes = Duration::from_micros(window.chunk(number).0.len() as u64 / bytes_per_us);
                link_free_at = link_free_at.max(now) + takes;
                in_flight.push_back((link_free_at + Duration::from_millis(round_trip_ms), number));
            }
            waits_ms.push(link_free_at.since(now).as_millis());
            if (now - start).as_millis() >= breaks_at_ms {
                breaks_at_ms = u128::MAX;
                in_flight.clear();
            }
            // The follower asks again when it has the next chunk, or after a timeout.
            let retry_at = now + Duration::from_millis(600);
            while !received.contains(&next)
                && let Some((at, number)) = in_flight.pop_front()
            {
                now = at;
                received.insert(number);
            }
            if !received.contains(&next) {
                now = now.max(retry_at);
            }
            while received.contains(&next) {
                next += 1;
            }
        }
        ((window.progressed_at - start).as_millis(), waits_ms)
    }

    #[test]
    fn the_window_fills_a_long_link_if_the_follower_has_the_memory() {
        let (small_ms, _) = transfer(125, 100, 4, u128::MAX);
        let (large_ms, _) = transfer(125, 100, 64, u128::MAX);
        assert!(small_ms > 3_000 && large_ms < 1_200, "{small_ms} and {large_ms} ms");
    }

    #[test]
    fn a_large_window_delays_heartbeats_by_about_one_more_round_trip() {
        for (bytes_per_us, round_trip_ms) in [(125, 1), (12, 1), (125, 30), (12, 60), (2, 100)] {
            let (_, small) = transfer(bytes_per_us, 0, 4, u128::MAX);
            let (_, distant) = transfer(bytes_per_us, round_trip_ms, 4, u128::MAX);
            let small_ms = small.into_iter().chain(distant).max().expect("chunks were sent");
            let (_, large) = transfer(bytes_per_us, round_trip_ms, 64, u128::MAX);
            assert!(large.iter().all(|wait_ms| *wait_ms <= small_ms + 250), "the overshoot in {large:?}");
            let large_ms = large[large.len() * 3 / 4];
            assert!(large_ms <= small_ms + u128::from(round_trip_ms) * 5 / 4 + 2, "{small_ms} and {large_ms} ms");
        }
    }

    #[test]
    fn a_lost_window_does_not_take_a_timeout_for_each_chunk() {
        let (took_ms, _) = transfer(125, 100, 64, 650);
        assert!((2_000..7_000).contains(&took_ms), "{took_ms} ms");
    }

    #[test]
    fn the_last_chunk_is_flagged_and_the_state_is_released() {
        let (mut window, count) = window();
        let mut out = Outputs::default();
        let mut first = 0;
        while let WindowAction::Send(numbers) = window.acknowledge(first, 2, Instant::default(), &mut out)
            && !numbers.is_empty()
        {
            assert!(!window.is_all_sent() || numbers.end == count);
            for number in numbers.clone() {
                assert_eq!(window.chunk(number).1, number + 1 == count);
            }
            first = numbers.end;
        }
        assert_eq!(first, count);
        assert!(window.is_all_sent());
        assert!(matches!(out.effects[..], [Effect::Discard(_)]), "once");
    }

    #[test]
    fn a_follower_that_claims_unproduced_chunks_is_continuing_an_earlier_attempt() {
        let (mut window, count) = window();
        assert_eq!(acknowledge(&mut window, 1, 4), WindowAction::Ahead, "nothing was made");
        acknowledge(&mut window, 0, 1);
        assert_eq!(acknowledge(&mut window, count, 1), WindowAction::Ahead);
        assert_eq!(acknowledge(&mut window, 2, 1), WindowAction::Send(2..3), "it has these from an attempt before");
    }
}
