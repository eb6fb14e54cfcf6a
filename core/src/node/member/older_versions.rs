//! The marker file that keeps a possibly wiped member from voting after a restart.
//!
//! Such a member is recognized by its empty log (ARCHITECTURE.md, "Member identity"). A part of the log looks like that
//! of any lagging member, so the marker must be durable before the first entry is written. It is removed when the
//! member has caught up. Older versions of detcd ignore it.

use crate::activity::Event;
use crate::effect::{HaltReason, Outputs};
use crate::input::{DiskError, DiskReply, Listing};
use crate::node::marker_file::{MarkerChange, MarkerProgress};
use crate::node::member::Member;
use crate::types::DiskOp;
use crate::wal::ABSTENTION_FILE;

/// The state of the marker file.
pub(crate) struct AbstentionMarker {
    /// Whether the file existed after the last completed change.
    exists: bool,
    change: MarkerChange,
}

impl AbstentionMarker {
    /// Looks for the marker in the listing of a data directory.
    pub(crate) fn find(listing: &Listing) -> AbstentionMarker {
        let exists = listing.has(ABSTENTION_FILE);
        AbstentionMarker { exists, change: MarkerChange::Idle }
    }

    /// Returns whether the marker exists, and is not being removed.
    pub(super) fn is_set(&self) -> bool {
        self.exists && self.change == MarkerChange::Idle
    }
}

impl Member {
    /// Continues an abstention from before the restart. The marker is stale if the log has reached this directory's own
    /// publication, which follows everything from before a wipe, or if the member was forced into a new cluster.
    pub(super) fn resume_abstention(&mut self, is_directory_published: bool, out: &mut Outputs) {
        let is_stale = is_directory_published || self.log.consensus.applied().conf_state.is_alone();
        if self.abstention_marker.is_set() && !is_stale {
            self.abstain(out);
        }
    }

    /// Stops voting until this member has caught up with a leader.
    pub(super) fn abstain(&mut self, out: &mut Outputs) {
        if !self.log.consensus.is_newcomer() {
            self.log.consensus.abstain_as_newcomer();
            out.activity.events.push(Event::Abstaining);
        }
    }

    /// Starts creating or removing the marker if it disagrees with the abstention, unless a change is in progress.
    ///
    /// Call this when a frame arrives or a WAL write becomes durable, but not from `settle`. That also runs in the step
    /// in which a change finds the disk full, so it would retry without a pause for as long as the disk stays full.
    pub(super) fn update_abstention_marker(&mut self) {
        let (marker, abstains) = (&mut self.abstention_marker, self.log.consensus.is_newcomer());
        if marker.exists != abstains && marker.change == MarkerChange::Idle {
            let begin = if abstains { MarkerChange::create } else { MarkerChange::remove };
            marker.change = begin(ABSTENTION_FILE.into(), &mut self.log.disk);
        }
    }

    /// Handles a completed disk operation, and returns whether it was the marker's. Halts the member on an I/O error. A
    /// change that finds the disk full is retried by the next update.
    pub(super) fn abstention_disk_done(&mut self, op: DiskOp, result: &Result<DiskReply, DiskError>) -> bool {
        match self.abstention_marker.change.disk_done(op, result, &mut self.log.disk) {
            Ok(MarkerProgress::NotOurs) => return false,
            Ok(MarkerProgress::Busy | MarkerProgress::NoSpace) => {}
            Ok(MarkerProgress::Durable) => self.abstention_marker.exists = !self.abstention_marker.exists,
            Err(error) => self.halt(HaltReason::of_disk(format!("create or remove {ABSTENTION_FILE}"), error)),
        }
        true
    }
}
