//! Encrypts what the writer writes, and retires the segments that do not match the active master key.
//!
//! A new master key takes effect with the next record. Plaintext resumes only in a new segment. After either change the
//! writer rotates early, so that the next checkpoint can release all *stale* segments. An erasure retires segments in
//! the same way.

use std::ops::Range;

use crate::disk_queue::DiskQueue;
use crate::encryption::{Entropy, KeyId, MasterKey, TAG_BYTES, WriteKey};
use crate::log::HardState;
use crate::types::{ClusterId, LogIndex, NodeId};

use super::super::payload::{Payload, put_header};
use super::super::sealed::{KEY_MAGIC, Sealer, header_overhead_bytes, key_record_bytes_max, label};
use super::super::segment::SegmentName;
use super::{Current, OpKind, Writer};

/// The master keys of a recovered WAL.
#[derive(Clone, Debug, Default)]
pub(in super::super) struct KeysInUse {
    /// The key of the last record, or `None` for plaintext.
    pub(in super::super) newest: Option<KeyId>,
    /// The segments from after the last record under another key, to that of the last record.
    pub(in super::super) only_newest: Range<u64>,
    /// The key at the end of the last segment.
    pub(in super::super) tail: Option<MasterKey>,
}

/// The writer's encryption state.
#[derive(Debug)]
pub(super) struct Sealing {
    owner: (NodeId, ClusterId),
    entropy: Option<Entropy>,
    active: Option<MasterKey>,
    /// The master key at the end of the current segment.
    tail: Option<MasterKey>,
    /// The data key of the current segment, if this boot has written its key record.
    current: Option<WriteKey>,
    /// The data key of the segment whose header is being written.
    next: Option<WriteKey>,
    /// The segments before this one are stale. It may not exist yet.
    fresh_from: u64,
    /// Whether a released segment could not be removed. It stays until the next boot.
    pub(super) has_leftover: bool,
}

impl Sealing {
    pub(super) fn new(
        owner: (NodeId, ClusterId),
        KeysInUse { newest, only_newest, tail }: KeysInUse,
        (active, entropy): (Option<MasterKey>, Option<Entropy>),
    ) -> Sealing {
        let fresh_from = if newest == active.as_ref().map(MasterKey::id) { only_newest.start } else { only_newest.end };
        Sealing { owner, entropy, active, tail, current: None, next: None, fresh_from, has_leftover: false }
    }

    /// Returns the master key of the next record in the current segment.
    fn master(&self) -> Option<&MasterKey> {
        self.active.as_ref().or(self.tail.as_ref())
    }

    /// Returns the master key for the watermark.
    pub(super) fn key_in_use(&self) -> Option<KeyId> {
        self.master().or(self.next.as_ref().map(|key| &key.master)).map(MasterKey::id)
    }

    fn generate(&mut self, master: &MasterKey, purpose: &[u8]) -> WriteKey {
        self.entropy.as_mut().expect("a node with a key has entropy").generate(master, purpose)
    }

    fn needs_data_key(&self) -> bool {
        self.current.as_ref().map(|key| &key.master) != self.master()
    }

    /// The key record is repeated with each snapshot record, so that the entries after a checkpoint can be salvaged if
    /// the start of their segment is damaged.
    fn needs_key_record(&self, payload: &Payload) -> bool {
        self.needs_data_key() || matches!(payload, Payload::Snapshot(_))
    }

    /// Returns an upper bound on what encryption adds to `payload` if it is written next.
    pub(super) fn overhead_bytes(&self, payload: &Payload) -> u64 {
        match self.master() {
            None => 0,
            Some(_) if self.needs_key_record(payload) => TAG_BYTES as u64 + key_record_bytes_max(),
            Some(_) => TAG_BYTES as u64,
        }
    }

    /// Returns an upper bound on what encryption adds to the next segment's header.
    pub(super) fn header_overhead_bytes(&self) -> u64 {
        self.active.as_ref().map_or(0, |_| header_overhead_bytes())
    }

    /// Appends a record to `out`, which will be written at the end of the current segment.
    pub(super) fn put(&mut self, payload: &Payload, name: SegmentName, end: &mut Current, out: &mut Vec<u8>) {
        let Some(master) = self.master() else { return payload.put(out, &mut end.crc) };
        let needs_key_record = self.needs_key_record(payload);
        if self.needs_data_key() {
            let master = master.clone();
            (self.current, self.tail) = (Some(self.generate(&master, KEY_MAGIC)), Some(master));
        }
        let key = self.current.as_mut().expect("it was generated if it was missing");
        let mut sealer = Sealer { key, offset: end.offset, out, running_crc: &mut end.crc };
        if needs_key_record {
            sealer.put_key(&label(self.owner, name));
        }
        sealer.put(payload);
    }

    /// Returns the header of the next segment, which carries over `state`. The first segment of a WAL has none.
    pub(super) fn header(&mut self, name: SegmentName, running_crc: &mut u32, state: Option<HardState>) -> Vec<u8> {
        let (mut out, (node_id, cluster_id)) = (Vec::new(), self.owner);
        self.next = self.active.clone().map(|master| self.generate(&master, KEY_MAGIC));
        let Some(key) = &mut self.next else {
            put_header(&mut out, running_crc, node_id, cluster_id, state.is_none(), state.unwrap_or_default());
            return out;
        };
        put_header(&mut out, running_crc, node_id, cluster_id, false, HardState::default());
        let mut sealer = Sealer { key, offset: 0, out: &mut out, running_crc };
        sealer.put_key(&label(self.owner, name));
        sealer.put(&state.map_or_else(|| Payload::Snapshot(Box::default()), Payload::HardState));
        out
    }

    /// Continues in the segment whose header was written last.
    pub(super) fn enter_next_segment(&mut self) {
        self.current = self.next.take();
        self.tail = self.current.as_ref().map(|key| key.master.clone());
    }
}

impl Writer {
    /// Returns the master key for new files, or `None` for plaintext.
    pub(crate) fn active_key(&self) -> Option<KeyId> {
        self.sealing.active.as_ref().map(MasterKey::id)
    }

    /// Returns whether the current segment is encrypted, or is about to be.
    pub(crate) fn is_encrypted(&self) -> bool {
        self.sealing.key_in_use().is_some()
    }

    /// Changes the active master key. All existing segments become stale.
    pub(crate) fn set_active_key(&mut self, key: Option<MasterKey>) {
        if self.sealing.active != key {
            self.sealing.active = key;
            self.retire_segments();
            self.watermarks.is_due = true;
        }
    }

    /// Makes all existing segments stale.
    pub(crate) fn retire_segments(&mut self) {
        self.sealing.fresh_from = self.current_segment().seq + 1 + u64::from(self.next.is_cutting());
    }

    /// Generates a data key for another file of this member, unless it writes plaintext.
    pub(crate) fn generate_key(&mut self, purpose: &[u8]) -> Option<WriteKey> {
        self.sealing.active.clone().map(|master| self.sealing.generate(&master, purpose))
    }

    /// Returns whether writes must wait until both watermark slots keep older releases out. Those would take ciphertext
    /// for corruption and discard the log, or apply the entries after a NOMEMORY alarm differently.
    pub(super) fn waits_for_fence(&self) -> bool {
        self.watermarks.is_fence_pending() || self.is_encrypted() && self.watermarks.keys().contains(&None)
    }

    /// Returns whether a live segment may have records that do not match the active key.
    pub(crate) fn has_stale_segments(&self) -> bool {
        self.segments.iter().next().is_some_and(|first| first.seq < self.sealing.fresh_from)
    }

    /// Returns the segment after the stale ones that needs the earliest checkpoint to become the first.
    fn next_first_segment(&self) -> Option<SegmentName> {
        self.segments.iter().filter(|name| name.seq >= self.sealing.fresh_from).min_by_key(|name| name.index)
    }

    /// Returns the lowest index of a checkpoint that releases the stale segments, once the writer has left them.
    pub(crate) fn stale_until(&self) -> Option<LogIndex> {
        self.next_first_segment().map(|name| name.index)
    }

    /// Leaves a stale segment early. Rotates again if the log has since been truncated to before the new segment,
    /// because an idle cluster would take long to reach that index.
    pub(super) fn rotate_if_stale(&mut self, disk: &mut DiskQueue) {
        if self.is_ready()
            && self.has_stale_segments()
            && self.stale_until().is_none_or(|index| index > self.last_index.next())
            && self.next.is_allocated()
            && self.is_free()
            && !self.stopping
            && !self.waits_for_fence()
        {
            self.begin_cut(0, disk);
        }
    }

    /// Releases all stale segments if the entries from `index` on, and the newest snapshot record, are in later ones.
    pub(super) fn release_stale(&mut self, index: LogIndex) {
        if self.has_stale_segments()
            && let Some(kept) = self.next_first_segment()
            && kept.index <= index
            && self.snapshot_segment.is_some_and(|snapshot| kept.seq <= snapshot)
        {
            self.segments.drain_before(kept).for_each(|released| self.watermarks.release(released));
        }
    }

    /// Returns whether the files of all stale segments are removed. That is not durable yet.
    pub(crate) fn has_removed_stale(&self) -> bool {
        !self.has_stale_segments()
            && !self.watermarks.has_released()
            && !self.is_under_way(OpKind::Release)
            && !self.sealing.has_leftover
    }

    /// Returns whether a released segment could not be removed. It stays until the next boot.
    pub(crate) fn has_leftover(&self) -> bool {
        self.sealing.has_leftover
    }

    /// Returns whether all WAL files match the active key. The removal of the others is not durable yet.
    pub(crate) fn matches_active_key(&self) -> bool {
        self.has_removed_stale() && self.watermarks.keys() == [self.active_key(); 3]
    }
}
