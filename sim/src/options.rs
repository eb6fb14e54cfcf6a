//! What somebody may ask of a run beside its scenario and its seed.

use std::collections::BTreeSet;
use std::ops::Range;

use detcd_core::digest::Digest;
use serde::{Deserialize, Serialize};

use crate::disk::Image;
use crate::machine::MachineId;
use crate::trail::DigestTrail;

/// What is different from a plain run.
#[derive(Clone, Debug, Default)]
pub struct RunOptions {
    /// Operations that are left out, by their numbers; nothing else changes its place.
    pub removed_ops: BTreeSet<u64>,
    /// Faults that are left out, by their numbers; nothing else changes its place.
    pub removed_faults: BTreeSet<u64>,
    /// The digests that the run should have; the report names the first that differs.
    pub expected: Option<DigestTrail>,
    /// A crash beside the faults of the plan.
    pub crash: Option<CrashPoint>,
    /// Whether the report lists the fate of every message between members.
    pub record_fates: bool,
    /// Other luck from some moment on.
    pub turn: Option<Turn>,
    /// The message between members is lost whose arrival would be the event with this number.
    pub lost_message: Option<u64>,
    /// Only events in this window of virtual time, in nanoseconds, get a text: words take most of a trace's time.
    pub worded: Option<Range<u64>>,
    /// The run is broken off at this virtual time, in nanoseconds; what has to hold at its end is then not judged.
    pub until: Option<u64>,
}

/// Another future: the same operations and faults, with other delays, losses and outcomes of crashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Turn {
    /// From when on, in nanoseconds of virtual time.
    pub at: u64,
    /// Which one.
    pub weather: u64,
}

/// A crash that is to come.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct CrashPoint {
    /// On which machine.
    #[serde(rename = "node")]
    pub machine: MachineId,
    /// The number of the moment, counted from 1, among all of the machine's in the run.
    pub moment: u64,
    /// What its disk keeps of what was not synced.
    pub image: Image,
}

/// A moment at which a crash may come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Moment {
    /// Its number, counted from 1.
    pub number: u64,
    /// When, in nanoseconds of virtual time.
    pub at: u64,
    /// How many events were over.
    pub events: u64,
    /// The rolling digest after them.
    pub digest: Digest,
    /// The pieces of what is not synced, as [`crate::disk::Disk::unsynced`] counts them.
    pub unsynced: Vec<u64>,
}
