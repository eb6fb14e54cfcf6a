//! Former names that released versions offered. Use the names that they stand for.

use crate::faults::Episode;
use crate::plan::Plan;
#[doc(hidden)]
pub use crate::prng as weather;

#[doc(hidden)]
impl Episode {
    pub fn list(&self) -> usize {
        self.template()
    }
}

#[doc(hidden)]
impl Plan {
    pub fn blows_max(&self, fault: &Episode) -> u64 {
        self.targets_max(fault)
    }
}
