//! The calls of `detcd archive-now` that wait for a base.

use detcd_core::archive::Archiver;
use detcd_core::types::{LogIndex, Revision};
use tokio::sync::{mpsc, watch};

/// More calls than this wait until the archiver has taken the others.
const QUEUED_MAX: usize = 16;

/// The state of a demand.
#[derive(Clone, Debug)]
pub(crate) enum Progress {
    /// With the last error, which may be empty.
    Waiting(String),
    /// The operator has to act first.
    Refused(String),
    /// The base has this revision. It was read back, unless there is an error.
    Done { revision: Revision, read_error: Option<String> },
}

/// Asks for a base of the applied state. Dropping the receiver withdraws the demand.
pub(crate) type DemandQueue = mpsc::Sender<watch::Sender<Progress>>;

/// The archiver's end of a [`DemandQueue`]. Concurrent calls share a base.
pub(super) struct Demands {
    queued: mpsc::Receiver<watch::Sender<Progress>>,
    waiting: Vec<watch::Sender<Progress>>,
}

impl Demands {
    pub fn new() -> (DemandQueue, Demands) {
        let (queue, queued) = mpsc::channel(QUEUED_MAX);
        (queue, Demands { queued, waiting: Vec::new() })
    }

    /// Passes on the queued calls once the earlier ones have ended. `applied` returns the member's applied index.
    pub fn pass_to(&mut self, archiver: &mut Archiver, applied: impl FnOnce() -> LogIndex) {
        self.waiting.retain(|call| !call.is_closed());
        if self.waiting.is_empty() {
            self.waiting.extend(std::iter::from_fn(|| self.queued.try_recv().ok()));
            archiver.demand_base((!self.waiting.is_empty()).then(applied));
        }
    }

    pub fn report(&mut self, progress: &Progress) {
        self.waiting.retain(|call| call.send(progress.clone()).is_ok() && matches!(progress, Progress::Waiting(_)));
    }
}
