//! Compresses cold values. This is local to a member: it changes no digest, hash, logical size or response.
//!
//! The compressor examines each record in memory once, in write order, and leaves it in one of these forms:
//!
//! - **Plain**, if it is short or incompressible, or if it becomes a *template* for similar values of other keys.
//! - **Compressed** against the most similar template, or alone.
//! - **A delta**: compressed against the key's *anchor*, which is its last version that is not a delta.
//!
//! So a read decompresses at most [`FRAMES_MAX`] frames, and a base precedes its dependents in the history and in
//! snapshots. Deltas point backwards because the other direction would recompress a version when the next one arrives.
//! The price is that a base can outlive its compaction ([`Bases`]), until `rebase.rs` gives its dependents other bases.
//!
//! Values are compressed against other values instead of a trained dictionary. Training takes too long for a step, and
//! a dictionary goes stale as the data changes. A base is an ordinary record, which snapshots carry anyway.

mod bases;
pub(crate) mod codec;
pub(crate) mod expanded;
mod rebase;
mod similarity;

pub(crate) use self::bases::Bases;
use self::codec::{Encoder, VALUE_BYTES_MAX};
pub(crate) use self::rebase::RebasedSlice;
use self::similarity::{Sketch, Templates, looks_random, shares_samples};
use super::history::History;
use super::mvcc::Mvcc;
use super::record::{Frame, Position, Record};
use super::store::Store;

/// The maximum number of frames that reading one value decompresses.
pub(crate) const FRAMES_MAX: usize = 2;

/// The compressor of one store. See [`StateMachine::compress`](super::StateMachine::compress).
pub struct Compressor {
    value_bytes_min: usize,
    encoder: Encoder,
    templates: Templates,
}

/// Which values may be compressed against each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Sharing {
    None,
    WithinKey,
    AcrossKeys,
}

/// The records that a value may be compressed against.
#[derive(Clone, Copy)]
struct Candidates {
    sharing: Sharing,
    /// The position of the oldest.
    first: Position,
    /// The most frames that the value may then take to read.
    frames_max: usize,
}

impl Candidates {
    /// Returns whether `record` may depend on `base`. The limit on its length bounds the time of a read, and the
    /// memory that a short value can keep from being freed.
    fn admit(self, base: &Record, record: &Record) -> bool {
        (self.first..record.at()).contains(&base.at())
            && !base.is_on_disk()
            && base.frames() < self.frames_max
            && base.value_len() <= 2 * record.value_len()
    }
}

/// The number of values that were stored in each compressed form.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Compressed {
    /// Without a base.
    pub alone: u64,
    /// Against a similar value of another key.
    pub by_template: u64,
    /// Against an earlier version of their key.
    pub as_delta: u64,
}

impl Compressed {
    fn count(&mut self, record: &Record) {
        match record.base() {
            None => self.alone += 1,
            Some(base) if base.key() == record.key() => self.as_delta += 1,
            Some(_) => self.by_template += 1,
        }
    }
}

/// The result of examining the records before `end` in a copy of the history.
pub(crate) struct CompressedSlice {
    records: Vec<Record>,
    end: Position,
}

impl CompressedSlice {
    /// Replaces the plain records in `mvcc`, which may have been swept or repacked since the copy was made. Stops at a
    /// record whose base is gone, which the next slice compresses again.
    pub(super) fn store(self, mvcc: &mut Mvcc) -> Compressed {
        let mut compressed = Compressed::default();
        for record in &self.records {
            if mvcc.history.get(record.at()).is_none_or(Record::is_on_disk) {
                continue;
            }
            mvcc.history.skip_to(record.at());
            if !has_current_base(&mvcc.history, record) {
                return compressed;
            }
            mvcc.history.skip_to(record.at().next());
            mvcc.replace(record);
            compressed.count(record);
        }
        mvcc.history.skip_to(self.end);
        compressed
    }
}

impl Compressor {
    /// Creates a compressor that leaves values shorter than `value_bytes_min` plain.
    pub fn new(value_bytes_min: usize) -> Compressor {
        Compressor { value_bytes_min, encoder: Encoder::default(), templates: Templates::default() }
    }

    /// Examines the oldest `bytes` of the unexamined records, rounded up to a whole record.
    pub(crate) fn run(&mut self, store: &mut Store, bytes: u64) -> Compressed {
        let sharing = store.auth.sharing();
        let mvcc = &mut store.mvcc;
        let mut compressed = Compressed::default();
        let until_bytes = mvcc.history.unexamined_bytes().saturating_sub(bytes);
        while let Some(record) = self.next(&mut mvcc.history, sharing, until_bytes) {
            mvcc.replace(&record);
            compressed.count(&record);
        }
        compressed
    }

    /// Like [`Compressor::run`], on a copy of the history.
    pub(crate) fn compress_slice(&mut self, mut history: History, sharing: Sharing, bytes: u64) -> CompressedSlice {
        let mut records = Vec::new();
        let until_bytes = history.unexamined_bytes().saturating_sub(bytes);
        while let Some(record) = self.next(&mut history, sharing, until_bytes) {
            history.replace(&record);
            records.push(record);
        }
        CompressedSlice { records, end: history.compress_next }
    }

    /// Examines records until one has a compressed form, or until only `until_bytes` are unexamined.
    fn next(&mut self, history: &mut History, sharing: Sharing, until_bytes: u64) -> Option<Record> {
        // A record that is due for a value file must not be kept in memory.
        let bases = Candidates { sharing, first: history.place_next, frames_max: FRAMES_MAX };
        let min = self.value_bytes_min;
        let is_candidate = |it: &Record| {
            it.encoded_len() >= min && (min..=VALUE_BYTES_MAX).contains(&it.value_len()) && !it.is_on_disk()
        };
        while history.unexamined_bytes() > until_bytes {
            let record = history.examine(history.unexamined_bytes() - until_bytes, is_candidate);
            if let Some(record) = record.filter(is_candidate).and_then(|it| self.compress(history, &it, bases)) {
                return Some(record);
            }
        }
        None
    }

    /// Returns the compressed form of a record, or `None` if it stays plain.
    fn compress(&mut self, history: &History, record: &Record, bases: Candidates) -> Option<Record> {
        let contents = record.stored_contents();
        let (value, is_random) = (contents.value, looks_random(contents.value));
        let delta = anchor(history, record, bases).and_then(|anchor| {
            let base = Some(anchor.value()).filter(|base| !is_random || shares_samples(value, base))?;
            Some((self.encoder.compress(value, &base)?, anchor))
        });
        let is_small = |(delta, anchor): &(Vec<u8>, &Record)| {
            delta.len() <= anchor.frame().map_or(value.len() / 8, |frame| frame.bytes.len() / 2)
        };
        let (bytes, base) = if is_random || delta.as_ref().is_some_and(is_small) {
            delta.map(|(delta, anchor)| (delta, Some(anchor)))?
        } else {
            let (whole, template) = self.compress_by_template(history, record, bases)?;
            // Accept a delta only if it is clearly smaller. Otherwise this record becomes a new anchor, which makes the
            // next deltas smaller.
            let delta = delta.filter(|(delta, _)| delta.len() < whole.len() / 3 * 2);
            delta.map_or((whole, template), |(delta, anchor)| (delta, Some(anchor)))
        };
        Some(Record::compressed(&contents, record.lineage(), Frame { bytes: &bytes, base }))
    }

    /// Returns a frame and its template, or `None` if the value is incompressible or has become a template itself.
    fn compress_by_template<'a>(
        &mut self,
        history: &'a History,
        record: &Record,
        bases: Candidates,
    ) -> Option<(Vec<u8>, Option<&'a Record>)> {
        let value = record.value();
        if bases.sharing < Sharing::AcrossKeys {
            return Some((self.encoder.compress(&value, &[])?, None));
        }
        // The template may have been compacted since it was chosen, or a snapshot may have replaced the store.
        let find = |at| history.get(at).filter(|base| base.frames() == 0 && bases.admit(base, record));
        let sketch = Sketch::of(&value);
        let nearest = self.templates.nearest(&sketch, |at| find(at).is_some());
        if self.templates.is_due(&sketch, nearest.as_deref(), value.len()) {
            self.templates.insert(record.at(), sketch);
            return None;
        }
        let template = nearest.as_ref().and_then(|nearest| find(nearest.at));
        let frame = self.encoder.compress(&value, &template.map(Record::value).unwrap_or_default());
        self.templates.spend(&sketch, nearest.as_deref(), frame.as_ref().map_or(value.len(), Vec::len));
        Some((frame?, template))
    }
}

/// Returns the anchor of a record's key. A compacted one is not used, so that it is released with its dependents.
fn anchor<'a>(history: &'a History, record: &Record, bases: Candidates) -> Option<&'a Record> {
    let previous = history.get(record.lineage().previous).filter(|_| bases.sharing >= Sharing::WithinKey)?;
    let anchor = match previous.base() {
        Some(base) if base.key() == record.key() => history.get(base.at())?,
        _ => previous,
    };
    (!anchor.is_tombstone() && bases.admit(anchor, record)).then_some(anchor)
}

/// Returns whether `record` has no base, or one that the history still has in that form.
fn has_current_base(history: &History, record: &Record) -> bool {
    record.base().is_none_or(|base| history.get(base.at()).is_some_and(|stored| stored.is_same(base)))
}
