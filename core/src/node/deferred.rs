//! Clients who come before a member is ready for them: they wait.
//!
//! A member may have shown all that it had applied before it stopped, and shows no less in its next life. All of that
//! was committed and stood in its log; but which of the last entries were committed the disk does not always know. So
//! the member waits until it has applied the last one that it had. If a leader of a later term replaced that one, an
//! entry of that term will do: whoever led it had everything that was committed before (Raft, section 5.4). A member
//! whose log is empty, or was damaged, does not know what it may have shown, and waits for an entry of a later term.
//!
//! A member may also have to compare its data with that of the others first.
//!
//! Who asks for the members finds this one among them with its URLs for clients: etcd's clients look there for it.

use crate::contract::{Request, validate};
use crate::input::StreamOp;
use crate::log::SnapshotMeta;
use crate::node_status::Readiness;
use crate::types::{CallId, LogIndex, StreamId, Term};

/// How many of those who waited have their turn in one step.
const RELEASED_PER_STEP: usize = 256;

/// What a member may have shown in an earlier life.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadBarrier {
    /// The last entry of its log; `None` if that need not be all.
    pub(crate) last: Option<LogIndex>,
    /// No entry that it may have shown is of a later term.
    pub(crate) term: Term,
}

/// Something that a client wants.
pub(crate) enum Deferred {
    /// An answer.
    Call(CallId, Request),
    /// Something of its stream.
    Stream(StreamId, StreamOp),
}

/// Who came too early, in the order in which they came.
pub(crate) struct DeferredQueue {
    read_barrier: ReadBarrier,
    /// It has applied all that it may have shown.
    is_past_barrier: bool,
    /// Its data is that of the others, as far as it has to know that.
    is_compared: bool,
    is_listed: bool,
    waiting: Vec<Deferred>,
}

impl DeferredQueue {
    /// Of a member that has just been opened.
    pub(crate) fn new(read_barrier: ReadBarrier, compares: bool) -> DeferredQueue {
        DeferredQueue {
            read_barrier,
            is_past_barrier: false,
            is_compared: !compares,
            is_listed: false,
            waiting: Vec::new(),
        }
    }

    fn is_caught_up(&self) -> bool {
        self.is_past_barrier && self.is_compared
    }

    /// Whether its data has to be compared now: it has everything, and clients wait for nothing else.
    pub(crate) fn wants_comparison(&self) -> bool {
        self.is_past_barrier && !self.is_compared
    }

    /// Its data is that of the others.
    pub(crate) fn set_compared(&mut self) {
        self.is_compared = true;
    }

    /// Whom the member serves.
    pub(crate) fn readiness(&self) -> Readiness {
        match (self.is_caught_up(), self.is_listed) {
            (false, _) => Readiness::CatchingUp,
            (true, false) => Readiness::CaughtUp,
            (true, true) => Readiness::Ready,
        }
    }

    /// Whether there is nothing left to do here.
    pub(crate) fn is_done(&self) -> bool {
        self.readiness() == Readiness::Ready && self.waiting.is_empty()
    }

    /// Whether this request has to wait. What a member knows of itself it tells at any time, and a write is answered
    /// when it is applied, after all that was there before.
    pub(crate) fn must_defer(&self, request: &Request) -> bool {
        match request {
            Request::Status(_) | Request::Defragment(_) => false,
            Request::MemberList(_) => self.readiness() < Readiness::Ready,
            Request::Txn(txn) => !self.is_caught_up() && validate::is_read_only(txn),
            _ => !self.is_caught_up() && !request.is_write(),
        }
    }

    /// Whether what belongs to a stream has to wait, if only for what came before it.
    pub(crate) fn holds_streams(&self) -> bool {
        !self.is_caught_up() || self.waiting.iter().any(|deferred| matches!(deferred, Deferred::Stream(..)))
    }

    /// How many wait.
    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Somebody waits.
    pub(crate) fn push(&mut self, deferred: Deferred) {
        self.waiting.push(deferred);
    }

    /// Forgets whom nobody wants to be answered any more.
    pub(crate) fn retain(&mut self, wanted: impl Fn(&Deferred) -> bool) {
        self.waiting.retain(wanted);
    }

    /// The state machine stands there now, and the replicated list of members may have this one.
    pub(crate) fn update_progress(&mut self, applied: &SnapshotMeta, is_listed: bool) {
        let ReadBarrier { last, term } = self.read_barrier;
        self.is_past_barrier |= applied.term > term || last.is_some_and(|last| applied.index >= last);
        self.is_listed |= is_listed;
    }

    /// Some whose turn it is.
    pub(crate) fn take_ready(&mut self) -> Vec<Deferred> {
        let (is_caught_up, is_listed, mut released) = (self.is_caught_up(), self.is_listed, 0);
        let has_turn = |deferred: &mut Deferred| {
            let has_turn = released < RELEASED_PER_STEP && is_caught_up && (is_listed || !asks_for_members(deferred));
            released += usize::from(has_turn);
            has_turn
        };
        self.waiting.extract_if(.., has_turn).collect()
    }

    /// Whether somebody has a turn.
    pub(crate) fn has_work(&self) -> bool {
        self.is_caught_up() && self.waiting.iter().any(|deferred| self.is_listed || !asks_for_members(deferred))
    }
}

fn asks_for_members(deferred: &Deferred) -> bool {
    matches!(deferred, Deferred::Call(_, Request::MemberList(_)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::etcdserverpb as pb;

    fn applied(index: u64, term: u64) -> SnapshotMeta {
        SnapshotMeta { index: LogIndex(index), term: Term(term), ..SnapshotMeta::default() }
    }

    fn caught_up(last: Option<u64>, index: u64, term: u64) -> bool {
        let mut deferred = DeferredQueue::new(ReadBarrier { last: last.map(LogIndex), term: Term(5) }, false);
        deferred.update_progress(&applied(index, term), true);
        deferred.readiness() == Readiness::Ready
    }

    #[test]
    fn a_member_is_ready_when_it_has_applied_all_that_it_may_have_shown() {
        assert!(!caught_up(Some(9), 8, 5));
        assert!(caught_up(Some(9), 9, 5));
        assert!(caught_up(Some(9), 7, 6), "the others were replaced");
        assert!(!caught_up(None, 1_000, 5), "it lost something");
        assert!(caught_up(None, 7, 6));
    }

    #[test]
    fn who_asks_for_the_members_waits_for_this_one_to_be_listed_and_holds_up_nobody_else() {
        let mut deferred = DeferredQueue::new(ReadBarrier { last: Some(LogIndex(1)), term: Term(1) }, false);
        let range = || Request::Range(pb::RangeRequest::default());
        let members = || Request::MemberList(pb::MemberListRequest::default());
        let status = Request::Status(pb::StatusRequest::default());
        assert!(deferred.must_defer(&range()) && deferred.must_defer(&members()) && !deferred.must_defer(&status));
        deferred.push(Deferred::Call(CallId(1), members()));
        for call in 2..=RELEASED_PER_STEP as u64 + 2 {
            deferred.push(Deferred::Call(CallId(call), range()));
        }
        assert!(deferred.take_ready().is_empty() && !deferred.has_work());
        deferred.update_progress(&applied(1, 1), false);
        assert!(!deferred.must_defer(&range()) && deferred.must_defer(&members()));
        assert_eq!(deferred.take_ready().len(), RELEASED_PER_STEP);
        assert!(deferred.has_work());
        assert_eq!(deferred.take_ready().len(), 1);
        assert!(!deferred.has_work());
        deferred.update_progress(&applied(1, 1), true);
        assert!(matches!(deferred.take_ready()[..], [Deferred::Call(CallId(1), _)]));
        assert!(deferred.is_done());
    }
}
