//! What the strikes of a schedule have achieved.

use std::collections::BTreeMap;

use super::{Schedule, Strike};
use crate::faults::deviation::NO_EFFECT;
use crate::faults::{ClusterView, Deviation, Episode};
use crate::scenario::{FaultKind, FaultSpec};

impl Schedule {
    /// Begins to follow the effect of a strike that a runner is about to apply.
    ///
    /// # Errors
    /// Dismisses the strike, and says why, if it could change nothing.
    pub(crate) fn admit(&mut self, strike: &Strike, cluster: &dyn ClusterView) -> Result<(), &'static str> {
        let can_shut_down = cluster.is_running(strike.machine) && !self.affects(FaultKind::Pause, strike.machine);
        let why = if strike.cuts_nothing() {
            "it cut no link"
        } else if strike.fault.kind == FaultKind::Restart && !can_shut_down {
            "the member was not running"
        } else {
            self.effects.open(strike, cluster);
            return Ok(());
        };
        self.dismiss(strike, why);
        Err(why)
    }

    /// Records that a strike has had no effect, and why.
    #[doc(hidden)]
    pub fn dismiss(&mut self, strike: &Strike, why: &str) {
        self.effects.forget(strike.number);
        let target = strike.target().map_or(String::new(), |machine| format!(" on {machine}"));
        self.outcomes.dismiss_strike(&strike.fault, format!("{NO_EFFECT}{target}: {why}"));
    }

    /// Returns the first way in which `fault` has fallen short.
    fn omission_of(&self, fault: &Episode) -> Option<&str> {
        self.outcomes.omission_of(fault)
    }

    /// Returns the error of a step whose fault has just been refused on all its targets. An instant fault is never
    /// refused, although the core level already knows whether it had an effect.
    #[doc(hidden)]
    pub fn check_start(&self, fault: &Episode) -> Result<(), String> {
        match self.omission_of(fault) {
            Some(what) if !self.outcomes.has_struck(fault) && !fault.kind.is_instant() => Err(format!("it {what}")),
            _ => Ok(()),
        }
    }

    /// Returns whether the strike with this number has had its effect on the members so far.
    #[doc(hidden)]
    pub fn is_met(&self, number: usize, cluster: &dyn ClusterView) -> bool {
        self.effects.is_met(number, cluster)
    }

    /// Counts a strike that is over if it has had an effect, and otherwise dismisses it. Returns false in that case.
    pub(crate) fn settle(&mut self, number: usize, cluster: &dyn ClusterView) -> bool {
        let Some((strike, is_met)) = self.effects.close(number, cluster) else { return true };
        let kind = strike.fault.kind;
        if is_met {
            *self.outcomes.met.entry(kind.name()).or_default() += 1;
        } else {
            self.dismiss(&strike, &format!("it counts only if {}", kind.effect()));
        }
        is_met
    }

    /// Returns the numbers of the strikes that have not been settled.
    pub(crate) fn unsettled(&self) -> Vec<usize> {
        self.effects.open_numbers()
    }

    /// Returns the number of settled strikes of each kind that had an effect.
    #[doc(hidden)]
    pub fn faults_met(&self) -> BTreeMap<&'static str, u64> {
        self.outcomes.met.clone()
    }

    /// Returns how the faults of a finished run have differed from their templates.
    #[doc(hidden)]
    pub fn deviations(&self) -> Vec<Deviation> {
        self.outcomes.deviations(&self.templates, &self.planned)
    }

    /// Lists the entries of which a program, which has just ended, has seen no fault through. It need not meet a fault
    /// that waits for something that it never does.
    pub fn unfinished(&self) -> Vec<Deviation> {
        let is_due = |spec: &FaultSpec| spec.when.is_none() && spec.per_minute.is_none_or(|rate| rate.max > 0);
        let due = self.templates.iter().enumerate().filter(|(_, spec)| is_due(spec));
        let deviation = |(template, spec): (usize, &FaultSpec)| {
            let own = || self.planned.iter().filter(|fault| fault.template() == template);
            let struck = || own().filter(|fault| self.outcomes.has_struck(fault));
            let is_unfinished = |fault: &Episode| {
                self.healed.contains(&fault.id) || self.active().any(|strike| strike.fault.id == fault.id)
            };
            let what = if struck().next().is_none() {
                own().find_map(|fault| self.omission_of(fault)).unwrap_or("did not start while the program ran")
            } else if spec.duration_ms.is_some() && struck().all(is_unfinished) {
                "was still active when the program ended or called `heal`"
            } else {
                return None;
            };
            Some(Deviation { template, text: format!("the fault `{}` {what}", spec.kind.name()), is_omission: true })
        };
        due.filter_map(deviation).collect()
    }
}
