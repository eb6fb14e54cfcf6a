//! What the names of an archive's objects say: which revisions can be restored, and from which objects.

use std::fmt;

use super::names::{Base, CLOSED, DIVERGED, Point, Segment};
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

/// A [`Target`] whose time has been resolved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Goal {
    Newest,
    Revision(Revision),
    Entry(LogIndex),
}

impl Goal {
    /// Returns whether `point` is not later than the goal.
    fn includes(self, point: Point) -> bool {
        match self {
            Goal::Newest => true,
            Goal::Revision(revision) => point.revision <= revision,
            Goal::Entry(index) => point.index <= index,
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
    /// Takes the fewest of the sorted segments that continue `base`, for as long as `continues` holds at their end.
    pub fn new(base: Base, mut segments: &[Segment], continues: impl Fn(Point) -> bool) -> Chain {
        let mut chain = Chain { base, segments: Vec::new() };
        while continues(chain.end()) {
            let index = chain.end().index;
            let (reached, rest) = segments.split_at(segments.partition_point(|segment| segment.after <= index));
            match reached.iter().filter(|segment| segment.end.index > index).max_by_key(|segment| segment.end.index) {
                Some(segment) => chain.segments.push(*segment),
                None => break,
            }
            segments = rest;
        }
        chain
    }

    pub fn end(&self) -> Point {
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
    pub first_without_base: Option<Point>,
    /// Whether the log has once begun earlier than it does now.
    pub is_trimmed: bool,
    /// The newest base, if it proves that the log goes further than its listing.
    pub beyond_log: Option<Point>,
    pub is_diverged: bool,
    pub is_closed: bool,
    /// The names that no archiver writes.
    pub strays: Vec<String>,
}

impl Catalog {
    pub fn new(names: impl IntoIterator<Item = impl AsRef<str>>) -> Catalog {
        let mut catalog = Catalog::default();
        for name in names {
            let name = name.as_ref();
            match (Base::parse(name), Segment::parse(name)) {
                (Some(base), _) => catalog.bases.push(base),
                (_, Some(segment)) => catalog.segments.push(segment),
                _ if name == DIVERGED => catalog.is_diverged = true,
                _ if name == CLOSED => catalog.is_closed = true,
                _ => catalog.strays.push(name.into()),
            }
        }
        catalog.bases.sort_unstable();
        catalog.segments.sort_unstable();
        catalog.newest = catalog.points().max();
        let log_end = catalog.segments.iter().map(|segment| segment.end.index).max();
        let newest_base = catalog.bases.iter().rfind(|base| base.names_run());
        catalog.beyond_log = newest_base.map(|base| base.at).filter(|at| Some(at.index) > log_end);
        catalog.is_trimmed = catalog.segments.first().is_some_and(|first| first.since < first.after);
        // These are left over from a deletion, precede the first base, or have lost theirs.
        let oldest = catalog.bases.first().map_or(LogIndex(0), |base| base.at.index);
        catalog.first_without_base = catalog.segments.first().map(|it| it.end).filter(|end| end.index < oldest);
        catalog.segments.retain(|segment| segment.end.index > oldest);
        catalog
    }

    /// Returns the points in the names of all objects.
    pub fn points(&self) -> impl Iterator<Item = Point> {
        self.bases.iter().map(|base| base.at).chain(self.segments.iter().map(|segment| segment.end))
    }

    /// Returns the objects that restore `goal`, if they exist, and those up to the next revision.
    pub fn chain_to(&self, goal: Goal) -> Option<Chain> {
        let base = *self.bases.iter().rfind(|base| goal.includes(base.at))?;
        let through = |revision| Chain::new(base, &self.segments, |point| point.revision <= revision);
        match goal {
            Goal::Newest => {
                Some(through(Revision::MAX)).filter(|it| Some(it.end().index) == self.newest.map(|it| it.index))
            }
            Goal::Revision(revision) => Some(through(revision)).filter(|chain| chain.end().revision >= revision),
            Goal::Entry(index) => {
                let end = Chain::new(base, &self.segments, |point| point.index < index).end();
                (end.index >= index).then(|| through(end.revision))
            }
        }
    }

    /// Returns the restorable ranges, oldest first.
    pub fn spans(&self) -> Vec<Span> {
        let mut spans: Vec<Span> = Vec::new();
        for base in &self.bases {
            if let Some(span) = spans.last_mut().filter(|span| base.at.index <= span.last.index) {
                span.bases.push(base.at);
                continue;
            }
            let last = Chain::new(*base, &self.segments, |_| true).end();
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

    /// Returns the last span that begins no later than `goal`.
    pub fn span_before(&self, goal: Goal) -> Option<Span> {
        self.spans().into_iter().rfind(|span| goal.includes(span.bases[0]))
    }
}
