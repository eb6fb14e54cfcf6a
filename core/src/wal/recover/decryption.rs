//! Decrypts the records of a WAL in order, and tracks which segments use which master key.

use crate::effect::HaltReason;
use crate::encryption::{KeyError, KeyId, Keyring, MasterKey, Position, ReadKey};
use crate::types::{ClusterId, NodeId};

use super::super::record::RecordKind;
use super::super::sealed::{self, KEY_MAGIC};
use super::super::segment::SegmentName;
use super::super::writer::KeysInUse;
use super::log::RecordLocation;

/// The decryption state of one pass over the WAL.
#[derive(Debug, Default)]
pub(super) struct Decryption {
    keyring: Keyring,
    /// The data key of the next record.
    key: Option<ReadKey>,
    in_use: KeysInUse,
}

impl Decryption {
    pub(super) fn new(keyring: Keyring) -> Decryption {
        Decryption { keyring, ..Decryption::default() }
    }

    /// Opens the data of a record whose checksum is valid, and returns the length of its payload. `crc` is the running
    /// checksum before the record.
    pub(super) fn open(
        &mut self,
        (kind, data): (RecordKind, &mut [u8]),
        crc: u32,
        (owner, segment): ((NodeId, ClusterId), SegmentName),
        location: RecordLocation<'_>,
    ) -> Result<usize, HaltReason> {
        if matches!(kind, RecordKind::Crc | RecordKind::Metadata) {
            self.key = None;
            return Ok(data.len());
        }
        let RecordLocation { file, offset } = location;
        let rejected = |error| HaltReason::Encryption { file: file.to_string(), offset, error };
        if data.starts_with(KEY_MAGIC) {
            self.key = Some(sealed::unwrap_key(&self.keyring, data).map_err(rejected)?);
        }
        let length = match &self.key {
            Some(key) => sealed::open(key, Position { offset, crc }, data).map_err(rejected)?,
            None if self.keyring.rejects_plaintext => return Err(rejected(KeyError::Plaintext)),
            None => data.len(),
        };
        // A misdirected write can cause this, because the first segment supplies its own initial checksum.
        if kind == RecordKind::Key && !data.starts_with(&sealed::label(owner, segment)) {
            return Err(location.damaged("key record does not belong to this segment"));
        }
        self.note_use(self.master().map(MasterKey::id), segment.seq);
        Ok(length)
    }

    fn master(&self) -> Option<&MasterKey> {
        self.key.as_ref().map(|key| &key.master)
    }

    fn note_use(&mut self, key: Option<KeyId>, segment: u64) {
        let KeysInUse { newest, only_newest, .. } = &mut self.in_use;
        if std::mem::replace(newest, key) != key {
            only_newest.start = only_newest.end;
        }
        only_newest.end = segment + 1;
    }

    /// Returns the keys of the records so far.
    pub(super) fn in_use(&self) -> KeysInUse {
        KeysInUse { tail: self.master().cloned(), ..self.in_use.clone() }
    }
}
