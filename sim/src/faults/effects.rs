//! Decides whether a strike has had an effect. The part of a level that produces the effect counts it, where it drops
//! the message or fails the write. A strike is met if that count grows while it lasts.

use super::{ClusterView, Strike};
use crate::machine::MachineId;
use crate::scenario::FaultKind;
use crate::scenario::kinds::Victim;
use crate::sorted::{SortedMap, SortedSet};

/// How often each kind of fault has had its [effect](FaultKind::effect) on one machine, disk or link.
#[derive(Clone, Debug)]
pub struct Hits([u32; FaultKind::ALL.len()]);

impl Default for Hits {
    fn default() -> Hits {
        Hits([0; FaultKind::ALL.len()])
    }
}

impl Hits {
    /// Counts an effect of this kind.
    pub fn record(&mut self, kind: FaultKind) {
        self.0[kind as usize] = self.0[kind as usize].wrapping_add(1);
    }

    /// Returns the count of this kind.
    pub fn of(&self, kind: FaultKind) -> u64 {
        self.0[kind as usize].into()
    }
}

/// The effects of the strikes of a run.
#[derive(Debug, Default)]
pub(super) struct Effects {
    /// By number, the strikes that may still have an effect, each with the count at its start.
    open: SortedMap<usize, (Strike, u64)>,
    met: SortedSet<usize>,
}

/// Returns the count that grows when `strike` has an effect.
fn count(strike: &Strike, cluster: &dyn ClusterView) -> u64 {
    let kind = strike.fault.kind;
    let machines = MachineId::first(cluster.machine_count());
    match kind.victim() {
        Victim::Links => strike.links.iter().map(|(from, to)| cluster.hits_between(kind, *from, *to)).sum(),
        Victim::Messages => {
            let links = machines.clone().flat_map(|from| machines.clone().map(move |to| (from, to)));
            let affected = links.filter(|(from, to)| strike.affects(*from) || strike.affects(*to));
            affected.map(|(from, to)| cluster.hits_between(kind, from, to)).sum()
        }
        _ => machines.filter(|machine| strike.affects(*machine)).map(|machine| cluster.hits_on(kind, machine)).sum(),
    }
}

impl Effects {
    /// Begins to follow a strike that is about to be applied. The effects on a program are judged from its calls.
    pub fn open(&mut self, strike: &Strike, cluster: &dyn ClusterView) {
        if !matches!(strike.fault.kind.victim(), Victim::Calls | Victim::Program) {
            self.open.insert(strike.number, (strike.clone(), count(strike, cluster)));
        }
    }

    pub fn forget(&mut self, number: usize) {
        self.open.remove(&number);
    }

    pub fn open_numbers(&self) -> Vec<usize> {
        self.open.keys().copied().collect()
    }

    pub fn is_met(&self, number: usize, cluster: &dyn ClusterView) -> bool {
        self.met.contains(&number) || self.open.get(&number).is_some_and(|(it, before)| count(it, cluster) != *before)
    }

    /// Stops following a strike. Returns it, and whether it has had an effect.
    pub fn close(&mut self, number: usize, cluster: &dyn ClusterView) -> Option<(Strike, bool)> {
        let is_met = self.is_met(number, cluster);
        if is_met {
            self.met.insert(number);
        }
        self.open.remove(&number).map(|(strike, _)| (strike, is_met))
    }
}
