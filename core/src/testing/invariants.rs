//! Paces the passes that verify a member's invariants. Only simulations and tests run them.
//!
//! Each pass reports how many items it has visited, and the next one waits for proportionally many steps. So their
//! share of the time does not depend on the size of the state.

use crate::Node;

/// The steps between two passes over the parts of an idle member. It shares no factor with the steps of a write.
const PARTS_STEPS_MIN: usize = 7;
const CONTENTS_STEPS_MIN: usize = 23;

/// The number of steps until each pass of one member is due.
#[derive(Clone, Copy, Debug, Default)]
pub struct InvariantPasses {
    parts_in: usize,
    contents_in: usize,
}

impl InvariantPasses {
    /// Counts a step of `node`, and runs the passes that are due. They do not change it.
    ///
    /// # Panics
    /// Panics if an invariant is broken.
    #[inline]
    pub fn after_step(&mut self, node: &Node) {
        self.parts_in = match self.parts_in {
            0 => PARTS_STEPS_MIN + node.verify_parts() / 2,
            steps => steps - 1,
        };
        self.contents_in = match self.contents_in {
            0 => CONTENTS_STEPS_MIN + node.verify_contents() * 2,
            steps => steps - 1,
        };
    }
}
