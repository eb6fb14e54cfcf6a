//! Looking at a run again, simulated or recorded: the same run, compared digest by digest; the smallest one that fails
//! alike; and its events as text, as a page, and in a terminal.
//!
//! What this crate does *not* know: how a world is simulated or judged, how campaigns are run, real networks.

pub mod args;
pub mod diff;
mod evidence;
pub mod explain;
pub mod flight;
pub mod futures;
mod intervals;
pub mod moments;
pub mod origin;
mod pair;
pub mod replay;
pub mod report;
pub mod shrink;
mod story;
pub mod subjects;
pub mod trace;
pub mod tui;
