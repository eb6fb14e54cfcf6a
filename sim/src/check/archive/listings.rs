//! The rule for a store that lists too little.

use detcd_core::archive::{Archive, Fetched, History, Objects, Span};
use detcd_core::encryption::Keyring;

use super::Store;
use crate::check::{Finding, Source};
use crate::prng::below;

/// A store whose listings from the start of the log or the parts end at a random name, as among delete markers.
struct ShortListings<'a> {
    objects: &'a Store,
    draw: u64,
}

impl Objects for ShortListings<'_> {
    fn histories(&self) -> Vec<History> {
        self.objects.histories()
    }

    fn list(&self, dir: &str) -> Result<Vec<String>, String> {
        let mut names = self.objects.list(dir)?;
        if dir.ends_with("/log") || dir.ends_with("/parts") {
            names.truncate(below(self.draw, names.len().max(1) as u64) as usize);
        }
        Ok(names)
    }

    fn list_after(&self, dir: &str, after: &str, enough: usize) -> Result<Vec<String>, String> {
        self.objects.list_after(dir, after, enough)
    }

    fn fetch(&self, names: Vec<String>) -> Fetched<'_> {
        self.objects.fetch(names)
    }
}

/// Compares what the reader offers with complete listings and with short ones.
pub(super) fn check_short_listings(objects: &Store, history: History, draw: u64) -> Result<(), Finding> {
    let offered = |objects: &dyn Objects| -> Result<Vec<_>, String> {
        let mut archive = Archive::open(objects, history, &Keyring::default())?;
        archive.list_parts()?;
        Ok(archive.spans().iter().map(|Span { bases, last, .. }| bases[0].index.0..=last.index.0).collect())
    };
    let expected = offered(objects)?;
    match offered(&ShortListings { objects, draw })? {
        found if found == expected => Ok(()),
        found => Err(finding!("with short listings, the archive offers the entries {found:?}")
            .although(Source::Archive, format!("it has {expected:?}"))),
    }
}
