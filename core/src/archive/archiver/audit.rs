//! Checks from listings that the newest base of a run is complete, and that segments lead from it to the run's end.

use std::collections::BTreeSet;

use super::round::Run;
use crate::archive::catalog::Chain;
use crate::archive::names::{BASES, Base, LOG, PARTS, Segment};
use crate::archive::requests::{Listing, Page};
use crate::types::LogIndex;

/// One check. It lists the bases, and then the parts and the log of the newest.
#[derive(Debug)]
pub(super) struct Audit {
    /// The run as it was at the start.
    run: Run,
    /// `None` once everything is listed.
    pub listing: Option<Listing>,
    pub pages: u32,
    /// All bases in order, with their modification times.
    pub bases: Vec<(Base, u64)>,
    /// The modification time of the newest object.
    pub newest_ms: u64,
    parts: BTreeSet<String>,
    segments: Vec<Segment>,
}

impl Audit {
    pub fn new(run: Run) -> Audit {
        let listing = Some(Listing::of(BASES));
        Audit { run, listing, pages: 0, bases: Vec::new(), newest_ms: 0, parts: BTreeSet::new(), segments: Vec::new() }
    }

    /// Adds a page. Parts and segments that are `unreadable` count as missing.
    pub fn add(&mut self, page: Page, unreadable: &BTreeSet<String>) {
        self.pages += 1;
        let Some(listing) = self.listing.take_if(|listing| listing.add(page)) else { return };
        for (name, modified_ms) in listing.objects {
            self.newest_ms = self.newest_ms.max(modified_ms);
            match listing.dir {
                BASES => self.bases.extend(Base::parse(&name).map(|base| (base, modified_ms))),
                _ if unreadable.contains(&name) => {}
                PARTS => drop(self.parts.insert(name)),
                _ => self.segments.extend(Segment::parse(&name)),
            }
        }
        self.bases.sort_unstable();
        self.segments.sort_unstable();
        let Some(index) = self.newest_bases().next().map(|base| base.at.index) else { return };
        self.listing = match listing.dir {
            LOG => None,
            BASES if self.newest_bases().any(|base| base.parts > 0) => {
                Some(Listing::after(PARTS, Base::parts_prefix(index)))
            }
            _ => Some(Listing::after(LOG, Segment::prefix(index))),
        };
    }

    /// Returns the uploads of the run's newest base. In an idle cluster, a damaged one is replaced at the same index.
    fn newest_bases(&self) -> impl Iterator<Item = Base> {
        let bases = self.bases.iter().rev().map(|(base, _)| *base);
        let newest = bases.clone().map(|base| base.at.index).find(|index| *index <= self.run.end.index);
        bases.filter(move |base| Some(base.at.index) == newest && base.is_of_run(self.run.since))
    }

    /// Returns the start of the oldest run that has a part in the chain.
    pub fn since(&self) -> LogIndex {
        self.segments.iter().map(|segment| segment.since).fold(self.run.since, LogIndex::min)
    }

    /// Returns the objects that restore the end of the run, or `None` if it has no base. An error names what is lost.
    pub fn chain(&self, unreadable: &BTreeSet<String>) -> Result<Option<Chain>, String> {
        let lost_part = |base: &Base| {
            let mut parts = (0..base.parts).map(|number| base.part_name(number));
            parts.find(|name| !self.parts.contains(name)).or_else(|| unreadable.get(&base.name()).cloned())
        };
        let Some(base) = self.newest_bases().find(|base| lost_part(base).is_none()) else {
            return self.newest_bases().find_map(|base| lost_part(&base)).map_or(Ok(None), Err);
        };
        let chain = Chain::new(base, &self.segments, |point| point.index < self.run.end.index);
        match chain.end().index {
            end if end < self.run.end.index => Err(format!("the segment after {}-*", Segment::prefix(end))),
            _ => Ok(Some(chain)),
        }
    }
}
