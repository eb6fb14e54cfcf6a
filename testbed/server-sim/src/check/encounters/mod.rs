//! Records what a user's program has met: its calls, watches and leases, and the faults that reached them.

mod calls;
mod coverage;
mod leases;
mod steps;
mod story;
mod watches;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;
use detcd_core::types::Revision;
use detcd_sim::faults::Episode;
use detcd_sim::history::{HistoryEvent, Nanos, OpId, Outcome, WatcherId};
use detcd_sim::machine::MachineId;
use detcd_sim::scenario::FaultKind::{self, *};

pub(crate) use self::coverage::Coverage;
use self::steps::Steps;
use self::story::Effect;
use super::leases::Leases;
use super::served::{Call, Served};
use crate::host::world::SECOND;
use crate::operations::{kvs, serializable_keys};

/// How long after its end a fault may still be the cause of an error, because of elections and reconnects.
const AFTERMATH: Nanos = 3 * SECOND;

struct Fault {
    episode: Episode,
    machine: Option<MachineId>,
    from: Nanos,
    to: Option<Nanos>,
    has_struck: bool,
}

#[derive(Default)]
pub(crate) struct Encounters {
    pub(super) served: Served,
    /// The number of successful calls and created watches.
    pub answered: u64,
    faults: BTreeMap<usize, Fault>,
    /// The time of the run's latest event.
    pub(super) now: Nanos,
    /// The time of the program's last contact with a member.
    contact: Option<Nanos>,
    /// The number of its unanswered calls and open watches.
    open: i64,
    tally: Tally,
}

/// How often the program met each effect of a fault.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Tally {
    pub replies_lost: u64,
    pub requests_lost: u64,
    /// The other calls that ended without a definite outcome during a fault.
    pub calls_failed: u64,
    pub watches_cut: u64,
    pub watches_compacted: u64,
    pub leases_expired: u64,
    pub stale_reads: u64,
}

impl Tally {
    pub fn named(&self) -> [(&'static str, u64); 7] {
        [
            ("replies lost", self.replies_lost),
            ("requests lost", self.requests_lost),
            ("calls failed", self.calls_failed),
            ("watches cut", self.watches_cut),
            ("watches compacted", self.watches_compacted),
            ("leases expired", self.leases_expired),
            ("stale reads", self.stale_reads),
        ]
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = self.named().into_iter().filter(|it| it.1 > 0).map(|(name, count)| format!("{name}: {count}"));
        f.write_str(&Vec::from_iter(parts).join(", "))
    }
}

/// What a program has met in a run.
#[derive(Debug, Default)]
pub(crate) struct Account {
    pub has_called: bool,
    pub tally: Tally,
    effects: Vec<Effect>,
    pub coverage: Coverage,
    /// Whether a lease has ended before its TTL had passed.
    pub has_early_expiry: bool,
    /// The faults that started, those that are most likely to have harmed the program first.
    pub faults: Vec<Episode>,
    /// How many of those, from the first on, reached the program.
    pub faults_met: usize,
    pub steps: Steps,
}

impl Account {
    /// Returns what the faults did to the program, ranked and with the time of each line. It fits on a screen.
    /// `is_left` says whether a fault has remained after shrinking.
    pub fn story(&self, is_left: impl Fn(&Episode) -> bool) -> Vec<(Nanos, String)> {
        [self.steps.met.clone(), story::rank(&self.effects, is_left)].concat()
    }
}

/// Returns whether a fault of this kind has no effect unless it hits a call, a watch or a lease.
fn is_aimed(kind: FaultKind) -> bool {
    matches!(kind, LostReply | LostRequest | WatchCut | WatchCompact | WithheldKeepalives | LeaseExpiry)
}

impl Encounters {
    pub fn leases(&self) -> &Leases {
        &self.served.leases
    }

    pub fn observe(&mut self, now: Nanos, event: &HistoryEvent) {
        self.served.observe(now, event);
        match event {
            HistoryEvent::Revision { .. } | HistoryEvent::Compaction { .. } => return,
            HistoryEvent::Return { op, outcome } => self.complete(now, *op, outcome),
            HistoryEvent::WatchReceive { response, .. } if response.compact_revision > 0 => {
                self.tally.watches_compacted += 1;
            }
            HistoryEvent::WatchReceive { response, .. } => self.answered += u64::from(response.created),
            _ => {}
        }
        self.contact = Some(now);
        self.open += match event {
            HistoryEvent::Invoke { .. } | HistoryEvent::WatchOpen { .. } => 1,
            HistoryEvent::Return { .. } | HistoryEvent::WatchEnd { .. } => -1,
            _ => 0,
        };
    }

    fn complete(&mut self, now: Nanos, op: OpId, outcome: &Outcome) {
        let Some(call) = self.served.calls.get(&op) else { return };
        self.answered += u64::from(call.response().is_some());
        let has_failed = *outcome == Outcome::Unknown && call.struck_by.is_none();
        self.tally.calls_failed += u64::from(has_failed && self.cluster_fault_near(call.at, now).is_some());
        self.tally.stale_reads += u64::from(self.missed_by(call).is_some());
    }

    pub fn fault(&mut self, now: Nanos, index: usize, episode: Episode, machine: Option<MachineId>, is_active: bool) {
        let fault = Fault { episode, machine, from: now, to: None, has_struck: false };
        let has_struck = self.faults.get(&index).is_some_and(|fault| self.is_met(fault));
        let fault = self.faults.entry(index).or_insert(fault);
        (fault.to, fault.has_struck) = ((!is_active).then_some(now), has_struck);
    }

    /// Returns whether a fault has hit the program, or has affected the members while it had a call or a watch open.
    fn is_met(&self, fault: &Fault) -> bool {
        let overlaps = fault.to.is_none() && (self.open > 0 || self.contact >= Some(fault.from));
        fault.has_struck || overlaps && !is_aimed(fault.episode.kind)
    }

    /// Notes that the fault with this index has hit an operation.
    pub fn strike(&mut self, index: usize, op: OpId) {
        let Some((fault, call)) = self.faults.get_mut(&index).zip(self.served.calls.get_mut(&op)) else { return };
        fault.has_struck = true;
        call.struck_by = Some(index);
        self.tally.replies_lost += u64::from(fault.episode.kind == LostReply);
        self.tally.requests_lost += u64::from(fault.episode.kind == LostRequest);
    }

    pub fn break_watch(&mut self, now: Nanos, watcher: WatcherId) {
        let Some(watch) = self.served.watches.get_mut(&watcher) else { return };
        watch.broken = Some((now, None));
        self.tally.watches_cut += 1;
        self.strike_with(&[WatchCut, WatchCompact]);
    }

    /// Notes that a member has removed a lease. Call it before the revision that deletes the keys.
    pub fn end_lease(&mut self, now: Nanos, id: i64) {
        let revision = self.served.revision();
        let mut active = self.faults.values().filter(|it| it.to.is_none());
        let is_by_fault = active.any(|it| match it.episode.kind {
            WithheldKeepalives => self.served.leases.is_renewed(id),
            kind => matches!(kind, LeaseExpiry | FaultKind::FastForward),
        });
        if self.served.leases.end(now, revision, id, is_by_fault).is_some() {
            self.tally.leases_expired += 1;
            self.strike_with(&[LeaseExpiry]);
        }
    }

    fn strike_with(&mut self, kinds: &[FaultKind]) {
        let active = self.faults.values_mut().filter(|it| it.to.is_none() && kinds.contains(&it.episode.kind));
        active.for_each(|fault| fault.has_struck = true);
    }

    /// Returns the index of the likeliest cause of what happened between `from` and `to`: a fault of one of these
    /// `kinds`, or else one that affects the members.
    fn fault_near(&self, from: Nanos, to: Nanos, kinds: &[FaultKind]) -> Option<usize> {
        let is_near = |it: &Fault| it.from <= to && it.to.is_none_or(|end| from <= end + AFTERMATH);
        let near = self.faults.iter().filter(|(_, it)| is_near(it));
        let fitting = near.filter(|(_, it)| kinds.contains(&it.episode.kind) || !is_aimed(it.episode.kind));
        let rank = |it: &Fault| (it.to.is_none_or(|end| from <= end), kinds.contains(&it.episode.kind), it.from);
        fitting.max_by_key(|(_, it)| rank(it)).map(|(index, _)| *index)
    }

    fn cluster_fault_near(&self, from: Nanos, to: Nanos) -> Option<usize> {
        self.fault_near(from, to, &[])
    }

    /// Returns the revision and key of a change that a serializable read has missed because of a fault.
    fn missed_by(&self, call: &Call) -> Option<(Revision, Bytes)> {
        let Some((end, Outcome::Ok(response))) = &call.end else { return None };
        let ranges = serializable_keys(&call.request);
        let seen = response.header()?.revision;
        let is_stale = !ranges.is_empty() && seen < call.after;
        self.cluster_fault_near(call.at, *end).filter(|_| is_stale)?;
        let mut later = self.served.revisions.range(seen + 1..=call.after).flat_map(|(_, (_, events))| kvs(events));
        later.find(|kv| ranges.iter().any(|keys| keys.contains(&kv.key))).map(|kv| (kv.mod_revision, kv.key.clone()))
    }

    /// Names a fault, for the end of a clause.
    fn cause(&self, index: Option<usize>) -> String {
        let Some(fault) = index.map(|index| &self.faults[&index]) else { return String::new() };
        let machine = fault.machine.map(|machine| format!(" {machine}")).unwrap_or_default();
        format!(" (fault: {}{machine})", fault.episode.kind.name())
    }

    fn episode(&self, index: Option<usize>) -> Option<Episode> {
        index.map(|index| self.faults[&index].episode)
    }

    pub fn account(&self) -> Account {
        let effects = [self.effects_on_calls(), self.effects_on_watches(), self.effects_on_leases()].concat();
        let harm = |fault: &Fault| effects.iter().filter(|it| it.fault == Some(fault.episode)).map(|it| it.harm).max();
        let rank = |it: &Fault| (self.is_met(it) || harm(it).is_some(), harm(it), it.from);
        let mut faults = Vec::from_iter(self.faults.values().map(|it| (rank(it), it)));
        faults.sort_by_key(|(rank, _)| std::cmp::Reverse(*rank));
        let mut seen = BTreeSet::new();
        faults.retain(|(_, fault)| seen.insert(fault.episode.id));
        Account {
            has_called: self.contact.is_some(),
            tally: self.tally,
            faults_met: faults.iter().filter(|((is_met, ..), _)| *is_met).count(),
            faults: faults.into_iter().map(|(_, fault)| fault.episode).collect(),
            coverage: self.coverage(),
            has_early_expiry: self.served.leases.expired.iter().any(|it| it.early_by() >= SECOND),
            effects,
            steps: Steps::default(),
        }
    }
}
