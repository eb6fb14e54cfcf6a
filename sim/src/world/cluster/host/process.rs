//! A member's process: its incarnations, and its status in the current one.

use detcd_core::types::Revision;
use detcd_core::{NodeStatus, Phase, StoreView};

use crate::release::Core;
use crate::world::event::Departure;

/// The process of the member on a machine.
pub(in crate::world) struct Process {
    /// None while it is down.
    pub node: Option<Box<dyn Core>>,
    /// How often it was started; the present life's number.
    pub boot: u32,
    /// When each life ended, by number.
    deaths: Vec<u64>,
    pub status: NodeStatus,
    /// The newest and the compacted revision of its store, as its last step left it.
    revisions: (Revision, Revision),
    /// It was asked to stop cleanly.
    pub is_stopping: bool,
    /// In this life it was told that an operation on its disk failed.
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

    /// Whether it is up, and in this life.
    pub fn is_running_as(&self, boot: u32) -> bool {
        self.boot == boot && self.is_up()
    }

    /// Whether its last step left it so.
    pub fn is_unchanged(&self, status: &NodeStatus, view: &StoreView) -> bool {
        self.status == *status && self.revisions == revisions(view)
    }

    /// A step left it so.
    pub fn record_status(&mut self, status: &NodeStatus, view: &StoreView) {
        (self.status, self.revisions) = (*status, revisions(view));
    }

    /// Forgets what a dead process forgets.
    pub fn die(&mut self, now: u64) {
        self.node = None;
        self.deaths.push(now);
        (self.status, self.revisions) = (asleep(), (0, 0));
        (self.is_stopping, self.has_disk_failed) = (false, false);
    }

    /// Everything that was sent in the life that has just ended arrives, as if it had left at once.
    pub fn let_everything_go(&mut self) {
        if let Some(death) = self.deaths.last_mut() {
            *death = u64::MAX;
        }
    }

    /// Whether something that left in one of its lives really left before that life ended.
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
