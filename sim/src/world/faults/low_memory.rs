//! The faults `low-memory` and `memory-limit`. In a run that has one, every member measures its memory at intervals, as
//! a server does.

use detcd_core::{Input, MemoryUse};

use crate::history::MS;
use crate::machine::MachineId;
use crate::prng::{Domain, below, nth};
use crate::scenario::FaultKind;
use crate::tag;
use crate::world::World;
use crate::world::event::Event;

/// One percent of the limit. No simulated store comes near it.
const PERCENT_BYTES: u64 = 1 << 30;

/// The smallest limit of a `memory-limit` fault, for a store that is still empty.
const LIMIT_BYTES_MIN: u64 = 1_000;

impl World<'_> {
    /// Passes a measurement to the member on `machine`, and plans the next one, for as long as this incarnation runs.
    pub(in crate::world) fn measure_memory(&mut self, machine: MachineId, boot: u32) {
        let host = &self.cluster[machine];
        if !host.process.is_running_as(boot) {
            return;
        }
        let draw = self.run.prng.draw(Domain::Node, &[machine.word(), self.run.now(), 4]);
        let is_struck = !self.run.plan.has_inert_faults;
        let is_low = is_struck && self.nemesis.schedule.affects(FaultKind::LowMemory, machine);
        let percent = if is_low { 85 + below(draw, 15) } else { 60 + below(draw, 25) };
        self.run.begin(tag::MEMORY, Some(machine));
        self.run.record.number(percent);
        self.run.after((20 + below(nth(draw, 0), 300)) * MS, Event::MemoryDue { machine, boot });
        let memory = MemoryUse { used_bytes: percent * PERCENT_BYTES, limit_bytes: 100 * PERCENT_BYTES };
        let limited = if is_struck && !is_low { self.use_under_limit(machine) } else { None };
        match limited {
            Some(limited) if limited.reaches(MemoryUse::ALARM_PERCENT) => {
                self.cluster[machine].hits.record(FaultKind::MemoryLimit)
            }
            None if percent >= 85 => self.cluster[machine].hits.record(FaultKind::LowMemory),
            _ => {}
        }
        self.step(machine, Input::Memory(limited.unwrap_or(memory)));
    }

    /// Counts a snapshot that a member has installed as an effect of its limit, if two stores would not have fit.
    pub(in crate::world) fn count_snapshot_under_limit(&mut self, machine: MachineId) {
        if !self.run.plan.has_inert_faults && self.use_under_limit(machine).is_some_and(|memory| memory.reaches(50)) {
            self.cluster[machine].hits.record(FaultKind::MemoryLimit);
        }
    }

    /// Returns the use of the member on `machine`, if a `memory-limit` fault affects it.
    fn use_under_limit(&self, machine: MachineId) -> Option<MemoryUse> {
        let strikes = self.nemesis.schedule.active().filter(|strike| strike.affects(machine));
        let limits = strikes.filter(|strike| strike.fault.kind == FaultKind::MemoryLimit);
        let permille = limits.map(|strike| strike.fault.strength).max()?;
        let views = self.cluster.hosts.iter().filter_map(|host| Some(host.process.node.as_ref()?.view()));
        let largest_bytes = views.map(|view| view.memory_bytes() + view.deletion_bytes()).max()?;
        let node = self.cluster[machine].process.node.as_ref()?;
        let used_bytes = node.view().memory_bytes() + node.current().map_or(0, |node| node.snapshot_memory_bytes());
        Some(MemoryUse { used_bytes, limit_bytes: (largest_bytes * 1_000 / permille).max(LIMIT_BYTES_MIN) })
    }
}
