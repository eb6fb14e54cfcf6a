//! The interface through which the kernel drives a member's core, which may be that of another release.

use detcd_core::{Input, Instant, Listing, Node, NodeConfig, NodeStatus, Outputs, StoreView, Wakeup};

/// The core of a member. The methods are those of [`Node`].
pub trait Core {
    /// See [`Node::step`].
    fn step(&mut self, now: Instant, input: Input, out: &mut Outputs);

    /// See [`Node::next_wakeup`].
    fn next_wakeup(&self) -> Wakeup;

    /// See [`Node::view`].
    fn view(&self) -> StoreView;

    /// See [`Node::status`].
    fn status(&self) -> NodeStatus;

    /// Returns the node if it is of this release. Only then are its timers, queues and checkpoints checked: another
    /// release may schedule its work by other rules.
    fn current(&self) -> Option<&Node> {
        None
    }
}

/// Opens a core, like [`Node::open`].
pub type Open = fn(NodeConfig, Listing, Instant, &mut Outputs) -> Box<dyn Core>;

/// Opens the core of this release.
pub(crate) fn open_current(config: NodeConfig, listing: Listing, now: Instant, out: &mut Outputs) -> Box<dyn Core> {
    Box::new(Node::open(config, listing, now, out))
}

impl Core for Node {
    fn step(&mut self, now: Instant, input: Input, out: &mut Outputs) {
        Node::step(self, now, input, out);
    }

    fn next_wakeup(&self) -> Wakeup {
        Node::next_wakeup(self)
    }

    fn view(&self) -> StoreView {
        Node::view(self)
    }

    fn status(&self) -> NodeStatus {
        Node::status(self)
    }

    fn current(&self) -> Option<&Node> {
        Some(self)
    }
}
