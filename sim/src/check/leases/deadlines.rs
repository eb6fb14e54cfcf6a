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
//!
//! Lateness is not judged while a rate limit may apply: with many leases, or after a proposal had to be postponed.

use std::collections::BTreeMap;
use std::time::Duration;

use detcd_core::types::{LeaseId, Term};
use detcd_core::{Instant, Mark, NodeConfig, Note, Phase, Role, StoreView};

use crate::check::{Excuse, Excuses};
use crate::machine::{MachineId, PerMachine};
use crate::observe::{IoEvent, StepEnd};

const RETRY: Duration = Duration::from_nanos(super::RETRY);
/// The window of the rate limits.
const SECOND: Duration = Duration::from_secs(1);
/// So many leases cannot reach a rate limit, unless proposals are postponed or the interval is under a second.
const FEW_LEASES: usize = 200;

/// The lease deadlines of each member that leads.
#[derive(Debug)]
pub(super) struct Deadlines(PerMachine<Option<Member>>);

#[derive(Debug)]
struct Member {
    config: NodeConfig,
    /// The term that it leads, until it has applied an entry of that term.
    elected_in: Option<Term>,
    leadership: Option<Leadership>,
    /// Until when a postponed proposal, or the rate limit that its retries use up, may delay others.
    excused_until: Instant,
}

#[derive(Debug, Default)]
struct Leadership {
    leases: BTreeMap<LeaseId, Lease>,
    /// How many checkpoints of each ID may be in flight. They can outlive their lease.
    in_flight: BTreeMap<LeaseId, u64>,
    /// No proposal is due before this time.
    next_due: Instant,
}

#[derive(Debug)]
struct Lease {
    ttl_s: i64,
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
        Deadlines(PerMachine::new(machines, |_| None))
    }

    pub(super) fn observe(
        &mut self,
        machine: MachineId,
        event: IoEvent<'_>,
        excuses: &mut Excuses,
    ) -> Result<(), String> {
        match event {
            IoEvent::Recovered(config) => {
                let (config, excused_until) = (config.clone(), Instant::default());
                self.0[machine] = Some(Member { config, elected_in: None, leadership: None, excused_until });
                Ok(())
            }
            IoEvent::StepEnded(end) => match &mut self.0[machine] {
                Some(member) if end.status.role == Role::Leader || member.leadership.is_some() => {
                    member.finished(end, excuses).map_err(|what| format!("{machine} {what}"))
                }
                _ => Ok(()),
            },
            _ => Ok(()),
        }
    }
}

impl Member {
    fn finished(&mut self, end: &StepEnd<'_>, excuses: &mut Excuses) -> Result<(), String> {
        for note in end.notes {
            match *note {
                Note::Role { role, term, .. } => {
                    (self.elected_in, self.leadership) = ((role == Role::Leader).then_some(term), None);
                }
                Note::Applied { term, .. } if self.elected_in == Some(term) => self.lead(end.now, end.view),
                Note::Applied { .. } | Note::Appended { .. } | Note::Durable { .. } => {}
                Note::LeaseExpired { lease, .. } if end.status.phase == Phase::Stopping => {
                    return Err(format!("proposed the expiry of lease {lease} during its shutdown"));
                }
                Note::Mark(mark) if mark == Mark::RemovedMemberStays.text() => self.leadership = None,
                _ => self.note(note, end.now, end.view)?,
            }
        }
        let Some(leadership) = &mut self.leadership else { return Ok(()) };
        if leadership.leases.len() > FEW_LEASES {
            self.excused_until = Instant::NEVER;
        }
        excuses.count_if(end.now < self.excused_until, Excuse::LeaseLateness);
        if end.status.phase != Phase::Serving || end.now < self.excused_until {
            return Ok(());
        }
        leadership.check_due(end.now, end.wakeup)
    }

    fn lead(&mut self, now: Instant, view: &StoreView) {
        let mut leadership = Leadership::default();
        for (id, time) in view.leases_after(None) {
            let has_checkpoint = time.remaining_s > 0;
            let left = seconds(if has_checkpoint { time.remaining_s } else { time.ttl_s });
            let mut lease = Lease::new(time.ttl_s, now, now + left + self.config.election_timeout, has_checkpoint);
            lease.schedule(now, self.checkpoint_interval(now));
            leadership.leases.insert(id, lease);
        }
        (self.elected_in, self.leadership) = (None, Some(leadership));
    }

    /// Returns the interval after which a checkpoint must be proposed, unless a rate limit may delay it.
    fn checkpoint_interval(&self, now: Instant) -> Option<Duration> {
        Some(self.config.lease_checkpoint_interval).filter(|interval| *interval >= SECOND && now >= self.excused_until)
    }

    fn note(&mut self, note: &Note, now: Instant, view: &StoreView) -> Result<(), String> {
        let interval = self.checkpoint_interval(now);
        let Some(Leadership { leases, in_flight, next_due }) = &mut self.leadership else { return Ok(()) };
        let id = match *note {
            Note::LeaseGranted { lease: id, .. } => {
                let ttl_s = view.lease_ttl_s(id).unwrap_or(i64::MAX);
                leases.insert(id, Lease::new(ttl_s, now, now + seconds(ttl_s), false));
                id
            }
            Note::LeaseGone { lease: id, .. } => {
                leases.remove(&id);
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
                    let is_valid = lease.proposed(remaining_s, *count > 1, now, self.config.lease_checkpoint_interval);
                    if !is_valid {
                        return Err(format!(
                            "proposed a needless or wrong checkpoint of {remaining_s} s for lease {id}"
                        ));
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
                    return Err(format!("renewed lease {id} after its deadline"));
                }
                *lease = Lease::new(lease.ttl_s, now, now + seconds(lease.ttl_s), lease.has_checkpoint);
                id
            }
            Note::LeaseExpired { lease: id, .. } => {
                let Some(lease) = leases.get_mut(&id) else { return Ok(()) };
                if now < lease.expiry_due {
                    let early_ms = (lease.expiry_due - now).as_millis();
                    return Err(format!("proposed the expiry of lease {id} {early_ms} ms too early"));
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
    fn check_due(&mut self, now: Instant, wakeup: Instant) -> Result<(), String> {
        if self.next_due > now && self.next_due >= wakeup {
            return Ok(());
        }
        self.next_due = Instant::NEVER;
        for (id, lease) in &mut self.leases {
            // A checkpoint is skipped if the lease has all of its time left, or none.
            let is_skipped = !(1..lease.ttl_s).contains(&lease.remaining_s(now));
            lease.checkpoint_due.take_if(|due| *due <= now && is_skipped);
            let due = lease.next_due();
            if due <= now || due < wakeup {
                let what = if due == lease.expiry_due { "expiry" } else { "checkpoint" };
                let how = if due <= now { "did not propose" } else { "asks for no wakeup to propose" };
                return Err(format!("{how} the {what} of lease {id} when it is due"));
            }
            self.next_due = self.next_due.min(due);
        }
        Ok(())
    }
}

impl Lease {
    fn new(ttl_s: i64, now: Instant, deadline: Instant, has_checkpoint: bool) -> Lease {
        Lease { ttl_s, deadline, expiry_due: deadline, has_checkpoint, recorded_at: now, checkpoint_due: None }
    }

    /// Requires a checkpoint after `interval`, if more than that is left.
    fn schedule(&mut self, now: Instant, interval: Option<Duration>) {
        self.checkpoint_due = interval.map(|interval| now + interval).filter(|due| *due < self.deadline);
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
    fn a_leader_must_be_woken_for_a_checkpoint_and_propose_it() {
        let verdict = |now_ms: u64, wakeup_ms: u64| {
            let mut lease = Lease::new(10, Instant::default(), Instant::from_millis(10_000), false);
            lease.schedule(Instant::default(), Some(2 * SECOND));
            let mut leadership = Leadership { leases: BTreeMap::from([(LeaseId(1), lease)]), ..Leadership::default() };
            leadership.check_due(Instant::from_millis(now_ms), Instant::from_millis(wakeup_ms))
        };
        assert_eq!(verdict(1_900, 2_000), Ok(()));
        assert!(verdict(1_900, 2_001).expect_err("it oversleeps").contains("no wakeup"));
        assert!(verdict(2_000, 2_100).expect_err("it is due").contains("did not propose the checkpoint"));
    }
}
