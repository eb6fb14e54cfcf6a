//! Reads a log back, piece by piece, and judges what it finds. Nothing is written.
//!
//! What a crash can leave behind: in the last segment, behind what was known to be durable, any subset of the sectors
//! that were in flight; files under temporary names; segments that were released. Everything else is damage. Damage
//! in what was durable is named, never repaired; behind that, it is cut off and told. See [`super`] for what the end of
//! a log can tell, and for the order of calls.

mod anew;
mod log;
mod salvage;
mod segment_reader;

use std::ops::Range;

use bytes::Bytes;

use crate::effect::{DiskAction, FileName, HaltReason};
use crate::input::{DiskError, Listing};
use crate::log::{Entry, HardState, SnapshotMeta};
use crate::types::{ClusterId, LogIndex, NodeId, Term};

use super::payload::put_header;
use super::segment::{SegmentName, segments_of};
use super::watermark::{WATERMARK_FILE_BYTES, Watermark, WatermarksRead, read_watermarks, watermark_file};
use super::writer::{FIRST_SEGMENT, TailStart, WriterStart};
use super::{WAL_DIR, WalConfig};

pub(crate) use anew::Anew;
use log::LogBuilder;
pub use salvage::{LogPart, Salvaged, salvage};
use segment_reader::{SegmentOutcome, SegmentReader};

/// Gives so many bytes of a file from an offset on; fewer only at its end.
pub type ReadFile<'a> = &'a dyn Fn(&str, u64, u64) -> Result<Bytes, DiskError>;

/// A log on its way from the disk.
#[derive(Debug)]
pub struct Recovery {
    config: WalConfig,
    leftovers: Vec<FileName>,
    released: Vec<SegmentName>,
    segments: Vec<(SegmentName, u64)>,
    watermarks: Option<WatermarksRead>,
    log: LogBuilder,
    stage: RecoveryStage,
    /// The read that was asked for and not yet answered.
    asked: Option<Range<u64>>,
    read_bytes: u64,
    total_bytes: u64,
}

#[derive(Debug)]
enum RecoveryStage {
    /// The durable marks are read.
    Watermarks,
    /// This one of the segments is read.
    Segment(usize, Box<SegmentReader>),
    /// Nothing is left to read; if no crash can have left the end as it is, why.
    Done(TailStart, Option<&'static str>),
}

/// A log that was read back.
#[derive(Clone, Debug)]
pub struct Recovered {
    /// Whether there was no log: the directory is fresh, or its creation was never completed.
    pub fresh: bool,
    /// Whose log it is. It decides, whatever the configuration says; that is for a fresh directory.
    pub node_id: NodeId,
    /// Of which cluster; likewise.
    pub cluster_id: ClusterId,
    /// The number of this life of the node, counted from 1; it counts once [`super::Writer::is_open`].
    pub boot: u64,
    /// The newest hard state. Its term and commit index are at least those that entries and marks prove.
    pub hard_state: HardState,
    /// The log goes on without a gap from here: the first entry, or the next one if there is none.
    pub first_index: LogIndex,
    /// The entries, all that the remaining segments hold, without gap.
    pub entries: Vec<Entry>,
    /// The marks of durable checkpoints, in the order in which they were written; the first may be {0, 0}.
    pub marks: Vec<SnapshotMeta>,
    /// What will be zeroed at the end of the log, if anything.
    pub cut: Option<CutTail>,
    /// In terms up to this one, the member may have acknowledged entries that are not in this log, because they were
    /// cut off now or in a life before. Nothing if it has an entry of a later term: then it has got them back.
    pub lost_until: Option<Term>,
    /// What [`super::Writer::open`] needs.
    pub start: WriterStart,
}

/// What stands behind the end of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CutTail {
    /// The segment.
    pub file: FileName,
    /// The end of the last intact record.
    pub offset: u64,
    /// Everything before this will be zeroed; behind it are zeros only.
    pub zero_until: u64,
    /// Nothing if a crash can have torn it. Otherwise why none can: it was whole once, and may have been acknowledged.
    pub rot: Option<&'static str>,
}

impl Recovered {
    /// The last index of the log: that of the last entry, or of the checkpoint on which it goes on.
    pub fn last_index(&self) -> LogIndex {
        LogIndex(self.first_index.0 - 1 + self.entries.len() as u64)
    }

    /// Whether a checkpoint at this index and term, together with the entries after it, is a whole log.
    pub fn continues_from(&self, index: LogIndex, term: Term) -> bool {
        let is_within = self.first_index.0 <= index.0 + 1 && index <= self.last_index();
        let entry = index.0.checked_sub(self.first_index.0).and_then(|at| self.entries.get(at as usize));
        is_within && entry.is_none_or(|entry| entry.term == term)
    }

    /// The newest checkpoint that the log goes on from, of those whose file is there.
    pub fn newest_checkpoint(&self, is_there: impl Fn(&SnapshotMeta) -> bool) -> Option<&SnapshotMeta> {
        let is_usable = |mark: &&SnapshotMeta| {
            mark.index > LogIndex(0) && self.continues_from(mark.index, mark.term) && is_there(mark)
        };
        self.marks.iter().rev().find(is_usable)
    }

    /// The entries after `index`, from which the log has to continue.
    pub fn entries_after(&self, index: LogIndex) -> &[Entry] {
        let skipped = (index.0 + 1).checked_sub(self.first_index.0).expect("the log continues from the checkpoint");
        &self.entries[skipped as usize..]
    }
}

impl Recovery {
    /// Reads the whole log of a data directory at once.
    ///
    /// # Errors
    /// As for a member that opens it.
    pub fn read(config: WalConfig, listing: &Listing, read: ReadFile<'_>) -> Result<Recovered, HaltReason> {
        let mut recovery = Recovery::new(config, listing);
        while let Some(DiskAction::Read { file, offset, len }) = recovery.next_read() {
            recovery.feed(read(&file, offset, len).map_err(|error| read_failed(&file, error))?)?;
        }
        recovery.finish()
    }

    /// Begins with the names and sizes of the files of the data directory. Files that are not the log's are ignored.
    pub fn new(config: WalConfig, listing: &Listing) -> Recovery {
        let is_leftover = |file: &&str| file.strip_prefix(WAL_DIR).is_some_and(|name| name.ends_with(".tmp"));
        let files = listing.files.iter().map(|(file, _)| file.as_str());
        let mut leftovers: Vec<FileName> = files.clone().filter(is_leftover).map(FileName::from).collect();
        leftovers.sort();
        let has_watermark_file = files.clone().any(|file| *file == *watermark_file());
        let segments = segments_of(listing);
        let mut recovery = Recovery {
            config,
            leftovers,
            released: Vec::new(),
            segments,
            watermarks: None,
            log: LogBuilder::default(),
            stage: RecoveryStage::Watermarks,
            asked: None,
            read_bytes: 0,
            total_bytes: 0,
        };
        if has_watermark_file {
            recovery.total_bytes = WATERMARK_FILE_BYTES;
        }
        recovery.total_bytes += recovery.segments.iter().map(|(_, size_bytes)| size_bytes).sum::<u64>();
        if !has_watermark_file {
            recovery.start_segment(0);
        }
        recovery
    }

    /// The next read, unless one is under way or nothing is left to read.
    pub fn next_read(&mut self) -> Option<DiskAction> {
        if self.asked.is_some() {
            return None;
        }
        let (file, range) = match &self.stage {
            RecoveryStage::Watermarks => (watermark_file(), 0..WATERMARK_FILE_BYTES),
            RecoveryStage::Segment(at, reader) => {
                (self.segments[*at].0.file(), reader.next_range(self.config.read_bytes_max))
            }
            RecoveryStage::Done(..) => return None,
        };
        let (offset, len) = (range.start, range.end - range.start);
        self.asked = Some(range);
        Some(DiskAction::Read { file, offset, len })
    }

    /// Takes the bytes of the read that was asked for; fewer only if the file ends there.
    pub fn feed(&mut self, bytes: Bytes) -> Result<(), HaltReason> {
        let asked = self.asked.take().expect("bytes come for a read that was asked for");
        let is_end = (bytes.len() as u64) < asked.end - asked.start;
        self.read_bytes += bytes.len() as u64;
        match &mut self.stage {
            RecoveryStage::Watermarks => self.take_watermarks(&bytes),
            RecoveryStage::Segment(at, reader) => {
                let at = *at;
                match reader.feed(&bytes, is_end, &mut self.log)? {
                    SegmentOutcome::More => Ok(()),
                    SegmentOutcome::End(tail, rot) if at + 1 == self.segments.len() => self.take_tail(tail, rot),
                    SegmentOutcome::End(..) => {
                        self.start_segment(at + 1);
                        Ok(())
                    }
                }
            }
            RecoveryStage::Done(..) => unreachable!("nothing was asked for"),
        }
    }

    /// Whether everything is read, so that [`Recovery::finish`] may be called.
    pub fn is_done(&self) -> bool {
        matches!(self.stage, RecoveryStage::Done(..))
    }

    /// Bytes read so far, and bytes to read at most; the end of the last segment is not read if it is empty.
    pub fn progress(&self) -> (u64, u64) {
        (self.read_bytes, self.total_bytes)
    }

    fn take_watermarks(&mut self, bytes: &Bytes) -> Result<(), HaltReason> {
        let Some(watermarks) = read_watermarks(bytes) else {
            return Err(damaged(&watermark_file(), 0, "both durability watermark slots are corrupt"));
        };
        self.watermarks = Some(watermarks);
        self.drop_released(watermarks.newest.first_segment);
        self.check_names(&watermarks.newest)?;
        self.start_segment(0);
        Ok(())
    }

    /// Segments before the first that counts were released; a crash may have kept any of them.
    fn drop_released(&mut self, first_segment: u64) {
        let released = self.segments.iter().take_while(|(name, _)| name.seq < first_segment).count();
        for (name, size_bytes) in self.segments.drain(..released) {
            self.released.push(name);
            self.total_bytes -= size_bytes;
        }
    }

    /// The segments have to follow each other without gap, from the first that counts to the durable one at least.
    fn check_names(&self, watermark: &Watermark) -> Result<(), HaltReason> {
        for (at, (name, _)) in self.segments.iter().enumerate() {
            let expected = watermark.first_segment + at as u64;
            if name.seq > expected {
                return Err(damaged(&name.file(), 0, &format!("preceding segment {expected:x} is missing")));
            }
            if name.seq < expected {
                return Err(damaged(&name.file(), 0, "two segments have the same sequence number"));
            }
        }
        if self.segments.last().is_none_or(|(name, _)| name.seq < watermark.durable.segment) {
            let what = format!("durable segment {:x} is missing", watermark.durable.segment);
            return Err(damaged(&watermark_file(), watermark.slot_offset(), &what));
        }
        Ok(())
    }

    fn start_segment(&mut self, at: usize) {
        let Some((name, size_bytes)) = self.segments.get(at).copied() else {
            self.stage = RecoveryStage::Done(TailStart::default(), None);
            return;
        };
        if at == 0 {
            self.log.begin(name);
        }
        let is_last = at + 1 == self.segments.len();
        let watermark = self.watermarks.map(|watermarks| watermarks.newest);
        let reader = SegmentReader::new(name, size_bytes, at == 0, is_last, watermark);
        self.stage = RecoveryStage::Segment(at, Box::new(reader));
    }

    fn take_tail(&mut self, tail: TailStart, rot: Option<&'static str>) -> Result<(), HaltReason> {
        if self.watermarks.is_none() {
            self.check_unfinished(&tail)?;
            // Its creation was not completed, so it counts as not begun.
            self.leftovers.extend(self.segments.drain(..).map(|(name, _)| name.file()));
            self.log = LogBuilder::default();
        }
        // Of a log that was never served from nothing can be lost.
        let rot = rot.filter(|_| self.watermarks.is_some());
        if let (Some(rot), Some(WatermarksRead { is_one_lost: true, .. })) = (rot, self.watermarks) {
            let what = format!("{rot}, and one of the two durability watermark slots is also corrupt");
            let file = self.segments.last().expect("its end was read").0.file();
            return Err(damaged(&file, tail.offset, &what));
        }
        self.stage = RecoveryStage::Done(tail, rot);
        Ok(())
    }

    /// Without marks no node ever served from here, so there can be nothing but a header, whole or not.
    fn check_unfinished(&self, tail: &TailStart) -> Result<(), HaltReason> {
        let is_first = self.segments.len() == 1 && self.segments[0].0.seq == 0;
        let mut header = Vec::new();
        let (node_id, cluster_id) = self.log.owner.unwrap_or((self.config.node_id, self.config.cluster_id));
        put_header(&mut header, &mut 0, node_id, cluster_id, true, HardState::default());
        if is_first && self.log.is_untouched() && tail.offset.max(tail.torn.end) <= header.len() as u64 {
            return Ok(());
        }
        Err(damaged(&watermark_file(), 0, "the durability watermark file is missing"))
    }

    /// What was read. Call it when no read is left; it fails if the parts do not fit together.
    pub fn finish(self) -> Result<Recovered, HaltReason> {
        let RecoveryStage::Done(tail, rot) = self.stage else { unreachable!("the log is not yet read") };
        let segments: Vec<SegmentName> = self.segments.iter().map(|(name, _)| *name).collect();
        let watermarks = self.watermarks.unwrap_or(WatermarksRead {
            newest: Watermark::default(),
            next_boot: 1,
            is_one_lost: false,
        });
        let fresh = segments.is_empty();
        let recorded_state = self.log.hard_state;
        let mut log = self.log.finish(segments.last().map(|name| name.file()), tail.offset)?;
        let cut = segments.last().filter(|_| !tail.torn.is_empty()).map(|name| CutTail {
            file: name.file(),
            offset: tail.torn.start,
            zero_until: tail.torn.end,
            rot,
        });
        let mut watermark = watermarks.newest;
        if rot.is_some() {
            watermark.lost_until = watermark.lost_until.max(watermark.term_max).max(log.hard_state.term);
        }
        let lost_until =
            (log.last_term() <= watermark.lost_until).then_some(watermark.lost_until).filter(|term| *term > Term(0));
        if let Some(lost_until) = lost_until {
            log.begin_term_after(lost_until);
        }
        let start = WriterStart {
            boot: watermarks.next_boot,
            leftovers: self.leftovers,
            // While the member may lack something, what they hold may be all that there is.
            released: if lost_until.is_none() { self.released } else { Vec::new() },
            segments,
            first_segment: FIRST_SEGMENT,
            tail,
            watermark,
            records_loss: watermark.lost_until > watermarks.newest.lost_until,
            hard_state: log.hard_state,
            recorded_state,
            last_index: log.last_index(),
            trailing_snapshot: log.trailing_snapshot,
            last_entry: log
                .last_entry
                .unwrap_or((watermarks.newest.durable.last_index, watermarks.newest.durable.last_term)),
        };
        let (node_id, cluster_id) = log.owner.unwrap_or((self.config.node_id, self.config.cluster_id));
        Ok(Recovered {
            fresh,
            node_id,
            cluster_id,
            boot: watermarks.next_boot,
            hard_state: log.hard_state,
            first_index: log.first_index,
            entries: log.entries,
            marks: log.snapshots,
            cut,
            lost_until,
            start,
        })
    }
}

/// Why a log cannot be read whose file the disk does not give.
pub(crate) fn read_failed(file: &str, error: DiskError) -> HaltReason {
    HaltReason::of_disk(format!("read {file}"), &error)
}

pub(super) fn damaged(file: &str, offset: u64, what: &str) -> HaltReason {
    HaltReason::Damaged { file: file.to_owned(), offset, what: what.to_owned() }
}
