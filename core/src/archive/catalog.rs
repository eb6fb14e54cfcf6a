//! What the names of an archive's objects say: which revisions can be restored, and from which objects.

use std::fmt;

use super::names::{Base, DIVERGED, Point, Segment};
use crate::types::{LogIndex, Revision};

/// The state to restore.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Target {
    /// The newest one.
    #[default]
    Newest,
    /// The last one with this revision. Users and leases change without a new revision.
    Revision(Revision),
    /// The last one that had been applied by this Unix time, in milliseconds.
    Time(u64),
}

impl Target {
    /// Returns whether `point` is not later than the target.
    fn includes(self, point: Point) -> bool {
        match self {
            Target::Newest => true,
            Target::Revision(revision) => point.revision <= revision,
            Target::Time(unix_ms) => point.unix_ms <= unix_ms,
        }
    }
}

/// A range in which every revision can be restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    /// The bases. The span begins at the first.
    pub bases: Vec<Point>,
    /// Its end.
    pub last: Point,
    /// Why it ends, if the archive has later entries.
    pub then: Option<Break>,
}

/// The reason why a [`Span`] does not continue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Break {
    /// No member could archive the next entries.
    Gap,
    /// The next entries were archived, but their objects are gone.
    Missing {
        /// The first of those entries.
        first: LogIndex,
        /// The last of them.
        last: LogIndex,
    },
}

impl fmt::Display for Break {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Break::Gap => f.write_str("the next entries were never archived"),
            Break::Missing { first, last } => {
                write!(f, "{}-* is missing, and with it entries {first} to {last}", Segment::prefix(*last))
            }
        }
    }
}

/// A base, and the segments that continue it.
#[derive(Clone, Debug)]
pub(super) struct Chain {
    pub base: Base,
    pub segments: Vec<Segment>,
}

impl Chain {
    fn end(&self) -> Point {
        self.segments.last().map_or(self.base.at, |segment| segment.end)
    }
}

/// The parsed listing of one history.
#[derive(Clone, Debug, Default)]
pub(super) struct Catalog {
    /// Both are sorted.
    pub bases: Vec<Base>,
    pub segments: Vec<Segment>,
    /// The newest point of any object, even of one that has been removed from the catalog.
    pub newest: Option<Point>,
    pub is_diverged: bool,
    /// The names that no archiver writes.
    pub strays: Vec<String>,
}

impl Catalog {
    pub fn new(names: impl IntoIterator<Item = String>) -> Catalog {
        let mut catalog = Catalog::default();
        for name in names {
            match (Base::parse(&name), Segment::parse(&name)) {
                (Some(base), _) => catalog.bases.push(base),
                (_, Some(segment)) => catalog.segments.push(segment),
                _ if name == DIVERGED => catalog.is_diverged = true,
                _ => catalog.strays.push(name),
            }
        }
        catalog.bases.sort_unstable();
        catalog.segments.sort_unstable();
        let ends = catalog.segments.iter().map(|segment| segment.end);
        catalog.newest = catalog.bases.iter().map(|base| base.at).chain(ends).max();
        // These are left over from a deletion, or were uploaded again after one.
        let oldest = catalog.bases.first().map_or(LogIndex(0), |base| base.at.index);
        catalog.segments.retain(|segment| segment.end.index > oldest);
        catalog
    }

    /// Returns the fewest segments that continue `base`, for as long as `goes_on` holds at their end.
    pub fn chain(&self, base: Base, goes_on: impl Fn(Point) -> bool) -> Chain {
        let (mut chain, mut rest) = (Chain { base, segments: Vec::new() }, &self.segments[..]);
        while goes_on(chain.end()) {
            let (index, reached);
            index = chain.end().index;
            (reached, rest) = rest.split_at(rest.partition_point(|segment| segment.after <= index));
            match reached.iter().filter(|segment| segment.end.index > index).max_by_key(|segment| segment.end.index) {
                Some(segment) => chain.segments.push(*segment),
                None => break,
            }
        }
        chain
    }

    /// Returns the objects that restore `target`, if they exist.
    pub fn chain_to(&self, target: Target) -> Option<Chain> {
        let base = self.bases.iter().rfind(|base| target.includes(base.at))?;
        let chain = self.chain(*base, |point| target.includes(point));
        let is_reached = match target {
            Target::Revision(revision) => chain.end().revision >= revision,
            _ => !target.includes(chain.end()) || Some(chain.end().index) == self.newest.map(|newest| newest.index),
        };
        is_reached.then_some(chain)
    }

    /// Returns the restorable ranges, oldest first.
    pub fn spans(&self) -> Vec<Span> {
        let mut spans: Vec<Span> = Vec::new();
        for base in &self.bases {
            if let Some(span) = spans.last_mut().filter(|span| base.at.index <= span.last.index) {
                span.bases.push(base.at);
                continue;
            }
            let last = self.chain(*base, |_| true).end();
            let then = match self.segments.iter().find(|segment| segment.after > last.index) {
                Some(next) if next.since <= last.index => {
                    Some(Break::Missing { first: last.index.next(), last: next.after })
                }
                _ => self.newest.filter(|newest| newest.index > last.index).map(|_| Break::Gap),
            };
            spans.push(Span { bases: vec![base.at], last, then });
        }
        spans
    }

    /// Returns the last span that begins no later than `target`.
    pub fn span_before(&self, target: Target) -> Option<Span> {
        self.spans().into_iter().rfind(|span| target.includes(span.bases[0]))
    }
}
