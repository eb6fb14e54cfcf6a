//! Reads facts of a history from single objects: its highest term, above which a restored cluster starts, and the
//! source of a standby.

use super::Archive;
use crate::snapshot::{read_header, read_standby_source};
use crate::types::{ClusterId, Term};

impl Archive<'_> {
    /// Returns the highest term in the newest segment and the newest base, or `None` if neither can be read or has one.
    /// Up to release 0.4.0, all bases have term 1.
    ///
    /// # Errors
    /// Returns the store's error.
    pub fn highest_term(&mut self) -> Result<Option<Term>, String> {
        let mut highest = Term(0);
        let segment = self.catalog.segments.iter().copied().max_by_key(|segment| segment.end.index);
        self.read_segments(segment.as_slice(), &mut |_, contents| {
            highest = contents.entries.last().map_or(highest, |entry| entry.term);
            Ok(())
        })?;
        let first_part = self.catalog.bases.last().and_then(|base| base.object_names().next());
        self.read(first_part.iter().map(|name| self.history.join(name)).collect(), &mut |plain| {
            highest = highest.max(read_header(&plain).map_err(|error| error.to_string())?.meta.term);
            Ok(())
        })?;
        Ok((highest > Term(1)).then_some(highest))
    }

    /// Returns the source of the cluster, if it was a standby at its newest base.
    ///
    /// # Errors
    /// Returns the store's error.
    pub fn standby_source(&mut self) -> Result<Option<ClusterId>, String> {
        let mut source = None;
        let first_part = self.catalog.bases.last().and_then(|base| base.object_names().next());
        self.read(first_part.iter().map(|name| self.history.join(name)).collect(), &mut |plain| {
            source = read_standby_source(&plain);
            Ok(())
        })?;
        Ok(source)
    }
}
