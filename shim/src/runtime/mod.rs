//! Runs the node: the event loop that steps it, its input queue, and its access to the clock, the disk and the network.

pub(crate) mod blocking;
pub(crate) mod budgets;
pub(crate) mod calls;
pub(crate) mod dns;
pub mod driver;
pub mod environment;
pub(crate) mod fair_queue;
#[cfg(test)]
pub(crate) mod fake_node;
pub(crate) mod hashing;
pub mod host;
pub mod inbox;
mod interceptor;
pub(crate) mod lanes;
mod pending;
pub(crate) mod real_backend;
pub mod recording;
pub(crate) mod require_leader;
pub(crate) mod tasks;
