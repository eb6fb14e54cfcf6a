//! A log that begins anew in the place of a damaged one, whose member gets everything back from the others.
//!
//! What the member may have promised is bounded by the terms in which it may have acted, and these the marks tell,
//! whatever the damage is. It goes on in a later term, as one does that lost the end of its log ([`super::super`]);
//! here the end is all of it. The damaged files stay until it has everything back: if the others are damaged, too,
//! they may hold the only copy.

use crate::log::{ConfState, HardState, SnapshotMeta};
use crate::types::{ClusterId, LogIndex, NodeId, Term};

use super::super::segment::SegmentName;
use super::super::watermark::{Watermark, WatermarksRead};
use super::super::writer::{TailStart, WriterStart};
use super::{Recovered, Recovery};

/// What has to be known of a damaged log to begin anew.
#[derive(Clone, Debug)]
pub(crate) struct Anew {
    owner: (NodeId, ClusterId),
    watermark: Watermark,
    next_boot: u64,
    /// The newest term that stands in what was read.
    seen: Term,
    last_segment: u64,
    /// Who voted last, as far as it was read.
    pub(crate) conf: Option<ConfState>,
}

/// Who voted at the newest of these checkpoints.
fn newest_conf(marks: &[SnapshotMeta]) -> Option<ConfState> {
    marks.iter().rev().find(|mark| mark.index > LogIndex(0)).map(|mark| mark.conf_state.clone())
}

impl Recovery {
    /// What this log leaves to begin with, wherever it is damaged. Nothing if no mark bounds the terms in which the
    /// member may have acted. Whose log it is the configuration says if the log does not: if that is wrong, nobody
    /// listens to the member.
    pub(crate) fn anew(&self) -> Option<Anew> {
        let WatermarksRead { newest: watermark, next_boot, is_one_lost } = self.watermarks?;
        let (last, _) = self.segments.last()?;
        (!is_one_lost).then_some(Anew {
            owner: self.log.owner.unwrap_or((self.config.node_id, self.config.cluster_id)),
            watermark,
            next_boot,
            seen: self.log.hard_state.term.max(self.log.last_term()),
            last_segment: last.seq,
            conf: newest_conf(&self.log.snapshots),
        })
    }
}

impl Recovered {
    /// The same of a log that is whole, and goes on from something that is not.
    pub(crate) fn anew(&self) -> Option<Anew> {
        Some(Anew {
            owner: (self.node_id, self.cluster_id),
            watermark: self.start.watermark,
            next_boot: self.boot,
            seen: self.hard_state.term,
            last_segment: self.start.segments.last()?.seq,
            conf: newest_conf(&self.marks),
        })
    }

    /// Whether the member has nothing yet of what it may have had.
    pub(crate) fn is_anew(&self) -> bool {
        self.lost_until.is_some() && self.hard_state.commit == LogIndex(0)
    }

    /// Whether a segment belongs to this log.
    pub(crate) fn has_segment(&self, file: &str) -> bool {
        self.start.segments.iter().chain([&self.start.first_segment]).any(|segment| *segment.file() == *file)
    }
}

impl Anew {
    /// The log that begins.
    pub(crate) fn into_recovered(self) -> Recovered {
        let Anew { owner: (node_id, cluster_id), watermark, next_boot, seen, last_segment, conf: _ } = self;
        let lost = watermark.lost_until.max(watermark.term_max).max(seen);
        let hard_state = HardState { term: lost.next(), ..HardState::default() };
        let first_segment = SegmentName { seq: last_segment + 1, index: LogIndex(0) };
        let start = WriterStart {
            boot: next_boot,
            leftovers: Vec::new(),
            released: Vec::new(),
            segments: Vec::new(),
            first_segment,
            tail: TailStart::default(),
            watermark: Watermark { lost_until: lost, ..watermark },
            records_loss: false,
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
            marks: Vec::new(),
            cut: None,
            lost_until: Some(lost),
            start,
        }
    }
}
