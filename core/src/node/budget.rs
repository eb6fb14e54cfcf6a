//! The budget of one step, which bounds how long the step can keep heartbeats and other requests waiting.

use crate::config::NodeConfig;
use crate::state_machine::StoreView;
use crate::state_machine::footprint::{Footprint, Growth};

/// A stage of a write that scans keys. Each stage has its own share of the budget, so that a flood of new transactions
/// cannot starve apply, and a backlog of committed ones cannot starve admission.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Scan {
    /// The member that a client has called counts the keys that a transaction would compare.
    Admit,
    /// The leader counts them again, together with the entries in flight.
    Propose,
    /// A committed entry is applied.
    Apply,
}

/// The work that the current step has done, and its limits. Work that does not fit waits for a later step.
pub(crate) struct StepBudget {
    scan_keys_max: u64,
    /// The number of keys that each stage has visited, also for writes that it then rejected.
    scanned_keys: [u64; 3],
    slice_keys_max: u64,
    /// The cost of what the step has applied, in the unit of [`NodeConfig::apply_slice_keys`].
    slice_keys: u64,
    is_wakeup: bool,
}

impl StepBudget {
    /// Creates an unspent budget with the configured limits.
    pub(crate) fn new(config: &NodeConfig) -> StepBudget {
        StepBudget {
            scan_keys_max: config.scan_keys_max.max(1),
            scanned_keys: [0; 3],
            slice_keys_max: config.apply_slice_keys.max(1),
            slice_keys: 0,
            is_wakeup: false,
        }
    }

    /// Renews the budget at the start of a step.
    pub(crate) fn begin_step(&mut self, is_wakeup: bool) {
        (self.scanned_keys, self.slice_keys, self.is_wakeup) = ([0; 3], 0, is_wakeup);
    }

    /// Returns whether the input of the current step is a wakeup. Only those continue an entry that is applied in
    /// slices: with a slice for every input, heartbeats would queue behind requests.
    pub(crate) fn is_wakeup(&self) -> bool {
        self.is_wakeup
    }

    /// Returns the number of keys that `scan` has visited in this step.
    pub(crate) fn spent(&self, scan: Scan) -> u64 {
        self.scanned_keys[scan as usize]
    }

    /// Returns whether `scan` has used up its share.
    pub(crate) fn is_spent(&self, scan: Scan) -> bool {
        self.spent(scan) >= self.scan_keys_max
    }

    /// Charges `keys` visited keys to `scan`.
    pub(crate) fn spend(&mut self, scan: Scan, keys: u64) {
        self.scanned_keys[scan as usize] = self.spent(scan).saturating_add(keys);
    }

    /// Runs [`Footprint::check_scans`] and returns its result. Counting keys is itself a scan, so it is charged.
    pub(crate) fn check_scans(
        &mut self,
        scan: Scan,
        footprint: &Footprint<'_>,
        view: &StoreView,
        growth: Growth,
    ) -> Option<u64> {
        let counted_keys = footprint.check_scans(view, self.scan_keys_max, growth);
        self.spend(scan, counted_keys.unwrap_or(self.scan_keys_max));
        counted_keys
    }

    /// Returns whether the step has done a full slice of costly work, and so applies no further entries.
    pub(crate) fn is_slice_spent(&self) -> bool {
        self.slice_keys >= self.slice_keys_max
    }

    /// Charges costly work of apply, such as deleting keys or building a large response, to the step's slice.
    pub(crate) fn spend_slice(&mut self, cost_keys: u64) {
        self.slice_keys = self.slice_keys.saturating_add(cost_keys);
    }
}
