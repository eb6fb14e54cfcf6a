//! The names of an archive's objects. A listing alone shows which revisions and times can be restored.
//!
//! ```text
//! CLUSTER-INCARNATION[-BRANCH]/                            one history
//!     bases/INDEX-REVISION-TIME-UPLOAD-PARTS               the last part of a base, written after the others
//!     parts/INDEX-UPLOAD-NUMBER                            its other parts
//!     receipts/INDEX-REVISION-TIME                         that base was stored; retention deletes this first
//!     flags/CLUSTER                                        a member's flags would found this other cluster ID
//!     log/A/B/INDEX-REVISION-TIME-AFTER-SINCE-DIGEST       the entries after AFTER, up to INDEX
//!     log/diverged                                         two clusters with this identity have written here
//!     log/closed                                           once `diverged` is deleted, continue in the next branch
//!     keys/OLD-NEW                                         a former archive key, encrypted with a later one
//!     keys/used-SINCE-KEY                                  this key encrypts the run or base that begins at SINCE
//!     keys/used-SINCE-0000000000000000                     plaintext may follow that run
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
pub(super) const RECEIPTS: &str = "receipts";
pub(super) const LOG: &str = "log";
pub(super) const KEYS: &str = "keys";
/// They sort after all segments, so that a listing from any index has them.
pub(super) const DIVERGED: &str = "log/diverged";
pub(super) const CLOSED: &str = "log/closed";

/// A base has at most this many parts, which bounds what a name can make a reader allocate.
const PARTS_MAX: u64 = 1_000_000;

/// Begins an upload ID that names its run. Those of release 0.3.0 are random.
const RUN_MARK: u64 = 0xba5e;

/// The identity of a log. A restored or forced cluster has a new one, and so a directory of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct History {
    /// The cluster ID.
    pub cluster_id: ClusterId,
    /// The cluster incarnation ID.
    pub incarnation: u64,
    /// How often the archive has begun again after a divergence.
    pub branch: u32,
}

impl History {
    /// Returns the first branch of a state's history, unless it is empty or has no incarnation ID yet.
    pub fn of(view: &StoreView) -> Option<History> {
        let history = History { cluster_id: view.cluster_id(), incarnation: view.founding(), branch: 0 };
        (history.incarnation != 0 && view.applied() > LogIndex(0)).then_some(history)
    }

    /// Parses the name of a history's directory.
    pub fn parse(name: &str) -> Option<History> {
        let [cluster_id, incarnation, branch] = fields(name).or_else(|| fields(name).map(|[a, b]| [a, b, "0"]))?;
        let history = History {
            cluster_id: ClusterId(hex(cluster_id)?),
            incarnation: hex(incarnation)?,
            branch: branch.parse().ok()?,
        };
        (history.to_string() == name).then_some(history)
    }

    /// Returns the first branch.
    pub fn trunk(self) -> History {
        History { branch: 0, ..self }
    }

    pub(super) fn next_branch(self) -> History {
        History { branch: self.branch.wrapping_add(1), ..self }
    }

    /// Returns this history, or the newest of its later branches among `histories`.
    pub fn newest_branch(self, histories: &[History]) -> History {
        histories.iter().copied().filter(|other| other.trunk() == self.trunk()).fold(self, History::max)
    }

    /// Returns the name of the object which says that a member's flags would found `cluster`.
    #[doc(hidden)]
    pub fn flags_object(self, cluster: ClusterId) -> String {
        self.join(&format!("flags/{:016x}", cluster.0))
    }

    /// Returns the full name of an object of this history.
    pub(super) fn join(self, name: &str) -> String {
        format!("{self}/{name}")
    }
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{:016x}", self.cluster_id.0, self.incarnation)?;
        if self.branch > 0 { write!(f, "-{}", self.branch) } else { Ok(()) }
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
    /// See [`Base::upload_id`]. Members store values differently, so the parts of two uploads must not mix.
    pub upload: u64,
    /// The number of objects in `parts/`.
    pub parts: u64,
}

impl Base {
    /// Returns the 16 bits of [`RUN_MARK`], the low 24 of the index before the base's run, and 24 random ones.
    pub fn upload_id(since: LogIndex, random: u64) -> u64 {
        RUN_MARK << 48 | (since.0 & 0xff_ffff) << 24 | random & 0xff_ffff
    }

    /// Returns whether it was stored for this run. One of an overlapping run may have another key, or be a clone's.
    pub fn is_of_run(&self, since: LogIndex) -> bool {
        self.at.index > since && (!self.names_run() || self.upload == Base::upload_id(since, self.upload))
    }

    /// Returns whether release 0.4.0 or later has stored it. Those store a base only once a segment has reached it.
    pub fn names_run(&self) -> bool {
        self.upload >> 48 == RUN_MARK
    }

    pub fn name(&self) -> String {
        format!("{BASES}/{}-{:016x}-{}", self.at.name(), self.upload, self.parts)
    }

    pub fn part_name(&self, number: u64) -> String {
        format!("{}-{:016x}-{number:06}", Base::parts_prefix(self.at.index), self.upload)
    }

    /// Returns the prefix of the names of the parts at `index`.
    pub fn parts_prefix(index: LogIndex) -> String {
        format!("{PARTS}/{:016}", index.0)
    }

    /// Returns the names of all its objects, in order.
    pub fn object_names(&self) -> impl Iterator<Item = String> {
        (0..self.parts).map(|number| self.part_name(number)).chain([self.name()])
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
    /// The index before its run. A hole between that and `end` is a lost object, and not a gap.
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

/// Returns the name of the receipt for the base at `at`.
pub(super) fn receipt_name(at: Point) -> String {
    format!("{RECEIPTS}/{}", at.name())
}

/// Returns the position of the base that a receipt is for.
pub(super) fn parse_receipt(name: &str) -> Option<Point> {
    let [index, revision, unix_ms] = fields(file_name(name))?;
    Point::parse(index, revision, unix_ms)
}

/// Returns the index of a base, receipt, part or segment.
pub(super) fn index_of(name: &str) -> Option<LogIndex> {
    file_name(name).split_once('-').filter(|(index, _)| index.len() == 16)?.0.parse().ok().map(LogIndex)
}

/// The object in which the key `new` encrypts the key `old`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct KeyLink {
    pub old: KeyId,
    pub new: KeyId,
}

impl KeyLink {
    pub fn name(&self) -> String {
        format!("{KEYS}/{}-{}", self.old, self.new)
    }

    pub fn parse(name: &str) -> Option<KeyLink> {
        let [old, new] = fields(file_name(name))?;
        Some(KeyLink { old: KeyId(hex(old)?), new: KeyId(hex(new)?) }).filter(|link| link.name() == name)
    }
}

/// The empty object that a member stores before it encrypts a run or a base with a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct KeyUse {
    pub since: LogIndex,
    pub key: KeyId,
}

impl KeyUse {
    pub fn name(&self) -> String {
        format!("{KEYS}/used-{:016}-{}", self.since.0, self.key)
    }

    pub fn parse(name: &str) -> Option<KeyUse> {
        let [_, since, key] = fields(file_name(name))?;
        Some(KeyUse { since: LogIndex(since.parse().ok()?), key: KeyId(hex(key)?) }).filter(|used| used.name() == name)
    }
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
