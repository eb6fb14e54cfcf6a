//! Finds out with few reads what the given keys do not open.
//!
//! Damage hits single objects, but a missing key locks whole runs, with thousands of segments. A run of release 0.3.0
//! may have several keys, so a segment is skipped only if no usable base leads to it anyway.

use std::collections::BTreeSet;

use super::{Archive, Problem};
use crate::archive::catalog::Span;

impl Archive<'_> {
    /// Returns whether the object of a problem is intact, and only the given keys do not open it.
    pub fn is_locked(&self, problem: &Problem) -> bool {
        self.locked.contains(&problem.object)
    }

    /// Once an object has turned out to be locked, leaves out all that the keys cannot restore.
    pub(super) fn leave_out_locked(&mut self) -> Result<(), String> {
        if self.locked.is_empty() {
            return Ok(());
        }
        if !std::mem::replace(&mut self.has_tried_keys, true) {
            self.try_keys()?;
        }
        let spans = self.spans();
        self.catalog.segments.retain(|segment| {
            let reaches = |span: &Span| span.bases[0].index < segment.end.index && segment.after <= span.last.index;
            !self.locked_runs.contains(&segment.since) || spans.iter().any(reaches)
        });
        Ok(())
    }

    /// Reads one object of each base and of each run, so that the spans offer no revision that needs a missing key.
    fn try_keys(&mut self) -> Result<(), String> {
        for base in self.catalog.bases.clone() {
            if !self.read(vec![self.history.join(&base.name())], &mut |_| Ok(()))? {
                self.catalog.bases.retain(|other| *other != base);
            }
        }
        if self.catalog.bases.is_empty() {
            self.catalog.segments.clear();
        }
        let mut runs = BTreeSet::new();
        let mut firsts = self.catalog.segments.clone();
        firsts.retain(|segment| runs.insert(segment.since));
        firsts.into_iter().try_for_each(|first| self.read_segments(&[first], &mut |_, _| Ok(())).map(drop))
    }
}
