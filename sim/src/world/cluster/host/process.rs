//! A member's process: its incarnations, and its status in the current one.

use detcd_core::testing::invariants::InvariantPasses;
use detcd_core::types::{LogIndex, Revision};
use detcd_core::{NodeStatus, Note, Phase, StoreView};

use crate::observe::Notes;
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
    /// Since when it has taken part without knowing a leader.
    pub leaderless_since: Option<u64>,
    /// Its store, as its last step left it.
    store: StoreSummary,
    /// Whether it was asked to shut down.
    pub is_stopping: bool,
    /// Whether this incarnation has received an I/O error after which its disk has dropped data.
    pub has_disk_failed: bool,
    pub passes: InvariantPasses,
}

impl Default for Process {
    fn default() -> Process {
        Process {
            node: None,
            boot: 0,
            deaths: vec![0],
            status: asleep(),
            leaderless_since: None,
            store: StoreSummary::default(),
            is_stopping: false,
            has_disk_failed: false,
            passes: InvariantPasses::default(),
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

    /// Classifies a step by its notes, and by what has changed since [`Process::record_status`].
    pub fn classify<'a>(&self, notes: &'a [Note], status: &NodeStatus, view: &StoreView) -> Notes<'a> {
        let NodeStatus { last, durable, commit, .. } = self.status;
        if self.status != (NodeStatus { last, durable, commit, ..*status }) || self.store != summary(view) {
            Notes::new(notes)
        } else if notes.is_empty() && (last, durable, commit) == (status.last, status.durable, status.commit) {
            Notes::of_idle_step()
        } else {
            Notes::of_same_state(notes)
        }
    }

    /// Records the status and the store after a step.
    pub fn record_status(&mut self, now: u64, status: &NodeStatus, view: &StoreView) {
        let is_leaderless = status.leader.0 == 0 && status.phase.takes_part();
        self.leaderless_since = is_leaderless.then(|| self.leaderless_since.unwrap_or(now));
        self.status = *status;
        self.store = summary(view);
    }

    /// Ends the current incarnation.
    pub fn die(&mut self, now: u64) {
        self.node = None;
        self.deaths.push(now);
        self.status = asleep();
        self.leaderless_since = None;
        self.store = StoreSummary::default();
        self.is_stopping = false;
        self.has_disk_failed = false;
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

/// The newest and the compacted revision, the applied index and the number of keys.
type StoreSummary = (Revision, Revision, LogIndex, u64);

fn summary(view: &StoreView) -> StoreSummary {
    (view.revision(), view.compacted(), view.applied(), view.key_count())
}
