//! WAL recovery: reads the WAL incrementally and validates it. Nothing is written.
//!
//! A crash can leave temporary files, released segments, and any subset of the in-flight sectors at the end of the last
//! segment. Anything else is corruption. Corruption before the durability watermark is an error; after the watermark,
//! the tail is truncated and the loss is reported. See [`super`] for the rules and the call order.

mod decryption;
mod evicted;
mod log;
mod outline;
mod rebuild;
mod salvage;
mod segment_reader;

use std::ops::Range;

use bytes::Bytes;

use crate::effect::{DiskAction, FileName, HaltReason};
use crate::input::{DiskError, Listing};
use crate::log::{Entry, HardState, SnapshotMeta};
use crate::types::{ClusterId, LogIndex, NodeId, Term};

use super::payload::put_header;
use super::sealed::header_overhead_bytes;
use super::segment::{SegmentName, segments_of};
use super::watermark::{WATERMARK_FILE_BYTES, Watermark, WatermarksRead, read_watermarks, watermark_file};
use super::writer::{FIRST_SEGMENT, TailStart, WriterStart};
use super::{WAL_DIR, WalConfig, is_marks_link};

use decryption::Decryption;
use evicted::Evicted;
use log::{LogBuilder, RecordLocation};
pub(crate) use outline::EntryReader;
pub(crate) use rebuild::Rebuild;
use salvage::owner_of;
pub use salvage::{LogPart, Salvaged, salvage};
use segment_reader::{SegmentOutcome, SegmentReader};

/// A callback that reads from a file, given its name, an offset and a length. It returns fewer bytes only at the end of
/// the file.
pub type ReadFile<'a> = &'a dyn Fn(&str, u64, u64) -> Result<Bytes, DiskError>;

/// The state of a WAL recovery in progress.
#[derive(Debug)]
pub struct Recovery {
    config: WalConfig,
    leftovers: Vec<FileName>,
    released: Vec<SegmentName>,
    segments: Vec<(SegmentName, u64)>,
    watermarks: Option<WatermarksRead>,
    /// The links to the watermark file.
    links: Vec<String>,
    is_live_copy: bool,
    /// A gap among the segments. It is reported after the first header is read, because a rebuild needs its IDs.
    gap: Option<HaltReason>,
    log: LogBuilder,
    stage: RecoveryStage,
    /// The byte range of the outstanding read.
    asked: Option<Range<u64>>,
    read_bytes: u64,
    total_bytes: u64,
}

#[derive(Debug)]
enum RecoveryStage {
    /// The watermark file is being read.
    Watermarks,
    /// The watermark file is being read again through its hard link, to detect a copy of a running member.
    Link(WatermarksRead),
    /// The segment at this index of `segments` is being read.
    Segment(usize, Box<SegmentReader>),
    /// Everything is read. Holds the tail, and a description of its corruption if a crash cannot explain it.
    Done(TailStart, Option<&'static str>),
}

/// The contents of a recovered WAL.
#[derive(Clone, Debug)]
pub struct Recovered {
    /// Whether no WAL was found, because the directory is new or the WAL's creation never completed.
    pub fresh: bool,
    /// The member ID stored in the WAL. The configured ID is used only if there was no WAL.
    pub node_id: NodeId,
    /// The cluster ID stored in the WAL. The configured ID is used only if there was no WAL.
    pub cluster_id: ClusterId,
    /// The number of this boot, counted from 1. It is durable once [`super::Writer::is_open`].
    pub boot: u64,
    /// The newest hard state, with its term and commit index raised to what the entries and snapshot records prove.
    pub hard_state: HardState,
    /// The index of the first entry, or of the next entry to append if there are none.
    pub first_index: LogIndex,
    /// All entries in the live segments, with consecutive indexes. A node's own recovery evicts the older ones.
    pub entries: Vec<Entry>,
    evicted: Evicted,
    /// Whether the files were copied while the member wrote to them.
    pub(crate) is_live_copy: bool,
    /// The snapshot records in write order, one per durable checkpoint. The first may be at index 0 and term 0.
    #[doc(alias = "snapshot_records")]
    pub marks: Vec<SnapshotMeta>,
    /// The invalid tail that will be zeroed, if there is one.
    pub cut: Option<CutTail>,
    /// If set, the member may have acknowledged entries in terms up to this one that were truncated in this boot or an
    /// earlier one. It is `None` once the log has an entry of a later term, which completes the repair.
    pub lost_until: Option<Term>,
    /// The argument for [`super::Writer::open`].
    pub start: WriterStart,
}

/// The torn or corrupt bytes after the last valid record of a WAL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CutTail {
    /// The segment file.
    pub file: FileName,
    /// The end of the last valid record.
    pub offset: u64,
    /// The end of the range that will be zeroed. The file has only zeros after it.
    pub zero_until: u64,
    /// `None` if a crash can have torn the tail. Otherwise a description of the corruption; the record was then fully
    /// written once, and may have been acknowledged.
    pub rot: Option<&'static str>,
}

impl Recovered {
    /// Returns whether the member was writing encrypted records.
    pub(crate) fn is_encrypted(&self) -> bool {
        self.start.watermark.key.is_some()
    }

    /// Returns the index of the last entry, or of the checkpoint that the log continues from if it has no entries.
    pub fn last_index(&self) -> LogIndex {
        LogIndex(self.first_index.0 - 1 + self.entries.len() as u64)
    }

    /// Returns whether the log continues without a gap or conflict from a checkpoint at this index and term.
    pub fn continues_from(&self, index: LogIndex, term: Term) -> bool {
        let is_within = self.oldest_index().0 <= index.0 + 1 && index <= self.last_index();
        is_within && self.term_of(index).is_none_or(|found| found == term)
    }

    /// Returns the newest checkpoint that the log continues from, among those for which `is_there` finds the file.
    pub fn newest_checkpoint(&self, is_there: impl Fn(&SnapshotMeta) -> bool) -> Option<&SnapshotMeta> {
        let is_usable = |mark: &&SnapshotMeta| {
            mark.index > LogIndex(0) && self.continues_from(mark.index, mark.term) && is_there(mark)
        };
        self.marks.iter().rev().find(is_usable)
    }

    /// Returns the entries after `index`. The log must continue from that index.
    pub fn entries_after(&self, index: LogIndex) -> &[Entry] {
        let skipped = (index.0 + 1).checked_sub(self.first_index.0).expect("the log continues from the checkpoint");
        &self.entries[skipped as usize..]
    }

    /// Returns the entries in memory that lead to the state at `meta`, if the WAL has the last of them. By Raft's Log
    /// Matching property, they are then the committed ones.
    pub(crate) fn entries_up_to(&self, meta: &SnapshotMeta) -> Option<&[Entry]> {
        let entries = self.entries.get(..=usize::try_from(meta.index.0.checked_sub(self.first_index.0)?).ok()?)?;
        (entries.last()?.term == meta.term).then_some(entries)
    }
}

impl Recovery {
    /// Recovers the whole WAL of a data directory synchronously.
    ///
    /// # Errors
    /// Fails if a file cannot be read, or is corrupt in a way that would fail a member's recovery.
    pub fn read(config: WalConfig, listing: &Listing, read: ReadFile<'_>) -> Result<Recovered, HaltReason> {
        let mut recovery = Recovery::new(config, listing);
        while recovery.read_more(read)? {}
        recovery.finish()
    }

    /// Starts a recovery from the data directory's listing. Files that do not belong to the WAL are ignored.
    pub fn new(config: WalConfig, listing: &Listing) -> Recovery {
        let is_leftover = |file: &&str| file.strip_prefix(WAL_DIR).is_some_and(|name| name.ends_with(".tmp"));
        let files = listing.files.iter().map(|(file, _)| file.as_str());
        let mut leftovers: Vec<FileName> = files.clone().filter(is_leftover).map(FileName::from).collect();
        leftovers.sort();
        let has_watermark_file = listing.has(&watermark_file());
        let links = files.clone().filter(|file| is_marks_link(file)).map(String::from).collect();
        let segments = segments_of(listing);
        let log = LogBuilder { decryption: Decryption::new(config.keyring.clone()), ..LogBuilder::default() };
        let mut recovery = Recovery {
            config,
            leftovers,
            released: Vec::new(),
            segments,
            watermarks: None,
            links,
            is_live_copy: false,
            gap: None,
            log,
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

    /// Returns the next read to perform, or `None` if one is outstanding or recovery has read everything.
    pub fn next_read(&mut self) -> Option<DiskAction> {
        if self.asked.is_some() {
            return None;
        }
        let (file, range) = match &self.stage {
            RecoveryStage::Link(watermarks) => (watermarks.link().into(), 0..WATERMARK_FILE_BYTES),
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

    /// Processes the result of the outstanding read. `bytes` may be short only at the end of the file.
    pub fn feed(&mut self, bytes: Bytes) -> Result<(), HaltReason> {
        let asked = self.asked.take().expect("bytes come for a read that was asked for");
        let is_end = (bytes.len() as u64) < asked.end - asked.start;
        self.read_bytes += bytes.len() as u64;
        if asked.start == 0 {
            self.check_owner(&bytes)?;
        }
        match &mut self.stage {
            &mut RecoveryStage::Link(mut watermarks) => {
                if let Some(link) = read_watermarks(&bytes).filter(|link| watermarks.is_live_copy(link)) {
                    self.is_live_copy = true;
                    watermarks.rewind_to(&link);
                }
                self.start_segments(watermarks)
            }
            RecoveryStage::Watermarks => self.take_watermarks(&bytes),
            RecoveryStage::Segment(at, reader) => {
                let at = *at;
                let outcome = reader.feed(bytes, is_end, &mut self.log);
                let gap = self.gap.take().filter(|_| !matches!(outcome, Err(HaltReason::Encryption { .. })));
                match gap.map_or(outcome, Err)? {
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

    /// Fails if `header` is that of a segment with other IDs than the earlier ones, unless those are the configured
    /// IDs. The broken checksum chain would otherwise start a rebuild under the IDs of a foreign first segment.
    fn check_owner(&mut self, header: &Bytes) -> Result<(), HaltReason> {
        let RecoveryStage::Segment(at, _) = self.stage else { return Ok(()) };
        let is_doubtful = self.log.owner.is_some_and(|owner| owner != (self.config.node_id, self.config.cluster_id));
        let Some(owner) = owner_of(header).filter(|_| is_doubtful) else { return Ok(()) };
        self.log.take_owner(owner, RecordLocation { file: &self.segments[at].0.file(), offset: 0 })
    }

    /// Returns whether everything has been read, so that [`Recovery::finish`] may be called.
    pub fn is_done(&self) -> bool {
        matches!(self.stage, RecoveryStage::Done(..))
    }

    /// Returns whether the files were copied while their member wrote to them. Reads only the watermarks.
    pub(crate) fn is_live_copy(listing: &Listing, read: ReadFile<'_>) -> bool {
        let watermarks_in = |file: &str| read_watermarks(&read(file, 0, WATERMARK_FILE_BYTES).ok()?);
        let Some(watermarks) = watermarks_in(&watermark_file()) else { return false };
        let link = watermarks.link();
        listing.has(&link) && watermarks_in(&link).is_some_and(|link| watermarks.is_live_copy(&link))
    }

    /// Returns the bytes read so far and an upper bound on the total. The unused end of the last segment is not read.
    pub fn progress(&self) -> (u64, u64) {
        (self.read_bytes, self.total_bytes)
    }

    fn take_watermarks(&mut self, bytes: &Bytes) -> Result<(), HaltReason> {
        let Some(watermarks) = read_watermarks(bytes) else {
            return Err(damaged(&watermark_file(), 0, "both durability watermark slots are corrupt"));
        };
        // Check the key before reading any segment. Corruption may hide a segment's key record, and a repair must not
        // start with the wrong key.
        if let Some(Err(error)) = watermarks.newest.key.map(|key| self.config.keyring.get(key)) {
            return Err(HaltReason::Encryption { file: WAL_DIR.into(), offset: 0, error });
        }
        if !self.links.contains(&watermarks.link()) {
            return self.start_segments(watermarks);
        }
        self.total_bytes += WATERMARK_FILE_BYTES;
        self.stage = RecoveryStage::Link(watermarks);
        Ok(())
    }

    fn start_segments(&mut self, watermarks: WatermarksRead) -> Result<(), HaltReason> {
        self.watermarks = Some(watermarks);
        self.drop_released(watermarks.newest.first_segment);
        match self.check_names(&watermarks) {
            Err(gap) if self.segments.is_empty() => return Err(gap),
            checked => self.gap = checked.err(),
        }
        self.start_segment(0);
        Ok(())
    }

    /// Sets aside the released segments before `first_segment`. A crash may have prevented their removal.
    fn drop_released(&mut self, first_segment: u64) {
        let released = self.segments.iter().take_while(|(name, _)| name.seq < first_segment).count();
        for (name, size_bytes) in self.segments.drain(..released) {
            self.released.push(name);
            self.total_bytes -= size_bytes;
        }
    }

    /// Checks that the segments are consecutive, from the first live one to at least the one with the watermark.
    fn check_names(&self, watermarks: &WatermarksRead) -> Result<(), HaltReason> {
        let watermark = &watermarks.newest;
        for (at, (name, _)) in self.segments.iter().enumerate() {
            let expected = watermark.first_segment + at as u64;
            // The corrupt slot may have been the one that released the segment.
            if name.seq > expected && at == 0 && watermarks.is_one_lost {
                let what = format!("a watermark slot is corrupt, and the other one needs missing segment {expected:x}");
                return Err(damaged(&watermark_file(), watermark.other_slot_offset(), &what));
            }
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
        // A gap in a live copy may be followed by records at any distance, all of which have to be zeroed.
        let watermark = self.watermarks.map(|WatermarksRead { newest, is_rewound, .. }| match is_rewound {
            true => Watermark { in_flight_bytes_max: u64::MAX, ..newest },
            false => newest,
        });
        let reader = SegmentReader::new(name, size_bytes, at == 0, is_last, watermark);
        self.stage = RecoveryStage::Segment(at, Box::new(reader));
    }

    fn take_tail(&mut self, tail: TailStart, rot: Option<&'static str>) -> Result<(), HaltReason> {
        if self.watermarks.is_none() {
            self.check_unfinished(&tail)?;
            // Without a watermark file, the WAL's creation never completed. Discard it and start over.
            self.leftovers.extend(self.segments.drain(..).map(|(name, _)| name.file()));
            self.log = LogBuilder::default();
        }
        // No node has served from such a WAL, so its corruption cannot have lost anything.
        let rot = rot.filter(|_| self.watermarks.is_some());
        // A crash cannot tear a watermark slot, so an invalid one is corrupt. It may have proved that this seemingly
        // torn record was durable.
        let invalid = rot.or((!tail.torn.is_empty()).then_some("the last record is incomplete"));
        if let (Some(rot), Some(WatermarksRead { is_one_lost: true, .. })) = (invalid, self.watermarks) {
            let what = format!("{rot}, and one of the two slots of {} is corrupt", watermark_file());
            let file = self.segments.last().expect("its end was read").0.file();
            return Err(damaged(&file, tail.offset, &what));
        }
        self.stage = RecoveryStage::Done(tail, rot);
        Ok(())
    }

    /// Without a watermark file, no node has ever served from this WAL, so it may hold at most a (possibly torn)
    /// header.
    fn check_unfinished(&self, tail: &TailStart) -> Result<(), HaltReason> {
        let is_first = self.segments.len() == 1 && self.segments[0].0.seq == 0;
        let mut header = Vec::new();
        let (node_id, cluster_id) = self.log.owner.unwrap_or((self.config.node_id, self.config.cluster_id));
        put_header(&mut header, &mut 0, node_id, cluster_id, true, HardState::default());
        let overhead_bytes = self.log.decryption.in_use().tail.map_or(0, |_| header_overhead_bytes());
        if is_first && self.log.is_untouched() && tail.offset.max(tail.torn.end) <= header.len() as u64 + overhead_bytes
        {
            return Ok(());
        }
        Err(damaged(&watermark_file(), 0, "the durability watermark file is missing"))
    }

    /// Returns the recovered WAL, or an error if its contents are inconsistent. Call it once [`Recovery::is_done`].
    pub fn finish(self) -> Result<Recovered, HaltReason> {
        let RecoveryStage::Done(tail, rot) = self.stage else { unreachable!("the log is not yet read") };
        let segments: Vec<SegmentName> = self.segments.iter().map(|(name, _)| *name).collect();
        let watermarks = self.watermarks.unwrap_or(WatermarksRead {
            newest: Watermark::default(),
            next_boot: 1,
            is_one_lost: false,
            is_rewound: false,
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
            // During a repair, keep the released segments: they may hold the only copy of the lost entries.
            released: if lost_until.is_none() { self.released } else { Vec::new() },
            segments,
            first_segment: FIRST_SEGMENT,
            tail,
            watermark,
            records_loss: watermark.lost_until > watermarks.newest.lost_until,
            hard_state: log.hard_state,
            recorded_state,
            keys: log.decryption.in_use(),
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
            evicted: log.evicted,
            is_live_copy: self.is_live_copy,
            marks: log.snapshots,
            cut,
            lost_until,
            start,
        })
    }
}

/// Returns the halt reason for a failed read of `file`.
pub(crate) fn read_failed(file: &str, error: DiskError) -> HaltReason {
    HaltReason::of_disk(format!("read {file}"), &error)
}

pub(super) fn damaged(file: &str, offset: u64, what: &str) -> HaltReason {
    HaltReason::Damaged { file: file.to_owned(), offset, what: what.to_owned() }
}
