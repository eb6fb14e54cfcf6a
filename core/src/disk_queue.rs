//! The queue of disk operations that a node has issued, numbered in issue order from each start.

use crate::effect::{DiskAction, Effect, Outputs};
use crate::types::DiskOp;

/// Assigns IDs to disk actions and buffers them until the node emits them as effects.
#[derive(Debug, Default)]
pub struct DiskQueue {
    last: u64,
    issued: Vec<(DiskOp, DiskAction)>,
}

impl DiskQueue {
    /// Queues an action and returns the ID that its `DiskDone` will carry.
    pub fn issue(&mut self, action: DiskAction) -> DiskOp {
        self.last += 1;
        let op = DiskOp(self.last);
        self.issued.push((op, action));
        op
    }

    /// Moves everything issued since the last call to `out`, in order.
    pub fn drain(&mut self, out: &mut Outputs) {
        if self.issued.is_empty() {
            return;
        }
        out.effects.extend(self.issued.drain(..).map(|(op, action)| Effect::Disk { op, action }));
    }
}
