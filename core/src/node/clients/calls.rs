//! The table of pending calls and their deadlines. All other code checks here whether a call is still pending, so each
//! call is answered at most once.

use std::collections::BTreeSet;

use crate::contract::Caller;
use crate::in_order::InOrder;
use crate::time::Instant;
use crate::types::CallId;

/// The calls that have not been answered yet.
#[derive(Default)]
pub(crate) struct Calls {
    waiting: InOrder<Waiting, CallId>,
    /// The calls by deadline. This is a tree because clients choose deadlines in any order.
    deadlines: BTreeSet<(Instant, CallId)>,
}

/// A pending call.
struct Waiting {
    caller: Caller,
    deadline: Instant,
    kind: Kind,
    /// Whether the call has been sent through a ReadIndex round to confirm NOSPACE or its cost.
    confirms_alarm: bool,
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
    /// Registers a new pending call.
    pub(crate) fn begin(&mut self, call: CallId, caller: Caller, deadline: Instant, kind: Kind) {
        let before = self.waiting.insert(call, Waiting { caller, deadline, kind, confirms_alarm: false });
        assert!(before.is_none(), "call {call} is used twice");
        self.deadlines.insert((deadline, call));
    }

    /// Removes a call. Returns whether it was still pending, in which case the caller may answer it.
    pub(crate) fn finish(&mut self, call: CallId) -> bool {
        let Some(Waiting { deadline, .. }) = self.waiting.remove(call) else { return false };
        self.deadlines.remove(&(deadline, call));
        true
    }

    /// Removes the deadline of a pending call, so that it never times out.
    pub(crate) fn clear_deadline(&mut self, call: CallId) {
        if let Some(Waiting { deadline, .. }) = self.waiting.get_mut(call) {
            self.deadlines.remove(&(*deadline, call));
            *deadline = Instant::NEVER;
            self.deadlines.insert((*deadline, call));
        }
    }

    /// Returns whether the call is still waiting for its response.
    pub(crate) fn is_pending(&self, call: CallId) -> bool {
        self.waiting.get(call).is_some()
    }

    /// Notes that a pending call goes through a ReadIndex round to confirm NOSPACE or its cost.
    pub(crate) fn confirm_alarm(&mut self, call: CallId) {
        if let Some(waiting) = self.waiting.get_mut(call) {
            waiting.confirms_alarm = true;
        }
    }

    /// Returns whether [`Calls::confirm_alarm`] was called for a pending call.
    pub(crate) fn confirms_alarm(&self, call: CallId) -> bool {
        self.waiting.get(call).is_some_and(|waiting| waiting.confirms_alarm)
    }

    /// Returns the client that made the call, or `Caller::Nobody` if the call is no longer pending.
    pub(crate) fn caller(&self, call: CallId) -> Caller {
        self.waiting.get(call).map(|waiting| waiting.caller.clone()).unwrap_or_default()
    }

    /// Removes and returns one call whose deadline has passed.
    pub(crate) fn pop_overdue(&mut self, now: Instant) -> Option<(CallId, Kind)> {
        let (deadline, call) = self.deadlines.first().copied()?;
        if deadline > now {
            return None;
        }
        let kind = self.waiting.get(call)?.kind;
        self.finish(call);
        Some((call, kind))
    }

    /// Returns the earliest deadline.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    /// Returns the number of pending calls.
    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Removes all pending calls, and returns their IDs in ascending order.
    pub(crate) fn drain(&mut self) -> Vec<CallId> {
        self.deadlines.clear();
        std::mem::take(&mut self.waiting).into_items().map(|(call, _)| call).collect()
    }
}
