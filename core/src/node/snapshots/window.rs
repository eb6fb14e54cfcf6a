//! The sliding window of a snapshot transfer. Several chunks are in flight at once, so that throughput is not limited
//! by the round-trip time.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;

use crate::effect::{Effect, Garbage, Outputs};
use crate::snapshot::SnapshotWriter;

/// The maximum number of chunks in flight to a follower, not counting resent ones. Raft messages queue behind them.
pub(crate) const CHUNKS_IN_FLIGHT_MAX: usize = 4;

/// The buffered chunks of a snapshot, from the first unacknowledged one to one past the last that was sent.
pub(crate) struct Window {
    /// Produces the chunks after `made`. It is dropped, with its view of the state, after the last chunk.
    writer: Option<SnapshotWriter>,
    chunk_bytes: usize,
    made: VecDeque<Bytes>,
    /// The number of the first chunk in `made`.
    first: u64,
    /// All chunks before this number have been sent.
    sent: u64,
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
    /// Creates a window that splits the output of `writer` into chunks of about `chunk_bytes`.
    pub(crate) fn new(writer: SnapshotWriter, chunk_bytes: usize) -> Window {
        Window { writer: Some(writer), chunk_bytes, made: VecDeque::new(), first: 0, sent: 0 }
    }

    /// Handles a request from a follower that has all chunks before `first` and can take `capacity` more. If the
    /// request is a repeat and there is nothing new to send, chunk `first` is presumed lost and is resent.
    pub(crate) fn acknowledge(&mut self, first: u64, capacity: u32, out: &mut Outputs) -> WindowAction {
        let Some(confirmed) = first.checked_sub(self.first) else { return WindowAction::Overtaken };
        if confirmed > self.made.len() as u64 {
            return WindowAction::Ahead;
        }
        let again = confirmed == 0 && self.sent > first;
        self.made.drain(..confirmed as usize);
        self.first = first;
        let capacity = (capacity as usize).min(CHUNKS_IN_FLIGHT_MAX);
        self.make(capacity + 1, out);
        let end = first + capacity.min(self.made.len()) as u64;
        let begin = self.sent.max(first);
        if begin < end {
            self.sent = end;
            return WindowAction::Send(begin..end);
        }
        WindowAction::Send(if again && end > first { first..first + 1 } else { first..first })
    }

    /// Returns a chunk that [`WindowAction::Send`] named, and whether it is the last of the snapshot.
    pub(crate) fn chunk(&self, number: u64) -> (Bytes, bool) {
        let offset = (number - self.first) as usize;
        (self.made[offset].clone(), self.writer.is_none() && offset + 1 == self.made.len())
    }

    /// Returns whether every chunk of the snapshot has been sent at least once.
    pub(crate) fn is_all_sent(&self) -> bool {
        self.writer.is_none() && self.sent >= self.first + self.made.len() as u64
    }

    /// Produces chunks until `count` are buffered or the snapshot ends.
    fn make(&mut self, count: usize, out: &mut Outputs) {
        while self.made.len() < count
            && let Some(writer) = &mut self.writer
        {
            match writer.next_chunk(self.chunk_bytes) {
                Some(chunk) => self.made.push_back(chunk),
                None => self.discard(out),
            }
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
        (Window::new(writer(), 1), count)
    }

    fn acknowledge(window: &mut Window, first: u64, capacity: u32) -> WindowAction {
        window.acknowledge(first, capacity, &mut Outputs::default())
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
    fn the_last_chunk_is_flagged_and_the_state_is_released() {
        let (mut window, count) = window();
        let mut out = Outputs::default();
        let mut first = 0;
        while let WindowAction::Send(numbers) = window.acknowledge(first, 2, &mut out)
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
