//! Records where the faults of a run differ from their templates.

use std::collections::BTreeMap;

use super::{Episode, FIRST_STEP_FAULT, MS};
use crate::scenario::FaultSpec;
use crate::sorted::{SortedMap, SortedSet};

/// A difference between a `[[faults]]` entry, or the fault of a step, and what the run did.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deviation {
    /// The index of the entry. Steps are numbered after the entries.
    pub template: usize,
    /// A sentence for the user, which names the entry.
    pub text: String,
    /// Whether the run did less than the entry says, and so has not tested its bounds.
    pub is_omission: bool,
}

/// What became of the planned faults.
#[derive(Clone, Debug, Default)]
pub(super) struct Outcomes {
    /// By the ID of a fault, the number of its strikes that were not dismissed.
    strikes: SortedMap<u64, u64>,
    /// By the ID of a fault, the first way in which it fell short.
    omissions: SortedMap<u64, String>,
    /// By the name of a kind, the number of strikes that had an effect.
    pub met: BTreeMap<&'static str, u64>,
    /// By template, the longest wait for a leader.
    waits_ns: SortedMap<usize, u64>,
    /// By the index of a step, its fault and whether that was cut short.
    of_steps: SortedMap<usize, (Episode, bool)>,
}

/// How the omission of a strike begins that was dismissed.
pub(super) const NO_EFFECT: &str = "had no effect";
const CUT_SHORT: &str = "was cut short by the end of the fault phase";

fn is_cut_short(spec: &FaultSpec, fault: &Episode) -> bool {
    spec.duration_ms.is_some_and(|span| fault.duration_ns() < span.min * MS)
}

impl Outcomes {
    /// Follows a fault that is not in the plan, if a step has injected it.
    pub fn add_unplanned(&mut self, spec: &FaultSpec, fault: Episode, strikes: usize) {
        if let Some(step) = fault.id.checked_sub(FIRST_STEP_FAULT) {
            self.strikes.insert(fault.id, strikes as u64);
            self.of_steps.insert(step as usize, (fault, is_cut_short(spec, &fault)));
        }
    }

    pub fn add_strike(&mut self, fault: &Episode) {
        *self.strikes.entry(fault.id).or_default() += 1;
    }

    /// Takes back a strike that had no effect.
    pub fn dismiss_strike(&mut self, fault: &Episode, what: String) {
        self.strikes.entry(fault.id).and_modify(|count| *count = count.saturating_sub(1));
        self.omit(fault, what);
    }

    pub fn omit(&mut self, fault: &Episode, what: String) {
        self.omissions.entry(fault.id).or_insert(what);
    }

    pub fn omission_of(&self, fault: &Episode) -> Option<&str> {
        self.omissions.get(&fault.id).map(String::as_str)
    }

    pub fn add_wait(&mut self, fault: &Episode, wait_ns: u64) {
        let longest_ns = self.waits_ns.entry(fault.template()).or_default();
        *longest_ns = wait_ns.max(*longest_ns);
    }

    /// Returns whether this fault has affected anything.
    pub fn has_struck(&self, fault: &Episode) -> bool {
        self.strikes.get(&fault.id) > Some(&0)
    }

    /// Lists the deviations. Of the faults whose times are drawn, some always miss: it is enough that one has struck.
    pub fn deviations(&self, templates: &[FaultSpec], planned: &[Episode]) -> Vec<Deviation> {
        let mut deviations = Vec::new();
        let mut drawn_names = SortedSet::new();
        for (index, spec) in templates.iter().enumerate() {
            let mut add = |what: &str, is_omission| {
                let text = format!("fault {} (`{}`) {what}", index + 1, spec.kind.name());
                deviations.push(Deviation { template: index, text, is_omission });
            };
            let follows_drawn = spec.after.as_ref().is_some_and(|after| drawn_names.contains(&after.fault));
            let is_drawn = spec.per_minute.is_some() || follows_drawn;
            if is_drawn {
                drawn_names.extend(spec.name.clone());
            } else if let Some(wait_ns) = self.waits_ns.get(&index) {
                add(&format!("started {} ms late, because it waited for a leader", wait_ns / MS), false);
            }
            let never = match spec {
                FaultSpec { when: Some(_), .. } => "did not start: no event of its `when` followed",
                FaultSpec { after: Some(_), .. } => "did not start: its trigger did not come in time",
                _ => "did not start within the fault phase",
            };
            let own = Vec::from_iter(planned.iter().filter(|fault| fault.template() == index));
            let omission = |fault: &&Episode| match self.omissions.get(&fault.id) {
                Some(what) => Some(what.as_str()),
                None if !self.strikes.contains_key(&fault.id) => Some(never),
                None => is_cut_short(spec, fault).then_some(CUT_SHORT),
            };
            let starts_min = spec.at_ms.as_ref().map_or(1, Vec::len);
            let has_struck = own.iter().any(|fault| self.has_struck(fault));
            match own.iter().find_map(omission) {
                // A short fault that is repeated may find the disk or the link idle now and then.
                Some(what) if has_struck && starts_min > 1 && what.starts_with(NO_EFFECT) => {
                    let struck = own.iter().filter(|fault| self.has_struck(fault)).count();
                    add(&format!("{what}; {struck} of {starts_min} repetitions had one"), 2 * struck < starts_min);
                }
                Some(what) if !(is_drawn && has_struck) => add(what, true),
                // A rate that may be 0 asks for no strike.
                None if spec.per_minute.is_some_and(|rate| rate.min == 0) => {}
                None if own.len() < starts_min && !spec.is_off() => add(never, true),
                _ => {}
            }
        }
        for (step, (fault, is_cut_short)) in &self.of_steps {
            // A step may name members that an earlier one has stopped.
            let omission = if self.has_struck(fault) { None } else { self.omission_of(fault) };
            if let Some(what) = omission.or(is_cut_short.then_some(CUT_SHORT)) {
                let text = format!("step {} (`{}`) {what}", step + 1, fault.kind.name());
                deviations.push(Deviation { template: templates.len() + step, text, is_omission: true });
            }
        }
        deviations
    }
}
