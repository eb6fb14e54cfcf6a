//! The rules of `alarms` for the memory that a snapshot takes (contract, section 1.5 NOMEMORY).
//!
//! * A member does not hold two stores that together exceed its limit, unless the old one is below 5 % of it. It has
//!   held both if one step leads from a view of the old store to a view of the new one.
//! * A store is unloaded only while a snapshot is being installed, and the member is not ready then.
//!
//! The member may go by any measurement since the last one before it began to write the snapshot.

use detcd_core::snapshot::CHECKPOINT_DIR;
use detcd_core::{DiskAction, Note, Readiness, StoreView};

use crate::check::cluster_model::MemberModel;
use crate::check::{Excuse, Excuses, Finding, Topic};

const SMALL_STORE_PERCENT: u64 = 5;

/// The most favourable of some measurements.
#[derive(Clone, Copy, Debug)]
struct Measured {
    limit_bytes_max: u64,
    store_bytes_min: u64,
}

/// The memory of a member in its current incarnation.
#[derive(Debug, Default)]
pub(super) struct Peaks {
    /// The size of the store after the last step.
    store_bytes: u64,
    last: Option<Measured>,
    /// The measurements that count for the newest checkpoint file, unless it was begun before the first one.
    during_file: Option<Measured>,
}

impl Peaks {
    pub fn measured(&mut self, limit_bytes: u64) {
        self.last = Some(Measured { limit_bytes_max: limit_bytes, store_bytes_min: self.store_bytes });
        if let Some(measured) = &mut self.during_file {
            measured.limit_bytes_max = measured.limit_bytes_max.max(limit_bytes);
            measured.store_bytes_min = measured.store_bytes_min.min(self.store_bytes);
        }
    }

    pub fn issued(&mut self, action: &DiskAction) {
        if matches!(action, DiskAction::Append { file, offset: 0, .. } if file.starts_with(CHECKPOINT_DIR)) {
            self.during_file = self.last;
        }
    }

    pub fn stepped(
        &mut self,
        member: &MemberModel,
        may_be_previous: bool,
        notes: &[Note],
        view: &StoreView,
        excuses: &mut Excuses,
    ) -> Result<(), Finding> {
        if view.is_unloaded() && !member.is_installing {
            return Err(finding!("has dropped its store, but installs no snapshot").about(Topic::Snapshots));
        }
        if view.is_unloaded() && member.status.readiness != Readiness::CatchingUp {
            return Err(finding!("has dropped its store, but is ready to serve reads").about(Topic::Snapshots));
        }
        let new_bytes = view.memory_bytes();
        let before_bytes = std::mem::replace(&mut self.store_bytes, new_bytes);
        let Some(Measured { limit_bytes_max, store_bytes_min }) = self.during_file else { return Ok(()) };
        let old_bytes = before_bytes.min(store_bytes_min);
        if notes.iter().any(|note| matches!(note, Note::Installed { .. }))
            && old_bytes * 100 >= limit_bytes_max * SMALL_STORE_PERCENT
            && old_bytes + new_bytes > limit_bytes_max
        {
            if may_be_previous {
                excuses.count(Excuse::StoresOfPreviousRelease);
                return Ok(());
            }
            return Err(finding!(
                "holds stores of {old_bytes} and {new_bytes} bytes at once, under a memory limit of {limit_bytes_max}"
            )
            .about(Topic::Snapshots));
        }
        Ok(())
    }
}
