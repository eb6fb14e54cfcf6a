//! The table of pending calls, with the deadline and the state of each. All other code checks here whether a call is
//! still pending, so each call is answered at most once.

use std::collections::BTreeSet;

use crate::activity::CallProgress;
use crate::contract::{Caller, Request, Status, validate};
use crate::in_order::InOrder;
use crate::proto::etcdserverpb::alarm_request::AlarmAction;
use crate::proto::etcdserverpb::downgrade_request::DowngradeAction;
use crate::time::Instant;
use crate::types::CallId;

/// The calls that have not been answered yet.
#[derive(Default)]
pub(crate) struct Calls {
    pending: InOrder<Call, CallId>,
    /// The calls by deadline. This is a tree because clients choose deadlines in any order.
    deadlines: BTreeSet<(Instant, CallId)>,
    /// Moved to [`crate::activity::Activity::progress`] at the end of each step.
    pub(crate) progress: Vec<(CallId, CallProgress)>,
}

/// A pending call.
struct Call {
    caller: Caller,
    deadline: Instant,
    kind: Kind,
    state: CallState,
    /// Whether the call has been sent through a ReadIndex round to confirm NOSPACE or its cost.
    confirms_alarm: bool,
    /// Whether it is a read that has been admitted, and waits for its read index.
    is_confirming: bool,
}

/// Where a pending call is. Only a call that is `Sent` can have taken effect.
pub(crate) enum CallState {
    /// A check of `Member::admit` holds the request back. It is admitted again when the reason ends.
    Waiting(Reason, Box<Request>),
    /// The write's proposal, which has this sequence number, waits for a leader to take it. A write that a leader has
    /// rejected or lost returns to this state.
    Queued(u64),
    /// The write is appended to the log or forwarded to the leader. Any other request is being served.
    Sent,
}

/// What a call waits for before it can be admitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    /// The member to be ready to serve the request after a restart.
    Readiness,
    /// A ReadIndex round, after which the member's permissions, tokens and alarms are known to be current.
    ReadIndex,
    /// The cluster version that supports the request.
    ClusterVersion {
        /// When to stop waiting.
        until: Instant,
    },
    /// A later step, because this one may count no more keys.
    ScanBudget,
    /// This member's NOSPACE alarm to be applied.
    QuotaAlarm,
    /// The promotion of a standby that is drained, or the end of that takeover.
    Promotion,
    /// The values on disk that a write to a sole member needs, to be read.
    Values,
}

/// The kind of a call, which determines the error that it gets on a timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A read.
    Read,
    /// A lease keepalive.
    KeepAlive,
    /// A write.
    Write {
        /// When the call arrived.
        begun: Instant,
    },
}

impl Calls {
    /// Registers a new pending call. It counts as `Sent`, unless `Member::admit` makes it wait or queues its proposal.
    pub(crate) fn begin(&mut self, call: CallId, caller: Caller, deadline: Instant, kind: Kind) {
        let state = CallState::Sent;
        let pending = Call { caller, deadline, kind, state, confirms_alarm: false, is_confirming: false };
        let before = self.pending.insert(call, pending);
        assert!(before.is_none(), "call {call} is used twice");
        self.deadlines.insert((deadline, call));
    }

    /// Removes a call. Returns whether it was still pending, in which case the caller may answer it.
    pub(crate) fn finish(&mut self, call: CallId) -> bool {
        let Some(Call { deadline, .. }) = self.pending.remove(call) else { return false };
        self.deadlines.remove(&(deadline, call));
        true
    }

    /// Changes the state of a call, if it is still pending.
    pub(crate) fn set_state(&mut self, call: CallId, state: CallState) {
        if let Some(pending) = self.pending.get_mut(call) {
            let progress = match state {
                CallState::Waiting(Reason::ReadIndex, _) => CallProgress::AwaitsReadIndex,
                CallState::Waiting(..) | CallState::Queued(_) => CallProgress::Held,
                CallState::Sent => CallProgress::Proposed,
            };
            self.progress.push((call, progress));
            pending.state = state;
        }
    }

    /// Marks a call as queued under `sequence`, and returns its client like [`Calls::caller`].
    pub(crate) fn queue(&mut self, call: CallId, sequence: u64) -> Caller {
        let Some(pending) = self.pending.get_mut(call) else { return Caller::Nobody };
        pending.state = CallState::Queued(sequence);
        pending.caller.clone()
    }

    /// Ends the wait of a call, and returns its reason and request. Returns `None` if the call has ended meanwhile.
    ///
    /// # Panics
    /// Panics if the call is pending, but not waiting.
    pub(crate) fn end_wait(&mut self, call: CallId) -> Option<(Reason, Request)> {
        match std::mem::replace(&mut self.pending.get_mut(call)?.state, CallState::Sent) {
            CallState::Waiting(reason, request) => Some((reason, *request)),
            CallState::Queued(_) | CallState::Sent => panic!("call {call} is resumed, but does not wait"),
        }
    }

    /// Removes the deadline of a pending call, so that it never times out.
    pub(crate) fn clear_deadline(&mut self, call: CallId) {
        if let Some(Call { deadline, .. }) = self.pending.get_mut(call) {
            self.deadlines.remove(&(*deadline, call));
            *deadline = Instant::NEVER;
            self.deadlines.insert((*deadline, call));
        }
    }

    /// Makes all pending calls overdue.
    pub(crate) fn expire_all(&mut self, now: Instant) {
        for (_, call) in std::mem::take(&mut self.deadlines) {
            self.pending.get_mut(call).expect("only pending calls have deadlines").deadline = now;
            self.deadlines.insert((now, call));
        }
    }

    /// Returns whether the call is still waiting for its response.
    pub(crate) fn is_pending(&self, call: CallId) -> bool {
        self.pending.get(call).is_some()
    }

    /// Notes that a pending call goes through a ReadIndex round to confirm NOSPACE or its cost.
    pub(crate) fn confirm_alarm(&mut self, call: CallId) {
        if let Some(pending) = self.pending.get_mut(call) {
            pending.confirms_alarm = true;
        }
    }

    /// Returns whether [`Calls::confirm_alarm`] was called for a pending call.
    pub(crate) fn confirms_alarm(&self, call: CallId) -> bool {
        self.pending.get(call).is_some_and(|pending| pending.confirms_alarm)
    }

    /// Notes that a pending call is a read that waits for its read index.
    pub(crate) fn begin_confirming(&mut self, call: CallId) {
        if let Some(pending) = self.pending.get_mut(call) {
            pending.is_confirming = true;
        }
    }

    /// Returns the calls that a stranded member refuses, each with its error and the sequence number of its queued
    /// proposal. A write that is `Sent` may take effect, so it is not among them.
    pub(crate) fn held(&self) -> Vec<(CallId, Status, Option<u64>)> {
        let refusal = |(call, pending): (CallId, &Call)| match &pending.state {
            CallState::Waiting(_, request) => Some((call, refusal_if_stranded(request)?, None)),
            CallState::Queued(sequence) => Some((call, Status::NotForwarded, Some(*sequence))),
            CallState::Sent => pending.is_confirming.then_some((call, Status::Stranded, None)),
        };
        self.pending.iter().filter_map(refusal).collect()
    }

    /// Returns the client that made the call, or `Caller::Nobody` if the call is no longer pending.
    pub(crate) fn caller(&self, call: CallId) -> Caller {
        self.pending.get(call).map(|pending| pending.caller.clone()).unwrap_or_default()
    }

    /// Removes and returns one call whose deadline has passed.
    pub(crate) fn pop_overdue(&mut self, now: Instant) -> Option<(CallId, Kind, CallState)> {
        let (_, call) = self.deadlines.first().copied().filter(|(deadline, _)| *deadline <= now)?;
        self.deadlines.pop_first();
        let Call { kind, state, .. } = self.pending.remove(call).expect("only pending calls have deadlines");
        Some((call, kind, state))
    }

    /// Returns the earliest deadline.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    /// Returns the number of pending calls.
    pub(crate) fn len(&self) -> usize {
        self.pending.len()
    }

    /// Removes all pending calls, and returns their IDs in ascending order.
    pub(crate) fn drain(&mut self) -> Vec<CallId> {
        self.deadlines.clear();
        std::mem::take(&mut self.pending).into_items().map(|(call, _)| call).collect()
    }
}

/// Returns whether a request goes through the log. Unlike [`Request::is_write`], it excludes read-only transactions and
/// requests to list alarms.
pub(crate) fn needs_entry(request: &Request) -> bool {
    match request {
        Request::Txn(txn) => !validate::is_read_only(txn),
        Request::Alarm(alarm) => alarm.action != i32::from(AlarmAction::Get),
        _ => request.is_write(),
    }
}

/// Returns the error with which a stranded member refuses a request, or `None` if it may still be able to serve it.
/// A keepalive needs only the leader, so a bad disk does not hold it up.
pub(crate) fn refusal_if_stranded(request: &Request) -> Option<Status> {
    use Request::{Downgrade, Hash, HashKv, LeaseKeepAlive, LeaseLeases, MoveLeader};
    let is_served = match request {
        _ if needs_entry(request) => return Some(Status::NotForwarded),
        Request::Range(range) => range.serializable,
        Request::Txn(txn) => validate::is_serializable(txn),
        Request::MemberList(list) => !list.linearizable,
        Downgrade(downgrade) => downgrade.action() == DowngradeAction::Cancel,
        Request::Status(_) | Hash(_) | HashKv(_) | LeaseKeepAlive(_) | LeaseLeases(_) | MoveLeader(_) => true,
        _ => false,
    };
    (!is_served).then_some(Status::Stranded)
}
