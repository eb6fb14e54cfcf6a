//! Resolves the `place`, `to` and `via` of a fault to machines and links, for all levels.

use std::collections::BTreeMap;

use super::partition::links_to_cut;
use super::{Episode, some_of};
use crate::machine::MachineId;
use crate::prng::nth;
use crate::scenario::{Count, FaultKind, FaultSpec, FaultTarget};

/// Directed links between machines.
pub type Links = Vec<(MachineId, MachineId)>;

/// The cluster at the moment at which a fault starts.
#[derive(Debug)]
pub struct Targets<'a> {
    /// The machines of the current members.
    pub members: Vec<MachineId>,
    /// The leader of the newest term.
    pub leader: Option<MachineId>,
    /// The racks and regions of the scenario.
    pub racks: &'a BTreeMap<String, Vec<String>>,
    /// The machines that each named fault chose last.
    pub chosen: &'a BTreeMap<String, Vec<MachineId>>,
}

impl Targets<'_> {
    /// Returns the machines that `place` may mean, except for `taken`.
    pub fn fitting(&self, place: &FaultTarget, taken: &[MachineId]) -> Vec<MachineId> {
        let fits = |one: &MachineId| place.matches(*one, self.leader, self.racks, self.chosen) && !taken.contains(one);
        self.members.iter().copied().filter(fits).collect()
    }

    /// Draws the machines of a fault's `place`, and those of its `via`.
    pub fn choose(&self, spec: &FaultSpec, draw: u64) -> (Vec<MachineId>, Vec<MachineId>) {
        let mut vias = spec.via.as_ref().map(|via| self.fitting(via, &[])).unwrap_or_default();
        // No machine is drawn for one role if it is the only candidate for another.
        let leaves = |place: &FaultTarget, taken: &[MachineId]| !self.fitting(place, taken).is_empty();
        vias.retain(|via| spec.to.iter().chain([&spec.place]).all(|side| leaves(side, &[*via])));
        let via = some_of(vias, spec.via.as_ref().map_or(Count::One, |via| via.count), nth(draw, 6));
        let mut fitting = self.fitting(&spec.place, &via);
        fitting.retain(|one| spec.to.iter().all(|to| leaves(to, &[&via[..], &[*one]].concat())));
        (some_of(fitting, spec.place.count, nth(draw, 0)), via)
    }

    /// Returns the links that a partition with named sides cuts. `near` and `via` are those of [`Targets::choose`].
    pub(crate) fn named_links(&self, spec: &FaultSpec, near: &[MachineId], via: &[MachineId], draw: u64) -> Links {
        let (rest, taken) = (FaultTarget { count: Count::All, ..FaultTarget::default() }, [near, via].concat());
        let to = spec.to.as_ref().unwrap_or(&rest);
        let mut far = some_of(self.fitting(to, &taken), to.count, nth(draw, 3));
        if spec.kind == FaultKind::Bridge && via.is_empty() && far.len() == self.fitting(&rest, &taken).len() {
            far.pop();
        }
        let ways = if spec.kind == FaultKind::OneWayCut { 1 } else { 2 };
        let pairs = near.iter().flat_map(|near| far.iter().map(|far| [(*near, *far), (*far, *near)]));
        pairs.flat_map(|both| both.into_iter().take(ways)).collect()
    }

    /// Resolves a fault that waits for no event, among `machines` machines. Returns those that it strikes, and the
    /// links
    /// that it cuts.
    pub fn resolve(&self, spec: &FaultSpec, fault: &Episode, machines: usize) -> (Vec<MachineId>, Links) {
        let (struck, via) = self.choose(spec, fault.draw);
        match struck.first() {
            _ if spec.kind == FaultKind::PowerLoss => (MachineId::first(machines).collect(), Vec::new()),
            Some(_) if spec.names_sides() => {
                let links = self.named_links(spec, &struck, &via, fault.draw);
                (struck, links)
            }
            Some(&machine) if spec.kind.cuts_links() => (struck, links_to_cut(machines, machine, fault)),
            _ => (struck, Vec::new()),
        }
    }
}
