//! Finds the times in which clients wanted to write, or to read, and nobody succeeded.

use std::collections::VecDeque;

use crate::history::{MS, Nanos};
use crate::machine::MachineId;
use crate::scenario::FaultKind;
use crate::sorted::{SortedMap, SortedSet};

/// Clients that pause for this long after a failure have stopped trying, unless a fault lasts throughout.
const BACKOFF_MAX: Nanos = 1_000 * MS;

#[derive(Clone, Debug)]
pub(super) struct Fault {
    pub kind: FaultKind,
    pub machine: Option<MachineId>,
    pub label: String,
    pub had_no_effect: bool,
    pub start: Nanos,
    pub end: Option<Nanos>,
}

/// The start of the measurement and the faults, which are the same for all clients.
#[derive(Clone, Debug, Default)]
pub(super) struct Background {
    pub started_at: Option<Nanos>,
    pub faults: SortedMap<usize, Fault>,
    /// When the steps began that are no faults, but can cause an outage.
    pub disruptions: SortedSet<Nanos>,
}

/// The outages of writes, or of linearizable reads.
#[derive(Clone, Debug, Default)]
pub(super) struct Outages {
    /// When each operation was due that is in flight, and that no later one has overtaken; in order.
    pending: VecDeque<Nanos>,
    /// Since when clients have been waiting for a success.
    wanted_since: Option<Nanos>,
    /// When an operation last failed, if one has failed since `wanted_since`.
    failed_at: Option<Nanos>,
    /// The end of the time after `failed_at` in which nobody tried, if there was such a pause.
    resumed_at: Option<Nanos>,
    /// The start and end of each wait, in order.
    waits: Vec<(Nanos, Nanos)>,
}

impl Outages {
    /// Ends the current wait at `until`. Measurement began at `started_at`.
    fn end_wait(&mut self, until: Nanos, started_at: Nanos) {
        self.waits.extend(self.wanted_since.take().map(|since| (since.max(started_at).min(until), until)));
        self.failed_at = None;
        self.resumed_at = None;
    }

    /// Notes that a client sends an operation that was due at `due_at`.
    pub fn attempt(&mut self, due_at: Nanos, background: &Background) {
        if let Some(failed_at) = self.failed_at
            && self.pending.is_empty()
        {
            self.resumed_at = Some(due_at);
            let lasts = |fault: &Fault| fault.start <= failed_at && fault.end.is_none_or(|end| end >= due_at);
            if due_at >= failed_at + BACKOFF_MAX && !background.faults.values().any(lasts) {
                self.end_wait(failed_at, background.started_at.unwrap_or(failed_at));
            }
        }
        self.pending.insert(self.pending.partition_point(|since| *since <= due_at), due_at);
        let since = due_at.max(self.waits.last().map_or(0, |(_, until)| *until));
        self.wanted_since = Some(self.wanted_since.map_or(since, |earlier| earlier.min(since)));
    }

    /// Notes the success at `at` of an operation that was due at `due_at`.
    pub fn succeed(&mut self, due_at: Nanos, at: Nanos, started_at: Nanos) {
        // The cluster may have recovered at any time in a pause, unless the next attempt had to wait, too.
        let resumed_at = self.resumed_at.or(self.pending.is_empty().then_some(at));
        if let Some((failed_at, resumed_at)) = self.failed_at.zip(resumed_at)
            && resumed_at.saturating_sub(failed_at) >= at.saturating_sub(resumed_at).min(BACKOFF_MAX)
        {
            self.end_wait(failed_at, started_at);
            self.wanted_since = Some(resumed_at);
        }
        self.end_wait(at, started_at);
        // What is still in flight from before was lost or is stuck, although the cluster is available.
        self.pending.drain(..self.pending.partition_point(|since| *since < due_at));
        self.wanted_since = (!self.pending.is_empty()).then_some(at);
    }

    /// Notes the end of an operation that was due at `due_at`, and at `failed_at` that it has failed.
    pub fn remove(&mut self, due_at: Nanos, failed_at: Option<Nanos>) {
        let Ok(index) = self.pending.binary_search(&due_at) else { return };
        self.pending.remove(index);
        if failed_at.is_some() {
            self.failed_at = failed_at;
            self.resumed_at = None;
        } else if self.pending.is_empty() {
            self.resumed_at = None;
            if self.failed_at.is_none() {
                self.wanted_since = None;
            }
        }
    }

    /// Returns whether an operation has failed, and none has succeeded since.
    pub fn is_open(&self) -> bool {
        self.failed_at.is_some()
    }

    /// Ends the run. Nothing is known about the time after the last attempt.
    pub fn finish(&mut self, now: Nanos, started_at: Nanos) {
        let until = if self.pending.is_empty() { self.failed_at.unwrap_or(now) } else { now };
        self.end_wait(until, started_at);
    }

    /// Returns the end of the outage that includes the time `at`, or `at` if there is none.
    pub fn end_of(&self, at: Nanos) -> Nanos {
        self.overlapping(at, at).next().map_or(at, |(_, until)| *until)
    }

    fn overlapping(&self, from: Nanos, to: Nanos) -> impl Iterator<Item = &(Nanos, Nanos)> {
        let first = self.waits.partition_point(|(_, until)| *until < from);
        self.waits[first..].iter().take_while(move |(since, _)| *since <= to)
    }

    /// Returns the start and the end of the `count` longest outages.
    pub fn longest(&self, count: usize) -> Vec<(Nanos, Nanos)> {
        let mut longest: Vec<(Nanos, Nanos)> = Vec::new();
        for &(since, until) in &self.waits {
            longest.insert(longest.partition_point(|(from, to)| to - from >= until - since), (since, until));
            longest.truncate(count);
        }
        longest
    }

    /// Returns the whole length of the longest outage that overlaps this interval.
    pub fn longest_ms(&self, from: Nanos, to: Nanos) -> u64 {
        self.overlapping(from, to).map(|(since, until)| (until - since) / MS).max().unwrap_or(0)
    }

    /// Returns the longest outage from the start of `fault` until its end or, if that is later, the `next` cause.
    pub fn of_fault_ms(&self, fault: &Fault, next: Option<Nanos>, now: Nanos) -> u64 {
        let end = fault.end.unwrap_or(now);
        let mut until = end.max(next.map_or(now, |next| next - 1));
        // An outage that begins after this fault has ended and lasts into the next fault counts for that one.
        if let Some((since, _)) = self.waits.get(self.waits.partition_point(|wait| wait.1 <= until))
            && next.is_some()
            && *since > end
        {
            until = until.min(since - 1);
        }
        self.longest_ms(fault.start, until)
    }
}
