//! The `leases` checker: a lease never expires early, takes its keys with it, and expires in time (LEASE).
//!
//! Rules and their sources:
//! * Unless it is revoked, a lease lasts for at least its TTL after the invocation of its grant or of its last
//!   acknowledged renewal. Expiry goes through the log, so it is never early and may be late (contract, section 1.3).
//!   The TTL is measured by the fastest legal clock. A keepalive is acknowledged like a linearizable read, by a leader
//!   that has applied everything committed before. So a keepalive that returned a TTL found the lease alive, and any
//!   later expiry must wait the whole TTL, under any leader.
//! * A revocation allows the lease to end from its invocation on: indefinitely if its outcome is indeterminate, and not
//!   at all if it failed. A leader change may restart the full TTL (etcd 9395, 13294).
//! * A client knows that a lease is gone if it is not found, if its ID is granted again, or if a keepalive returns
//!   TTL 0. `LeaseTimeToLive` is evidence only in a simulation, because in etcd a deposed leader may answer it.
//! * A lease that is gone cannot be renewed. Keepalives return TTL 0, except for those that were invoked before it was
//!   gone (etcd 21638).
//! * A keepalive returns TTL 0 only after the revocation, not at the deadline (contract, section 1.3 KeepAlive).
//! * The keys of a lease are deleted with it (contract, section 1.3 Revoke). [`super::serializability`] checks that
//!   they are deleted in one revision and in byte order.
//! * After the faults have ended, a lease that is not renewed is gone within its TTL, by the slowest legal clock, plus
//!   [`CheckConfig::settle`]. The TTL counts from the last renewal, the start of the last leader's lease clock or the
//!   end of the faults, whichever is latest. A delayed or duplicated message may renew the lease once more while it can
//!   be in flight, and a leader that could not propose the expiry retries after 3 s (contract, section 1.3 Expiry). A
//!   leader's lease clock starts when it applies the first entry of its term. That may be long after its election if
//!   the quorum needs a member that is far behind; the kernel checks that it happens. A lease with a checkpoint gets no
//!   more than the remaining TTL in the leader's own state at that time.
//! * An applied checkpoint, and a time-to-live response, leave a lease at least the time that its owner was promised.
//!   The first is checked at once, without waiting for a leader change to expose it.
//!
//! Those rules see a lease from its clients' side, so they allow for clocks and for ambiguous responses. In a
//! simulation, `lifetimes.rs` and `deadlines.rs` judge those cases exactly, by the log and the leaders' own clocks.

// `leases` requires: 1.1 Put; 1.3 Grant; 1.3 KeepAlive; 1.3 TimeToLive; 1.3 Revoke; 1.3 Expiry; 1.3 Leader change
// `leases` requires: 2 NotFound; 6 Leases and compactions
// `leases` forbids: 1.3 Grant; 1.3 KeepAlive; 1.3 TimeToLive; 1.3 Expiry; 1.3 Leader change; 2 FailedPrecondition
// `leases` forbids: 2 Other errors mean no effect

mod deadlines;
mod lifetimes;

use std::collections::VecDeque;

use bytes::Bytes;
use detcd_core::api::{Request, Response, Status};
use detcd_core::proto::etcdserverpb::LeaseTimeToLiveResponse;
use detcd_core::proto::mvccpb::{Event, event::EventType};
use detcd_core::types::{LeaseId, LogIndex, NodeId, Term};
use detcd_core::{Note, Role, StoreView};

use self::deadlines::Deadlines;
use self::lifetimes::Lifetimes;
use super::serializability::leases_of;
use super::{CheckConfig, Checker, Detail, Excuses, Finding, Interest, RevisionSource, Source, Violation};
use crate::history::{HistoryEvent, Nanos, OpId, Outcome};
use crate::machine::MachineId;
use crate::members::Members;
use crate::observe::{Observation, Observed};
use crate::sorted::{SortedMap, SortedSet};

/// The checker's name.
pub const NAME: &str = "leases";

const NANOS_PER_S: u64 = 1_000_000_000;
const PPM: u64 = 1_000_000;

/// After how long a leader proposes the end of a lease again.
const RETRY: Nanos = 3 * NANOS_PER_S;

/// How many ended leases are remembered, to notice when one is renewed after its end.
const ENDED_MAX: usize = 10_000;

/// An operation on a lease that has not ended.
#[derive(Clone, Debug)]
struct Open {
    at: Nanos,
    request: Request,
    /// For a time-to-live request: until when the lease was promised to live at the invocation.
    promised: Nanos,
}

/// One lease with a given ID, from the first grant that may have succeeded until it is gone.
#[derive(Clone, Debug, Default)]
struct LeaseIncarnation {
    /// When a grant of it was invoked, if the id was the client's choice, and the TTL asked for.
    asked: Option<(Nanos, i64)>,
    /// It cannot end before this time by any legal clock, according to the acknowledged grant and renewals.
    earliest: Nanos,
    /// When a client last received the acknowledgement of a grant or a renewal.
    renewed: Option<Nanos>,
    /// When a keepalive last ended without a response. It may have renewed the lease until then.
    touched: Nanos,
    ttl_s: i64,
    /// Its checkpointed TTL when the last leadership began, or 0 if it had no checkpoint.
    remaining_s: i64,
    /// When its current checkpoint was applied, and the remaining seconds in it.
    checkpoint: Option<(Nanos, i64)>,
    /// When a revocation that may have ended it was last acknowledged.
    revoked_at: Option<Nanos>,
    /// Whether that revocation may have ended the former lease with this ID instead.
    is_revocation_inherited: bool,
    /// Whether another revocation was acknowledged before that one, which may have ended this lease first.
    is_revoked_twice: bool,
    /// Revocations that may still happen: open ones, and those of unknown outcome.
    revocations: SortedSet<OpId>,
    gone: Option<Gone>,
}

impl LeaseIncarnation {
    /// Returns the next lease with the same ID. A revocation that may still take effect applies to that one, too.
    fn next(&self) -> LeaseIncarnation {
        LeaseIncarnation { revocations: self.revocations.clone(), ..LeaseIncarnation::default() }
    }

    fn excused(&self) -> bool {
        self.revoked_at.is_some() || !self.revocations.is_empty()
    }
}

/// When, and by which entry, a lease ended.
#[derive(Clone, Copy, Debug)]
struct Gone {
    at: Nanos,
    index: LogIndex,
}

/// Checks when leases end and what happens to their keys.
#[derive(Debug)]
pub struct Leases {
    skew_ppm: u64,
    clock_steps: Nanos,
    settle: Nanos,
    message_life: Nanos,
    open: SortedMap<OpId, Open>,
    incarnations: SortedMap<i64, LeaseIncarnation>,
    is_simulated: bool,
    lifetimes: Lifetimes,
    /// The newest entry by which a lease ended.
    gone_index: LogIndex,
    /// Leases in the order of their ends, to be forgotten.
    ended: VecDeque<(i64, LogIndex)>,
    /// When each key was attached, and to which lease.
    attached: SortedMap<Bytes, (i64, Nanos)>,
    keys: SortedMap<i64, SortedSet<Bytes>>,
    /// The leases that have ended at the current time. Their keys must be gone before time advances.
    ending: Vec<(i64, Nanos)>,
    healed: Option<Nanos>,
    members: Members,
    leader: (Term, NodeId),
    /// When the leader's lease clock started, if it has.
    clock_began: Option<Nanos>,
    /// The newest entry with a lease checkpoint.
    checkpoint_index: LogIndex,
    witness: RevisionSource,
    deadlines: Deadlines,
    /// How many leases have inherited a revocation.
    inherited: u64,
    excuses: Excuses,
}

impl Leases {
    /// Creates the checker for a cluster that starts empty.
    pub fn new(config: &CheckConfig) -> Leases {
        Leases {
            skew_ppm: config.clock_skew_ppm_max,
            clock_steps: config.clock_steps,
            settle: config.settle,
            message_life: config.message_life,
            open: SortedMap::new(),
            incarnations: SortedMap::new(),
            is_simulated: config.is_simulated(),
            lifetimes: Lifetimes::default(),
            gone_index: LogIndex(0),
            ended: VecDeque::new(),
            attached: SortedMap::new(),
            keys: SortedMap::new(),
            ending: Vec::new(),
            healed: None,
            members: config.members.clone(),
            leader: (Term(0), NodeId(0)),
            clock_began: Some(0),
            checkpoint_index: LogIndex(0),
            witness: config.witness,
            deadlines: Deadlines::new(config.members.count()),
            inherited: 0,
            excuses: Excuses::default(),
        }
    }

    fn shortest(&self, ttl_s: i64) -> Nanos {
        shortest_life(ttl_s, self.skew_ppm, self.clock_steps)
    }

    /// The TTL by the slowest legal clock.
    fn longest(&self, ttl_s: i64) -> Nanos {
        scale(ttl_s, PPM, PPM.saturating_sub(self.skew_ppm).max(1))
    }

    fn invoked(&mut self, op: OpId, at: Nanos, request: &Request) {
        self.lifetimes.invoked(request);
        let mut promised = 0;
        match request {
            // In etcd, a deposed leader may answer it.
            Request::LeaseTimeToLive(asked) if self.witness == RevisionSource::Live => {
                self.deadlines.ask(op, LeaseId(asked.id));
                promised = self.incarnations.get(&asked.id).map_or(0, |incarnation| incarnation.earliest);
            }
            Request::LeaseGrant(grant) if grant.id != 0 => {
                let is_same = |open: &Open| matches!(&open.request, Request::LeaseGrant(other) if other.id == grant.id);
                let incarnation = self.incarnations.entry(grant.id).or_default();
                if incarnation.gone.is_some() && !self.open.values().any(is_same) {
                    *incarnation = incarnation.next();
                }
                if incarnation.renewed.is_none() {
                    incarnation.asked.get_or_insert((at, grant.ttl));
                }
            }
            Request::LeaseRevoke(revoke) => {
                self.incarnations.entry(revoke.id).or_default().revocations.insert(op);
            }
            // `serializability` checks that a put without a lease does not fail with "lease not found".
            Request::Put(put) if put.lease == 0 => return,
            Request::LeaseGrant(_) | Request::LeaseKeepAlive(_) | Request::Put(_) | Request::Txn(_) => {}
            _ => return,
        }
        self.open.insert(op, Open { at, request: request.clone(), promised });
    }

    fn returned(&mut self, op: OpId, at: Nanos, outcome: &Outcome) -> Result<(), Finding> {
        let Some(open) = self.open.remove(&op) else { return Ok(()) };
        if self.is_simulated {
            self.lifetimes.returned(open.at, &open.request, outcome)?;
        }
        self.deadlines.answered(op, outcome)?;
        match (&open.request, outcome) {
            (Request::LeaseGrant(_), Outcome::Ok(Response::LeaseGrant(response))) => {
                self.granted(op, open.at, at, response.id, response.ttl)
            }
            (Request::LeaseKeepAlive(keep), Outcome::Ok(Response::LeaseKeepAlive(response))) if response.ttl > 0 => {
                self.renewed(op, open.at, at, keep.id, response.ttl)
            }
            (Request::LeaseKeepAlive(keep), Outcome::Ok(Response::LeaseKeepAlive(_))) => {
                self.check_reported_gone(op, keep.id, open.at, at, "was answered with TTL 0")?;
                self.check_revoked(op, keep.id, open.at)
            }
            (Request::LeaseKeepAlive(keep), _) => {
                if let Some(incarnation) = self.incarnations.get_mut(&keep.id) {
                    incarnation.touched = at;
                }
                Ok(())
            }
            (Request::LeaseTimeToLive(asked), Outcome::Ok(Response::LeaseTimeToLive(response))) => {
                self.time_to_live(op, &open, at, asked.id, response)
            }
            (Request::LeaseRevoke(revoke), Outcome::Ok(_)) => {
                let incarnation = self.incarnations.entry(revoke.id).or_default();
                incarnation.revocations.remove(&op);
                incarnation.is_revoked_twice = incarnation.revoked_at.replace(at).is_some();
                incarnation.is_revocation_inherited = false;
                Ok(())
            }
            (Request::LeaseRevoke(revoke), Outcome::Failed(status)) => {
                let incarnation = self.incarnations.entry(revoke.id).or_default();
                incarnation.revocations.remove(&op);
                if let Some(gone) = incarnation.gone {
                    self.check_gone(revoke.id, gone)?;
                }
                if *status == Status::LeaseNotFound {
                    return self.check_reported_gone(op, revoke.id, open.at, at, "was refused");
                }
                Ok(())
            }
            (Request::Put(put), Outcome::Failed(Status::LeaseNotFound)) => {
                self.check_reported_gone(op, put.lease, open.at, at, "was refused")
            }
            (Request::Txn(txn), Outcome::Failed(Status::LeaseNotFound)) => {
                let check = |lease| self.check_reported_gone(op, lease, open.at, at, "was refused");
                leases_of(txn).into_iter().map(check).reduce(Result::or).unwrap_or(Ok(()))
            }
            _ => Ok(()),
        }
    }

    fn granted(&mut self, op: OpId, from: Nanos, at: Nanos, lease: i64, ttl_s: i64) -> Result<(), Finding> {
        let earliest = from.saturating_add(self.shortest(ttl_s));
        let before = self.incarnations.entry(lease).or_default();
        match (before.renewed, before.gone) {
            (renewed, Some(gone)) if gone.at >= from && (renewed.is_some() || self.lifetimes.is_reused(lease)) => {
                // Responses do not show which of two leases ended during the grant. `Lifetimes` checks them.
                self.incarnations.remove(&lease);
                return Ok(());
            }
            (_, Some(gone)) if gone.at < from => *before = before.next(),
            (Some(_), None) => {
                // The ID was granted again, so its former lease has ended.
                let mut next = before.next();
                // A revocation during this grant may have ended the new one, if the former may have ended before it.
                let may_follow_end = |revoked_at: Nanos| before.is_revoked_twice || revoked_at >= before.earliest;
                next.revoked_at = before.revoked_at.filter(|it| *it >= from && may_follow_end(*it));
                next.is_revocation_inherited = next.revoked_at.is_some();
                self.inherited += u64::from(next.is_revocation_inherited);
                self.check_reported_gone(op, lease, from, at, "granted it anew")?;
                self.incarnations.insert(lease, next);
            }
            _ => {}
        }
        // It may have ended before its grant was answered.
        self.extend(lease, at, ttl_s, earliest)
    }

    /// Records an acknowledgement, received at `at`, that the lease lasts at least until `earliest`.
    fn extend(&mut self, lease: i64, at: Nanos, ttl_s: i64, earliest: Nanos) -> Result<(), Finding> {
        let incarnation = self.incarnations.entry(lease).or_default();
        incarnation.ttl_s = ttl_s;
        incarnation.earliest = incarnation.earliest.max(earliest);
        incarnation.renewed = Some(at);
        match incarnation.gone {
            Some(gone) => self.check_gone(lease, gone),
            None => self.check_checkpoint(lease),
        }
    }

    /// Checks that a new leader, which starts from the lease's checkpoint, would not expire it early.
    fn check_checkpoint(&self, lease: i64) -> Result<(), Finding> {
        let incarnation = self.incarnations.get(&lease).filter(|_| !self.lifetimes.is_reused(lease));
        let Some((incarnation, (at, remaining_s))) =
            incarnation.and_then(|incarnation| Some((incarnation, incarnation.checkpoint?)))
        else {
            return Ok(());
        };
        let early = incarnation.earliest.saturating_sub(at.saturating_add(self.longest(remaining_s))) / 1_000_000;
        if early == 0 {
            return Ok(());
        }
        Err(finding!(
            "lease {lease:x} has a checkpointed TTL of {remaining_s} s, so a new leader would expire it {early} ms \
             before the end of its acknowledged TTL"
        )
        .about(LeaseId(lease)))
    }

    fn time_to_live(
        &mut self,
        op: OpId,
        open: &Open,
        at: Nanos,
        lease: i64,
        response: &LeaseTimeToLiveResponse,
    ) -> Result<(), Finding> {
        let incarnation =
            self.incarnations.get(&lease).filter(|_| open.promised > 0 && !self.lifetimes.is_reused(lease));
        let Some(incarnation) = incarnation else { return Ok(()) };
        if (response.ttl, response.granted_ttl) == (-1, 0) {
            return self.check_reported_gone(op, lease, open.at, at, "was answered with TTL -1");
        }
        // The remaining seconds are truncated.
        let ends_by = at.saturating_add(self.longest(response.ttl.saturating_add(1)));
        if response.granted_ttl == incarnation.ttl_s && ends_by >= open.promised {
            return Ok(());
        }
        let (ttl_s, granted_s) = (response.ttl, response.granted_ttl);
        Err(finding!("operation {} was told that lease {lease:x} has only {ttl_s} of {granted_s} s left", op.0)
            .about(op)
            .about(LeaseId(lease)))
    }

    fn renewed(&mut self, op: OpId, from: Nanos, at: Nanos, lease: i64, ttl_s: i64) -> Result<(), Finding> {
        let earliest = from.saturating_add(self.shortest(ttl_s));
        let incarnation = self.incarnations.entry(lease).or_default();
        if let Some(gone) = incarnation.gone
            && gone.at < from
        {
            return Err(finding!(
                "operation {} kept lease {lease:x} alive, which was gone {} ms before",
                op.0,
                (from - gone.at) / 1_000_000
            )
            .about(op)
            .about(LeaseId(lease)));
        }
        if incarnation.is_revocation_inherited && incarnation.revoked_at.take_if(|it| *it < from).is_some() {
            // The lease has outlived that revocation. It may be yet another one, so only this renewal counts.
            incarnation.is_revocation_inherited = false;
            incarnation.earliest = 0;
        }
        self.extend(lease, at, ttl_s, earliest)
    }

    /// Checks a response that shows the lease as gone, to an operation that was invoked at `from`.
    fn check_reported_gone(&mut self, op: OpId, lease: i64, from: Nanos, at: Nanos, how: &str) -> Result<(), Finding> {
        let Some(incarnation) = self.incarnations.get(&lease) else { return Ok(()) };
        // Before its grant was acknowledged it may not have existed; while it is revoked it may be gone.
        let known = incarnation.renewed.is_some_and(|renewed| renewed < from);
        if !known || incarnation.gone.is_some() || incarnation.excused() || at >= incarnation.earliest {
            return Ok(());
        }
        let early = (incarnation.earliest - at) / 1_000_000;
        Err(finding!("operation {} {how}, as if lease {lease:x} were gone, {early} ms too early", op.0)
            .about(op)
            .about(LeaseId(lease)))
    }

    /// Checks that the lease for which a keepalive from `from` got TTL 0 has ended. That is known only if members are
    /// observed.
    fn check_revoked(&self, op: OpId, lease: i64, from: Nanos) -> Result<(), Finding> {
        let incarnation =
            self.incarnations.get(&lease).filter(|_| self.leader.0 > Term(0) && !self.lifetimes.is_reused(lease));
        if incarnation.is_some_and(|incarnation| {
            incarnation.gone.is_none() && incarnation.renewed.is_some_and(|renewed| renewed < from)
        }) {
            return Err(finding!("operation {} was answered with TTL 0 before lease {lease:x} was revoked", op.0)
                .about(op)
                .about(LeaseId(lease)));
        }
        Ok(())
    }

    fn note(&mut self, at: Nanos, note: &Note) -> Result<(), Finding> {
        match note {
            Note::LeaseGone { lease, index } if *index > self.gone_index => {
                self.gone_index = *index;
                self.note_end(lease, *index, at)
            }
            Note::LeaseCheckpointed { lease, remaining_s, index } if *index >= self.checkpoint_index => {
                self.checkpoint_index = *index;
                let checkpoint = (*remaining_s > 0).then_some((at, *remaining_s));
                self.incarnations.entry(lease.0).and_modify(|incarnation| incarnation.checkpoint = checkpoint);
                self.check_checkpoint(lease.0)
            }
            Note::Role { role: Role::Leader, term, leader } if *term > self.leader.0 => {
                self.leader = (*term, *leader);
                self.clock_began = None;
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Starts the leader's lease clock, with the checkpoints in its store, in the step in which it applies the first
    /// entry of its term.
    fn stepped(&mut self, at: Nanos, machine: MachineId, notes: &[Note], view: &StoreView) {
        let (term, leader) = self.leader;
        let is_first = |note: &Note| matches!(note, Note::Applied { term: of, .. } if *of == term);
        if self.clock_began.is_some() || leader != self.members.on(machine) || !notes.iter().any(is_first) {
            return;
        }
        self.clock_began = Some(at);
        for (id, incarnation) in &mut self.incarnations {
            incarnation.remaining_s = view.lease_time(LeaseId(*id)).map_or(0, |time| time.remaining_s);
        }
    }

    fn note_end(&mut self, lease: &LeaseId, index: LogIndex, at: Nanos) -> Result<(), Finding> {
        self.ending.push((lease.0, at));
        self.ended.push_back((lease.0, index));
        if self.ended.len() > ENDED_MAX
            && let Some((old, index)) = self.ended.pop_front()
            && self
                .incarnations
                .get(&old)
                .and_then(|incarnation| incarnation.gone)
                .is_some_and(|gone| gone.index == index)
        {
            self.incarnations.remove(&old);
            self.lifetimes.forget(old);
        }
        if let Some((granted_at, ttl_s)) = self.lifetimes.expired(lease.0).filter(|_| self.lifetimes.is_reused(lease.0))
        {
            let earliest = granted_at.saturating_add(self.shortest(ttl_s));
            if at < earliest {
                let (lease, early) = (lease.0, (earliest - at) / 1_000_000);
                return Err(finding!(
                    "lease {lease:x}, whose ID was reused, ended at index {index}, {early} ms too early"
                )
                .about(LeaseId(lease))
                .about(index));
            }
        }
        let gone = Gone { at, index };
        self.incarnations.entry(lease.0).or_default().gone = Some(gone);
        self.check_gone(lease.0, gone)
    }

    /// Checks that a lease did not end early. It is called again whenever a response adds evidence.
    fn check_gone(&self, lease: i64, gone: Gone) -> Result<(), Finding> {
        let Some(incarnation) = self.incarnations.get(&lease) else { return Ok(()) };
        if incarnation.excused() {
            return Ok(());
        }
        // A grant with an unknown outcome cannot precede its invocation, and the server may only have raised its TTL.
        let asked = incarnation.asked.map_or(0, |(at, ttl_s)| at.saturating_add(self.shortest(ttl_s)));
        let earliest = incarnation.earliest.max(asked);
        if gone.at >= earliest {
            return Ok(());
        }
        let early = (earliest - gone.at) / 1_000_000;
        Err(finding!("lease {lease:x} ended at index {}, {early} ms too early", gone.index)
            .about(LeaseId(lease))
            .about(gone.index))
    }

    fn revision(&mut self, at: Nanos, events: &[Event]) {
        for event in events {
            let Some(kv) = &event.kv else { continue };
            if let Some((lease, _)) = self.attached.remove(&kv.key)
                && let Some(keys) = self.keys.get_mut(&lease)
            {
                keys.remove(&kv.key);
            }
            if event.r#type() == EventType::Put && kv.lease != 0 {
                self.attached.insert(kv.key.clone(), (kv.lease, at));
                self.keys.entry(kv.lease).or_default().insert(kv.key.clone());
            }
        }
    }

    /// Checks that the keys of the leases that ended before `now`, or of `all` ended leases, are gone.
    fn moment_over(&mut self, now: Nanos, all: bool) -> Result<(), Finding> {
        while let Some((lease, at)) = self.ending.last().copied().filter(|(_, at)| all || *at < now) {
            self.ending.pop();
            let left = self.keys.get(&lease).into_iter().flatten().find(|key| self.attached[*key].1 < at);
            if let Some(key) = left {
                return Err(finding!("lease {lease:x} ended")
                    .but(Source::History, format!("its key {} did not", super::model::show(key)))
                    .about(LeaseId(lease))
                    .about(key));
            }
            if self.keys.get(&lease).is_some_and(SortedSet::is_empty) {
                self.keys.remove(&lease);
            }
        }
        Ok(())
    }

    fn judge(&mut self, seen: &Observed<'_>) -> Result<(), Finding> {
        if !self.ending.is_empty() {
            self.moment_over(seen.at, false)?;
        }
        match seen.what {
            Observation::Stepped { machine, notes, status, view } => {
                self.deadlines.stepped(machine, status);
                if self.is_simulated && !notes.with_rare().is_empty() {
                    self.lifetimes
                        .stepped(seen.at, notes.all(), view, |id| self.deadlines.counted_from(machine, id))?;
                }
                notes.with_rare().iter().try_for_each(|note| self.note(seen.at, note))?;
                self.stepped(seen.at, machine, notes.all(), view);
                Ok(())
            }
            Observation::History(HistoryEvent::Invoke { op, request, .. }) => {
                self.invoked(*op, seen.at, request);
                Ok(())
            }
            Observation::History(HistoryEvent::Return { op, outcome }) => self.returned(*op, seen.at, outcome),
            Observation::History(HistoryEvent::Revision { events, .. }) => {
                self.revision(seen.at, events);
                Ok(())
            }
            Observation::Healed => {
                self.healed = Some(seen.at);
                Ok(())
            }
            _ => self.deadlines.observe(seen, &mut self.excuses),
        }
    }

    /// Describes a lease that should have expired by `now`, if there is one.
    fn overdue(&self, now: Nanos) -> Option<Finding> {
        let (healed, clock_began) = (self.healed?, self.clock_began?);
        self.incarnations.iter().find_map(|(lease, incarnation)| {
            let renewed = incarnation.renewed?;
            let renewals_open = self.open.values().any(|open| match &open.request {
                Request::LeaseKeepAlive(keep) => keep.id == *lease,
                Request::LeaseGrant(grant) => grant.id == *lease,
                _ => false,
            });
            if incarnation.gone.is_some() || self.lifetimes.has_ended(*lease) || renewals_open || incarnation.excused()
            {
                return None;
            }
            let after_change_s = if incarnation.remaining_s > 0 { incarnation.remaining_s } else { incarnation.ttl_s };
            let renewed = renewed.max(incarnation.touched).max(healed).saturating_add(self.longest(incarnation.ttl_s));
            let taken_over = clock_began.saturating_add(self.longest(after_change_s));
            let slack = self.message_life.saturating_add(RETRY).saturating_add(self.settle);
            let due = renewed.max(taken_over).saturating_add(slack);
            (now > due).then(|| {
                finding!("lease {lease:x} of {} s should have ended by now", incarnation.ttl_s).about(LeaseId(*lease))
            })
        })
    }
}

/// Returns the shortest true time that a lease of `ttl_s` may last: its TTL as measured by a clock that runs `skew_ppm`
/// fast and also jumps ahead by `clock_steps`.
pub fn shortest_life(ttl_s: i64, skew_ppm: u64, clock_steps: Nanos) -> Nanos {
    scale(ttl_s, PPM, PPM + skew_ppm).saturating_sub(clock_steps)
}

/// Returns `ttl_s` seconds, multiplied by a fraction.
fn scale(ttl_s: i64, numerator: u64, denominator: u64) -> Nanos {
    let nanos = u128::from(u64::try_from(ttl_s).unwrap_or(0)) * u128::from(NANOS_PER_S);
    u64::try_from(nanos * u128::from(numerator) / u128::from(denominator)).unwrap_or(u64::MAX)
}

impl Checker for Leases {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        Interest::STATES.and(Interest::OPERATIONS).with(&[Detail::Revision, Detail::Wal, Detail::Output])
    }

    fn passed_over(&self) -> Option<(&'static str, u64)> {
        Some(("leases that a revocation during their grant may have ended", self.inherited))
    }

    fn excuses(&self) -> Option<&Excuses> {
        Some(&self.excuses)
    }

    fn observe(&mut self, seen: &Observed<'_>) -> Result<(), Violation> {
        self.judge(seen).map_err(|finding| finding.safety(NAME, seen.at))
    }

    fn finish(&mut self, at: Nanos) -> Result<(), Violation> {
        self.moment_over(at, true).map_err(|finding| finding.safety(NAME, at))?;
        match self.overdue(at) {
            Some(finding) => Err(finding.liveness(NAME, at)),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests;
