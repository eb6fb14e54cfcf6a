//! The metrics of the values that are on disk.

use prometheus::{IntGauge, Registry};

use super::gauge;

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct ValueFileMetrics {
    pub files: IntGauge,
    pub file_bytes: IntGauge,
    pub value_bytes: IntGauge,
    pub damaged: IntGauge,
}

impl ValueFileMetrics {
    pub(super) fn new(registry: &Registry) -> ValueFileMetrics {
        ValueFileMetrics {
            files: gauge(registry, "detcd_value_files", "Number of value files that the store uses."),
            file_bytes: gauge(registry, "detcd_value_files_bytes", "Size of those files, with their garbage."),
            value_bytes: gauge(registry, "detcd_value_files_live_bytes", "Size of the store's values in them."),
            damaged: gauge(registry, "detcd_value_files_damaged_values", "Number of values that wait for a repair."),
        }
    }
}
