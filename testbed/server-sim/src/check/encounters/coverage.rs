//! What a program has used, and which of it has met its fault. A pass says nothing about the rest.

use detcd_sim::scenario::FaultKind;
use detcd_sim::sorted::SortedMap;

use super::Encounters;
use crate::check::leases::Role;
use crate::check::names;
use crate::host::world::World;
use crate::operations::serializable_keys;

/// How many names a line has for each gap.
const NAMES_MAX: usize = 3;

/// By what is said if the fault is missing and by the name of a thing, whether it has met that fault.
#[derive(Clone, Debug, Default)]
pub(crate) struct Coverage(SortedMap<&'static str, SortedMap<String, bool>>);

impl Coverage {
    /// Notes whether a thing has met its fault. `gap` has `{}` in place of its name.
    pub fn note(&mut self, gap: &'static str, name: String, is_met: bool) {
        *self.0.entry(gap).or_default().entry(name).or_default() |= is_met;
    }

    /// Adds the calls of a run.
    pub fn add_calls(&mut self, world: &World) {
        let calls = &world.tap.lock().calls;
        for (kind, sort, is_hit) in calls.sorts() {
            let gap = if kind == FaultKind::LostReply { "no {} lost its reply" } else { "no {} failed" };
            self.note(gap, sort.into(), is_hit);
        }
        if calls.has_dropped_calls {
            self.note("no {} got a fault; end each case with `heal`", "call between two `begin`s".into(), false);
        }
        if calls.has_resumed && !world.plan.faults.is_empty() {
            self.note("no {} got a planned fault; use --each-call", "case after the first `heal`".into(), false);
        }
    }

    /// Adds another run.
    pub fn merge(&mut self, other: &Coverage) {
        for (gap, names) in &other.0 {
            names.iter().for_each(|(name, is_met)| self.note(gap, name.clone(), *is_met));
        }
    }

    fn gaps(&self) -> impl Iterator<Item = (&'static str, Vec<&str>)> {
        let gaps = self.0.iter().map(|(gap, names)| {
            (*gap, Vec::from_iter(names.iter().filter(|(_, is_met)| !**is_met).map(|(name, _)| name.as_str())))
        });
        gaps.filter(|(_, names)| !names.is_empty())
    }

    /// Describes each thing that has not met its fault.
    pub fn untested(&self) -> Vec<String> {
        self.gaps().flat_map(|(gap, names)| names.into_iter().map(move |name| gap.replace("{}", name))).collect()
    }

    /// Describes them in one line, if there are any.
    pub fn line(&self) -> Option<String> {
        let describe = |(gap, mut names): (&str, Vec<&str>)| {
            let more = names.split_off(names.len().min(NAMES_MAX)).len();
            let more = if more > 0 { format!(" or {more} more") } else { String::new() };
            gap.replace("{}", &(names.join(" or ") + &more))
        };
        let parts = Vec::from_iter(self.gaps().map(describe));
        (!parts.is_empty()).then(|| format!("not tested: {}", parts.join("; ")))
    }
}

impl Encounters {
    pub(super) fn coverage(&self) -> Coverage {
        let mut coverage = Coverage::default();
        let leases = &self.served.leases;
        const WITHOUT_KEYS: &str = "no lease without keys (TTL {} s) expired";
        for (role, is_met) in leases.roles() {
            let (gap, name) = match role {
                Role::Lease { ttl_s, directory } if !directory.is_empty() => {
                    // A session has no key at first, and in some runs never gets one.
                    coverage.note(WITHOUT_KEYS, ttl_s.to_string(), true);
                    ("no lease of {} expired", format!("{} (TTL {ttl_s} s)", names::quoted(&directory)))
                }
                Role::Lease { ttl_s, .. } => (WITHOUT_KEYS, ttl_s.to_string()),
                Role::Holder(lock) => ("no holder of {} lost its lease", names::lock(&lock)),
                Role::Waiter(lock) => ("no waiter for {} lost its lease", names::lock(&lock)),
            };
            coverage.note(gap, name, is_met);
        }
        let mut watched = SortedMap::new();
        for watch in self.served.watches.values() {
            if watch.is_observer() {
                coverage.note("no Observe stream of {} was cut", names::keys(&watch.keys), watch.broken.is_some());
                continue;
            }
            // Each waiter watches the key of another contender.
            let lock = leases.lock_keys.get(watch.keys.start()).filter(|lock| *lock != watch.keys.start());
            let name = lock.map_or_else(|| names::keys(&watch.keys), |lock| format!("the lock {}", names::lock(lock)));
            let worst: &mut Option<bool> = watched.entry(name).or_default();
            *worst = watch.broken.map(|(_, compacted)| compacted.is_some()).max(*worst);
        }
        for (name, is_compacted) in watched {
            coverage.note("no watch of {} was cut", name.clone(), is_compacted.is_some());
            is_compacted.into_iter().for_each(|it| coverage.note("no watch of {} was compacted", name.clone(), it));
        }
        self.note_unseen_expiries(&mut coverage);
        if self.served.calls.values().any(|call| !serializable_keys(&call.request).is_empty()) {
            coverage.note("no {} was stale", "serializable read".into(), self.tally.stale_reads > 0);
        }
        coverage
    }
}
