//! The `compactions` checker: every compaction was either requested by a client or is a legal auto-compaction.
//!
//! Rules and their sources:
//! * A compaction entry carries the ID that its proposer assigned. Either that member proposed it as an
//!   auto-compaction, or a client requested that revision in a request that did not fail (contract, section 1.1
//!   `Compact`).
//! * An auto-compaction is checked when it is proposed, against that member's mode (contract, section 4,
//!   `--auto-compaction-mode`) and its state at that time. The member does not control what happens next: the proposal
//!   may be committed much later, under another leader, while its proposer is down or others are in flight.
//! * Only the leader proposes auto-compactions. Followers only sample their revision.
//! * Periodic compaction uses the revision that the member had one period ago in the same incarnation, because a
//!   restart loses the samples. So this incarnation reached that revision at least one period ago, by its own clock.
//! * Compaction by revision retains the configured number of revisions, counted from the member's applied revision.
//! * A member proposes at most once per check. In revision mode it checks at its configured interval. In periodic mode
//!   it checks ten times per compaction interval, and that interval is at most an hour.
//! * A future revision is never compacted (contract, section 1.1 `Compact`).
//! * A leader that has something to compact proposes that within a bounded number of checks, whatever the faults.
//! * No store is compacted further than the entries that were checked.
//!
//! Times are those of the member's own clock. If that is not seen, as for an earlier release, a period may be as short
//! as the fastest legal clock makes it.

// `compactions` requires: 1.1 Compact; 4 Auto-compaction
// `compactions` forbids: 2 Other errors mean no effect; 4 Auto-compaction

use std::collections::VecDeque;
use std::time::Duration;

use detcd_core::api::Request;
use detcd_core::config::AutoCompaction;
use detcd_core::proto::etcdserverpb::AlarmType;
use detcd_core::time::nanos;
use detcd_core::types::{NodeId, Revision};
use detcd_core::{Effect, Note, Phase, Role, StoreView};

use super::cluster_model::{ClusterModel, MemberModel};
use super::{CheckConfig, Detail, Finding, FromConfig, Interest, ModelChecker, Source, Standalone, Violation};
use crate::history::{HistoryEvent, Nanos, OpId, Outcome};
use crate::machine::{MachineId, PerMachine};
use crate::members::Members;
use crate::observe::{KernelEvent, Observation, Observed, StepOutput};
use crate::sorted::SortedMap;

/// The checker's name.
pub const NAME: &str = "compactions";

/// Periodic compaction compacts at least this often.
const PERIOD_MAX: Duration = Duration::from_secs(3600);

/// It checks this many times in each period.
const LOOKS_PER_PERIOD: u32 = 10;

/// It checks at most this often.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(1);

/// Clocks round down to whole nanoseconds at each change of their rate.
const ROUNDING: Nanos = 1_000;

/// How far a member's time may be from the true time.
#[derive(Clone, Copy, Debug)]
struct ClockError {
    skew_ppm_max: u64,
    steps: Nanos,
}

impl ClockError {
    /// Returns the shortest true time in which a clock can advance by `counted`.
    fn least(self, counted: Duration) -> Nanos {
        let (million, skew) = (1_000_000, u128::from(self.skew_ppm_max));
        let least = counted.as_nanos() * million / (million + skew);
        u64::try_from(least).unwrap_or(Nanos::MAX).saturating_sub(self.steps.saturating_add(ROUNDING))
    }
}

/// A member in its current incarnation.
#[derive(Debug)]
struct Member {
    mode: AutoCompaction,
    leads: bool,
    /// The newest revision of its store, as its last step left it.
    newest: Revision,
    /// When it reached each revision that is too young for periodic compaction, and the newest one that is not.
    reached: VecDeque<(Revision, Nanos)>,
    /// When it proposed last.
    proposed: Option<Nanos>,
    /// Its clock in the current step, once that has been seen. All of its times are then by that clock.
    now: Option<Nanos>,
    /// Its last proposal until it has applied it, and the time from which it may take it for lost.
    in_flight: Option<(u64, Nanos)>,
    /// While it owes a proposal: its compacted revision, the end of the current check, and the number of earlier ones.
    owes: Option<(Revision, Nanos, u128)>,
}

impl Member {
    fn new(mode: AutoCompaction) -> Member {
        Member {
            mode,
            leads: false,
            newest: 0,
            reached: VecDeque::new(),
            proposed: None,
            now: None,
            in_flight: None,
            owes: None,
        }
    }

    fn record_clock(&mut self, now: Nanos) {
        if self.now.replace(now).is_none() {
            self.reached.iter_mut().for_each(|(_, at)| *at = now);
        }
    }

    /// Returns the time of its current step and the error of that time, given the true ones.
    fn time(&self, at: Nanos, clock: ClockError) -> (Nanos, ClockError) {
        self.now.map_or((at, clock), |now| (now, ClockError { skew_ppm_max: 0, steps: 0 }))
    }

    /// Checks after a step that it does not owe a proposal for too long.
    fn check_due(&mut self, model: &MemberModel, view: &StoreView) -> Result<(), Finding> {
        let (kept, between, checks) = match self.mode {
            AutoCompaction::Off => return Ok(()),
            AutoCompaction::Revisions { kept, every } => (kept, every.max(CHECK_INTERVAL_MIN), 1),
            AutoCompaction::Periodic(period) => {
                // The revision has to age for a period, and a check that found nothing delays the next by an interval.
                let between = (period.min(PERIOD_MAX) / LOOKS_PER_PERIOD).max(CHECK_INTERVAL_MIN);
                (0, between, (period + period.min(PERIOD_MAX)).as_nanos() / between.as_nanos() + 4)
            }
        };
        let (Some(now), compacted, status) = (self.now, view.compacted(), &model.status) else { return Ok(()) };
        let is_active = self.leads && status.phase == Phase::Serving && model.applied_term == status.term;
        let owes = is_active
            && !model.is_removed
            && view.revision() - kept > compacted.max(0)
            && self.in_flight.is_none_or(|(_, until)| until <= now)
            && view.alarms().iter().all(|alarm| alarm.alarm() != AlarmType::Corrupt);
        // Missed checks are not made up for, so a pause counts as one.
        let next = now.saturating_add(nanos(between));
        self.owes = owes.then(|| match self.owes.filter(|(of, ..)| *of == compacted) {
            Some((_, end, done)) if now >= end => (compacted, next, done + 1),
            other => other.unwrap_or((compacted, next, 0)),
        });
        match self.owes {
            Some((.., done)) if done >= checks => Err(finding!("proposes no auto-compaction in {done} checks")),
            _ => Ok(()),
        }
    }

    /// Records the revision of its store.
    fn reaches(&mut self, at: Nanos, revision: Revision, clock: ClockError) {
        if revision == self.newest {
            return;
        }
        self.newest = revision;
        let (at, clock) = self.time(at, clock);
        let AutoCompaction::Periodic(period) = self.mode else { return };
        self.reached.push_back((revision, at));
        let old = at.saturating_sub(clock.least(period));
        while self.reached.get(1).is_some_and(|(_, reached)| *reached <= old) {
            self.reached.pop_front();
        }
    }

    /// Returns when it reached `revision`, or the next retained revision. `None` if it has not reached it.
    fn reached_at(&self, revision: Revision) -> Option<Nanos> {
        let place = self.reached.partition_point(|(reached, _)| *reached < revision);
        self.reached.get(place).map(|(_, at)| *at)
    }

    /// Checks an auto-compaction that it proposes.
    fn proposes(&mut self, at: Nanos, revision: Revision, clock: ClockError) -> Result<(), Finding> {
        let (at, clock) = self.time(at, clock);
        if !self.leads {
            return Err("although it does not lead".into());
        }
        let between = match self.mode {
            AutoCompaction::Off => return Err("although it may not do that by itself".into()),
            AutoCompaction::Revisions { kept, every } => {
                if revision > self.newest - kept {
                    return Err(finding!("although it keeps {kept} and the newest is {}", self.newest));
                }
                every
            }
            AutoCompaction::Periodic(period) => {
                let Some(reached) = self.reached_at(revision) else {
                    return Err(finding!("which it does not know: the newest is {}", self.newest));
                };
                if at - reached < clock.least(period) {
                    let (age_ms, period_ms) = ((at - reached) / 1_000_000, period.as_millis());
                    return Err(finding!("which it reached {age_ms} ms before")
                        .although(Source::Settings, format!("it keeps {period_ms} ms")));
                }
                period.min(PERIOD_MAX) / LOOKS_PER_PERIOD
            }
        };
        match self.proposed.replace(at).map(|before| at - before) {
            Some(passed) if passed < clock.least(between) => {
                let (passed_ms, between_ms) = (passed / 1_000_000, between.as_millis());
                Err(finding!("{passed_ms} ms after it did so before")
                    .although(Source::Settings, format!("it looks every {between_ms} ms")))
            }
            _ => Ok(()),
        }
    }
}

/// Checks the auto-compactions that members propose, and the compactions that they apply.
pub type Compactions = Standalone<CompactionsCheck>;

#[derive(Debug)]
pub struct CompactionsCheck {
    /// `None` if the members' modes are unknown.
    members: Option<PerMachine<Member>>,
    cluster: Members,
    clock: ClockError,
    /// The revisions of the clients' requests that have not failed, and are not compacted yet.
    asked: SortedMap<OpId, Revision>,
    /// The applied compactions of clients, each with its possible requests, until one of them ends without an error.
    unanswered: SortedMap<Revision, Vec<OpId>>,
    /// The revisions of the auto-compactions that are not applied yet, by proposer and request ID.
    proposed: SortedMap<(NodeId, u64), Revision>,
    head: Revision,
    compacted: Revision,
}

impl FromConfig for CompactionsCheck {
    fn new(config: &CheckConfig) -> CompactionsCheck {
        let members_of = |modes: &PerMachine<AutoCompaction>| modes.iter().copied().map(Member::new).collect();
        CompactionsCheck {
            members: config.auto_compactions.as_ref().map(members_of),
            cluster: config.members.clone(),
            clock: ClockError { skew_ppm_max: config.clock_skew_ppm_max, steps: config.clock_steps },
            asked: SortedMap::new(),
            unanswered: SortedMap::new(),
            proposed: SortedMap::new(),
            head: 1,
            compacted: 0,
        }
    }
}

impl CompactionsCheck {
    /// Takes one line of a history.
    fn take(&mut self, event: &HistoryEvent) -> Result<(), Finding> {
        match event {
            HistoryEvent::Invoke { op, request: Request::Compact(compact), .. } if self.members.is_some() => {
                self.asked.insert(*op, compact.revision);
            }
            HistoryEvent::Return { op, outcome: Outcome::Failed(status) } => {
                self.asked.remove(op);
                self.unanswered.values_mut().for_each(|ops| ops.retain(|other| other != op));
                if let Some((revision, _)) = self.unanswered.iter().find(|(_, ops)| ops.is_empty()) {
                    return Err(finding!("operation {} compacted revision {revision}", op.0)
                        .but(Source::History, format!("failed with \"{status}\""))
                        .about(op)
                        .about_revision(revision));
                }
            }
            HistoryEvent::Return { op, .. } => self.unanswered.retain(|_, ops| !ops.contains(op)),
            HistoryEvent::Revision { revision, .. } => self.head = *revision,
            HistoryEvent::Compaction { revision } if *revision > self.head => {
                return Err(finding!("revision {revision} was compacted")
                    .but(Source::History, format!("the newest is {}", self.head))
                    .about_revision(revision));
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks the notes of a step.
    fn step(&mut self, at: Nanos, machine: MachineId, model: &MemberModel, notes: &[Note]) -> Result<(), Finding> {
        let Some(member) = self.members.as_mut().map(|members| &mut members[machine]) else { return Ok(()) };
        for note in notes {
            if let Note::Compacted { proposer, request, .. } = *note {
                member.in_flight.take_if(|(own, _)| (model.id, *own) == (proposer, request));
            }
            match *note {
                Note::Role { role, .. } => (member.leads, member.owes) = (role == Role::Leader, None),
                Note::CompactionProposed { revision, request } => {
                    let say = |why| {
                        finding!("{machine} proposed by itself to compact revision {revision}, ")
                            .about_revision(revision)
                            .then(why)
                    };
                    member.proposes(at, revision, self.clock).map_err(say)?;
                    let timeout = model.config.as_ref().map_or(0, |config| nanos(config.request_timeout()));
                    (member.in_flight, member.owes) = (member.now.map(|now| (request, now + timeout)), None);
                    self.proposed.insert((self.cluster.on(machine), request), revision);
                }
                Note::Compacted { revision, proposer, request } if revision > self.compacted => {
                    let own = self.proposed.get(&(proposer, request)).copied();
                    check_compacted(revision, own, &self.asked).map_err(|why| {
                        let proposer = self.cluster.name(proposer);
                        format!("revision {revision} was compacted by request {request:x} of {proposer}, {why}")
                    })?;
                    self.compacted = revision;
                    if own.is_none() {
                        let causes = self.asked.iter().filter(|(_, asked)| **asked == revision).map(|(op, _)| *op);
                        self.unanswered.insert(revision, causes.collect());
                    }
                    self.asked.retain(|_, asked| *asked > revision);
                    self.proposed.retain(|_, proposed| *proposed > revision);
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Resets a member that starts or crashes.
    fn forget(&mut self, machine: MachineId) {
        if let Some(member) = self.members.as_mut().map(|members| &mut members[machine]) {
            *member = Member::new(member.mode);
        }
    }

    fn judge(&mut self, seen: &Observed<'_>, cluster: &ClusterModel) -> Result<(), Finding> {
        match seen.what {
            Observation::History(event) => self.take(event)?,
            Observation::Opened { machine } | Observation::Crashed { machine } => self.forget(machine),
            Observation::Stepped { machine, notes, view, .. } => {
                self.step(seen.at, machine, &cluster[machine], notes.with_rare())?;
                if self.members.is_some() && view.compacted() > self.compacted {
                    return Err(finding!("{machine} is compacted at {}, which no entry explains", view.compacted()));
                }
                // A step proposes before it applies entries, so the new revision is recorded afterwards.
                if let Some(member) = self.members.as_mut().map(|members| &mut members[machine]) {
                    member.reaches(seen.at, view.revision(), self.clock);
                }
            }
            Observation::Kernel(KernelEvent::Input(input)) if let Some(members) = &mut self.members => {
                members[input.machine].record_clock(input.now.as_nanos());
            }
            Observation::Kernel(KernelEvent::Output(&StepOutput { machine, view, out, .. }))
                if let Some(members) = &mut self.members
                    && members[machine].leads
                    && !matches!(out.effects.last(), Some(Effect::Halt(_))) =>
            {
                members[machine].check_due(&cluster[machine], view).map_err(|what| what.by(machine))?;
            }
            _ => {}
        }
        Ok(())
    }
}

/// Checks an applied compaction of `revision`. `own` is the revision of the auto-compaction with the same request ID,
/// if there is one.
fn check_compacted(
    revision: Revision,
    own: Option<Revision>,
    asked: &SortedMap<OpId, Revision>,
) -> Result<(), Finding> {
    match own {
        Some(own) if own == revision => Ok(()),
        Some(own) => Err(finding!("which is for revision {own}").about_revision(own)),
        None if asked.values().any(|asked| *asked == revision) => Ok(()),
        None => Err("for which no client asked, and which it did not propose by itself".into()),
    }
}

impl ModelChecker for CompactionsCheck {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        let always = Interest::STATES.and(Interest::CLIENTS_BUT_KV).without(&[Detail::WatchResponse]);
        let has_mode = self.members.iter().flat_map(PerMachine::iter).any(|it| it.mode != AutoCompaction::Off);
        if has_mode { always.with(&[Detail::Input, Detail::InternalInput, Detail::Output]) } else { always }
    }

    fn check(&mut self, seen: &Observed<'_>, cluster: &ClusterModel) -> Result<(), Violation> {
        self.judge(seen, cluster).map_err(|finding| finding.safety(NAME, seen.at))
    }
}

#[cfg(test)]
mod tests;
