//! A base image that is being uploaded, part by part.

use crate::archive::backlog::MemberState;
use crate::archive::names::Base;
use crate::log::SnapshotMeta;
use crate::pinned::Pinned;
use crate::snapshot::SnapshotWriter;
use crate::state_machine::{Position, Record, Unreadable};
use crate::time::Instant;

/// A part has at least this many chunks, so that it exceeds its intended size by little.
const CHUNKS_PER_PART: usize = 16;

/// It holds a view of the store, which keeps overwritten data in memory.
#[derive(Debug)]
pub(super) struct BaseUpload {
    /// `parts` counts those that are stored.
    pub base: Base,
    /// When it began, or stored its last part.
    pub progressed_at: Instant,
    /// It is set by the first measurement of the memory.
    pub pinned: Option<Pinned>,
    writer: SnapshotWriter,
    /// The record at which the last base has failed. It is read first, so that no part is stored in vain.
    suspect: Option<Record>,
    /// The part that is to be stored next, and whether it is the last.
    part: Option<(Vec<u8>, bool)>,
}

impl BaseUpload {
    pub fn begin(member: &MemberState<'_>, upload: u64, suspect: Option<Position>) -> BaseUpload {
        let view = member.view;
        // A restore begins a new log, so it needs only the current term, to start above it.
        let meta = SnapshotMeta { index: view.applied(), term: member.status.term, conf_state: view.conf_state() };
        let writer = SnapshotWriter::new(view.clone(), meta, view.cluster_id());
        let base = Base { at: member.point(), upload, parts: 0 };
        let suspect = suspect.and_then(|at| view.store.mvcc.history.get(at)).cloned();
        BaseUpload { base, progressed_at: member.now, pinned: None, writer, suspect, part: None }
    }

    /// Returns the name and the contents of the first part that is not stored.
    ///
    /// # Errors
    /// Fails if a value cannot be read from disk. The upload must be abandoned then.
    pub fn next_part(&mut self, about_bytes: usize) -> Result<(String, &[u8]), Box<Unreadable>> {
        let part = match self.part.take() {
            Some(part) => part,
            None => self.write_part(about_bytes)?,
        };
        let (plain, is_last) = self.part.insert(part);
        Ok((if *is_last { self.base.name() } else { self.base.part_name(self.base.parts) }, plain))
    }

    fn write_part(&mut self, about_bytes: usize) -> Result<(Vec<u8>, bool), Box<Unreadable>> {
        if let Some(suspect) = self.suspect.take() {
            suspect.try_value()?;
        }
        let mut plain = Vec::new();
        while plain.len() < about_bytes {
            let Some(chunk) = self.writer.try_next_chunk(about_bytes / CHUNKS_PER_PART)? else {
                return Ok((plain, true));
            };
            plain.extend_from_slice(&chunk);
        }
        Ok((plain, false))
    }

    /// Returns the parts that nothing will refer to. A failed upload of the base itself may have taken effect.
    pub fn abandon(self) -> Vec<String> {
        match self.part {
            Some((_, true)) => Vec::new(),
            _ => (0..self.base.parts).map(|number| self.base.part_name(number)).collect(),
        }
    }

    /// Notes that the part is stored. Returns whether the base is complete.
    pub fn part_stored(&mut self, now: Instant) -> bool {
        let (_, is_last) = self.part.take().expect("a part was requested");
        self.base.parts += u64::from(!is_last);
        self.progressed_at = now;
        is_last
    }
}
