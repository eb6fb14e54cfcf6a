//! Lets a test falsify what a drill observes, to show that the drill objects.

use std::rc::Rc;

use detcd_core::api::{Request, Response, Status};
use detcd_core::proto::etcdserverpb::RangeResponse;
use detcd_core::testing::disk::Files;
use detcd_core::{Outputs, RecoveryOutcome};

/// Something that a drill is about to judge.
pub enum DrillObservation<'a> {
    /// A request and its result.
    Answer(&'a Request, &'a mut Result<Response, Status>),
    /// The outputs of a step, before they are performed.
    Step(&'a mut Outputs),
    /// A copy of a member's files.
    Files(&'a mut Files),
    /// What a member would do if it started on damaged or copied files.
    Start(&'a mut RecoveryOutcome),
    /// The chunks of a `RangeStream`.
    Chunks(&'a mut Vec<RangeResponse>),
}

/// Gets each observation before the drill does, and may change it.
pub type Falsifier = Rc<dyn Fn(DrillObservation<'_>)>;
