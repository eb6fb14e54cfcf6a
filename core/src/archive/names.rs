//! The names of an archive's objects. A listing alone shows which revisions and times can be restored.
//!
//! ```text
//! CLUSTER-INCARNATION/                                     one history
//!     bases/INDEX-REVISION-TIME-UPLOAD-PARTS               the last part of a base, written after the others
//!     parts/INDEX-UPLOAD-NUMBER                            its other parts
//!     log/A/B/INDEX-REVISION-TIME-AFTER-SINCE-DIGEST       the entries after AFTER, up to INDEX
//!     log/diverged                                         two clusters with this identity have written here
//!     keys/OLD-NEW                                         a former archive key, encrypted with a later one
//! ```
//!
//! Names sort by index. `A` and `B` are its leading digits, which keep the directories of a file system small.

use std::fmt;

use crate::digest::Digest;
use crate::encryption::KeyId;
use crate::state_machine::StoreView;
use crate::types::{ClusterId, LogIndex, Revision};

pub(super) const BASES: &str = "bases";
pub(super) const PARTS: &str = "parts";
pub(super) const LOG: &str = "log";
pub(super) const KEYS: &str = "keys";
/// It sorts after all segments, so that a listing from any index has it.
pub(super) const DIVERGED: &str = "log/diverged";

/// A base has at most this many parts, which bounds what a name can make a reader allocate.
const PARTS_MAX: u64 = 1_000_000;

/// The identity of a log. A restored or forced cluster has a new one, and so a directory of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct History {
    /// The cluster ID.
    pub cluster_id: ClusterId,
    /// The cluster incarnation ID.
    pub incarnation: u64,
}

impl History {
    /// Returns the history of a state, unless it is empty or has no incarnation ID yet.
    pub fn of(view: &StoreView) -> Option<History> {
        let history = History { cluster_id: view.cluster_id(), incarnation: view.founding() };
        (history.incarnation != 0 && view.applied() > LogIndex(0)).then_some(history)
    }

    /// Parses the name of a history's directory.
    pub fn parse(name: &str) -> Option<History> {
        let [cluster_id, incarnation] = fields(name)?;
        let history = History { cluster_id: ClusterId(hex(cluster_id)?), incarnation: hex(incarnation)? };
        (history.to_string() == name).then_some(history)
    }

    /// Returns the full name of an object of this history.
    pub(super) fn join(self, name: &str) -> String {
        format!("{self}/{name}")
    }
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{:016x}", self.cluster_id.0, self.incarnation)
    }
}

/// A position in a history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Point {
    /// The applied index.
    pub index: LogIndex,
    /// The revision at that index.
    pub revision: Revision,
    /// The wall clock of a member that had applied it, in milliseconds since the Unix epoch.
    pub unix_ms: u64,
}

impl Point {
    fn name(self) -> String {
        format!("{:016}-{}-{}", self.index.0, self.revision, self.unix_ms)
    }

    fn parse(index: &str, revision: &str, unix_ms: &str) -> Option<Point> {
        let index = LogIndex(index.parse().ok().filter(|index| *index < u64::MAX / 2)?);
        Some(Point { index, revision: revision.parse().ok()?, unix_ms: unix_ms.parse().ok()? })
    }
}

/// A complete base image.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Base {
    pub at: Point,
    /// A random number. Members store values differently, so the parts of two uploads must not mix.
    pub upload: u64,
    /// The number of objects in `parts/`.
    pub parts: u64,
}

impl Base {
    pub fn name(&self) -> String {
        format!("{BASES}/{}-{:016x}-{}", self.at.name(), self.upload, self.parts)
    }

    pub fn part_name(&self, number: u64) -> String {
        format!("{PARTS}/{:016}-{:016x}-{number:06}", self.at.index.0, self.upload)
    }

    pub fn parse(name: &str) -> Option<Base> {
        let [index, revision, unix_ms, upload, parts] = fields(file_name(name))?;
        let parts = parts.parse().ok().filter(|parts| *parts < PARTS_MAX)?;
        let base = Base { at: Point::parse(index, revision, unix_ms)?, upload: hex(upload)?, parts };
        (base.name() == name).then_some(base)
    }
}

/// A range of committed entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Segment {
    /// The index before its first entry.
    pub after: LogIndex,
    /// Its last entry.
    pub end: Point,
    /// All entries from here to `end` have been archived. A hole in them is a lost object, and not a gap.
    pub since: LogIndex,
    /// The short form of the state digest at `end`.
    pub digest: u64,
}

impl Segment {
    pub fn name(&self) -> String {
        let Segment { after, end, since, digest } = self;
        format!("{}/{}-{after}-{since}-{digest:016x}", log_directory(end.index), end.name())
    }

    /// Returns the prefix of the names of the segments that end at `index`.
    pub fn prefix(index: LogIndex) -> String {
        format!("{}/{:016}", log_directory(index), index.0)
    }

    pub fn parse(name: &str) -> Option<Segment> {
        let [index, revision, unix_ms, after, since, digest] = fields(file_name(name))?;
        let (after, since) = (LogIndex(after.parse().ok()?), LogIndex(since.parse().ok()?));
        let segment = Segment { after, end: Point::parse(index, revision, unix_ms)?, since, digest: hex(digest)? };
        (segment.name() == name && since <= after && after < segment.end.index).then_some(segment)
    }
}

fn log_directory(LogIndex(index): LogIndex) -> String {
    format!("{LOG}/{:08}/{:04}", index / 100_000_000, index / 10_000 % 10_000)
}

/// Returns the index of a base, part or segment.
pub(super) fn index_of(name: &str) -> Option<LogIndex> {
    file_name(name).split_once('-').filter(|(index, _)| index.len() == 16)?.0.parse().ok().map(LogIndex)
}

/// Returns the name of the object in which the key `new` encrypts the key `old`.
pub(super) fn key_link(old: KeyId, new: KeyId) -> String {
    format!("{KEYS}/{old}-{new}")
}

/// Parses the result of [`key_link`].
pub(super) fn parse_key_link(name: &str) -> Option<(KeyId, KeyId)> {
    let [old, new] = fields(file_name(name))?;
    Some((KeyId(hex(old)?), KeyId(hex(new)?))).filter(|(old, new)| key_link(*old, *new) == name)
}

/// Returns the form of a state digest that names have. It is never 0.
pub(super) fn short(digest: Digest) -> u64 {
    (digest.0 ^ digest.0 >> 64) as u64 | 1
}

fn file_name(name: &str) -> &str {
    name.rsplit_once('/').map_or(name, |(_, file)| file)
}

fn fields<const N: usize>(name: &str) -> Option<[&str; N]> {
    name.split('-').collect::<Vec<_>>().try_into().ok()
}

fn hex(digits: &str) -> Option<u64> {
    u64::from_str_radix(digits, 16).ok()
}
