//! Loads a state from snapshot bytes. The input is untrusted and is fully validated.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use im::OrdMap;

use super::codec::Decoder;
use super::header::{Header, decode_header, unknown_header};
use super::prepare::{KnownBases, prepare, prepare_form};
use super::records::{FileTable, Form, decode_record, decode_reference, is_reference};
use super::skim::Skim;
use super::{CHUNK_HEAD_BYTES, CHUNK_TAIL_BYTES, ChunkKind, PAYLOAD_BYTES_MAX, SnapshotError, auth};
use crate::config::{NodeConfig, VALUE_FILES_SINCE};
use crate::digest::Digest;
use crate::encryption::Keyring;
use crate::job::{Job, Pending};
use crate::log::SnapshotMeta;
use crate::state_machine::lease::LEASE_TTL_MAX_S;
use crate::state_machine::record::{Contents, Lineage, Position, Prepared, Record};
use crate::state_machine::store::Store;
use crate::state_machine::{StateMachine, StoreView};
use crate::types::{ClusterId, LeaseId, LogIndex};
use crate::value_disk::ValueDisk;

/// This many chunks of a peer's snapshot are prepared ahead for each background thread. One step may load them all.
const CHUNKS_AHEAD_PER_THREAD: usize = 2;

/// At startup, the chunks of this many reads are prepared ahead, so that no thread runs out of work.
const READS_AHEAD: usize = 8;

/// Up to this much is allocated for a chunk before its length is verified.
const CHUNK_BYTES_USUAL: usize = 512 << 10;

/// The header in the first chunk of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotHeader {
    /// The cluster that the state belongs to.
    pub cluster_id: ClusterId,
    /// The snapshot's log position and Raft configuration.
    pub meta: SnapshotMeta,
}

/// Reads only the header from the start of a snapshot. Fails with `Incomplete` if the first chunk is cut short.
pub fn read_header(bytes: &[u8]) -> Result<SnapshotHeader, SnapshotError> {
    match split_chunk(bytes, 0, 0)? {
        Some(chunk) => Ok(decode_header(chunk.payload).ok_or_else(|| unknown_header(chunk.payload))?.header),
        None => Err(SnapshotError::Incomplete),
    }
}

/// Returns the cluster that a snapshot's cluster is a standby of, given the start of the snapshot.
pub(crate) fn read_standby_source(bytes: &[u8]) -> Option<ClusterId> {
    let Header { store, .. } = decode_header(split_chunk(bytes, 0, 0).ok()??.payload)?;
    Some(ClusterId(store.standby()?.source))
}

/// Loads a snapshot incrementally from slices of any size. It validates every length, checksum, sort order and count.
#[derive(Clone, Debug, Default)]
pub struct SnapshotLoader {
    /// The bytes of a chunk that is not complete yet.
    pending: Vec<u8>,
    /// The offset of `pending` in the snapshot.
    offset: u64,
    chunk: u64,
    progress: Option<Progress>,
    failed: Option<SnapshotError>,
    /// Whether to decompress values as they are loaded.
    expands: bool,
    /// The chunks of records that have a valid checksum, and are not in the state yet.
    ahead: VecDeque<RecordsAhead>,
    ahead_bytes: usize,
    ahead_bytes_max: usize,
    mode: Mode,
    /// Set for a checkpoint, which may refer to value files. A snapshot from anywhere else may not.
    keyring: Option<Keyring>,
    value_disk: Option<Arc<dyn ValueDisk>>,
}

/// What a loader does with the leases and records.
#[derive(Clone, Debug, Default)]
enum Mode {
    #[default]
    Load,
    /// It verifies only the checksums of their chunks.
    Skip,
    Skim(Box<Skim>),
}

/// A chunk of records that a job prepares.
#[derive(Clone, Debug)]
struct RecordsAhead {
    records: Bytes,
    prepared: Pending<Vec<Option<Prepared>>>,
    /// The error to report if a record is invalid.
    error: SnapshotError,
}

/// The state loaded so far. It exists once the header is read.
#[derive(Clone, Debug)]
pub(super) struct Progress {
    header: SnapshotHeader,
    pub(super) store: Store,
    has_forms: bool,
    /// Set if the format is `detcdck9`.
    files: Option<Arc<FileTable>>,
    section: ChunkKind,
    last_lease: Option<LeaseId>,
    last_record: Option<Position>,
    /// How many keys are attached to a lease that does not exist. An old version may name a lease that was revoked
    /// since, but the count must be 0 once all records are loaded.
    pub(super) dangling: u64,
    /// The retained bases that no record in `store` depends on yet.
    unused_bases: OrdMap<Position, Record>,
}

impl SnapshotLoader {
    /// Creates an empty loader.
    pub fn new() -> SnapshotLoader {
        SnapshotLoader::default()
    }

    /// Creates an empty loader for a member, which decompresses all values if it has compression turned off.
    pub fn for_member(config: &NodeConfig) -> SnapshotLoader {
        let ahead_bytes_max = config.background_threads * CHUNKS_AHEAD_PER_THREAD * config.checkpoint_chunk_bytes;
        SnapshotLoader { expands: !config.compresses_values, ahead_bytes_max, ..SnapshotLoader::for_tool(config) }
    }

    /// Creates an empty loader whose state can read the value files of [`NodeConfig::value_disk`].
    pub fn for_tool(config: &NodeConfig) -> SnapshotLoader {
        SnapshotLoader { value_disk: config.value_disk.clone(), ..SnapshotLoader::default() }
    }

    /// Allows references to value files, whose data keys `keyring` opens.
    pub(super) fn of_checkpoint(self, keyring: &Keyring) -> SnapshotLoader {
        SnapshotLoader { keyring: Some(keyring.clone()), ..self }
    }

    /// Like [`SnapshotLoader::for_member`], for a member that has nothing else to do yet.
    pub(crate) fn for_recovery(config: &NodeConfig) -> SnapshotLoader {
        let reads = if config.background_threads > 0 { READS_AHEAD } else { 0 };
        SnapshotLoader { ahead_bytes_max: reads * config.checkpoint_read_bytes, ..SnapshotLoader::for_member(config) }
    }

    /// Creates a loader that keeps no leases and records, and compares the records with the member's state `own`.
    pub(crate) fn skimming(config: &NodeConfig, own: StoreView) -> SnapshotLoader {
        let skim = Skim::new(own, config);
        SnapshotLoader { mode: Mode::Skim(Box::new(skim)), ..SnapshotLoader::default() }
    }

    /// Returns what a [`SnapshotLoader::skimming`] loader has found.
    pub(crate) fn skim(&self) -> Option<&Skim> {
        if let Mode::Skim(skim) = &self.mode { Some(skim) } else { None }
    }

    /// Returns whether the loader builds the whole state.
    pub(crate) fn keeps_state(&self) -> bool {
        matches!(self.mode, Mode::Load)
    }

    /// Stops building the state, and returns what there was of it.
    pub(crate) fn drop_state(&mut self) -> Option<StoreView> {
        let loaded = self.partial();
        self.mode = Mode::Skip;
        self.ahead.clear();
        self.ahead_bytes = 0;
        if let Some(progress) = &mut self.progress {
            progress.store = progress.store.unloaded();
            progress.unused_bases.clear();
        }
        loaded
    }

    /// Returns the approximate memory that the state takes so far, like [`StoreView::memory_bytes`].
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.progress.as_ref().map_or(0, |progress| progress.store.size().memory_bytes()) + self.ahead_bytes as u64
    }

    /// Returns the header, once the first chunk has been fed.
    pub fn header(&self) -> Option<&SnapshotHeader> {
        self.progress.as_ref().map(|progress| &progress.header)
    }

    /// Returns whether the header has been fed, and announces compressed values.
    pub(crate) fn is_compressed(&self) -> bool {
        self.progress.as_ref().is_some_and(|progress| progress.has_forms)
    }

    /// Returns whether the header has been fed, and is that of a store with value files.
    pub(crate) fn is_of_large_store(&self) -> bool {
        self.progress.as_ref().is_some_and(|progress| progress.files.is_some())
    }

    /// Returns whether the header has been fed, and allows values to move to disk before the rest is loaded.
    pub(crate) fn allows_placement(&self) -> bool {
        self.progress.as_ref().is_some_and(Progress::allows_placement)
    }

    /// Returns the state so far, if its values may move to disk.
    pub(crate) fn store_to_place(&mut self) -> Option<&mut Store> {
        let may_place = self.keeps_state() && self.allows_placement();
        if may_place { Some(&mut self.progress.as_mut()?.store) } else { None }
    }

    /// Returns the numbers of the value files that the header names, or that the state so far refers to.
    pub(crate) fn value_files(&self) -> impl Iterator<Item = u64> {
        self.progress.iter().flat_map(|progress| {
            let named = progress.files.iter().flat_map(|files| files.keys().copied());
            named.chain(progress.store.mvcc.history.files.numbers())
        })
    }

    /// Returns whether the bytes so far end with a checksum.
    pub(crate) fn has_verified_all(&self) -> bool {
        self.pending.is_empty()
    }

    /// Returns the number of the next expected chunk, counted from 0.
    pub fn next_chunk(&self) -> u64 {
        self.chunk
    }

    /// Returns the state loaded so far, in O(1). A caller that abandons the load can use it to free a large state on
    /// another thread.
    pub fn partial(&self) -> Option<StoreView> {
        self.progress.as_ref().map(|progress| StateMachine::from_store(progress.store.clone()).view())
    }

    /// Parses the next bytes. After an error, every further call returns that error.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<(), SnapshotError> {
        self.feed_shared(Bytes::copy_from_slice(bytes), &mut Vec::new())
    }

    /// Like [`SnapshotLoader::feed`], but adds work for background threads to `jobs`. With those, an invalid record in
    /// a chunk with a valid checksum is reported some chunks later.
    pub(crate) fn feed_shared(&mut self, bytes: Bytes, jobs: &mut Vec<Job>) -> Result<(), SnapshotError> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        self.take(bytes, jobs).inspect_err(|error| {
            self.failed = Some(error.clone());
        })
    }

    fn take(&mut self, mut bytes: Bytes, jobs: &mut Vec<Job>) -> Result<(), SnapshotError> {
        while !bytes.is_empty() {
            if self.is_complete() {
                return Err(self.damaged("unexpected data after the trailer"));
            }
            let Some(chunk) = self.cut_chunk(&mut bytes)? else { continue };
            self.chunk(chunk.slice(CHUNK_HEAD_BYTES..chunk.len() - CHUNK_TAIL_BYTES), jobs)?;
            self.chunk += 1;
            self.offset += chunk.len() as u64;
        }
        Ok(())
    }

    /// Consumes some of `bytes`, and returns the chunk that they complete. Only one that spans two calls is copied.
    fn cut_chunk(&mut self, bytes: &mut Bytes) -> Result<Option<Bytes>, SnapshotError> {
        if self.pending.is_empty()
            && let Some(Chunk { len, .. }) = split_chunk(bytes, self.chunk, self.offset)?
        {
            return Ok(Some(bytes.split_to(len)));
        }
        // A length in `pending` has been validated below.
        let length = Decoder::new(&self.pending).u32();
        let missing = CHUNK_HEAD_BYTES + length.map_or(0, |it| it as usize + CHUNK_TAIL_BYTES) - self.pending.len();
        self.pending.reserve(missing.min(CHUNK_BYTES_USUAL));
        self.pending.extend_from_slice(&bytes.split_to(missing.min(bytes.len())));
        let is_whole = split_chunk(&self.pending, self.chunk, self.offset)?.is_some();
        Ok(is_whole.then(|| std::mem::take(&mut self.pending).into()))
    }

    fn is_complete(&self) -> bool {
        self.progress.as_ref().is_some_and(|progress| progress.section == ChunkKind::Trailer)
    }

    fn damaged(&self, what: &'static str) -> SnapshotError {
        SnapshotError::Damaged { chunk: self.chunk, offset: self.offset, what }
    }

    fn begin(&mut self, payload: &[u8]) -> Result<(), SnapshotError> {
        let decoded = decode_header(payload).ok_or_else(|| unknown_header(payload))?;
        let table = match &self.keyring {
            Some(keyring) => decoded.open_files(keyring, self.value_disk.as_deref()),
            None if decoded.files.iter().flatten().next().is_none() => Ok(FileTable::new()),
            None => return Err(self.damaged("a snapshot refers to value files")),
        };
        let table = table.map_err(|error| SnapshotError::Encryption { offset: 0, error })?;
        let Header { header, store, has_forms, files } = decoded;
        let progress = Progress { has_forms, files: files.map(|_| Arc::new(table)), ..Progress::new(header, store) };
        if let Mode::Skim(skim) = &mut self.mode
            && !progress.allows_placement()
        {
            skim.forbid_placement();
        }
        self.progress = Some(progress);
        Ok(())
    }

    fn chunk(&mut self, shared: Bytes, jobs: &mut Vec<Job>) -> Result<(), SnapshotError> {
        let payload = &shared[..];
        let error = self.damaged("invalid chunk contents");
        let Some(progress) = &mut self.progress else { return self.begin(payload) };
        let mut decoder = Decoder::new(payload);
        let section = decoder.u8().and_then(section_of);
        let Some(section) = section.filter(|section| progress.may_follow(*section)) else {
            return Err(self.damaged("unexpected section type"));
        };
        progress.section = section;
        match &mut self.mode {
            Mode::Skip if section != ChunkKind::Auth => return Ok(()),
            Mode::Skim(skim) if section != ChunkKind::Auth => {
                let compress_next = progress.has_forms.then_some(progress.store.mvcc.history.compress_next);
                return skim.chunk(section, decoder, compress_next, progress.store.mvcc.compacted()).ok_or(error);
            }
            Mode::Load | Mode::Skip | Mode::Skim(_) => {}
        }
        let bytes_max = if section == ChunkKind::Records { self.ahead_bytes_max } else { 0 };
        while self.ahead_bytes >= bytes_max
            && let Some(RecordsAhead { records, prepared, error }) = self.ahead.pop_front()
        {
            self.ahead_bytes -= records.len();
            let prepared = prepared.try_finish().unwrap_or_default();
            progress.records(Decoder::new(&records), prepared, self.expands).ok_or(error)?;
        }
        let loaded = match section {
            ChunkKind::Auth => auth::load(decoder, Arc::make_mut(&mut progress.store.auth)),
            ChunkKind::Leases => progress.leases(decoder),
            ChunkKind::Records if bytes_max == 0 || self.expands && progress.has_forms => {
                progress.records(decoder, Vec::new(), self.expands)
            }
            ChunkKind::Records => {
                let records = shared.slice(size_of::<ChunkKind>()..);
                let prepared = progress.prepare(records.clone());
                jobs.push(prepared.job());
                self.ahead_bytes += records.len();
                self.ahead.push_back(RecordsAhead { records, prepared, error });
                return Ok(());
            }
            ChunkKind::Trailer if !self.expands && !progress.unused_bases.is_empty() => None,
            ChunkKind::Trailer => return progress.trailer(decoder),
            ChunkKind::Header => unreachable!("nothing follows into the header"),
        };
        loaded.ok_or(error)
    }

    /// Finishes loading, and returns the snapshot's metadata and its state, whose digest has been verified.
    pub fn finish(self) -> Result<(SnapshotMeta, StateMachine), SnapshotError> {
        let Progress { header, store, .. } = self.complete()?;
        Ok((header.meta.clone(), StateMachine::from_store(store.clone())))
    }

    /// Like [`SnapshotLoader::finish`], for the snapshot that `meta` identifies. Unless the loader keeps the state,
    /// that has neither leases nor records.
    pub(crate) fn state_at(&self, meta: &SnapshotMeta) -> Result<StateMachine, SnapshotError> {
        let Progress { header, store, .. } = self.complete()?;
        if header.meta != *meta {
            return Err(SnapshotError::Inconsistent { what: "it is not the one that was announced" });
        }
        Ok(StateMachine::from_store(store.clone()))
    }

    fn complete(&self) -> Result<&Progress, SnapshotError> {
        match (&self.failed, &self.progress) {
            (Some(error), _) => Err(error.clone()),
            (None, Some(progress)) if progress.section == ChunkKind::Trailer => {
                assert!(self.pending.is_empty(), "nothing is kept after the trailer");
                Ok(progress)
            }
            (None, _) => Err(SnapshotError::Incomplete),
        }
    }
}

impl Progress {
    pub(super) fn new(header: SnapshotHeader, store: Store) -> Progress {
        Progress {
            header,
            store,
            has_forms: false,
            files: None,
            section: ChunkKind::Header,
            last_lease: None,
            last_record: None,
            dangling: 0,
            unused_bases: OrdMap::new(),
        }
    }

    /// `detcdck6` does not flag its bases, so any record may turn out to be one.
    fn allows_placement(&self) -> bool {
        self.files.is_some() || !self.has_forms && self.store.settled.version >= VALUE_FILES_SINCE
    }

    /// Returns whether a chunk of `section` may come next. Sections are ordered, and each inner one has one or more
    /// chunks.
    fn may_follow(&self, section: ChunkKind) -> bool {
        use ChunkKind::{Auth, Header, Leases, Records, Trailer};
        match self.section {
            Header => section == if self.store.auth.is_used() { Auth } else { Leases },
            Auth => matches!(section, Auth | Leases),
            Leases => matches!(section, Leases | Records),
            Records => matches!(section, Records | Trailer),
            Trailer => false,
        }
    }

    fn leases(&mut self, mut decoder: Decoder<'_>) -> Option<()> {
        while !decoder.is_empty() {
            let id = LeaseId(decoder.i64()?);
            let ttl_s = decoder.i64()?;
            let remaining_s = decoder.i64()?;
            self.lease(id, ttl_s, remaining_s, LogIndex(decoder.u64()?))?;
        }
        Some(())
    }

    pub(super) fn lease(&mut self, id: LeaseId, ttl_s: i64, remaining_s: i64, granted: LogIndex) -> Option<()> {
        let plausible = ttl_s <= LEASE_TTL_MAX_S
            && (remaining_s == 0 || (0..ttl_s).contains(&remaining_s))
            && granted <= self.header.meta.index;
        if self.last_lease.is_some_and(|last| last >= id) || !plausible {
            return None;
        }
        self.store.leases.grant(id, ttl_s, granted).ok()?;
        self.store.leases.checkpoint(id, remaining_s, granted);
        self.last_lease = Some(id);
        Some(())
    }

    fn prepare(&self, records: Bytes) -> Pending<Vec<Option<Prepared>>> {
        let bases = self.has_forms.then(|| KnownBases {
            history: self.store.mvcc.history.clone(),
            unused: self.unused_bases.clone(),
            files: self.files.clone().unwrap_or_default(),
        });
        Pending::new(move || prepare(&records, bases.as_ref()))
    }

    fn records(&mut self, mut decoder: Decoder<'_>, prepared: Vec<Option<Prepared>>, expands: bool) -> Option<()> {
        let mut all_prepared = prepared.into_iter();
        while !decoder.is_empty() {
            let stored = decode_record(&mut decoder)?;
            let prepared = all_prepared.next().flatten();
            if self.has_forms && is_reference(decoder) {
                self.reference(&stored, &mut decoder)?;
            } else if self.has_forms {
                self.record_with_form(&stored, &mut decoder, prepared, expands)?;
            } else {
                self.record(&stored, prepared)?;
            }
        }
        Some(())
    }

    /// Adds a record whose value stays in its file. The state digest verifies the digest that it comes with.
    fn reference(&mut self, stored: &Contents<'_>, decoder: &mut Decoder<'_>) -> Option<()> {
        let reference = decode_reference(decoder, self.files.as_ref()?)?;
        let is_frame = reference.location.len < reference.value_len;
        let is_examined = stored.at < self.store.mvcc.history.compress_next;
        if !stored.value.is_empty() || stored.is_tombstone() || is_frame && !is_examined {
            return None;
        }
        self.record(stored, Some(reference.into()))
    }

    /// Adds a record of `detcdck6`. Its value is always decompressed, so that the state digest verifies it.
    fn record_with_form(
        &mut self,
        stored: &Contents<'_>,
        decoder: &mut Decoder<'_>,
        prepared: Option<Prepared>,
        expands: bool,
    ) -> Option<()> {
        let history = &mut self.store.mvcc.history;
        let form = Form::decode(decoder, |at| history.base_at(at).or(self.unused_bases.get(&at)).cloned())?;
        if (form.is_compressed() || form.is_retained) && stored.at >= history.compress_next {
            return None;
        }
        if form.is_base {
            history.bases.announced.insert(stored.at);
        }
        if expands && !form.is_retained {
            return self.record(&Contents { value: &form.expand(stored.value)?.0, ..*stored }, None);
        }
        let prepared = prepared.or_else(|| prepare_form(stored, &form))?;
        if !expands && let Some(base) = form.base.as_ref().and_then(|base| self.unused_bases.remove(&base.at())) {
            history.bases.acquire(&base);
            history.bases.retain(base);
        }
        if !form.is_retained {
            return self.record(stored, Some(prepared));
        }
        self.advance_to(stored)?;
        self.unused_bases.insert(stored.at, prepared.into_record(stored, Lineage::default()).0);
        Some(())
    }

    pub(super) fn record(&mut self, record: &Contents<'_>, prepared: Option<Prepared>) -> Option<()> {
        self.advance_to(record)?;
        let former = self.store.mvcc.append(record, prepared).map_or(0, |former| former.lease());
        self.attach(record.key, former, record.lease);
        Some(())
    }

    /// Returns `None` unless `record` is valid and follows the last one.
    fn advance_to(&mut self, record: &Contents<'_>) -> Option<()> {
        (self.last_record.replace(record.at) < Some(record.at) && self.is_plausible(record)).then_some(())
    }

    fn is_plausible(&self, record: &Contents<'_>) -> bool {
        let revision = record.at.revision;
        let dated = revision > 1 && revision <= self.store.mvcc.revision() && record.at.sub < u32::MAX;
        let numbered = if record.is_tombstone() {
            record.create_revision == 0 && record.lease == 0 && record.value.is_empty()
        } else {
            (1..i64::MAX).contains(&record.version) && record.create_revision > 1 && record.create_revision <= revision
        };
        dated && numbered && !record.key.is_empty()
    }

    /// Moves a key from lease `from` to lease `to` (0 for none), and counts attachments to leases that do not exist.
    fn attach(&mut self, key: &[u8], from: i64, to: i64) {
        if from == to {
            return;
        }
        let leases = &mut self.store.leases;
        if from != 0 {
            match leases.get(LeaseId(from)) {
                Some(_) => leases.detach(key, from),
                None => self.dangling -= 1,
            }
        }
        if to != 0 {
            match leases.get(LeaseId(to)) {
                Some(_) => leases.attach(key, 0, to),
                None => self.dangling += 1,
            }
        }
    }

    fn trailer(&mut self, mut decoder: Decoder<'_>) -> Result<(), SnapshotError> {
        let inconsistent = |what| SnapshotError::Inconsistent { what };
        let mut total = || decoder.u64().ok_or(inconsistent("the trailer is too short"));
        let totals = [total()?, total()?];
        let digest = decoder.u128().map(Digest).ok_or(inconsistent("the trailer is too short"))?;
        if !decoder.is_empty() {
            return Err(inconsistent("the trailer is too long"));
        }
        if totals != [self.store.leases.len() as u64, self.store.mvcc.len() as u64] {
            return Err(inconsistent("the lease or record count does not match the trailer"));
        }
        if self.dangling > 0 {
            return Err(inconsistent("a key is attached to a lease that does not exist"));
        }
        if digest != self.store.digest() {
            return Err(inconsistent("state digest mismatch"));
        }
        self.store.mvcc.history.bases.announced.clear();
        Ok(())
    }
}

fn section_of(kind: u8) -> Option<ChunkKind> {
    [ChunkKind::Auth, ChunkKind::Leases, ChunkKind::Records, ChunkKind::Trailer]
        .into_iter()
        .find(|section| *section as u8 == kind)
}

/// A complete chunk.
pub(super) struct Chunk<'a> {
    payload: &'a [u8],
    /// The length of the whole chunk.
    pub(super) len: usize,
    pub(super) crc: u32,
}

/// Splits the chunk with this number off the front of `bytes`. Returns `None` if it is incomplete.
fn split_chunk(bytes: &[u8], number: u64, offset: u64) -> Result<Option<Chunk<'_>>, SnapshotError> {
    split_chained_chunk(bytes, number, offset, 0)
}

/// Like [`split_chunk`], for a chunk whose checksum continues `crc_before`.
pub(super) fn split_chained_chunk(
    bytes: &[u8],
    number: u64,
    offset: u64,
    crc_before: u32,
) -> Result<Option<Chunk<'_>>, SnapshotError> {
    let damaged = |what| SnapshotError::Damaged { chunk: number, offset, what };
    let mut decoder = Decoder::new(bytes);
    let Some(length) = decoder.u32() else { return Ok(None) };
    let length = usize::try_from(length).unwrap_or(usize::MAX);
    if length == 0 || length > PAYLOAD_BYTES_MAX {
        return Err(if number == 0 { SnapshotError::NotASnapshot } else { damaged("invalid chunk length") });
    }
    let Some(found) = decoder.u64() else { return Ok(None) };
    if found != number {
        return Err(if number == 0 { SnapshotError::NotASnapshot } else { damaged("unexpected chunk number") });
    }
    let Some(payload) = decoder.take(length) else { return Ok(None) };
    let Some(crc) = decoder.u32() else { return Ok(None) };
    let covered = CHUNK_HEAD_BYTES + length;
    if crc32c::crc32c_append(crc_before, &bytes[..covered]) != crc {
        return Err(damaged("checksum mismatch"));
    }
    Ok(Some(Chunk { payload, len: covered + CHUNK_TAIL_BYTES, crc }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::ConfState;
    use crate::proto::etcdserverpb as pb;
    use crate::snapshot::{MAGIC, SnapshotWriter};
    use crate::state_machine::Command;
    use crate::types::Term;

    fn state() -> StateMachine {
        let mut state = StateMachine::genesis(ClusterId(7), &[]);
        let put = |key: &'static str, lease| pb::InternalRaftRequest {
            put: Some(pb::PutRequest { key: Bytes::from(key), lease, ..Default::default() }),
            ..Default::default()
        };
        let grant = |id| pb::InternalRaftRequest {
            lease_grant: Some(pb::LeaseGrantRequest { id, ttl: 10 }),
            ..Default::default()
        };
        let revoke =
            pb::InternalRaftRequest { lease_revoke: Some(pb::LeaseRevokeRequest { id: 3 }), ..Default::default() };
        let checkpoints = vec![pb::LeaseCheckpoint { id: 2, remaining_ttl: 4 }];
        let checkpoint = pb::InternalRaftRequest {
            lease_checkpoint: Some(pb::LeaseCheckpointRequest { checkpoints, seen_index: 3 }),
            ..Default::default()
        };
        let alarm = |member_id, kind: pb::AlarmType| {
            let action = pb::alarm_request::AlarmAction::Activate.into();
            let alarm = pb::AlarmRequest { action, member_id, alarm: kind.into() };
            pb::InternalRaftRequest { alarm: Some(alarm), ..Default::default() }
        };
        let requests = [
            grant(1),
            grant(2),
            grant(3),
            put("moved", 1),
            put("moved", 2),
            put("left", 1),
            put("left", 0),
            put("kept", 1),
            put("revoked", 3),
            put("rescued", 3),
            put("rescued", 2),
            revoke,
            alarm(9, pb::AlarmType::Nospace),
            alarm(2, pb::AlarmType::Corrupt),
            checkpoint,
        ];
        for (at, request) in requests.into_iter().enumerate() {
            state.apply(LogIndex(at as u64 + 1), &Command::from(request)).result.expect("all of this is allowed");
        }
        state
    }

    /// Writes a snapshot of `state` in the smallest possible chunks.
    fn written(state: &StateMachine) -> Vec<Bytes> {
        let meta = SnapshotMeta { index: state.applied(), term: Term(1), conf_state: ConfState::default() };
        let mut writer = SnapshotWriter::new(state.view(), meta, ClusterId(7));
        std::iter::from_fn(|| writer.next_chunk(1)).collect()
    }

    #[test]
    fn a_snapshot_of_the_former_version_is_refused_in_one_line() {
        let header = written(&state()).swap_remove(0);
        let mut former = header.to_vec();
        let magic = CHUNK_HEAD_BYTES + 1..CHUNK_HEAD_BYTES + 1 + MAGIC.len();
        former[magic].copy_from_slice(b"detcdck2");
        former.truncate(header.len() - CHUNK_TAIL_BYTES);
        former.extend_from_slice(&crc32c::crc32c(&former).to_le_bytes());
        assert!(read_header(&header).is_ok());
        let refusal = SnapshotLoader::new().feed(&former).expect_err("it has no remaining times");
        assert_eq!(refusal.to_string(), "not a snapshot, or an unsupported snapshot version");
        assert_eq!(read_header(&former), Err(refusal));
    }

    #[test]
    fn leases_have_their_keys_and_their_remaining_time_before_the_trailer_comes() {
        let state = state();
        let chunks = written(&state);
        let (trailer, before) = chunks.split_last().expect("there is a trailer");
        let mut loader = SnapshotLoader::new();
        for chunk in before {
            loader.feed(chunk).expect("it is whole");
        }
        let loaded = loader.partial().expect("there is a header");
        for id in 1..=3 {
            assert_eq!(loaded.lease(LeaseId(id)), state.view().lease(LeaseId(id)), "lease {id}");
        }
        assert_eq!(loaded.lease_time(LeaseId(2)).expect("it exists").remaining_s, 4);
        loader.feed(trailer).expect("it is whole");
        let (_, restored) = loader.finish().expect("it is complete");
        assert_eq!(restored.digest(), state.digest());
        assert_eq!(restored.recompute_digest(), state.digest());
    }
}
