//! What a program has used, and which of it has met its fault. A pass says nothing about the rest.

use std::collections::BTreeSet;

use detcd_core::types::Revision;
use detcd_sim::history::Nanos;
use detcd_sim::sorted::SortedMap;
use detcd_sim::tested::Tested;

use super::{Encounters, Symptom};
use crate::check::leases::Role;
use crate::check::names;
use crate::host::call_faults::{Hazard, sort_of};
use crate::host::world::World;
use crate::operations::serializable_keys;

/// How many names a line has for each gap.
const NAMES_MAX: usize = 3;

#[derive(Clone, Debug, Default)]
pub(crate) struct Coverage {
    /// By what is said if the fault is missing and by the name of a thing, whether it has met that fault.
    things: SortedMap<&'static str, SortedMap<String, bool>>,
    /// What the level has left out of the scenario.
    pub left_out: BTreeSet<String>,
}

impl Coverage {
    /// Notes whether a thing has met its fault. `gap` has `{}` in place of its name.
    pub fn note(&mut self, gap: &'static str, name: String, is_met: bool) {
        *self.things.entry(gap).or_default().entry(name).or_default() |= is_met;
    }

    /// Adds the calls of a run.
    pub fn add_calls(&mut self, world: &World) {
        let calls = &world.tap.lock().calls;
        for (hazard, sort, is_hit) in calls.sorts() {
            let gap = match hazard {
                Hazard::FailedRead => "no {} failed",
                Hazard::LostReply => "no {} lost its reply",
                Hazard::LostWrite => "no {} timed out without an effect",
            };
            self.note(gap, sort.into(), is_hit);
        }
        if calls.has_dropped_calls {
            self.note("no {} got a fault; end each case with `heal`", "call between two `begin`s".into(), false);
        }
        if calls.has_resumed && !world.plan.faults.is_empty() {
            self.note("no {} got a planned fault; use --each-call", "case after the first `heal`".into(), false);
        }
    }

    /// Forgets what has not met its fault, because the run was not meant to have any.
    pub fn forget_unmet(&mut self) {
        self.things.clear();
    }

    /// Adds another run.
    pub fn merge(&mut self, other: &Coverage) {
        self.left_out.extend(other.left_out.iter().cloned());
        for (gap, names) in &other.things {
            names.iter().for_each(|(name, is_met)| self.note(gap, name.clone(), *is_met));
        }
    }

    /// Returns, for each gap, the names of the things that have not met their fault.
    fn unmet(&self) -> impl Iterator<Item = (&'static str, Vec<&str>)> {
        let gaps = self.things.iter().map(|(gap, names)| {
            (*gap, Vec::from_iter(names.iter().filter(|(_, is_met)| !**is_met).map(|(name, _)| name.as_str())))
        });
        gaps.filter(|(_, names)| !names.is_empty())
    }

    /// Returns the part of a verdict that lists what was not tested, with a clause for each thing.
    pub fn gaps(&self) -> Tested {
        let clauses = self.unmet().flat_map(|(gap, names)| names.into_iter().map(move |name| gap.replace("{}", name)));
        Tested { unmet: clauses.collect(), left_out: self.left_out.iter().cloned().collect(), ..Tested::default() }
    }

    /// Describes the same in one line, if there is anything.
    pub fn line(&self) -> Option<String> {
        let describe = |(gap, mut names): (&str, Vec<&str>)| {
            let more = names.split_off(names.len().min(NAMES_MAX)).len();
            let more = if more > 0 { format!(" or {more} more") } else { String::new() };
            gap.replace("{}", &(names.join(" or ") + &more))
        };
        let parts = Tested { unmet: self.unmet().map(describe).collect(), ..self.gaps() }.not_tested();
        (!parts.is_empty()).then(|| format!("not tested: {}", parts.join("; ")))
    }
}

impl Encounters {
    pub(super) fn coverage(&self) -> Coverage {
        let mut coverage = Coverage::default();
        self.note_leases(&mut coverage);
        self.note_watches(&mut coverage);
        for call in self.served.calls.values().filter(|call| !serializable_keys(&call.request).is_empty()) {
            let is_stale = matches!(self.symptom_of_call(call), Some((Symptom::StaleRead, _)));
            coverage.note("no serializable {} was stale", sort_of(&call.request), is_stale);
        }
        coverage
    }

    fn note_leases(&self, coverage: &mut Coverage) {
        const WITHOUT_KEYS: &str = "no lease without keys (TTL {} s) expired";
        let leases = &self.served.leases;
        // An abandoned lease tests nothing.
        let by_faults = Vec::from_iter(leases.expired.iter().filter(|it| !self.causes_of_expiry(it).is_empty()));
        for expired in &by_faults {
            self.note_unseen_expiry(expired, coverage);
            self.note_takeover(expired, coverage);
        }
        let hit = Vec::from_iter(by_faults.iter().flat_map(|expired| expired.roles()));
        for role in leases.roles() {
            let (gap, name) = match &role {
                Role::Lease { ttl_s, directory } if !directory.is_empty() => {
                    // A session has no key at first, and in some runs never gets one.
                    coverage.note(WITHOUT_KEYS, ttl_s.to_string(), true);
                    ("no lease of {} expired", format!("{} (TTL {ttl_s} s)", names::quoted(directory)))
                }
                Role::Lease { ttl_s, .. } => (WITHOUT_KEYS, ttl_s.to_string()),
                Role::Holder(lock) => ("no holder of {} lost its lease", names::lock(lock)),
                Role::Waiter(lock) => ("no waiter for {} lost its lease", names::lock(lock)),
            };
            coverage.note(gap, name, hit.contains(&role));
        }
    }

    fn note_watches(&self, coverage: &mut Coverage) {
        let served = &self.served;
        for (id, watch) in &served.watches {
            let is_cut = !self.causes_of_cut(watch).is_empty();
            if watch.is_observer() {
                coverage.note("no Observe stream of {} was cut", names::keys(&watch.keys), is_cut);
                continue;
            }
            // Each waiter watches the key of another contender.
            let lock = served.leases.lock_keys.get(watch.keys.start()).filter(|lock| *lock != watch.keys.start());
            let name = lock.map_or_else(|| names::keys(&watch.keys), |lock| format!("the lock {}", names::lock(lock)));
            let mut note = |gap, is_met| coverage.note(gap, name.clone(), is_met);
            let is_compacted = self.cause_of_compaction(watch).is_some();
            let misses_a_change = |until| served.missed(watch, until).next().is_some();
            note("no watch of {} was cut", is_cut || is_compacted);
            if is_cut || is_compacted {
                note("no watch of {} was compacted", is_compacted);
            }
            if let Some(revision) = watch.compacted().filter(|_| is_compacted) {
                note("no watch of {} lost a change to a compaction", misses_a_change(revision + 1));
            } else if is_cut {
                let resumed_at = served.successors(*id).next().map_or(Nanos::MAX, |next| next.at);
                let first = served.missed(watch, Revision::MAX).next();
                note("no watch of {} missed a change while it was cut", first.is_some_and(|(at, _)| at <= resumed_at));
            }
            if watch.follows_list() {
                let has_skipped = served.skipped_since_list(watch).next().is_some();
                note("no change fell between a read of {} and its watch", has_skipped);
            }
        }
    }
}
