//! The rules of `requests` for linearizable reads. `read-quorum` checks that they are not answered too early, and these
//! rules that they are not answered late.
//!
//! * While a read waits and there is a leader, a ReadIndex round is in flight. It is retried after an election timeout.
//! * A read is answered once a round that started after its arrival is confirmed, and the read index is applied.
//!
//! A leader tells a follower its read index as soon as the round is confirmed, without waiting for its own apply.

use std::collections::VecDeque;

use detcd_core::Instant;
use detcd_core::types::{CallId, LogIndex, NodeId};

use super::{Cause, Path, RequestId, Step, round_of};
use crate::check::{Finding, Topic};
use crate::observe::PeerFrame;
use crate::sorted::{SortedMap, SortedSet};

/// Who waits for a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Reader {
    Client(CallId),
    Follower(NodeId, RequestId),
}

/// The last ReadIndex round that the member started.
#[derive(Debug)]
struct Round {
    id: RequestId,
    until: Instant,
    /// The number of the last read that arrived before it started. `None` if the member may have abandoned the round.
    covers: Option<u64>,
    acknowledged_by: SortedSet<NodeId>,
}

/// The pending reads of a member, which are numbered in order of arrival.
#[derive(Debug, Default)]
pub(super) struct Reads {
    arrivals: u64,
    numbers: SortedMap<Reader, u64>,
    /// Each read, with the time from which the member may drop it.
    pending: SortedMap<u64, (Reader, Instant)>,
    round: Option<Round>,
    /// The rounds that have timed out while the pending reads waited. A late response confirms some of those.
    overdue: SortedSet<RequestId>,
    last_round: RequestId,
    /// The read index of each confirmed round that is not applied yet, and the last read that the round covers.
    confirmed: VecDeque<(LogIndex, u64)>,
}

impl Reads {
    pub fn check(&mut self, step: &Step<'_>) -> Result<(), Finding> {
        let is_certain = self.record_input(step);
        self.record_outputs(step);
        let is_voter = || step.voters.contains(&step.config.node_id);
        if !is_certain || step.is_disrupted() || step.is_leader() && (step.may_drop_frames || !is_voter()) {
            let round = self.round.take().map(|round| Round { covers: None, ..round });
            *self = Reads { round, last_round: self.last_round, ..Reads::default() };
        }
        if self.pending.is_empty() && self.confirmed.is_empty() {
            return Ok(());
        }
        while let Some((_, (reader, _))) = self.pending.first_key_value().filter(|(_, (_, until))| *until <= step.now) {
            self.finish(*reader);
        }
        let can_start = step.follows() || step.is_leader() && step.member.applied_term == step.status.term;
        let covered = self.confirmed.back().map_or(0, |(_, covers)| *covers);
        let mut unconfirmed = self.pending.range(covered + 1..);
        if can_start && unconfirmed.any(|(_, (_, until))| *until > step.now) {
            match self.round.as_ref().filter(|round| round.until > step.now) {
                Some(round) if round.covers.is_some() && round.until < step.wakeup => {
                    return Err(finding!("sets no timer for a ReadIndex round").about(Topic::ReadIndex));
                }
                Some(_) => {}
                None if step.is_batching() => {}
                None if step.is_leader() && step.voters.len() == 1 => {
                    self.confirmed.push_back((step.status.commit, self.arrivals));
                }
                None => return Err(finding!("starts no ReadIndex round for a waiting read").about(Topic::ReadIndex)),
            }
        }
        let is_follower =
            |(_, (reader, until)): (_, &(Reader, Instant))| matches!(reader, Reader::Follower(..)) && *until > step.now;
        if self.confirmed.back().is_some_and(|(_, covers)| self.pending.range(..=covers).any(is_follower)) {
            return Err(finding!("withholds a confirmed read index from a follower").about(Topic::ReadIndex));
        }
        while let Some((_, covers)) = self.confirmed.front().copied().filter(|(index, _)| *index <= step.status.applied)
        {
            self.confirmed.pop_front();
            let is_pending = self.pending.first_key_value().is_some_and(|(number, _)| *number <= covers);
            if is_pending && !step.is_unloaded {
                return Err(finding!("delays a read whose read index is confirmed and applied").about(Topic::ReadIndex));
            }
        }
        Ok(())
    }

    /// Processes the input of a step. Returns false if it is a late response, which may or may not count.
    fn record_input(&mut self, step: &Step<'_>) -> bool {
        match step.cause {
            Cause::Call(call, Path::ReadIndex) => self.begin(Reader::Client(call), Instant::NEVER),
            Cause::ForwardedRead(from, id) if step.is_leader() => {
                self.begin(Reader::Follower(from, id), step.now + step.config.election_timeout);
            }
            Cause::Cancel(call) => self.finish(Reader::Client(call)),
            Cause::ReadIndex(id, index) => return self.record_response(step, id, index),
            // The read index is the commit index of an earlier moment.
            Cause::Response { round: Some(id), .. } => return self.record_response(step, id, step.status.commit),
            _ => {}
        }
        true
    }

    /// Processes a response to the round `id`, whose read index is at most `index`. Returns false if it has expired.
    fn record_response(&mut self, step: &Step<'_>, id: RequestId, index: LogIndex) -> bool {
        let Some(round) = self.round.as_mut().filter(|round| round.id == id) else {
            return !self.overdue.contains(&id);
        };
        let Some(covers) = round.covers else { return true };
        if round.until <= step.now {
            return false;
        }
        if let Cause::Response { from, .. } = step.cause {
            round.acknowledged_by.extend([from, step.config.node_id]);
            let voters = step.voters;
            if voters.iter().filter(|voter| round.acknowledged_by.contains(voter)).count() <= voters.len() / 2 {
                return true;
            }
        }
        self.round = None;
        self.overdue.clear();
        self.confirmed.push_back((index, covers));
        true
    }

    fn record_outputs(&mut self, step: &Step<'_>) {
        for (call, _) in step.answers() {
            self.finish(Reader::Client(call));
        }
        let is_relevant = |kind| matches!(kind, "heartbeat" | "forward-read-index" | "forward-reply");
        for (to, _, frame) in step.sent().filter(|(_, kind, _)| is_relevant(*kind)) {
            let started = match PeerFrame::decode(frame) {
                Some(PeerFrame::Raft(heartbeat)) => round_of(heartbeat.context),
                Some(PeerFrame::Forward { id, .. }) => Some(id),
                Some(PeerFrame::ForwardReply { id, .. }) => {
                    self.finish(Reader::Follower(to, id));
                    None
                }
                None => None,
            };
            if let Some(id) = started.filter(|id| *id > self.last_round) {
                let until = step.now + step.config.election_timeout;
                let round = Round { id, until, covers: Some(self.arrivals), acknowledged_by: SortedSet::new() };
                self.overdue.extend(self.round.replace(round).map(|earlier| earlier.id));
                self.last_round = id;
            }
        }
    }

    /// Records a new read, unless it is a duplicate of a pending one.
    fn begin(&mut self, reader: Reader, until: Instant) {
        if !self.numbers.contains_key(&reader) {
            self.arrivals += 1;
            self.numbers.insert(reader, self.arrivals);
            self.pending.insert(self.arrivals, (reader, until));
        }
    }

    fn finish(&mut self, reader: Reader) {
        if let Some(number) = self.numbers.remove(&reader) {
            self.pending.remove(&number);
        }
    }
}
