//! The `[[links]]` entries, which give links between machines or regions their own latency, loss and bandwidth.

use serde::{Deserialize, Serialize};

use super::bounds::{Broken, MINUTE_US};
use super::section::section;
use super::{Field, Scenario, Span};
use crate::machine::MachineId;

/// The highest bandwidth that a scenario can set: 1 Tbit/s.
pub(super) const BANDWIDTH_KBIT_MAX: u64 = 1_000_000_000;

section! {
    /// One `[[links]]` entry. What it omits stays as `[network]` or an earlier entry has set it.
    pub struct LinkSpec {
        /// One end: a machine such as `m1`, a region, or `any`, which is the default.
        from: String = "any".into();
        /// The other end.
        to: String = "any".into();
        /// Whether the entry applies only from `from` to `to`. By default it applies in both directions.
        one_way: bool = false;
        /// The minimum one-way latency. A round trip takes twice as long.
        latency_us: Option<Span> = None, 0..=MINUTE_US;
        /// The maximum random latency that is added to every message.
        jitter_us: Option<Span> = None, 0..=MINUTE_US;
        /// Out of 1,000 messages between members, how many are lost.
        loss_permille: Option<Span> = None, 0..=1_000;
        /// The bandwidth between each two members, in kbit/s for each direction.
        bandwidth_kbit: Option<Span> = None, 1..=BANDWIDTH_KBIT_MAX;
    }
}

impl Scenario {
    /// Checks that links and clients name only machines and regions that exist.
    pub(super) fn check_links(&self) -> Vec<Broken> {
        let (machines, mut errors) = (self.machines_max(), Vec::new());
        let regions = self.racks.keys().map(|name| format!("{name}, ")).collect::<String>();
        for (field, end) in self.links.iter().flat_map(|link| [("from", &link.from), ("to", &link.to)]) {
            let is_machine = end.parse().is_ok_and(|machine: MachineId| machine.number() <= machines);
            if end != "any" && !is_machine && !self.racks.contains_key(end) {
                errors.push((field, format!("there is no `{end}`; there are any, {regions}and m1 to m{machines}")));
            }
        }
        let placed = self.workload.iter().flat_map(|workload| &workload.regions);
        for region in placed.filter(|region| !self.racks.contains_key(*region)) {
            errors.push(("regions", format!("there is no region `{region}`; list it under `[regions]`")));
        }
        errors
    }
}
