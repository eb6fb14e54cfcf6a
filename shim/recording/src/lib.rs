//! The flight recorder. A [`Recorder`] writes every input of a member's `Node::step`, and a summary of its outputs, to
//! disk. A [`Player`] replays the inputs and checks that the outputs are the same.
//!
//! A recording is a directory of numbered *segments* (`*.stretch` files). Each segment begins either at a start of the
//! member or with a checkpoint of its state, so the oldest segments can be deleted. From a start, the player drives a
//! real node through the same steps. A checkpoint has no Raft state, so from a checkpoint the player only reapplies the
//! applied entries to the store. It computes reads and watch events from that store, and reports everything else as
//! recorded.
//!
//! This crate does not depend on the network or the simulator. Displaying the steps is the job of `detcd-replay`.

mod codec;
mod directory;
mod file;
mod inputs;
mod keys;
mod outcome;
mod player;
mod record;
mod recorder;
mod store;
mod watchers;

#[doc(hidden)]
pub use file::segments;
/// The former name of [`segments`].
#[doc(hidden)]
pub use file::segments as stretches;
#[doc(hidden)]
pub use keys::{PrivateKey, PublicKey};
#[doc(hidden)]
pub use outcome::{Done, Outcome, fingerprint};
#[doc(hidden)]
pub use player::{Happening, Player, Step, Stop, caught};
#[doc(hidden)]
pub use record::{Beginning, SOURCE};
#[doc(hidden)]
pub use recorder::{Recorder, Settings};
#[doc(hidden)]
pub use watchers::Watchers;
