//! The flight recorder: what goes through a member's door, written down by a [`Recorder`] and made to happen again by a
//! [`Player`].
//!
//! A recording is a folder of *stretches*, files that are numbered in order. One begins at a start of the member, or
//! with a checkpoint of its state, so that the oldest can go. From a start on, a node is driven through the same steps.
//! A checkpoint has no consensus in it: from there on, the entries that were applied are applied again, reads and the
//! events of watchers come from that store, and the rest is shown as it was recorded.
//!
//! What this crate does *not* know: networks, the simulator, how steps are shown to people.

mod codec;
mod file;
mod folder;
mod inputs;
mod keys;
mod outcome;
mod player;
mod record;
mod recorder;
mod store;
mod watchers;

pub use file::stretches;
pub use keys::{PrivateKey, PublicKey};
pub use outcome::{Done, Outcome, fingerprint};
pub use player::{Happening, Player, Step, Stop, caught};
pub use record::{Beginning, SOURCE};
pub use recorder::{Recorder, Settings};
pub use watchers::Watchers;
