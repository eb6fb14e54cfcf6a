//! Keeps the log for a snapshot's recipient in value files, because the transfer of a store that exceeds the memory can
//! take more writes than fit there.
//!
//! Each piece of the log is one value, so it has a value's checksum and encryption. Nothing durable refers to these
//! files. If one cannot be read, or the disk is full, all are dropped, and the follower gets another snapshot.

use std::collections::{BTreeMap, BTreeSet};

use crate::effect::Outputs;
use crate::log::Entry;
use crate::mark::Mark;
use crate::node::context::NodeContext;
use crate::node::log::Log;
use crate::state_machine::record::{Contents, Lineage};
use crate::state_machine::{Position, Record};
use crate::types::{LogIndex, Term};
use crate::values::builder::{Builder, Considered};
use crate::values::directory::{Fetched, Purpose};
use crate::values::new_file::NewFile;
use crate::wal::{decode_entries, encode_entries};

/// What an entry counts for beside its data. It exceeds its overhead in a message, so a piece makes one message.
const ENTRY_BYTES: u64 = 64;

/// The pieces of the log on disk.
#[derive(Default)]
pub(crate) struct SpilledLog {
    /// The record of each durable piece, by its last index, and the sum of their sizes.
    pieces: BTreeMap<LogIndex, Record>,
    bytes: u64,
    /// The pieces that are being read.
    reading: BTreeSet<LogIndex>,
    stall: Stall,
    pub(super) file: Option<NewFile>,
    /// The position before that file's first piece, and the last index and the term of each of its pieces.
    written: ((LogIndex, Term), Vec<(LogIndex, Term)>),
}

/// Detects a follower that acknowledges nothing.
#[derive(Default)]
struct Stall {
    needed: LogIndex,
    /// The tick of its last progress or of the last report, and the number of ticks until the next report.
    since_tick: u64,
    wait_ticks: u64,
}

impl Stall {
    /// Returns true after an election timeout without progress. The wait then doubles, because the link may be slow.
    fn is_due(&mut self, log: &Log, needed: LogIndex) -> bool {
        if needed != self.needed {
            *self = Stall { needed, since_tick: log.ticks, wait_ticks: log.consensus.election_ticks() };
        }
        let is_due = log.ticks - self.since_tick >= self.wait_ticks;
        if is_due {
            self.since_tick = log.ticks;
            self.wait_ticks *= 2;
        }
        is_due
    }
}

/// Adds a piece to a file, as the value of a record at the piece's last index.
fn add_piece(builder: &mut Builder, entries: &[Entry]) {
    let mut value = Vec::new();
    encode_entries(entries, &mut value);
    let revision = entries.last().expect("a piece has entries").index.0.cast_signed();
    let at = Position::first_of(revision);
    let contents = Contents { key: b"log", value: &value, at, create_revision: revision, version: 1, lease: 0 };
    builder.add(&Record::new(&contents, Lineage::default()), &value);
}

impl SpilledLog {
    pub(crate) fn is_empty(&self) -> bool {
        self.pieces.is_empty() && self.file.is_none()
    }

    /// Returns the numbers of the durable files, possibly more than once.
    pub(crate) fn files(&self) -> impl Iterator<Item = u64> {
        self.pieces.values().filter_map(|record| Some(record.location()?.file.number))
    }

    /// Starts to write the applied entries after the index `needed` that are not on disk yet. Does nothing while a
    /// file is being written, or once the pieces take `bytes_max`.
    pub(crate) fn begin_file(&mut self, ctx: &NodeContext, log: &mut Log, needed: LogIndex, bytes_max: u64) {
        if self.file.is_some() || self.bytes >= bytes_max || log.grants.is_tight || ctx.is_stopping {
            return;
        }
        let after = log.consensus.spilled().map_or(needed, |(_, last)| last);
        let file_bytes_max = ctx.config.value_file_bytes.max(ctx.config.log_bytes_max / 2);
        let mut pieces: Vec<Vec<Entry>> = Vec::new();
        let mut file_bytes = 0;
        let mut piece_bytes = 0;
        for entry in log.consensus.applied_after(after) {
            let bytes = entry.data.len() as u64 + ENTRY_BYTES;
            match pieces.last_mut() {
                Some(piece) if piece[0].term == entry.term && piece_bytes + bytes <= ctx.config.append_bytes_max => {
                    piece.push(entry.clone());
                    piece_bytes += bytes;
                }
                _ => {
                    pieces.push(vec![entry.clone()]);
                    piece_bytes = bytes;
                }
            }
            file_bytes += bytes;
            if file_bytes >= file_bytes_max {
                break;
            }
        }
        if pieces.is_empty() {
            return;
        }
        let term = log.consensus.term_of(after).expect("the entries on disk reach those in memory");
        let ends = pieces.iter().filter_map(|piece| piece.last()).map(|last| (last.index, last.term));
        self.written = ((after, term), ends.collect());
        let fill = move |builder: &mut Builder| {
            builder.reserve(file_bytes);
            pieces.into_iter().for_each(|piece| add_piece(builder, &piece));
            Considered::default()
        };
        self.file = Some(log.with_io(ctx, |io| {
            let builder = Builder::new((io.generate_key)());
            NewFile::begin(io, builder, fill)
        }));
    }

    /// Takes a file that has become durable, drops the pieces up to the index `needed` or all if there is none, and
    /// reads those that followers wait for.
    pub(crate) fn advance(&mut self, log: &mut Log, needed: Option<LogIndex>, out: &mut Outputs) {
        let Some(needed) = needed else { return self.clear(log) };
        let is_denied = self.file.as_ref().is_some_and(|file| file.denied_bytes().is_some());
        if (is_denied || log.grants.is_tight) && !self.pieces.is_empty() {
            out.mark(Mark::SpilledLogDropped);
        }
        if log.grants.is_tight {
            return self.clear(log);
        }
        if is_denied {
            // That file stays, so that it is not built again in each step.
            log.consensus.release_spilled(LogIndex(u64::MAX));
        }
        if let Some(file) = self.file.take_if(|file| file.is_durable()) {
            out.mark(Mark::LogSpilled);
            let (base, pieces) = std::mem::take(&mut self.written);
            for ((last, _), record) in pieces.iter().zip(file.into_records()) {
                self.bytes += record.value_len() as u64;
                self.pieces.insert(*last, record);
            }
            log.consensus.add_spilled(base, pieces);
        }
        log.consensus.release_spilled(needed);
        let base = log.consensus.spilled().map_or(LogIndex(u64::MAX), |(base, _)| base);
        while let Some(first) = self.pieces.first_entry().filter(|first| *first.key() <= base) {
            self.bytes -= first.remove().value_len() as u64;
        }
        let is_stalled = !log.consensus.has_work() && self.stall.is_due(log, needed);
        for last in log.consensus.pieces_to_read(is_stalled) {
            if self.reading.insert(last) {
                log.value_files.read(Purpose::Log, vec![self.pieces[&last].clone()], &mut log.disk);
            }
        }
    }

    fn clear(&mut self, log: &mut Log) {
        log.consensus.release_spilled(LogIndex(u64::MAX));
        *self = SpilledLog::default();
    }

    /// Takes the result of a read.
    pub(crate) fn on_read(&mut self, fetched: Vec<Fetched>, log: &mut Log, out: &mut Outputs) {
        for (record, stored) in fetched {
            let last = LogIndex(record.at().revision.cast_unsigned());
            self.reading.remove(&last);
            if !self.pieces.get(&last).is_some_and(|piece| piece.is_same(&record)) {
                continue;
            }
            match stored.ok().and_then(|stored| decode_entries(stored.into())) {
                Some(entries) => {
                    out.mark(Mark::SpilledLogRead);
                    log.consensus.on_piece_read(entries);
                }
                None => {
                    out.mark(Mark::SpilledLogDropped);
                    self.clear(log);
                }
            }
        }
    }
}
