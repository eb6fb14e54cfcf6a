//! Requests that arrive before a restarted member is ready to serve them, and the read barrier that defers them.
//!
//! Before a restart, clients may have read everything that the member had applied, and they must not see older state
//! afterwards. All those entries were committed and are in the log, but the commit index on disk may lag. The member
//! therefore defers reads until it has applied the last entry of its recovered log. If a leader of a later term has
//! replaced that entry, any entry of that term suffices, because that leader had every committed entry (Raft, section
//! 5.4). A member whose log is empty or was damaged cannot know what it had served, and waits for an entry of a later
//! term.
//!
//! Requests also wait for the initial corruption check, if it is enabled. Keepalives do not, because the leader expires
//! leases meanwhile. Nor do AuthStatus and Login, which a client may need before it can send one. The check covers
//! neither the lease clock nor the users.
//!
//! The same requests wait while the store is unloaded for a snapshot, which may take longer than a lease's TTL.
//!
//! MemberList also waits until this member's client URLs are published, because etcd's clients look for them in the
//! response.

use crate::contract::{Request, validate};
use crate::input::StreamOp;
use crate::log::SnapshotMeta;
use crate::node_status::Readiness;
use crate::types::{CallId, LogIndex, StreamId, Term};

/// The log position that a restarted member must apply before it serves reads, so that they never go back in time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadBarrier {
    /// The last index of the recovered log. `None` if the member may have had more entries than it recovered.
    pub(crate) last: Option<LogIndex>,
    /// The latest term of any entry that the member may have served. Applying an entry of a later term passes the
    /// barrier.
    pub(crate) term: Term,
}

/// A deferred client request.
pub(crate) enum Deferred {
    /// A unary call, and what its request needs.
    Call(CallId, Need),
    /// A request on a watch stream.
    Stream(StreamId, StreamOp),
}

impl Deferred {
    /// Returns the entry for a unary call.
    pub(crate) fn call(call: CallId, request: &Request) -> Deferred {
        Deferred::Call(call, Need::of(request))
    }

    fn need(&self) -> Need {
        match self {
            Deferred::Call(_, need) => *need,
            Deferred::Stream(..) => Need::CaughtUp,
        }
    }
}

/// How far a restarted member must have come to serve a request. Each level includes the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Need {
    Nothing,
    /// The applied state has passed the read barrier.
    PastBarrier,
    /// The store is loaded, and the initial corruption check has passed or is disabled.
    CaughtUp,
    /// This member's client URLs are published.
    Listed,
}

impl Need {
    fn of(request: &Request) -> Need {
        match request {
            Request::Status(_) => Need::Nothing,
            // The last two make up `Authenticate`, which etcd's Go client calls for each keepalive stream.
            Request::LeaseKeepAlive(_) | Request::AuthStatus(_) | Request::Login(_) => Need::PastBarrier,
            Request::MemberList(_) => Need::Listed,
            _ => Need::CaughtUp,
        }
    }
}

/// The deferred requests in order of arrival, and the conditions that they wait for.
pub(crate) struct DeferredQueue {
    read_barrier: ReadBarrier,
    /// Whether the applied state has passed the read barrier.
    is_past_barrier: bool,
    /// Whether the initial corruption check has passed or is disabled.
    is_compared: bool,
    is_listed: bool,
    is_unloaded: bool,
    waiting: Vec<Deferred>,
}

impl DeferredQueue {
    /// Creates an empty queue. If `compares` is set, requests also wait for the initial corruption check.
    pub(crate) fn new(read_barrier: ReadBarrier, compares: bool) -> DeferredQueue {
        DeferredQueue {
            read_barrier,
            is_past_barrier: false,
            is_compared: !compares,
            is_listed: false,
            is_unloaded: false,
            waiting: Vec::new(),
        }
    }

    /// Returns the highest need that the member meets.
    fn reached(&self) -> Need {
        match (self.is_past_barrier, self.has_usable_store(), self.is_listed) {
            (false, _, _) => Need::Nothing,
            (true, false, _) => Need::PastBarrier,
            (true, true, false) => Need::CaughtUp,
            (true, true, true) => Need::Listed,
        }
    }

    fn has_usable_store(&self) -> bool {
        self.is_compared && !self.is_unloaded
    }

    /// Records whether the store is unloaded for a snapshot.
    pub(crate) fn set_unloaded(&mut self, is_unloaded: bool) {
        self.is_unloaded = is_unloaded;
    }

    /// Returns whether the initial corruption check should run now: the read barrier is passed, and the check is not.
    pub(crate) fn wants_comparison(&self) -> bool {
        self.is_past_barrier && !self.is_compared
    }

    /// Returns whether the initial corruption check has passed or is disabled.
    pub(crate) fn is_compared(&self) -> bool {
        self.is_compared
    }

    /// Records that the initial corruption check has passed.
    pub(crate) fn set_compared(&mut self) {
        self.is_compared = true;
    }

    /// Defers reads until [`DeferredQueue::update_progress`] finds the read barrier passed once more.
    pub(crate) fn restore_barrier(&mut self) {
        self.is_past_barrier = false;
    }

    /// Returns how ready the member is to serve clients.
    pub(crate) fn readiness(&self) -> Readiness {
        match self.reached() {
            Need::Nothing | Need::PastBarrier => Readiness::CatchingUp,
            Need::CaughtUp => Readiness::CaughtUp,
            Need::Listed => Readiness::Ready,
        }
    }

    /// Returns whether the member is fully ready and the queue is empty.
    pub(crate) fn is_done(&self) -> bool {
        self.readiness() == Readiness::Ready && self.waiting.is_empty()
    }

    /// Returns whether `request` must be deferred on a member that has applied the log up to `applied`.
    ///
    /// A write need not wait for the read barrier, because it is answered when it is applied, after all earlier
    /// entries. It does wait on a member that is joining or being rebuilt, because only the first snapshot tells that
    /// member whether it is a learner.
    pub(crate) fn must_defer(&self, request: &Request, applied: LogIndex) -> bool {
        let is_write = || request.is_write() && !matches!(request, Request::Txn(txn) if validate::is_read_only(txn));
        Need::of(request) > self.reached() && !(self.has_usable_store() && applied > LogIndex(0) && is_write())
    }

    /// Returns whether watch requests must be deferred: the member is not caught up, or earlier ones are still queued.
    pub(crate) fn holds_streams(&self) -> bool {
        self.reached() < Need::CaughtUp || self.waiting.iter().any(|deferred| matches!(deferred, Deferred::Stream(..)))
    }

    /// Returns the number of deferred requests.
    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Defers a request.
    pub(crate) fn push(&mut self, deferred: Deferred) {
        self.waiting.push(deferred);
    }

    /// Drops the requests for which `wanted` returns false.
    pub(crate) fn retain(&mut self, wanted: impl Fn(&Deferred) -> bool) {
        self.waiting.retain(wanted);
    }

    /// Updates the readiness from the applied position, and from whether this member's attributes are published.
    pub(crate) fn update_progress(&mut self, applied: &SnapshotMeta, is_listed: bool) {
        let ReadBarrier { last, term } = self.read_barrier;
        self.is_past_barrier |= applied.term > term || last.is_some_and(|last| applied.index >= last);
        self.is_listed |= is_listed;
    }

    /// Removes and returns up to `count_max` requests that can now be served, in order of arrival.
    pub(crate) fn take_ready(&mut self, count_max: usize) -> Vec<Deferred> {
        let (reached, mut released) = (self.reached(), 0);
        let has_turn = |deferred: &mut Deferred| {
            let has_turn = released < count_max && deferred.need() <= reached;
            released += usize::from(has_turn);
            has_turn
        };
        self.waiting.extract_if(.., has_turn).collect()
    }

    /// Returns whether any deferred request can now be served.
    pub(crate) fn has_work(&self) -> bool {
        self.is_past_barrier && self.waiting.iter().any(|deferred| deferred.need() <= self.reached())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::etcdserverpb as pb;

    const RELEASED_PER_STEP: usize = 256;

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
    fn member_list_waits_until_this_member_is_listed_and_blocks_no_other_request() {
        let mut deferred = DeferredQueue::new(ReadBarrier { last: Some(LogIndex(1)), term: Term(1) }, false);
        let range = || Request::Range(pb::RangeRequest::default());
        let members = || Request::MemberList(pb::MemberListRequest::default());
        let status = Request::Status(pb::StatusRequest::default());
        assert!(
            deferred.must_defer(&range(), LogIndex(1))
                && deferred.must_defer(&members(), LogIndex(1))
                && !deferred.must_defer(&status, LogIndex(1))
        );
        deferred.push(Deferred::call(CallId(1), &members()));
        for call in 2..=RELEASED_PER_STEP as u64 + 2 {
            deferred.push(Deferred::call(CallId(call), &range()));
        }
        assert!(deferred.take_ready(RELEASED_PER_STEP).is_empty() && !deferred.has_work());
        deferred.update_progress(&applied(1, 1), false);
        assert!(!deferred.must_defer(&range(), LogIndex(1)) && deferred.must_defer(&members(), LogIndex(1)));
        assert_eq!(deferred.take_ready(RELEASED_PER_STEP).len(), RELEASED_PER_STEP);
        assert!(deferred.has_work());
        assert_eq!(deferred.take_ready(RELEASED_PER_STEP).len(), 1);
        assert!(!deferred.has_work());
        deferred.update_progress(&applied(1, 1), true);
        assert!(matches!(deferred.take_ready(RELEASED_PER_STEP)[..], [Deferred::Call(CallId(1), _)]));
        assert!(deferred.is_done());
    }
}
