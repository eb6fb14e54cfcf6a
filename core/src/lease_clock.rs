//! The leader's lease deadlines. They are local state, and an expired deadline only causes a revocation to be proposed.
//!
//! The set of leases is replicated, but only the leader knows when each one expires, by its monotonic clock. A lease
//! whose deadline has passed still exists until its revocation is applied (contract, section 1.3). So a deadline may be
//! late but must never be early, and followers have no deadlines.
//!
//! To keep a leader change from resetting every lease, the leader periodically proposes *lease checkpoints*: entries
//! with the leases' remaining TTLs. The next leader gives each lease the TTL of its last checkpoint, or its full TTL.
//! This is safe for three reasons:
//!
//! - A checkpoint is created before the leadership that uses it begins, so by then its TTL can only be too long: a
//!   former leader's entry is in the new leader's log before the election, or never. For this clock, a leadership
//!   begins when the first entry of its term is applied, and with it all earlier entries.
//! - A renewal is not acknowledged until any checkpoint with a shorter TTL has been cleared, by applying one that means
//!   "full TTL" ([`Renewal::Checkpointed`]). This includes a checkpoint that is still in flight, which was created
//!   before the renewal and would be applied after it.
//! - A deposed leader's checkpoint can be applied late, under a leader after its successor, but only if the successor
//!   never committed the first entry of its term. In that case the successor has renewed nothing, because it answers no
//!   lease request before that entry is applied.
//!
//! This module knows nothing about terms, the log, or the keys that are attached to a lease.

mod invariants;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use im::OrdSet;

use crate::state_machine::LeaseTime;
use crate::time::Instant;
use crate::types::LeaseId;

/// The maximum number of revocations, and separately of checkpoints, in any [`RATE_WINDOW`] (contract, section 1.3).
const PER_WINDOW_MAX: usize = 1000;
/// At most this many revokes are proposed at once.
const REVOKES_PER_BATCH_MAX: usize = 500;
/// At most this many leases are in one checkpoint.
const CHECKPOINTS_PER_BATCH_MAX: usize = 1000;
/// The window of the rate limits.
const RATE_WINDOW: Duration = Duration::from_secs(1);
/// A revocation, or the clearing of a checkpoint, is proposed again if it is not applied within this time (contract,
/// section 1.3).
const RETRY_AFTER: Duration = Duration::from_secs(3);

/// The result of a keepalive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Renewal {
    /// The lease was reset to its full TTL.
    Renewed {
        /// The TTL for the response, in seconds.
        ttl_s: i64,
    },
    /// The local deadline was reset, but a checkpoint with a shorter TTL is applied or in flight, so the next leader
    /// would expire the lease early. The caller must retry after that checkpoint is cleared, and only then respond.
    Checkpointed {
        /// Whether the caller must now propose a checkpoint of 0 seconds to clear it. If false, one is already in
        /// flight.
        clear: bool,
    },
    /// The lease does not exist. The response has a TTL of 0.
    Unknown,
    /// The deadline has passed or a revocation is proposed, so the lease cannot be renewed. It may still survive if
    /// this member loses leadership before the revocation is applied, so the caller must wait for either before it
    /// responds.
    Expired,
    /// This member is not the leader. The request must go to the leader.
    NotLeading,
}

/// The result of looking up a lease's remaining TTL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remaining {
    /// The remaining seconds, truncated toward zero as in etcd. An expired lease that is not revoked yet has 0, and a
    /// negative value after one second.
    Seconds(i64),
    /// The lease does not exist.
    Unknown,
    /// This member is not the leader. The request must go to the leader.
    NotLeading,
}

/// The leader's local state for one lease.
#[derive(Clone, Copy, Debug)]
struct Lease {
    /// The granted TTL in seconds.
    ttl_s: i64,
    /// The lease must not expire before this time.
    deadline: Instant,
    /// When to propose its revocation: at the deadline, or at the next retry.
    due: Instant,
    /// Whether a revocation was proposed during this leadership.
    revoke_proposed: bool,
    checkpoint: Checkpoint,
}

/// The checkpoint state of one lease.
#[derive(Clone, Copy, Debug, Default)]
struct Checkpoint {
    /// When the next checkpoint is due, if one is scheduled.
    next_at: Option<Instant>,
    /// Whether a checkpoint with less than the full TTL is applied and has not been cleared.
    is_applied: bool,
    /// Whether such a checkpoint was proposed during this leadership and is not applied yet. It cannot be lost while
    /// the leadership lasts.
    is_proposed: bool,
    /// If a clearing checkpoint is in flight: when to propose it again.
    clear_again_at: Option<Instant>,
    /// Whether the deadline comes from an earlier leader's checkpoint.
    is_resumed: bool,
}

/// A rate limiter that counts the proposals within the last [`RATE_WINDOW`].
#[derive(Debug, Default)]
struct Pace {
    proposed: VecDeque<(Instant, usize)>,
}

impl Pace {
    fn recent(&self) -> usize {
        self.proposed.iter().map(|(_, count)| count).sum()
    }

    /// Forgets proposals that have left the window, and returns how many more are allowed at `now`.
    fn budget(&mut self, now: Instant) -> usize {
        while self.proposed.front().is_some_and(|(at, _)| *at + RATE_WINDOW <= now) {
            self.proposed.pop_front();
        }
        let recent = self.recent();
        assert!(recent <= PER_WINDOW_MAX, "proposals are paced");
        PER_WINDOW_MAX - recent
    }

    fn took(&mut self, now: Instant, count: usize) {
        if count > 0 {
            self.proposed.push_back((now, count));
        }
    }

    /// Returns the earliest time, not before `due`, at which the rate limit allows another proposal.
    fn not_before(&self, due: Instant) -> Instant {
        match self.proposed.front() {
            Some((oldest, _)) if self.recent() >= PER_WINDOW_MAX => due.max(*oldest + RATE_WINDOW),
            _ => due,
        }
    }
}

/// The deadlines of all leases while this member is the leader. Empty on a follower.
#[derive(Debug)]
pub struct LeaseClock {
    /// The time that is added to every lease when a leadership begins.
    extension: Duration,
    /// The time between two checkpoints of a lease.
    checkpoint_interval: Duration,
    /// The maximum number of leases that are loaded or freed in one step.
    leases_per_step: usize,
    leading: bool,
    /// The progress of loading the existing leases at the start of a leadership, until all are loaded.
    adopting: Option<Adopting>,
    leases: BTreeMap<LeaseId, Lease>,
    orders: Orders,
    revokes: Pace,
    checkpoints: Pace,
    /// The deadlines of former leaderships, which are freed in slices.
    over: Vec<Past>,
}

impl Default for LeaseClock {
    fn default() -> LeaseClock {
        LeaseClock::new(Duration::ZERO, Duration::ZERO)
    }
}

/// Indexes of the leases by time.
#[derive(Debug, Default)]
struct Orders {
    /// All leases, ordered by `due`.
    due: BTreeSet<(Instant, LeaseId)>,
    /// All leases, ordered by deadline. This is a persistent set, because each LeaseLeases request gets a copy.
    deadlines: OrdSet<(Instant, LeaseId)>,
    /// The leases with a scheduled checkpoint, ordered by its time.
    checkpoints: BTreeSet<(Instant, LeaseId)>,
}

impl Orders {
    fn insert(&mut self, id: LeaseId, lease: &Lease) {
        self.due.insert((lease.due, id));
        self.deadlines.insert((lease.deadline, id));
        if let Some(next_at) = lease.checkpoint.next_at {
            self.checkpoints.insert((next_at, id));
        }
    }

    fn remove(&mut self, id: LeaseId, lease: &Lease) {
        let was_due = self.due.remove(&(lease.due, id));
        assert!(was_due, "every lease is due some time");
        self.deadlines.remove(&(lease.deadline, id));
        if let Some(next_at) = lease.checkpoint.next_at {
            self.checkpoints.remove(&(next_at, id));
        }
    }
}

/// The state of a former leadership, which is not freed yet.
#[derive(Debug)]
struct Past {
    leases: BTreeMap<LeaseId, Lease>,
    orders: Orders,
}

/// The progress of a new leader in loading the existing leases, slice by slice. A lease that is not loaded yet can only
/// expire late, which is safe.
#[derive(Clone, Copy, Debug)]
struct Adopting {
    /// When the leadership began.
    since: Instant,
    /// The last lease that was loaded.
    after: Option<LeaseId>,
}

impl LeaseClock {
    /// Creates the clock of a member that is not the leader.
    ///
    /// `extension` is added to every lease when a leadership begins. It is one election timeout, during which clients
    /// may not have found the new leader (contract, section 1.3). A lease with more than `checkpoint_interval`
    /// remaining gets a checkpoint after that interval.
    pub fn new(extension: Duration, checkpoint_interval: Duration) -> LeaseClock {
        LeaseClock {
            extension,
            checkpoint_interval,
            leases_per_step: crate::config::leases_per_step(),
            leading: false,
            adopting: None,
            leases: BTreeMap::new(),
            orders: Orders::default(),
            revokes: Pace::default(),
            checkpoints: Pace::default(),
            over: Vec::new(),
        }
    }

    /// Sets [`crate::NodeConfig::leases_per_step`].
    pub(crate) fn with_leases_per_step(self, leases: usize) -> LeaseClock {
        LeaseClock { leases_per_step: leases.max(1), ..self }
    }

    /// Starts a leadership at `since`. Every lease gets its checkpointed or full TTL, plus the extension.
    ///
    /// Call this when the first entry of the leader's term is applied, before any later entry. Existing leases are then
    /// loaded through [`LeaseClock::adopt_some`], and new ones are added through [`LeaseClock::granted`].
    pub fn lead(&mut self, since: Instant) {
        self.step_down();
        self.leading = true;
        self.adopting = Some(Adopting { since, after: None });
    }

    /// Ends a leadership and discards all deadlines. No lease expires or is renewed here afterwards.
    pub fn step_down(&mut self) {
        self.leading = false;
        self.adopting = None;
        let past = Past { leases: std::mem::take(&mut self.leases), orders: std::mem::take(&mut self.orders) };
        if !past.leases.is_empty() {
            self.over.push(past);
        }
    }

    /// Returns whether leases remain to be loaded or freed. If so, call [`LeaseClock::adopt_some`] and
    /// [`LeaseClock::release_some`] again soon.
    pub fn has_work(&self) -> bool {
        self.adopting.is_some() || !self.over.is_empty()
    }

    /// Loads the next slice of the leases that existed when the leadership began, if any remain.
    ///
    /// `after` must return the applied state's leases after the given ID, in ID order, with their TTLs.
    pub fn adopt_some<I>(&mut self, after: impl FnOnce(Option<LeaseId>) -> I)
    where
        I: Iterator<Item = (LeaseId, LeaseTime)>,
    {
        let Some(adopting) = self.adopting else { return };
        let (mut last, mut count) = (None, 0);
        for (id, time) in after(adopting.after).take(self.leases_per_step) {
            self.adopt(id, time);
            (last, count) = (Some(id), count + 1);
        }
        self.adopting = (count == self.leases_per_step).then_some(Adopting { after: last, ..adopting });
    }

    /// Loads one existing lease ahead of its slice, because a request needs it. Does nothing if it is already loaded.
    /// Its deadline and its next checkpoint count from the start of the leadership, whenever it is loaded.
    pub fn adopt(&mut self, id: LeaseId, time: LeaseTime) {
        if let Some(Adopting { since, .. }) = self.adopting
            && !self.leases.contains_key(&id)
        {
            let is_resumed = time.remaining_s > 0;
            let left_s = if is_resumed { time.remaining_s } else { time.ttl_s };
            let checkpoint = Checkpoint { is_applied: is_resumed, is_resumed, ..Checkpoint::default() };
            self.set(id, time.ttl_s, deadline(since, left_s) + self.extension, checkpoint, since);
        }
    }

    /// Frees the next slice of the deadlines from former leaderships.
    pub fn release_some(&mut self) {
        let Some(Past { leases, orders }) = self.over.last_mut() else { return };
        for _ in 0..self.leases_per_step {
            leases.pop_first();
            orders.due.pop_first();
            orders.deadlines.remove_min();
            orders.checkpoints.pop_first();
        }
        if leases.is_empty() {
            self.over.pop();
        }
    }

    /// Starts the deadline of a lease whose grant of `ttl_s` seconds was applied at `now`. Does nothing on a follower.
    pub fn granted(&mut self, id: LeaseId, ttl_s: i64, now: Instant) {
        if self.leading {
            self.set(id, ttl_s, deadline(now, ttl_s), Checkpoint::default(), now);
        }
    }

    /// Records that a lease checkpoint was applied at `now`. A `remaining_s` of 0 means the full TTL, and clears
    /// earlier checkpoints.
    pub fn checkpointed(&mut self, id: LeaseId, remaining_s: i64, now: Instant) {
        let Some(lease) = self.leases.get(&id).copied() else { return };
        let mut checkpoint = lease.checkpoint;
        checkpoint.is_applied = remaining_s > 0;
        if checkpoint.is_applied {
            checkpoint.is_proposed = false;
        } else {
            checkpoint.clear_again_at = None;
        }
        self.change(id, Lease { checkpoint, ..lease }, now);
    }

    /// Drops the deadline of a lease whose revocation has been applied.
    pub fn gone(&mut self, id: LeaseId) {
        if let Some(lease) = self.leases.remove(&id) {
            self.orders.remove(id, &lease);
        }
    }

    /// Resets a lease's deadline to its full TTL from `now`, unless the lease has expired.
    ///
    /// As for a linearizable read, the client must not get the response before ReadIndex has confirmed the leadership.
    pub fn renew(&mut self, id: LeaseId, now: Instant) -> Renewal {
        if !self.leading {
            return Renewal::NotLeading;
        }
        let Some(Lease { ttl_s, deadline: until, revoke_proposed, mut checkpoint, .. }) = self.leases.get(&id).copied()
        else {
            return Renewal::Unknown;
        };
        if revoke_proposed || now >= until {
            return Renewal::Expired;
        }
        let says_less = checkpoint.is_applied || checkpoint.is_proposed;
        let clear = says_less && checkpoint.clear_again_at.is_none_or(|again_at| again_at <= now);
        if clear {
            checkpoint.clear_again_at = Some(now + RETRY_AFTER);
        }
        checkpoint.is_resumed = false;
        self.set(id, ttl_s, deadline(now, ttl_s), checkpoint, now);
        if says_less { Renewal::Checkpointed { clear } } else { Renewal::Renewed { ttl_s } }
    }

    /// Reports that the clearing checkpoint which [`Renewal::Checkpointed`] requested could not be proposed. The next
    /// renewal requests it again.
    pub fn not_cleared(&mut self, id: LeaseId) {
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.checkpoint.clear_again_at = None;
        }
    }

    /// Returns a lease's remaining TTL at `now`.
    pub fn remaining(&self, id: LeaseId, now: Instant) -> Remaining {
        if !self.leading {
            return Remaining::NotLeading;
        }
        let Some(lease) = self.leases.get(&id) else {
            return Remaining::Unknown;
        };
        let left = i64::try_from((lease.deadline - now).as_secs()).unwrap_or(i64::MAX);
        let over = i64::try_from((now - lease.deadline).as_secs()).unwrap_or(i64::MAX);
        Remaining::Seconds(left - over)
    }

    /// Returns the loaded leases ordered by deadline and then by ID, in O(1). The set is empty on a follower.
    pub fn by_deadline(&self) -> OrdSet<(Instant, LeaseId)> {
        self.orders.deadlines.clone()
    }

    /// Returns whether a lease's deadline still comes from an earlier leader's checkpoint.
    pub fn is_resumed(&self, id: LeaseId) -> bool {
        self.leases.get(&id).is_some_and(|lease| lease.checkpoint.is_resumed)
    }

    /// Appends to `out` the leases whose revocation must be proposed at `now`, ordered by deadline (or retry time) and
    /// then by ID. They can no longer be renewed.
    ///
    /// Yields at most 500 per call and 1000 per second; later calls yield the rest. A lease is yielded again if its
    /// revocation is not applied within 3 s. Yields nothing on a follower.
    pub fn poll_expired(&mut self, now: Instant, out: &mut Vec<LeaseId>) {
        let budget = self.revokes.budget(now).min(REVOKES_PER_BATCH_MAX);
        let mut count = 0;
        while count < budget
            && let Some(&(due, id)) = self.orders.due.first()
            && due <= now
        {
            assert!(self.leading, "only a leader has deadlines");
            let lease = self.leases[&id];
            assert!(now >= lease.deadline, "a lease never ends early");
            self.change(id, Lease { revoke_proposed: true, due: now + RETRY_AFTER, ..lease }, now);
            out.push(id);
            count += 1;
        }
        self.revokes.took(now, count);
    }

    /// Reports that a revocation could not be proposed. [`LeaseClock::poll_expired`] yields the lease again at
    /// `again_at`.
    pub fn not_proposed(&mut self, id: LeaseId, again_at: Instant) {
        if let Some(lease) = self.leases.get_mut(&id) {
            let was_due = self.orders.due.remove(&(lease.due, id));
            assert!(was_due, "every lease is due some time");
            lease.due = again_at;
            self.orders.due.insert((again_at, id));
        }
    }

    /// Appends to `out` the leases whose checkpoint must be proposed at `now`, each with its remaining seconds. These
    /// are rounded up, because the next leader's deadline may be late but must not be early.
    ///
    /// Yields at most 1000 per call and per second; later calls yield the rest. Skips leases that have their full TTL
    /// left. Yields nothing on a follower.
    pub fn poll_checkpoints(&mut self, now: Instant, out: &mut Vec<(LeaseId, i64)>) {
        let budget = self.checkpoints.budget(now).min(CHECKPOINTS_PER_BATCH_MAX);
        let mut count = 0;
        while count < budget
            && let Some(&(next_at, id)) = self.orders.checkpoints.first()
            && next_at <= now
        {
            let mut lease = self.leases[&id];
            let remaining_s = whole_seconds_up(lease.deadline - now);
            lease.checkpoint.next_at = None;
            lease.checkpoint.is_proposed = (1..lease.ttl_s).contains(&remaining_s);
            if lease.checkpoint.is_proposed {
                out.push((id, remaining_s));
            }
            self.change(id, lease, now);
            count += 1;
        }
        self.checkpoints.took(now, count);
    }

    /// Reports that a checkpoint could not be proposed. [`LeaseClock::poll_checkpoints`] yields the lease again at
    /// `again_at`.
    pub fn not_checkpointed(&mut self, id: LeaseId, again_at: Instant) {
        if let Some(lease) = self.leases.get_mut(&id) {
            assert!(lease.checkpoint.next_at.is_none(), "none is planned while one is under way");
            lease.checkpoint.is_proposed = false;
            lease.checkpoint.next_at = Some(again_at);
            self.orders.checkpoints.insert((again_at, id));
        }
    }

    /// Returns when [`LeaseClock::poll_expired`] or [`LeaseClock::poll_checkpoints`] next has work, or `None` if there
    /// are no deadlines.
    pub fn next_wakeup(&self) -> Option<Instant> {
        let revoke = self.orders.due.first().map(|(due, _)| self.revokes.not_before(*due));
        let checkpoint = self.orders.checkpoints.first().map(|(next_at, _)| self.checkpoints.not_before(*next_at));
        revoke.into_iter().chain(checkpoint).min()
    }

    /// Sets a lease's deadline, replacing any earlier one.
    fn set(&mut self, id: LeaseId, ttl_s: i64, deadline: Instant, checkpoint: Checkpoint, now: Instant) {
        let checkpoint = Checkpoint { next_at: None, ..checkpoint };
        self.change(id, Lease { ttl_s, deadline, due: deadline, revoke_proposed: false, checkpoint }, now);
    }

    /// Stores a lease's new state, and schedules its next checkpoint unless one is scheduled or in flight.
    fn change(&mut self, id: LeaseId, mut lease: Lease, now: Instant) {
        let checkpoint = &mut lease.checkpoint;
        let is_under_way = checkpoint.is_proposed || checkpoint.clear_again_at.is_some();
        if is_under_way || lease.revoke_proposed || lease.deadline - now <= self.checkpoint_interval {
            checkpoint.next_at = None;
        } else if lease.deadline < Instant::NEVER {
            checkpoint.next_at = checkpoint.next_at.or(Some(now + self.checkpoint_interval));
        }
        if let Some(old) = self.leases.insert(id, lease) {
            self.orders.remove(id, &old);
        }
        self.orders.insert(id, &lease);
        let (count, orders) = (self.leases.len(), &self.orders);
        assert!(orders.due.len() == count && orders.deadlines.len() == count, "each lease is in both indexes once");
        assert!(orders.checkpoints.len() <= count, "a lease has at most one scheduled checkpoint");
    }
}

/// Returns the time `ttl_s` seconds after `now`. A negative TTL, which was never raised to the minimum, counts as 0.
fn deadline(now: Instant, ttl_s: i64) -> Instant {
    now + Duration::from_secs(u64::try_from(ttl_s).unwrap_or(0))
}

/// Returns `span` in seconds, rounded up.
fn whole_seconds_up(span: Duration) -> i64 {
    let seconds = span.as_secs() + u64::from(span.subsec_nanos() > 0);
    i64::try_from(seconds).unwrap_or(i64::MAX)
}

#[cfg(test)]
#[path = "lease_clock_tests.rs"]
mod tests;
