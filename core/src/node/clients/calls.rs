//! The calls that wait for an answer, and their deadlines. Whoever holds a call's number elsewhere asks here whether an
//! answer is still wanted; so an answer is given once or not at all.

use std::collections::BTreeSet;

use crate::contract::Caller;
use crate::in_order::InOrder;
use crate::time::Instant;
use crate::types::CallId;

/// The calls that wait.
#[derive(Default)]
pub(crate) struct Calls {
    waiting: InOrder<Waiting, CallId>,
    /// A tree: clients choose their deadlines, in whatever order.
    deadlines: BTreeSet<(Instant, CallId)>,
}

/// A call that waits.
struct Waiting {
    caller: Caller,
    deadline: Instant,
    kind: Kind,
}

/// What a call wants, as far as it matters when it waits in vain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// To read.
    Read,
    /// To keep a lease alive.
    KeepAlive,
    /// To write.
    Write {
        /// When it began.
        begun: Instant,
    },
}

impl Calls {
    /// A call begins to wait.
    pub(crate) fn begin(&mut self, call: CallId, caller: Caller, deadline: Instant, kind: Kind) {
        let before = self.waiting.insert(call, Waiting { caller, deadline, kind });
        assert!(before.is_none(), "call {call} is used twice");
        self.deadlines.insert((deadline, call));
    }

    /// The call is answered, or given up: true if an answer was still wanted.
    pub(crate) fn finish(&mut self, call: CallId) -> bool {
        let Some(Waiting { deadline, .. }) = self.waiting.remove(call) else { return false };
        self.deadlines.remove(&(deadline, call));
        true
    }

    /// The call has no deadline any more, if an answer is still wanted.
    pub(crate) fn clear_deadline(&mut self, call: CallId) {
        if let Some(Waiting { deadline, .. }) = self.waiting.get_mut(call) {
            self.deadlines.remove(&(*deadline, call));
            *deadline = Instant::NEVER;
            self.deadlines.insert((*deadline, call));
        }
    }

    /// Whether an answer is still wanted.
    pub(crate) fn is_pending(&self, call: CallId) -> bool {
        self.waiting.get(call).is_some()
    }

    /// Who made the call; nobody if no answer is wanted any more.
    pub(crate) fn caller(&self, call: CallId) -> Caller {
        self.waiting.get(call).map(|waiting| waiting.caller.clone()).unwrap_or_default()
    }

    /// Takes out a call whose deadline has passed.
    pub(crate) fn pop_overdue(&mut self, now: Instant) -> Option<(CallId, Kind)> {
        let (deadline, call) = self.deadlines.first().copied()?;
        if deadline > now {
            return None;
        }
        let kind = self.waiting.get(call)?.kind;
        self.finish(call);
        Some((call, kind))
    }

    /// The next deadline.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    /// How many wait.
    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Takes out all of them, in the order of their numbers.
    pub(crate) fn drain(&mut self) -> Vec<CallId> {
        self.deadlines.clear();
        std::mem::take(&mut self.waiting).into_items().map(|(call, _)| call).collect()
    }
}
