//! A member's process: its incarnations, and its status in the current one.

use detcd_core::types::Revision;
use detcd_core::{NodeStatus, Phase, StoreView};

use crate::release::Core;
use crate::world::event::Departure;

/// The process of the member on a machine.
pub(in crate::world) struct Process {
    /// None while it is down.
    pub node: Option<Box<dyn Core>>,
    /// The number of starts so far, which identifies the current incarnation.
    pub boot: u32,
    /// When each incarnation ended, by its number.
    deaths: Vec<u64>,
    pub status: NodeStatus,
    /// The newest and the compacted revision of its store, as its last step left it.
    revisions: (Revision, Revision),
    /// Whether it was asked to shut down.
    pub is_stopping: bool,
    /// Whether this incarnation has received an I/O error after which its disk has dropped data.
    pub has_disk_failed: bool,
}

impl Default for Process {
    fn default() -> Process {
        Process {
            node: None,
            boot: 0,
            deaths: vec![0],
            status: asleep(),
            revisions: (0, 0),
            is_stopping: false,
            has_disk_failed: false,
        }
    }
}

impl Process {
    pub fn is_up(&self) -> bool {
        self.node.is_some()
    }

    /// Returns whether the incarnation `boot` is running.
    pub fn is_running_as(&self, boot: u32) -> bool {
        self.boot == boot && self.is_up()
    }

    /// Returns whether its status and revisions are the same as after its previous step.
    pub fn is_unchanged(&self, status: &NodeStatus, view: &StoreView) -> bool {
        self.status == *status && self.revisions == revisions(view)
    }

    /// Records the status and revisions after a step.
    pub fn record_status(&mut self, status: &NodeStatus, view: &StoreView) {
        (self.status, self.revisions) = (*status, revisions(view));
    }

    /// Ends the current incarnation.
    pub fn die(&mut self, now: u64) {
        self.node = None;
        self.deaths.push(now);
        (self.status, self.revisions) = (asleep(), (0, 0));
        (self.is_stopping, self.has_disk_failed) = (false, false);
    }

    /// Lets all messages of the incarnation that has just ended arrive, even those that had not left the machine.
    pub fn let_everything_go(&mut self) {
        if let Some(death) = self.deaths.last_mut() {
            *death = u64::MAX;
        }
    }

    /// Returns whether a message left the machine before its incarnation ended.
    pub fn let_go(&self, departure: &Departure) -> bool {
        let boot = usize::try_from(departure.boot).expect("few lives");
        self.deaths.get(boot).is_none_or(|death| departure.at <= *death)
    }
}

/// The status of a member that is down.
fn asleep() -> NodeStatus {
    NodeStatus::of_phase(Phase::Halted)
}

/// The newest and the compacted revision of a store.
fn revisions(view: &StoreView) -> (Revision, Revision) {
    (view.revision(), view.compacted())
}
