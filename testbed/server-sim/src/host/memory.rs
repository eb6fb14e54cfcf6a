//! The files in `/proc` and `/sys` from which a member learns its memory limit and use. Under overload, the use is what
//! the member keeps alive; otherwise only faults change it.

use std::path::Path;
use std::sync::Weak;

use detcd::driver::Step;
use detcd_core::Note;
use detcd_core::state_machine::Position;
use detcd_sim::history::Nanos;
use detcd_sim::machine::MachineId;
use detcd_sim::prng::{below, nth};
use detcd_sim::scenario::FaultKind;
use detcd_sim::sorted::SortedSet;

use super::process::Process;
use super::world::{MS, World};
use crate::settings::LIMIT_BYTES;

/// One percent of the memory limit, in KiB. It is far more than any simulated store uses.
const PERCENT_KIB: u64 = (LIMIT_BYTES / 100) >> 10;

/// What a record takes beside its own allocation.
const RECORD_OVERHEAD_BYTES: usize = 48;
/// Counting the records takes time, so a count stands for this long.
const RECOUNT_INTERVAL: Nanos = 200 * MS;

/// The memory of a process: its log, and every record that it has had and that anything still holds, be it the store, a
/// pinned view or a response.
#[derive(Default)]
pub(crate) struct LiveMemory {
    records: Vec<Weak<[u8]>>,
    /// The position after the newest of them.
    next: Position,
    log_bytes: u64,
    /// The size of the records, and until when that stands.
    counted: (u64, Nanos),
    /// Whether a drill has raised the use above the warning level, and below that of the alarm.
    pub is_scarce: bool,
}

impl LiveMemory {
    /// Adds the records that a step has written, installed or copied.
    pub fn observe(&mut self, step: &Step<'_>) {
        if step.outputs.notes.iter().any(|note| matches!(note, Note::Installed { .. })) {
            self.next = Position::default();
        }
        for record in step.view.records_from(self.next) {
            self.records.push(record.downgrade());
            self.next = record.at().next();
        }
        if step.outputs.activity.has_repacked {
            let known: SortedSet<usize> = self.records.iter().map(|record| record.as_ptr().addr()).collect();
            let all = step.view.records_from(Position::default()).map(|record| record.downgrade());
            self.records.extend(all.filter(|record| !known.contains(&record.as_ptr().addr())));
        }
        self.log_bytes = step.node.log_in_memory().1;
    }

    fn bytes(&mut self, now: Nanos) -> u64 {
        if self.counted.1 <= now {
            let mut bytes = 0;
            self.records
                .retain(|it| it.upgrade().inspect(|data| bytes += data.len() + RECORD_OVERHEAD_BYTES).is_some());
            self.counted = (bytes as u64, now + RECOUNT_INTERVAL);
        }
        self.counted.0 + self.log_bytes
    }
}

/// Where the limit of a member comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MemoryLimit {
    CgroupV1,
    CgroupV2,
    Flag,
    Physical,
}

impl MemoryLimit {
    pub fn of(world: &World, machine: MachineId) -> MemoryLimit {
        use MemoryLimit::{CgroupV1, CgroupV2, Flag, Physical};
        if world.settings.load.is_some() {
            return Flag;
        }
        [CgroupV1, CgroupV2, Flag, Physical][below(nth(world.settings.draw, 400 + machine.word()), 4) as usize]
    }
}

impl Process {
    /// Returns the contents of a file in `/proc` or `/sys`. The page cache always fills a cgroup's remaining memory.
    pub(super) fn kernel_file(&self, path: &Path) -> Option<String> {
        use MemoryLimit::{CgroupV1, CgroupV2, Physical};
        if self.world.settings.is_for_program {
            return None;
        }
        let used_kib = self.on_machine(|machine| match self.world.settings.load {
            Some(_) => machine.memory.bytes(self.world.now()) >> 10,
            None if machine.memory_faults > 0 => {
                machine.hits.record(FaultKind::LowMemory);
                95 * PERCENT_KIB
            }
            None => PERCENT_KIB * if machine.memory.is_scarce { 81 } else { 60 },
        })?;
        let (used, cache) = (used_kib << 10, LIMIT_BYTES - (used_kib << 10));
        Some(match (path.to_str()?, MemoryLimit::of(&self.world, self.owner.machine)) {
            // Another process in the container uses most of the memory.
            ("/proc/self/status", CgroupV1 | CgroupV2) => format!("RssAnon:\t{PERCENT_KIB} kB\n"),
            ("/proc/self/status", _) => format!("RssAnon:\t{used_kib} kB\nRssFile:\t{} kB\n", cache >> 10),
            ("/proc/meminfo", Physical) => format!("MemTotal: {} kB\n", LIMIT_BYTES >> 10),
            ("/proc/meminfo", _) => format!("MemTotal: {} kB\n", LIMIT_BYTES >> 8),
            ("/proc/self/cgroup", CgroupV1) => "4:memory:/pod\n0::/\n".into(),
            ("/proc/self/cgroup", CgroupV2) => "0::/pod\n".into(),
            ("/proc/self/mountinfo", _) => {
                "2 1 0:2 / /sys/v2 rw - cgroup2 cgroup2 rw\n3 1 0:3 / /sys/v1 rw - cgroup cgroup rw,memory\n".into()
            }
            ("/sys/v1/pod/memory.limit_in_bytes" | "/sys/v2/pod/memory.max", _) => format!("{LIMIT_BYTES}\n"),
            ("/sys/v2/pod/memory.high", _) => "max\n".into(),
            ("/sys/v1/pod/memory.stat", _) => format!("total_cache {cache}\ntotal_rss {used}\n"),
            ("/sys/v2/pod/memory.stat", _) => format!("anon {used}\nfile {cache}\n"),
            _ => return None,
        })
    }
}
