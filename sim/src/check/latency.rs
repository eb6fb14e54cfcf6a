//! The `latency` checker: without faults, a request takes no longer than its messages and fsyncs explain.
//!
//! The budget of a put or a linearizable read is its longest usual chain of delays. Each counts with the longest value
//! that the network or any disk has drawn while the request was pending. Single requests may exceed that, for example
//! while the WAL starts a segment, so the rule is about the majority of consecutive ones.
//!
//! A request that arrives behind a backlog gets one more budget for each full batch of it. A slow server's own backlog
//! therefore does not excuse it, as long as less than a batch arrives within one budget.

// `latency` requires: 1 Duration of a write or a linearizable read

use std::collections::VecDeque;

use detcd_core::api::Request;
use detcd_core::types::{CallId, NodeId};
use detcd_core::{NodeConfig, Readiness};
use prost::Message as _;

use super::{CheckConfig, Checker, Detail, Excuse, Excuses, Finding, Interest, Source, Violation};
use crate::history::{MS, Nanos};
use crate::machine::MachineId;
use crate::observe::{Delay, IoEvent, KernelEvent, Observation, Observed};
use crate::sorted::SortedSet;

pub(super) const NAME: &str = "latency";

/// To the leader and back, the round in flight, and the request's own round.
const MESSAGES: u64 = 6;
/// The WAL write in flight, and the request's own.
const FSYNCS: u64 = 2;
/// The end of a batch of calls, and the next slice of apply.
const WAKEUPS: u64 = 2;
/// How many consecutive requests of a kind are judged together.
const WINDOW: u32 = 50;
/// Flow control lets at least this many requests proceed at once.
const BATCH: usize = 16;
/// Bounds the checker's work under overload.
const PENDING_MAX: usize = 1_024;
/// A request behind a larger one than this may wait for flow control.
const REQUEST_BYTES_MAX: usize = 16 << 10;

const KINDS: [&str; 2] = ["puts", "linearizable reads"];

/// Returns whether a member sends and writes a whole batch at once.
pub(super) fn has_wide_windows(config: &NodeConfig) -> bool {
    config.appends_in_flight_max.min(config.forwards_in_flight_max) >= BATCH
        && config.wal_write_bytes_max >= BATCH * REQUEST_BYTES_MAX
}

#[derive(Clone, Copy, Debug)]
struct Pending {
    machine: MachineId,
    call: CallId,
    arrived_at: Nanos,
    /// Its position in [`KINDS`].
    kind: usize,
    /// How many full batches were pending when it arrived.
    batches_ahead: u64,
}

/// Delays with their ends. One that is no longer and ends no later than its successor is dropped.
#[derive(Debug, Default)]
struct Longest(VecDeque<(Nanos, Nanos)>);

impl Longest {
    fn add(&mut self, now: Nanos, ns: Nanos, needed_from: Nanos) {
        while self.0.pop_front_if(|(end, _)| *end < needed_from).is_some() {}
        while self.0.pop_back_if(|(end, other)| *end <= now + ns && *other <= ns).is_some() {}
        self.0.push_back((now + ns, ns));
    }

    fn since(&self, at: Nanos) -> Nanos {
        self.0.iter().filter(|(end, _)| *end >= at).map(|(_, ns)| *ns).max().unwrap_or(0)
    }
}

#[derive(Debug, Default)]
struct Window {
    requests: u32,
    slow: u32,
}

/// Compares the latencies at the members with the delays that were drawn.
#[derive(Debug, Default)]
pub(super) struct Latency {
    /// The judged requests, oldest first.
    pending: Vec<Pending>,
    /// By [`Delay`].
    delays: [Longest; 4],
    windows: [Window; 2],
    /// The members that are not ready, or know no leader.
    unready: SortedSet<MachineId>,
    /// Whether a message was lost, or a member has stopped.
    is_disturbed: bool,
    excuses: Excuses,
}

impl Latency {
    /// Returns `None` for a run with faults or narrow windows.
    pub(super) fn new(config: &CheckConfig) -> Option<Latency> {
        config.simulation.is_unhindered.then(Latency::default)
    }

    fn called(&mut self, now: Nanos, machine: MachineId, call: CallId, request: &Request) {
        let (kind, bytes) = match request {
            Request::Put(put) => (Some(0), put.encoded_len()),
            Request::Range(range) if !range.serializable => (Some(1), 0),
            Request::Txn(txn) => (None, txn.encoded_len()),
            _ => return,
        };
        if self.unready.contains(&machine) {
            self.excuses.count(Excuse::LatencyNotJudged);
        } else if self.is_disturbed || self.pending.len() == PENDING_MAX || bytes > REQUEST_BYTES_MAX {
            self.excuses.count(Excuse::LatencyNotJudged);
            self.pending.clear();
            self.windows = Default::default();
        } else if let Some(kind) = kind {
            let batches_ahead = (self.pending.len() / BATCH) as u64;
            self.pending.push(Pending { machine, call, arrived_at: now, kind, batches_ahead });
        }
    }

    fn take(&mut self, machine: MachineId, call: CallId) -> Option<Pending> {
        let place = self.pending.iter().position(|it| it.machine == machine && it.call == call)?;
        Some(self.pending.remove(place))
    }

    fn answered(&mut self, now: Nanos, request: Pending) -> Result<(), Finding> {
        let longest = |delay: Delay| self.delays[delay as usize].since(request.arrived_at);
        let batch_ns = MESSAGES * longest(Delay::Message)
            + FSYNCS * (longest(Delay::Write) + longest(Delay::Fsync))
            + WAKEUPS * longest(Delay::Wakeup);
        let budget_ns = (1 + request.batches_ahead) * batch_ns;
        let took_ns = now - request.arrived_at;
        let window = &mut self.windows[request.kind];
        window.requests += 1;
        window.slow += u32::from(took_ns > budget_ns);
        if window.slow > WINDOW / 2 {
            let Window { requests, slow } = std::mem::take(window);
            let [took, budget] = [took_ns, budget_ns].map(|ns| format!("{}.{} ms", ns / MS, ns % MS * 10 / MS));
            return Err(finding!("{slow} of {requests} {} were slow, and the last took {took}", KINDS[request.kind])
                .although(Source::Frames, format!("its messages and fsyncs explain at most {budget}"))
                .about(request.machine));
        }
        if window.requests == WINDOW {
            *window = Window::default();
        }
        Ok(())
    }
}

impl Checker for Latency {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        Interest::CALLS.and(Interest::STATES).with(&[Detail::Delay, Detail::MessageFate])
    }

    fn excuses(&self) -> Option<&Excuses> {
        Some(&self.excuses)
    }

    fn observe(&mut self, seen: &Observed<'_>) -> Result<(), Violation> {
        match seen.what {
            Observation::Kernel(KernelEvent::Delayed(delay, ns)) => {
                let needed_from = self.pending.first().map_or(seen.at, |oldest| oldest.arrived_at);
                self.delays[delay as usize].add(seen.at, ns, needed_from);
            }
            Observation::Stepped { machine, status, .. } => {
                if status.readiness == Readiness::Ready && status.leader != NodeId(0) {
                    self.unready.remove(&machine);
                } else {
                    self.unready.insert(machine);
                }
            }
            Observation::Kernel(KernelEvent::MessageLost) | Observation::Crashed { .. } => self.is_disturbed = true,
            Observation::Io { machine, event: IoEvent::Called { call, request, .. } } => {
                self.called(seen.at, machine, call, request);
            }
            Observation::Io { machine, event: IoEvent::Answered { call, error: None } } => {
                if let Some(request) = self.take(machine, call) {
                    return self.answered(seen.at, request).map_err(|finding| finding.liveness(NAME, seen.at));
                }
            }
            Observation::Io { machine, event: IoEvent::Answered { call, .. } | IoEvent::Canceled(call) } => {
                self.take(machine, call);
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::observations::judge;
    use crate::machine::M1;

    /// Each put meets a message of 1 ms and an fsync of 2 ms. Of each ten, `slow` take `slow_ms`.
    fn violation(slow: u64, slow_ms: u64, loses_message: bool) -> Option<String> {
        let verdict = judge(Latency::default(), |run| {
            if loses_message {
                run.kernel(KernelEvent::MessageLost);
            }
            for number in 0..100 {
                run.at_ms(100 * number).call(M1, &Request::Put(Default::default()));
                run.kernel(KernelEvent::Delayed(Delay::Message, MS)).kernel(KernelEvent::Delayed(Delay::Fsync, 2 * MS));
                run.at_ms(100 * number + if number % 10 < slow { slow_ms } else { 4 }).answer(M1, None);
            }
        });
        verdict.err().map(|violation| violation.detail)
    }

    #[test]
    fn most_puts_must_take_no_longer_than_their_delays_explain() {
        assert_eq!(violation(10, 10, false), None);
        assert_eq!(violation(5, 90, false), None);
        assert_eq!(violation(10, 90, true), None);
        let expected = "26 of 42 puts were slow, and the last took 11.0 ms, although its messages and fsyncs explain \
                        at most 10.0 ms";
        assert_eq!(violation(6, 11, false).as_deref(), Some(expected));
    }

    #[test]
    fn two_wakeups_add_to_the_budget_and_only_a_member_that_is_not_ready_has_none() {
        let passes = |took_ms: u64, readiness: Readiness| {
            let verdict = judge(Latency::default(), |run| {
                run.status(M1).readiness = Readiness::CatchingUp;
                run.lead(M1, 1).status(M1).readiness = readiness;
                run.lead(M1, 2);
                for number in 0..100 {
                    run.at_ms(100 * number).call(M1, &Request::Put(Default::default()));
                    run.kernel(KernelEvent::Delayed(Delay::Wakeup, 5 * MS));
                    run.at_ms(100 * number + took_ms).answer(M1, None);
                }
            });
            verdict.is_ok()
        };
        assert!(passes(10, Readiness::Ready));
        assert!(!passes(11, Readiness::Ready));
        assert!(passes(11, Readiness::CatchingUp));
    }

    /// A put arrives every `gap_us`, and is answered when `backlog` more have arrived. Its budget is 6 ms.
    fn is_excused(gap_us: u64, backlog: u64) -> bool {
        let mut checker = Latency::default();
        (0..500).all(|number| {
            let now = number * gap_us * 1_000;
            checker.called(now, M1, CallId(number), &Request::Put(Default::default()));
            checker.delays[Delay::Message as usize].add(now, MS, 0);
            let oldest = number.checked_sub(backlog).and_then(|number| checker.take(M1, CallId(number)));
            oldest.is_none_or(|request| checker.answered(now, request).is_ok())
        })
    }

    #[test]
    fn a_backlog_excuses_a_server_only_under_a_heavy_load() {
        assert!(is_excused(100, 100));
        assert!(!is_excused(1_000, 50));
    }
}
