//! The `low-memory` fault. In a run that has it, every member measures its memory at intervals, as a server does.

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

impl World<'_> {
    /// Passes a measurement to the member on `machine`, and plans the next one, for as long as this incarnation runs.
    pub(in crate::world) fn measure_memory(&mut self, machine: MachineId, boot: u32) {
        let host = &self.cluster[machine];
        if !host.process.is_running_as(boot) {
            return;
        }
        let draw = self.run.prng.draw(Domain::Node, &[machine.word(), self.run.now(), 4]);
        let is_low = self.nemesis.schedule.affects(FaultKind::LowMemory, machine);
        let percent = if is_low { 85 + below(draw, 15) } else { 60 + below(draw, 25) };
        self.run.begin(tag::MEMORY, Some(machine));
        self.run.record.number(percent);
        self.run.after((20 + below(nth(draw, 0), 300)) * MS, Event::MemoryDue { machine, boot });
        let memory = MemoryUse { used_bytes: percent * PERCENT_BYTES, limit_bytes: 100 * PERCENT_BYTES };
        self.step(machine, Input::Memory(memory));
    }
}
