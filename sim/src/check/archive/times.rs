//! Judges restores to a time by when the uploaders had applied each entry, according to their wall clocks.

use std::collections::BTreeMap;

use bytes::Bytes;
use detcd_core::archive::{History, Point};
use detcd_core::types::{LogIndex, Revision};

use super::names::Object;

/// The resolution of a restore to a time.
const RESOLUTION_MS: u64 = 10;

/// A step in which a member has applied entries.
#[derive(Clone, Copy, Debug)]
pub(super) struct Step {
    pub first: LogIndex,
    pub end: Point,
    /// Whether the member had applied them before a restart.
    pub is_replay: bool,
    /// Whether it has committed them itself, as their leader.
    pub is_commit: bool,
}

/// The steps behind the segments of one history, and its bases.
pub(super) struct Times {
    /// Sorted by index.
    steps: Vec<Step>,
    bases: Vec<Point>,
}

impl Times {
    pub fn new(history: History, objects: &BTreeMap<String, Bytes>, uploads: &BTreeMap<Bytes, Vec<Step>>) -> Times {
        let mut times = Times { steps: Vec::new(), bases: Vec::new() };
        for (name, body) in objects.range(format!("{history}/")..format!("{history}0")) {
            match Object::parse(name) {
                Some(Object::Base(at)) => times.bases.push(at),
                _ => times.steps.extend(uploads.get(body).into_iter().flatten()),
            }
        }
        times.steps.sort_unstable_by_key(|step| step.end);
        times
    }

    fn points(&self) -> impl Iterator<Item = Point> {
        self.steps.iter().map(|step| step.end).chain(self.bases.iter().copied())
    }

    /// Checks the state that a time has selected.
    pub fn check(&self, unix_ms: u64, index: LogIndex, revision: Revision) -> Result<(), String> {
        if !self.points().any(|it| it.revision >= revision && it.unix_ms <= unix_ms) {
            return Err("no uploader had applied that by then".into());
        }
        if let Some(later) = self.points().find(|it| it.revision > revision && it.unix_ms + RESOLUTION_MS <= unix_ms) {
            return Err(format!("revision {} had been applied at {}", later.revision, later.unix_ms));
        }
        let mut next = self.steps.iter().filter(|step| step.end.index > index);
        let Some(change) = next.clone().find(|step| step.end.revision > revision) else { return Ok(()) };
        match next.all(|step| step.is_replay || step.first > change.end.index) {
            true => Err(format!("revision {} has only the time of a restart", change.end.revision)),
            false => Ok(()),
        }
    }

    /// Returns whether a time must select a state: all stamps are in order around it, and the next is a leader's.
    pub fn is_unambiguous(&self, unix_ms: u64) -> bool {
        let Some(next) = self.steps.iter().find(|step| step.end.unix_ms + RESOLUTION_MS > unix_ms) else {
            return false;
        };
        let Some(last) = self.steps.iter().rfind(|step| step.end.index < next.first) else { return false };
        let is_in_order = |point: Point| match point.index <= last.end.index {
            true => point.unix_ms <= last.end.unix_ms,
            false => point.unix_ms >= next.end.unix_ms,
        };
        // The leader may have dropped the first entries of its step, which then have only a follower's stamp.
        next.is_commit
            && next.first == last.end.index.next()
            && next.end.unix_ms > unix_ms
            && self.steps.iter().all(|step| step.end.index != last.end.index || step.end.unix_ms == last.end.unix_ms)
            && self.points().all(is_in_order)
    }

    /// Returns whether a member that had not restarted since has archived `revision` with a stamp up to a time.
    pub fn has_first_stamp(&self, revision: Revision, unix_ms: u64) -> bool {
        let first = self.steps.iter().filter(|step| !step.is_replay).map(|step| &step.end);
        first.chain(&self.bases).any(|it| it.revision >= revision && it.unix_ms <= unix_ms)
    }
}
