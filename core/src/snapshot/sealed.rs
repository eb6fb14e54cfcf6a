//! Encrypted checkpoint files (docs/reference/encryption.md).
//!
//! Such a file has the chunk framing of a snapshot, with checksums that continue each other. The first chunk holds a
//! wrapped data key. The others hold the ciphertext of a snapshot, whose own trailer shows that nothing is missing.

use bytes::{BufMut, Bytes};

use super::load::split_chained_chunk;
use super::{CHUNK_HEAD_BYTES, CHUNK_TAIL_BYTES, SnapshotError, SnapshotLoader, SnapshotMeta};
use crate::encryption::{KeyError, KeyId, Keyring, Position, ReadKey, TAG_BYTES, WriteKey};
use crate::job::Job;
use crate::state_machine::StateMachine;
use crate::state_machine::store::Store;

/// The start of the first chunk's payload, and the purpose of the data key.
pub(crate) const SEALED_MAGIC: &[u8; 9] = b"\x01detcdck7";

/// Turns the bytes of a snapshot into those of its checkpoint file.
pub(crate) struct CheckpointSealer {
    key: Option<WriteKey>,
    number: u64,
    end: Position,
}

impl CheckpointSealer {
    /// Takes a key that was generated for [`SEALED_MAGIC`], or none for a plaintext file.
    pub(crate) fn new(key: Option<WriteKey>) -> CheckpointSealer {
        CheckpointSealer { key, number: 0, end: Position::default() }
    }

    /// Returns what to append to the file for the next bytes of the snapshot.
    pub(crate) fn seal(&mut self, plain: Bytes) -> Bytes {
        let CheckpointSealer { key: Some(key), number, end } = self else { return plain };
        let mut out = Vec::with_capacity(CHUNK_HEAD_BYTES + plain.len() + TAG_BYTES + CHUNK_TAIL_BYTES);
        if *number == 0 {
            put_chunk(&mut out, number, end, |_, out| out.extend(SEALED_MAGIC.iter().chain(&key.envelope)));
        }
        put_chunk(&mut out, number, end, |at, out| key.seal(at, &[], &plain, out));
        out.into()
    }
}

fn put_chunk(out: &mut Vec<u8>, number: &mut u64, end: &mut Position, put: impl FnOnce(Position, &mut Vec<u8>)) {
    let start = out.len();
    out.put_u32_le(0);
    out.put_u64_le(*number);
    put(*end, out);
    let length = u32::try_from(out.len() - start - CHUNK_HEAD_BYTES).expect("a write is shorter than 4 GiB");
    out[start..start + 4].copy_from_slice(&length.to_le_bytes());
    end.crc = crc32c::crc32c_append(end.crc, &out[start..]);
    out.put_u32_le(end.crc);
    end.offset += (out.len() - start) as u64;
    *number += 1;
}

/// Loads a checkpoint file, encrypted or not, from slices of any size.
#[derive(Debug)]
pub struct CheckpointLoader {
    loader: SnapshotLoader,
    keyring: Keyring,
    is_plain: bool,
    key: Option<ReadKey>,
    /// The incomplete chunk, with its number and position.
    pending: Vec<u8>,
    number: u64,
    at: Position,
}

impl CheckpointLoader {
    /// Creates a loader that passes the plaintext to the empty `loader`.
    pub fn new(loader: SnapshotLoader, keyring: &Keyring) -> CheckpointLoader {
        CheckpointLoader {
            loader: loader.of_checkpoint(keyring),
            keyring: keyring.clone(),
            is_plain: false,
            key: None,
            pending: Vec::new(),
            number: 0,
            at: Position::default(),
        }
    }

    /// Returns the file's master key, once its first chunk has been fed.
    pub fn key(&self) -> Option<KeyId> {
        self.key.as_ref().map(|key| key.master.id())
    }

    /// Parses the next bytes. The loader must not be used after an error.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<(), SnapshotError> {
        self.feed_shared(Bytes::copy_from_slice(bytes), &mut Vec::new())
    }

    /// See [`SnapshotLoader::feed_shared`].
    pub(crate) fn feed_shared(&mut self, bytes: Bytes, jobs: &mut Vec<Job>) -> Result<(), SnapshotError> {
        if self.is_plain {
            return self.loader.feed_shared(bytes, jobs);
        }
        self.pending.extend_from_slice(&bytes);
        let mut used = 0;
        while let Some(chunk) = split_chained_chunk(&self.pending[used..], self.number, self.at.offset, self.at.crc)? {
            let (offset, len, crc) = (self.at.offset, chunk.len, chunk.crc);
            let rejected = |error| SnapshotError::Encryption { offset, error };
            let payload = &mut self.pending[used + CHUNK_HEAD_BYTES..used + len - CHUNK_TAIL_BYTES];
            if let Some(key) = &self.key {
                let length = key.open(self.at, 0, payload).map_err(rejected)?;
                self.loader.feed_shared(Bytes::copy_from_slice(&payload[..length]), jobs)?;
            } else if let Some(envelope) = payload.strip_prefix(SEALED_MAGIC) {
                self.key = Some(self.keyring.unwrap(envelope, SEALED_MAGIC).map_err(rejected)?);
            } else if self.keyring.rejects_plaintext {
                return Err(rejected(KeyError::Plaintext));
            } else {
                self.is_plain = true;
                return self.loader.feed_shared(std::mem::take(&mut self.pending).into(), jobs);
            }
            (self.number, self.at) = (self.number + 1, Position { offset: offset + len as u64, crc });
            used += len;
        }
        self.pending.drain(..used);
        Ok(())
    }

    /// Returns the loader of the plaintext.
    pub(crate) fn snapshot(&self) -> &SnapshotLoader {
        &self.loader
    }

    /// See [`SnapshotLoader::store_to_place`].
    pub(crate) fn store_to_place(&mut self) -> Option<&mut Store> {
        self.loader.store_to_place()
    }

    /// See [`SnapshotLoader::state_at`].
    pub(crate) fn state_at(&self, meta: &SnapshotMeta) -> Result<StateMachine, SnapshotError> {
        if self.pending.is_empty() { self.loader.state_at(meta) } else { Err(SnapshotError::Incomplete) }
    }

    /// Finishes loading, like [`SnapshotLoader::finish`].
    pub fn finish(self) -> Result<(SnapshotMeta, StateMachine), SnapshotError> {
        if self.pending.is_empty() { self.loader.finish() } else { Err(SnapshotError::Incomplete) }
    }
}
