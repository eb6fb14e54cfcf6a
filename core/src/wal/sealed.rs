//! Encrypted WAL records (docs/reference/encryption.md).
//!
//! A key record holds a wrapped data key. From there to the next key record or the end of the segment, the data of
//! each record ends with a tag, and the data of each entry is encrypted. The checksum covers the ciphertext.
//!
//! The checksum does not cover a record's type, so the tag must not depend on it: a bit flip there is damage that peers
//! can repair, and no sign of tampering. The payloads of different types cannot be mistaken for each other.

use prost::Message;
use prost::encoding::decode_varint;

use crate::encryption::{ENVELOPE_BYTES, KeyError, Keyring, Position, ReadKey, TAG_BYTES, WriteKey};
use crate::types::{ClusterId, NodeId};

use super::payload::{Payload, entry_head, hard_state_message, snapshot_message};
use super::record::{RecordKind, framed_bytes_max, put_record};
use super::segment::SegmentName;

/// The start of a key record, and the purpose of its data key.
pub(super) const KEY_MAGIC: &[u8; 8] = b"detcdwk1";
const LABEL_BYTES: usize = KEY_MAGIC.len() + 4 * 8;

/// Returns the part of a key record that ties it to its member and segment.
pub(super) fn label((node_id, cluster_id): (NodeId, ClusterId), name: SegmentName) -> Vec<u8> {
    [&KEY_MAGIC[..], [node_id.0, cluster_id.0, name.seq, name.index.0].map(u64::to_le_bytes).as_flattened()].concat()
}

/// Returns an upper bound on the size of a framed key record.
pub(super) fn key_record_bytes_max() -> u64 {
    framed_bytes_max(LABEL_BYTES + ENVELOPE_BYTES + TAG_BYTES)
}

/// Returns an upper bound on what encryption adds to a segment header, which has at most one record after the key.
pub(super) fn header_overhead_bytes() -> u64 {
    key_record_bytes_max() + TAG_BYTES as u64
}

/// Appends encrypted records to one write.
pub(super) struct Sealer<'a> {
    pub(super) key: &'a mut WriteKey,
    /// The offset of `out` in the segment.
    pub(super) offset: u64,
    pub(super) out: &'a mut Vec<u8>,
    pub(super) running_crc: &'a mut u32,
}

impl Sealer<'_> {
    pub(super) fn put_key(&mut self, label: &[u8]) {
        self.put_record(RecordKind::Key, &[label, &self.key.envelope].concat(), &[]);
    }

    pub(super) fn put(&mut self, payload: &Payload) {
        match payload {
            Payload::Entry(entry) => self.put_record(RecordKind::Entry, entry_head(entry).bytes(), &entry.data),
            Payload::HardState(state) => {
                self.put_record(RecordKind::HardState, &hard_state_message(state).encode_to_vec(), &[]);
            }
            Payload::Snapshot(snapshot) => {
                self.put_record(RecordKind::Snapshot, &snapshot_message(snapshot).encode_to_vec(), &[]);
            }
        }
    }

    fn put_record(&mut self, kind: RecordKind, associated: &[u8], secret: &[u8]) {
        let at = Position { offset: self.offset + self.out.len() as u64, crc: *self.running_crc };
        let data_bytes = associated.len() + secret.len() + TAG_BYTES;
        put_record(self.out, self.running_crc, kind, data_bytes, |out| self.key.seal(at, associated, secret, out));
    }
}

/// Unwraps the data key in a key record. The record itself is then authenticated with [`open`].
pub(super) fn unwrap_key(keyring: &Keyring, data: &[u8]) -> Result<ReadKey, KeyError> {
    keyring.unwrap(data.get(LABEL_BYTES..LABEL_BYTES + ENVELOPE_BYTES).unwrap_or_default(), KEY_MAGIC)
}

/// Authenticates and decrypts a record's data in place, and returns its length without the tag.
pub(super) fn open(key: &ReadKey, at: Position, data: &mut [u8]) -> Result<usize, KeyError> {
    let payload = &data[..data.len().saturating_sub(TAG_BYTES)];
    key.open(at, entry_head_bytes(payload).unwrap_or(payload.len()), data)
}

/// Returns the size of the fields before an entry's data, or `None` if `payload` is not an entry.
fn entry_head_bytes(payload: &[u8]) -> Option<usize> {
    let mut rest = payload;
    for field_key in [0x08, 0x10, 0x18, 0x22] {
        rest = rest.strip_prefix(&[field_key])?;
        decode_varint(&mut rest).ok()?;
    }
    Some(payload.len() - rest.len())
}
