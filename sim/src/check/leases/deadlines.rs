//! Checks what a leader proposes for its leases, by that leader's own clock. So no fault is an excuse.
//!
//! Rules (contract, section 1.3):
//! * A deadline is the TTL after the grant or the last renewal. When a leadership begins, it is the checkpointed or the
//!   full TTL, plus one election timeout.
//! * A lease is renewed only before its deadline. Its expiry is proposed at the deadline, and again every 3 s, but
//!   not by a stopping leader, which rejects keepalives. One that has learned of its removal need not propose it.
//! * A lease that has more than the checkpoint interval left is checkpointed after that interval and not before, with
//!   its remaining time rounded up. A checkpoint is cleared only if one is applied or in flight.
//! * The leader asks to be woken for each of these proposals.
//! * A time-to-live response has the granted TTL and the whole seconds that some leader had left during the call.
//!
//! Lateness is not judged while a rate limit may apply: with many leases, or after a proposal had to be postponed.
//! Nor is it until a new leader that loads its leases in several steps is idle for the first time.

use std::time::Duration;

use detcd_core::api::Response;
use detcd_core::types::{LeaseId, Term};
use detcd_core::{Effect, Instant, Mark, NodeConfig, NodeStatus, Note, Phase, Role, StoreView};

use crate::check::{Excuse, Excuses, Finding};
use crate::history::{Nanos, OpId, Outcome};
use crate::machine::{MachineId, PerMachine};
use crate::observe::{IoEvent, KernelEvent, Observation, Observed, StepOutput};
use crate::sorted::{SortedMap, SortedSet};

const RETRY: Duration = Duration::from_nanos(super::RETRY);
/// The window of the rate limits.
const SECOND: Duration = Duration::from_secs(1);
/// So many leases cannot reach a rate limit, unless proposals are postponed or the interval is under a second.
const FEW_LEASES: usize = 200;
/// Stands for the TTL of a lease that ends in the step that grants it.
const UNKNOWN_TTL: i64 = i64::MAX;

/// The lease deadlines of each member that leads.
#[derive(Debug)]
pub(super) struct Deadlines {
    members: PerMachine<Option<Member>>,
    /// Whether each member shows its clock. One of an earlier release does not.
    shows_clock: PerMachine<bool>,
    has_unseen_clock: bool,
    shared: Shared,
}

/// What spans the leaderships.
#[derive(Debug, Default)]
struct Shared {
    /// When the TTL began of which each proposed checkpoint has the rest.
    checkpoints: SortedMap<(LeaseId, i64), Nanos>,
    /// The pending time-to-live operations, each with the granted and remaining TTLs that leaders have had since.
    asks: SortedMap<OpId, (LeaseId, SortedSet<(i64, i64)>)>,
}

#[derive(Debug)]
struct Member {
    config: NodeConfig,
    phase: Phase,
    leads: bool,
    /// Whether it has learned of its removal.
    is_leaving: bool,
    /// The term that it leads, until it has applied an entry of that term.
    elected_in: Option<Term>,
    leadership: Option<Leadership>,
    /// Until when a postponed proposal, or the rate limit that its retries use up, may delay others.
    excused_until: Instant,
}

#[derive(Debug, Default)]
struct Leadership {
    leases: SortedMap<LeaseId, Lease>,
    /// How many checkpoints of each ID may be in flight. They can outlive their lease.
    in_flight: SortedMap<LeaseId, u64>,
    /// No proposal is due before this time.
    next_due: Instant,
    /// Whether it began with more leases than one step loads, and the leader has not been idle since.
    is_loading: bool,
}

#[derive(Debug)]
struct Lease {
    ttl_s: i64,
    /// The true time at which its whole TTL last began, under this leader or before its checkpoint.
    counted_from: Nanos,
    deadline: Instant,
    /// When its expiry must be proposed next.
    expiry_due: Instant,
    has_checkpoint: bool,
    /// When its deadline was last set or checkpointed.
    recorded_at: Instant,
    checkpoint_due: Option<Instant>,
}

impl Deadlines {
    pub(super) fn new(machines: usize) -> Deadlines {
        let (members, shows_clock) = (PerMachine::new(machines, |_| None), PerMachine::new(machines, |_| false));
        Deadlines { members, shows_clock, has_unseen_clock: false, shared: Shared::default() }
    }

    pub(super) fn stepped(&mut self, machine: MachineId, status: &NodeStatus) {
        if let Some(member) = &mut self.members[machine] {
            (member.phase, member.leads) = (status.phase, status.role == Role::Leader);
        }
    }

    /// Returns when the TTL began that a leader counts for `lease`, or `Nanos::MAX` if its clock is not seen.
    pub(super) fn counted_from(&self, machine: MachineId, lease: LeaseId) -> Nanos {
        let leadership = self.members[machine].as_ref().and_then(|member| member.leadership.as_ref());
        leadership.and_then(|it| it.leases.get(&lease)).map_or(Nanos::MAX, |lease| lease.counted_from)
    }

    pub(super) fn ask(&mut self, op: OpId, lease: LeaseId) {
        self.shared.asks.insert(op, (lease, SortedSet::new()));
    }

    pub(super) fn answered(&mut self, op: OpId, outcome: &Outcome) -> Result<(), Finding> {
        let Some((lease, had)) = self.shared.asks.remove(&op) else { return Ok(()) };
        let Outcome::Ok(Response::LeaseTimeToLive(response)) = outcome else { return Ok(()) };
        let (granted_s, ttl_s) = (response.granted_ttl, response.ttl);
        let is_seen = !self.has_unseen_clock && self.shows_clock.iter().any(|it| *it);
        let fits = |had: &(i64, i64)| *had == (granted_s, ttl_s) || had.0 == UNKNOWN_TTL;
        if !is_seen || (granted_s, ttl_s) == (0, -1) || had.iter().any(fits) {
            return Ok(());
        }
        Err(finding!(
            "operation {} was told that lease {lease} has {ttl_s} of {granted_s} s left, as on no leader",
            op.0
        )
        .about(op)
        .about(lease))
    }

    pub(super) fn observe(&mut self, seen: &Observed<'_>, excuses: &mut Excuses) -> Result<(), Finding> {
        match seen.what {
            Observation::Io { machine, event: IoEvent::Recovered(config) } => {
                self.has_unseen_clock |= !self.shows_clock[machine];
                self.members[machine] = Some(Member::new(config));
            }
            Observation::Crashed { machine } => (self.members[machine], self.shows_clock[machine]) = (None, false),
            Observation::Kernel(KernelEvent::Output(step @ &StepOutput { machine, .. })) => {
                self.shows_clock[machine] = true;
                if self.has_unseen_clock {
                    // An earlier release may have proposed the same checkpoint again, after a renewal.
                    self.shared.checkpoints.clear();
                }
                if let Some(member) = self.members[machine].as_mut().filter(|it| it.leads || it.leadership.is_some()) {
                    let checked = member.finished(seen.at, step, &mut self.shared, excuses);
                    return checked.map_err(|what| what.by(machine));
                }
            }
            _ => {}
        }
        Ok(())
    }
}

impl Member {
    fn new(config: &NodeConfig) -> Member {
        Member {
            config: config.clone(),
            phase: Phase::Serving,
            leads: false,
            is_leaving: false,
            elected_in: None,
            leadership: None,
            excused_until: Instant::default(),
        }
    }

    fn finished(
        &mut self,
        at: Nanos,
        &StepOutput { now, wakeup, out, view, .. }: &StepOutput<'_>,
        shared: &mut Shared,
        excuses: &mut Excuses,
    ) -> Result<(), Finding> {
        self.record_asks(now, shared);
        for note in &out.notes {
            match *note {
                Note::Role { role, term, .. } => {
                    (self.elected_in, self.leadership) = ((role == Role::Leader).then_some(term), None);
                }
                Note::Applied { term, .. } if self.elected_in == Some(term) => self.lead((at, now), view, shared),
                Note::Applied { .. } | Note::Appended { .. } | Note::Durable { .. } => continue,
                Note::LeaseExpired { lease, .. } if self.phase == Phase::Stopping => {
                    return Err(finding!("proposed the expiry of lease {lease} during its shutdown").about(lease));
                }
                Note::Mark(mark) if mark == Mark::RemovedMemberStays.text() => self.is_leaving = true,
                _ => self.note(note, (at, now), view, shared)?,
            }
            self.record_asks(now, shared);
        }
        let Some(leadership) = &mut self.leadership else { return Ok(()) };
        leadership.is_loading &= wakeup <= now;
        if leadership.leases.len() > FEW_LEASES {
            self.excused_until = self.excused_until.max(now + SECOND);
        } else if leadership.next_due <= now {
            // Also while it is excused: by the end of that, the lease may have less than all of its time left.
            leadership.leases.values_mut().for_each(|lease| lease.forget_skipped_checkpoint(now));
        }
        let is_excused = now < self.excused_until || self.is_leaving || leadership.is_loading;
        excuses.count_if(is_excused, Excuse::LeaseLateness);
        if self.phase != Phase::Serving || is_excused || matches!(out.effects.last(), Some(Effect::Halt(_))) {
            return Ok(());
        }
        leadership.check_due(now, wakeup)
    }

    fn record_asks(&self, now: Instant, shared: &mut Shared) {
        let Some(leadership) = &self.leadership else { return };
        let whole = |time: Duration| i64::try_from(time.as_secs()).unwrap_or(i64::MAX);
        for (id, had) in shared.asks.values_mut() {
            let lease = leadership.leases.get(id);
            had.extend(lease.map(|it| (it.ttl_s, whole(it.deadline.since(now)) - whole(now.since(it.deadline)))));
        }
    }

    fn lead(&mut self, (at, now): (Nanos, Instant), view: &StoreView, shared: &Shared) {
        let mut leadership = Leadership::default();
        for (id, time) in view.leases_after(None) {
            let has_checkpoint = time.remaining_s > 0;
            let (left_s, from) = match shared.checkpoints.get(&(id, time.remaining_s)) {
                _ if !has_checkpoint => (time.ttl_s, at),
                from => (time.remaining_s, from.copied().unwrap_or(Nanos::MAX)),
            };
            let deadline = now + seconds(left_s) + self.config.election_timeout;
            let mut lease = Lease::new(time.ttl_s, (from, now), deadline, has_checkpoint);
            lease.schedule(now, self.checkpoint_interval(now));
            leadership.leases.insert(id, lease);
        }
        leadership.is_loading = leadership.leases.len() > self.config.leases_per_step;
        (self.elected_in, self.leadership) = (None, Some(leadership));
    }

    /// Returns the interval after which a checkpoint must be proposed, unless a rate limit may delay it.
    fn checkpoint_interval(&self, now: Instant) -> Option<Duration> {
        Some(self.config.lease_checkpoint_interval).filter(|interval| *interval >= SECOND && now >= self.excused_until)
    }

    fn note(
        &mut self,
        note: &Note,
        (at, now): (Nanos, Instant),
        view: &StoreView,
        shared: &mut Shared,
    ) -> Result<(), Finding> {
        let interval = self.checkpoint_interval(now);
        let Some(Leadership { leases, in_flight, next_due, .. }) = &mut self.leadership else { return Ok(()) };
        let id = match *note {
            Note::LeaseGranted { lease: id, .. } => {
                let ttl_s = view.lease_ttl_s(id).unwrap_or(UNKNOWN_TTL);
                leases.insert(id, Lease::new(ttl_s, (at, now), now + seconds(ttl_s), false));
                id
            }
            Note::LeaseGone { lease: id, .. } => {
                leases.remove(&id);
                while let Some((&key, _)) = shared.checkpoints.range((id, 0)..=(id, i64::MAX)).next() {
                    shared.checkpoints.remove(&key);
                }
                return Ok(());
            }
            Note::LeaseProposalPostponed => {
                self.excused_until = self.excused_until.max(now + self.config.heartbeat_interval + SECOND);
                leases.values_mut().for_each(|lease| lease.checkpoint_due = None);
                return Ok(());
            }
            Note::LeaseCheckpointProposed { lease: id, remaining_s } => {
                let count = in_flight.entry(id).or_default();
                *count += 1;
                if let Some(lease) = leases.get_mut(&id) {
                    let from = shared.checkpoints.entry((id, remaining_s)).or_default();
                    *from = lease.counted_from.max(*from);
                    if !lease.proposed(remaining_s, *count > 1, now, self.config.lease_checkpoint_interval) {
                        return Err(finding!(
                            "proposed a needless or wrong checkpoint of {remaining_s} s for lease {id}"
                        )
                        .about(id));
                    }
                }
                id
            }
            Note::LeaseCheckpointed { lease: id, remaining_s, .. } => {
                in_flight.entry(id).and_modify(|count| *count -= 1);
                in_flight.retain(|_, count| *count > 0);
                leases.entry(id).and_modify(|lease| lease.has_checkpoint = remaining_s > 0);
                id
            }
            Note::LeaseRenewed { lease: id } => {
                let Some(lease) = leases.get_mut(&id) else { return Ok(()) };
                if now >= lease.deadline {
                    return Err(finding!("renewed lease {id} after its deadline").about(id));
                }
                *lease = Lease::new(lease.ttl_s, (at, now), now + seconds(lease.ttl_s), lease.has_checkpoint);
                id
            }
            Note::LeaseExpired { lease: id, .. } => {
                let Some(lease) = leases.get_mut(&id) else { return Ok(()) };
                if now < lease.expiry_due {
                    let early_ms = (lease.expiry_due - now).as_millis();
                    return Err(finding!("proposed the expiry of lease {id} {early_ms} ms too early").about(id));
                }
                lease.expiry_due = now + RETRY;
                id
            }
            _ => return Ok(()),
        };
        if let Some(lease) = leases.get_mut(&id) {
            lease.schedule(now, interval.filter(|_| !in_flight.contains_key(&id)));
            *next_due = lease.next_due().min(*next_due);
        }
        Ok(())
    }
}

impl Leadership {
    /// Checks that no proposal is overdue after a step at `now`, and that none is due before the next `wakeup`.
    fn check_due(&mut self, now: Instant, wakeup: Instant) -> Result<(), Finding> {
        if self.next_due > now && self.next_due >= wakeup {
            return Ok(());
        }
        self.next_due = Instant::NEVER;
        for (id, lease) in &self.leases {
            let due = lease.next_due();
            if due <= now || due < wakeup {
                let what = if due == lease.expiry_due { "expiry" } else { "checkpoint" };
                let how = if due <= now { "did not propose" } else { "asks for no wakeup to propose" };
                return Err(finding!("{how} the {what} of lease {id} when it is due").about(id));
            }
            self.next_due = self.next_due.min(due);
        }
        Ok(())
    }
}

impl Lease {
    fn new(ttl_s: i64, (counted_from, now): (Nanos, Instant), deadline: Instant, has_checkpoint: bool) -> Lease {
        Lease {
            ttl_s,
            counted_from,
            deadline,
            expiry_due: deadline,
            has_checkpoint,
            recorded_at: now,
            checkpoint_due: None,
        }
    }

    /// Requires a checkpoint after `interval`, if more than that is left.
    fn schedule(&mut self, now: Instant, interval: Option<Duration>) {
        self.checkpoint_due = interval.map(|interval| now + interval).filter(|due| *due < self.deadline);
    }

    /// A checkpoint is skipped if the lease has all of its time left, or none.
    fn forget_skipped_checkpoint(&mut self, now: Instant) {
        let is_skipped = !(1..self.ttl_s).contains(&self.remaining_s(now));
        self.checkpoint_due.take_if(|due| *due <= now && is_skipped);
    }

    fn next_due(&self) -> Instant {
        self.checkpoint_due.map_or(self.expiry_due, |due| due.min(self.expiry_due))
    }

    /// Returns the seconds until the deadline, rounded up.
    fn remaining_s(&self, now: Instant) -> i64 {
        i64::try_from((self.deadline - now).as_nanos().div_ceil(SECOND.as_nanos())).unwrap_or(i64::MAX)
    }

    /// Records the proposal of a checkpoint, and returns whether it is correct and was due.
    fn proposed(&mut self, remaining_s: i64, follows_another: bool, now: Instant, interval: Duration) -> bool {
        if remaining_s == 0 {
            return self.has_checkpoint || follows_another;
        }
        let waited = now - std::mem::replace(&mut self.recorded_at, now);
        remaining_s == self.remaining_s(now) && waited >= interval
    }
}

fn seconds(count: i64) -> Duration {
    Duration::from_secs(u64::try_from(count).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_to_live_response_has_what_a_leader_had_left() {
        for (ttl, granted_ttl, is_right) in [(7, 10, true), (8, 10, false), (7, 9, false), (-1, 0, true)] {
            let mut deadlines = Deadlines::new(1);
            deadlines.shows_clock[crate::machine::M1] = true;
            deadlines.shared.asks.insert(OpId(1), (LeaseId(1), SortedSet::from_iter([(10, 7)])));
            let response =
                detcd_core::proto::etcdserverpb::LeaseTimeToLiveResponse { ttl, granted_ttl, ..Default::default() };
            assert_eq!(
                deadlines.answered(OpId(1), &Outcome::Ok(Response::LeaseTimeToLive(response))).is_ok(),
                is_right
            );
        }
    }

    #[test]
    fn a_leader_must_be_woken_for_a_checkpoint_and_propose_it() {
        let verdict = |now_ms: u64, wakeup_ms: u64| {
            let mut lease = Lease::new(10, (0, Instant::default()), Instant::from_millis(10_000), false);
            lease.schedule(Instant::default(), Some(2 * SECOND));
            let mut leadership = Leadership { leases: SortedMap::from([(LeaseId(1), lease)]), ..Leadership::default() };
            leadership.check_due(Instant::from_millis(now_ms), Instant::from_millis(wakeup_ms))
        };
        assert_eq!(verdict(1_900, 2_000), Ok(()));
        assert!(verdict(1_900, 2_001).expect_err("it oversleeps").to_string().contains("no wakeup"));
        assert!(verdict(2_000, 2_100).expect_err("it is due").to_string().contains("did not propose the checkpoint"));
    }
}
