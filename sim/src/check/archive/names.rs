//! Parses the names of objects, independently of the core.

use std::ops::RangeInclusive;

use detcd_core::archive::{History, Point};
use detcd_core::types::LogIndex;

/// An object with data.
pub(super) enum Object {
    Base(Point),
    Part(LogIndex),
    Segment(RangeInclusive<LogIndex>),
}

impl Object {
    pub fn parse(name: &str) -> Option<Object> {
        let field = |number| name.rsplit('/').next()?.split('-').nth(number)?.parse::<u64>().ok();
        let index = LogIndex(field(0)?);
        match name.split('/').nth(1)? {
            "bases" => Some(Object::Base(Point { index, revision: field(1)?.cast_signed(), unix_ms: field(2)? })),
            "parts" => Some(Object::Part(index)),
            "log" => Some(Object::Segment(LogIndex(field(3)?).next()..=index)),
            _ => None,
        }
    }

    pub fn index(&self) -> LogIndex {
        match self {
            Object::Base(Point { index, .. }) | Object::Part(index) => *index,
            Object::Segment(entries) => *entries.end(),
        }
    }
}

pub(super) fn history_of(name: &str) -> Option<History> {
    History::parse(name.split('/').next()?)
}
