//! The records in a segment. Each is a type tag followed by its fields, and never spans two blocks.

use bytes::Bytes;
use detcd_core::{Input, Instant, NodeConfig};
use serde::{Deserialize, Serialize};

use crate::codec::{Put, Take};
use crate::inputs;
use crate::watchers::Watchers;

/// A digest of the `detcd-core` sources in this build. It shows whether the same code replays a recording as made it.
pub const SOURCE: &str = env!("DETCD_SOURCE");

/// The header of a segment: everything needed to open the node again as it was opened at the member's start.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Beginning {
    /// The configuration that the node was opened with.
    pub config: NodeConfig,
    /// The wall-clock time at which the node's monotonic clock was 0, in nanoseconds since the Unix epoch. It
    /// identifies the incarnation.
    pub epoch_ns: u64,
    /// When the node was opened, in nanoseconds on its monotonic clock.
    pub opened_ns: u64,
    /// The names and sizes of the files in the data directory when the node was opened.
    pub files: Vec<(String, u64)>,
    /// The number of steps that the node made before this segment. Opening the node counts as the first step.
    pub steps: u64,
    /// The [`SOURCE`] digest of the build that made the recording; empty for builds that did not record it.
    #[serde(default)]
    pub source: String,
}

#[derive(Debug)]
pub(crate) enum Record {
    Beginning(Box<Beginning>, Watchers),
    /// The next chunk of a checkpoint. An empty chunk ends it.
    Checkpoint(Bytes),
    Input(Instant, Box<Input>),
    /// Replaces the input of an incarnation's last step, if that step falls into a gap in the recording.
    End(Instant),
    /// The outcome of the preceding input, or of opening the node. A step that panicked has none.
    Outcome(Bytes),
}

pub(crate) fn put_beginning(to: &mut Vec<u8>, beginning: &Beginning, watchers: &Watchers) {
    to.numbers([0]);
    to.blob(&serde_json::to_vec(beginning).expect("it is JSON"));
    to.measured(|to| watchers.put(to));
}

pub(crate) fn put_checkpoint(to: &mut Vec<u8>, chunk: &[u8]) {
    to.numbers([1]);
    to.blob(chunk);
}

pub(crate) fn put_input(to: &mut Vec<u8>, now: Instant, input: &Input) {
    to.numbers([2, now.as_nanos()]);
    inputs::put(to, input);
}

pub(crate) fn put_end(to: &mut Vec<u8>, now: Instant) {
    to.numbers([4, now.as_nanos()]);
}

pub(crate) fn put_outcome(to: &mut Vec<u8>, put: impl FnOnce(&mut Vec<u8>)) {
    to.numbers([3]);
    to.measured(put);
}

pub(crate) fn take(from: &mut Bytes) -> Option<Record> {
    Some(match from.number()? {
        0 => Record::Beginning(serde_json::from_slice(&from.blob()?).ok()?, Watchers::take(from.blob()?)?),
        1 => Record::Checkpoint(from.blob()?),
        2 => Record::Input(Instant::from_nanos(from.number()?), Box::new(inputs::take(from)?)),
        3 => Record::Outcome(from.blob()?),
        4 => Record::End(Instant::from_nanos(from.number()?)),
        _ => return None,
    })
}
