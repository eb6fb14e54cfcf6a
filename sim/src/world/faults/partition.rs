//! Starts, flaps and heals network partitions.

use super::nemesis::ActiveFault;
use crate::faults::partition::{flap_ns, links_to_cut};
use crate::machine::MachineId;
use crate::network::Network;
use crate::tag;
use crate::world::World;
use crate::world::event::Event;

/// The state of an active partition.
#[derive(Debug)]
pub(in crate::world) struct Partition {
    links: Vec<(MachineId, MachineId)>,
    is_cut: bool,
    flips: u64,
}

impl Partition {
    pub fn cuts(&self, from: MachineId, to: MachineId) -> bool {
        self.is_cut && self.links.contains(&(from, to))
    }

    /// It is over.
    pub fn unite(&self, network: &mut Network) {
        if self.is_cut {
            self.links.iter().for_each(|(from, to)| network.mend(*from, *to));
        }
    }
}

impl World<'_> {
    /// A partition begins; none if it would cut nothing.
    pub(in crate::world) fn part(&mut self, machine: MachineId, index: usize) -> Option<Partition> {
        let fault = self.run.plan.faults[index];
        let named = self.nemesis.script.links.take();
        let links = named.unwrap_or_else(|| links_to_cut(self.cluster.hosts.count(), machine, &fault));
        if links.is_empty() {
            return None;
        }
        links.iter().for_each(|(from, to)| self.cluster.network.cut(*from, *to));
        self.run.record.fact(|facts| facts.cut.clone_from(&links));
        self.run.record.say(|| crate::describe::cut(&links));
        if fault.flap_ns > 0 {
            self.run.at(self.run.now() + flap_ns(&fault, 0), Event::Flap { index });
        }
        Some(Partition { links, is_cut: true, flips: 0 })
    }

    /// A partition that flaps opens, or closes again.
    pub(in crate::world) fn flap(&mut self, index: usize) {
        let fault = self.run.plan.faults[index];
        let Some(ActiveFault::Links(partition)) = &mut self.nemesis.struck[index] else { return };
        partition.is_cut = !partition.is_cut;
        partition.flips += 1;
        let is_cut = partition.is_cut;
        for (from, to) in &partition.links {
            if is_cut {
                self.cluster.network.cut(*from, *to);
            } else {
                self.cluster.network.mend(*from, *to);
            }
        }
        let next_ns = flap_ns(&fault, partition.flips);
        self.report_conditions();
        self.run.after(next_ns, Event::Flap { index });
        self.run.begin(tag::FLAP, None);
        self.run.record.number(fault.id);
        self.run.record.number(u64::from(is_cut));
        self.run.record.fault(self.run.now(), index, fault.kind, is_cut);
        self.run.record.say(|| {
            let how = if is_cut { "closes again" } else { "opens" };
            format!("fault {} (number {}) {how}", fault.kind.name(), fault.id)
        });
    }
}
