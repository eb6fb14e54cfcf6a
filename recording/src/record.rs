//! The records of a stretch: a number for the kind, then what it has. None lies in two blocks.

use bytes::Bytes;
use detcd_core::{Input, Instant, NodeConfig};
use serde::{Deserialize, Serialize};

use crate::codec::{Put, Take};
use crate::inputs;
use crate::watchers::Watchers;

/// A digest of the sources of this build's core.
pub const SOURCE: &str = env!("DETCD_SOURCE");

/// What a stretch begins with.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Beginning {
    /// What the node was opened with.
    pub config: NodeConfig,
    /// When its clock stood at 0, in nanoseconds since 1970. It tells one life from another.
    pub epoch_ns: u64,
    /// When it was opened, on that clock.
    pub opened_ns: u64,
    /// The names and sizes of its files then.
    pub files: Vec<(String, u64)>,
    /// How many steps it has made; the opening is the first.
    pub steps: u64,
    /// The [`SOURCE`] of the build that recorded; empty if it did not say.
    #[serde(default)]
    pub source: String,
}

#[derive(Debug)]
pub(crate) enum Record {
    Beginning(Box<Beginning>, Watchers),
    /// The next bytes of a checkpoint; none at its end.
    Checkpoint(Bytes),
    Input(Instant, Box<Input>),
    /// In the place of an input: the last step of a life, while steps are left out.
    End(Instant),
    /// What came of the last input, or of the opening. A step that panicked has none.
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
