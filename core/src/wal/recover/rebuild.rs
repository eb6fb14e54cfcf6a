//! Replaces a corrupt WAL with an empty one, so that the member can rebuild its state from its peers.
//!
//! The durability watermark bounds the terms in which the member may have voted or acknowledged entries, regardless of
//! the damage. The member restarts in a later term, as it does after losing the tail of its WAL (see [`super::super`]);
//! here the whole WAL is lost. The corrupt files are kept until the rebuild completes, because they may hold the only
//! copy if the peers are damaged too.

use crate::effect::FileName;
use crate::log::{ConfState, HardState, SnapshotMeta};
use crate::types::{ClusterId, LogIndex, NodeId, Term};

use super::super::segment::SegmentName;
use super::super::watermark::{Membership, Watermark, WatermarksRead};
use super::super::writer::{KeysInUse, TailStart, WriterStart};
use super::{Evicted, Recovered, Recovery};

/// The information from a corrupt WAL that is needed to start an empty one in its place.
#[derive(Clone, Debug)]
pub(crate) struct Rebuild {
    owner: (NodeId, ClusterId),
    watermark: Watermark,
    next_boot: u64,
    /// The highest term in the records that could be read.
    seen: Term,
    last_segment: u64,
    /// The old WAL's temporary files. The new one needs their space.
    leftovers: Vec<FileName>,
    /// The newest Raft configuration that could be read.
    pub(crate) conf: Option<ConfState>,
}

/// Returns the Raft configuration of the newest of these snapshot records.
fn newest_conf(marks: &[SnapshotMeta]) -> Option<ConfState> {
    marks.iter().rev().find(|mark| mark.index > LogIndex(0)).map(|mark| mark.conf_state.clone())
}

impl Recovery {
    /// Returns what is needed to replace this WAL with an empty one, or `None` if no valid watermark bounds the terms
    /// in which the member may have acted. If the WAL's metadata is unreadable, the configured IDs are used; should
    /// those be wrong, the peers reject the member.
    pub(crate) fn rebuild(&self) -> Option<Rebuild> {
        let WatermarksRead { newest: watermark, next_boot, is_one_lost, .. } = self.watermarks?;
        let (last, _) = self.segments.last()?;
        (!is_one_lost).then_some(Rebuild {
            owner: self.log.owner.unwrap_or((self.config.node_id, self.config.cluster_id)),
            watermark,
            next_boot,
            seen: self.log.hard_state.term.max(self.log.last_term()),
            last_segment: last.seq,
            leftovers: self.leftovers.clone(),
            conf: newest_conf(&self.log.snapshots),
        })
    }
}

impl Recovered {
    /// Returns what is needed to replace this WAL with an empty one, when it is valid but its checkpoint is not.
    pub(crate) fn rebuild(&self) -> Option<Rebuild> {
        Some(Rebuild {
            owner: (self.node_id, self.cluster_id),
            watermark: self.start.watermark,
            next_boot: self.boot,
            seen: self.hard_state.term,
            last_segment: self.start.segments.last()?.seq,
            leftovers: self.start.leftovers.clone(),
            conf: newest_conf(&self.marks),
        })
    }

    /// Returns the membership that the watermark records, if any.
    pub(crate) fn membership(&self) -> Option<Membership> {
        self.start.watermark.membership
    }

    /// Returns whether the member is rebuilding from its peers and has not got any committed entry back yet.
    pub(crate) fn is_rebuilding(&self) -> bool {
        self.lost_until.is_some() && self.hard_state.commit == LogIndex(0)
    }

    /// Returns whether `file` is a segment of this WAL.
    pub(crate) fn has_segment(&self, file: &str) -> bool {
        let created = self.start.segments.is_empty().then_some(&self.start.first_segment);
        self.start.segments.iter().chain(created).any(|segment| *segment.file() == *file)
    }
}

impl Rebuild {
    /// Returns the membership that the watermark records, if any.
    pub(crate) fn membership(&self) -> Option<Membership> {
        self.watermark.membership
    }

    /// Returns the empty WAL that replaces the corrupt one.
    pub(crate) fn into_recovered(self) -> Recovered {
        let Rebuild { owner: (node_id, cluster_id), watermark, next_boot, seen, last_segment, leftovers, conf: _ } =
            self;
        let lost = watermark.lost_until.max(watermark.term_max).max(seen);
        let hard_state = HardState { term: lost.next(), ..HardState::default() };
        let first_segment = SegmentName { seq: last_segment + 1, index: LogIndex(0) };
        let start = WriterStart {
            boot: next_boot,
            leftovers,
            released: Vec::new(),
            segments: Vec::new(),
            first_segment,
            tail: TailStart::default(),
            watermark: Watermark { lost_until: lost, ..watermark },
            records_loss: false,
            keys: KeysInUse::default(),
            hard_state,
            recorded_state: HardState::default(),
            last_index: LogIndex(0),
            last_entry: (LogIndex(0), Term(0)),
            trailing_snapshot: None,
        };
        Recovered {
            fresh: false,
            node_id,
            cluster_id,
            boot: next_boot,
            hard_state,
            first_index: LogIndex(1),
            entries: Vec::new(),
            evicted: Evicted::default(),
            is_live_copy: false,
            marks: Vec::new(),
            cut: None,
            lost_until: Some(lost),
            start,
        }
    }
}
