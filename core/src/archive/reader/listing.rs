//! Lists a history, and checks that listing against the bases.
//!
//! A store may end a listing early without saying so. A versioned bucket of SeaweedFS does once it has skipped 1,000
//! delete markers, which retention leaves at the start of a directory. So nothing counts as absent until a listing that
//! starts right before it lacks it, too.

use std::collections::BTreeSet;

use super::{Archive, Objects, Problem};
use crate::archive::catalog::Catalog;
use crate::archive::names::{BASES, Base, History, LOG, PARTS, RECEIPTS, Segment, parse_receipt};
use crate::archive::requests::MISSING;

/// A second listing ends after this many names if all are known, so that a gap costs one request.
const PROBE_NAMES: usize = 100;

/// Returns the names in a directory, relative to its history.
pub(super) fn list(objects: &dyn Objects, history: History, dir: &str) -> Result<BTreeSet<String>, String> {
    Ok(relative(history, &objects.list(&history.join(dir))?))
}

fn relative(history: History, names: &[String]) -> BTreeSet<String> {
    let prefix = history.join("");
    names.iter().filter_map(|name| name.strip_prefix(&prefix).map(String::from)).collect()
}

/// Adds what a listing of `dir` has after the name `after`.
fn list_again(
    objects: &dyn Objects,
    history: History,
    dir: &str,
    after: &str,
    names: &mut BTreeSet<String>,
) -> Result<(), String> {
    let list = |enough| objects.list_after(&history.join(dir), &history.join(after), enough);
    if !relative(history, &list(PROBE_NAMES)?).is_subset(names) {
        names.extend(relative(history, &list(usize::MAX)?));
    }
    Ok(())
}

/// Lists the bases and the log, and the log again wherever the chain from a base ends.
pub(super) fn list_catalog(objects: &dyn Objects, history: History) -> Result<Catalog, String> {
    // The bases come first, because each is stored after a segment that reaches it.
    let mut names = list(objects, history, BASES)?;
    names.append(&mut list(objects, history, LOG)?);
    let catalog = Catalog::new(&names);
    let count = names.len();
    for span in catalog.spans() {
        list_again(objects, history, LOG, &Segment::prefix(span.last.index), &mut names)?;
    }
    Ok(if names.len() == count { catalog } else { Catalog::new(&names) })
}

impl Archive<'_> {
    /// Notes each base as a problem that was stored, has not expired, and is gone together with its revisions.
    ///
    /// # Errors
    /// Returns the store's error.
    pub fn list_receipts(&mut self) -> Result<(), String> {
        let spans = self.spans();
        for at in list(self.objects, self.history, RECEIPTS)?.iter().filter_map(|name| parse_receipt(name)) {
            // A later one may have been stored since the bases were listed.
            let is_listed = self.catalog.newest.is_some_and(|newest| at.index <= newest.index);
            if is_listed && !spans.iter().any(|span| (span.bases[0].index..=span.last.index).contains(&at.index)) {
                let object = self.history.join(&format!("{BASES}/{:016}-*", at.index.0));
                let what = format!("it is missing; it had revision {}, and has not expired", at.revision);
                self.problems.push(Problem { object, what });
            }
        }
        Ok(())
    }

    /// Leaves out the bases of which a listing lacks a part, and notes that as a problem.
    ///
    /// # Errors
    /// Returns the store's error.
    pub fn list_parts(&mut self) -> Result<(), String> {
        let mut parts = list(self.objects, self.history, PARTS)?;
        for base in self.catalog.bases.clone() {
            let first_lost =
                |parts: &BTreeSet<String>| (0..base.parts).find(|it| !parts.contains(&base.part_name(*it)));
            let Some(number) = first_lost(&parts) else { continue };
            let after = number.checked_sub(1).map_or(Base::parts_prefix(base.at.index), |it| base.part_name(it));
            list_again(self.objects, self.history, PARTS, &after, &mut parts)?;
            if let Some(number) = first_lost(&parts) {
                self.problems
                    .push(Problem { object: self.history.join(&base.part_name(number)), what: MISSING.into() });
                self.catalog.bases.retain(|other| *other != base);
            }
        }
        Ok(())
    }
}
