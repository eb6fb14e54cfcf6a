//! Looking at a run again: the same run from its failure file, compared digest by digest, every event of it as a
//! line of text, the smallest run that fails alike, and the story of its violation.
//!
//! What this crate does *not* know: how a world is simulated or judged, how campaigns are run, real networks.

pub mod args;
pub mod diff;
pub mod explain;
pub mod replay;
pub mod shrink;
mod story;
pub mod subjects;
pub mod trace;
