//! The metrics of encryption at rest.

use std::sync::{Arc, Mutex, PoisonError};

use detcd_core::encryption::{EncryptionState, EncryptionStatus};
use prometheus::{IntCounter, IntGauge, IntGaugeVec, Registry};

use super::{counter, gauge, gauges};

/// The active key, the progress of the rewrite, and failed reloads. Cheap to clone.
#[derive(Clone)]
pub struct EncryptionMetrics {
    status: IntGaugeVec,
    is_complete: IntGauge,
    /// The status that the gauges show.
    shown: Arc<Mutex<Option<EncryptionStatus>>>,
    /// Failures to read the key file or to run the key command.
    pub reload_failures: IntCounter,
}

impl EncryptionMetrics {
    pub(super) fn new(registry: &Registry) -> EncryptionMetrics {
        EncryptionMetrics {
            status: gauges(registry, "detcd_encryption_status", "The active key and its state.", &["key", "state"]),
            is_complete: gauge(
                registry,
                "detcd_encryption_complete",
                "Whether all data is encrypted with the active key.",
            ),
            shown: Arc::default(),
            reload_failures: counter(
                registry,
                "detcd_encryption_key_reload_failures_total",
                "Number of failed key reloads.",
            ),
        }
    }

    pub(super) fn set(&self, status: EncryptionStatus) {
        let mut shown = self.shown.lock().unwrap_or_else(PoisonError::into_inner);
        if shown.replace(status) != Some(status) {
            self.status.reset();
            self.status.with_label_values(&[status.key_name().as_str(), status.state.name()]).set(1);
            self.is_complete.set((status.key.is_some() && status.state == EncryptionState::Complete).into());
        }
    }
}
