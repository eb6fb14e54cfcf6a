//! Parses and decrypts what members write. It follows docs/reference/encryption.md, and shares no code with the core.

use bytes::Bytes;
use prost::encoding::decode_varint;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::hmac;

use crate::disk::Disk;
use crate::key_file::key_bytes;

const WAL_MAGIC: &[u8] = b"detcdwk1";
const CHECKPOINT_MAGIC: &[u8] = b"\x01detcdck7";
pub(super) const TAG_BYTES: usize = 16;

/// The two kinds of files with data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    Wal,
    Checkpoint,
}

/// A WAL record or a checkpoint chunk.
pub(super) struct Message {
    pub offset: u64,
    /// The size with framing.
    pub bytes: usize,
    /// The running checksum after it.
    pub crc: u32,
    /// The type of a record, or 0 for a chunk.
    kind: u64,
    pub data: Bytes,
    /// The offset of the end of `data`.
    pub data_end: u64,
}

impl Format {
    /// Returns the format of a segment or checkpoint, also under its temporary name.
    pub fn of(file: &str) -> Option<Format> {
        if file.starts_with("member/wal/0") {
            Some(Format::Wal)
        } else {
            file.contains(".ckpt").then_some(Format::Checkpoint)
        }
    }

    /// Returns the framed size of the message that starts with `head`.
    fn framed_bytes(self, head: &[u8]) -> Option<(usize, usize)> {
        let length = usize::try_from(u32::from_le_bytes(*head.first_chunk()?)).ok().filter(|length| *length > 0)?;
        Some((length, if self == Format::Wal { 8 + length.next_multiple_of(8) } else { 16 + length }))
    }

    /// Parses the message at the start of `from`, which lies at `offset` of its file.
    pub fn parse(self, from: &Bytes, offset: u64) -> Option<Message> {
        let (length, bytes) = self.framed_bytes(from).filter(|(_, bytes)| *bytes <= from.len())?;
        let (kind, crc, data) = if self == Format::Wal {
            let mut rest = &from[8..8 + length];
            let mut field = || rest.split_off_first().and_then(|_| decode_varint(&mut rest).ok());
            let (kind, crc, _) = (field()?, field()?, field());
            (kind, u32::try_from(crc).ok()?, 8 + length - rest.len()..8 + length)
        } else {
            (0, u32::from_le_bytes(*from[12 + length..].first_chunk()?), 12..12 + length)
        };
        Some(Message { offset, bytes, crc, kind, data_end: offset + data.end as u64, data: from.slice(data) })
    }

    /// Returns the messages of a file.
    pub fn read(self, disk: &Disk, file: &str) -> impl Iterator<Item = Message> {
        let mut offset = 0;
        std::iter::from_fn(move || {
            let (_, bytes) = self.framed_bytes(&disk.peek(file, offset, 4))?;
            let message = self.parse(&disk.peek(file, offset, bytes as u64), offset)?;
            offset += bytes as u64;
            Some(message)
        })
    }
}

impl Message {
    /// Returns whether this is a checksum or metadata record, which is never encrypted.
    pub fn is_preamble(&self) -> bool {
        matches!(self.kind, 1 | 4)
    }

    /// Returns the wrapped data key in this message, if it has one.
    pub fn envelope(&self) -> Option<Envelope<'_>> {
        let (purpose, start) = match self.kind {
            56 => (WAL_MAGIC, 40),
            0 if self.offset == 0 && self.data.starts_with(CHECKPOINT_MAGIC) => (CHECKPOINT_MAGIC, 9),
            _ => return None,
        };
        let (id, rest) = self.data.get(start..start + 72)?.split_first_chunk()?;
        Some(Envelope { master: u64::from_be_bytes(*id), salt: &rest[..16], wrapped: &rest[16..], purpose })
    }

    /// Returns whether `key` has encrypted and authenticated this message, with the nonce of its position.
    pub fn is_sealed(&self, key: &LessSafeKey, crc_before: u32) -> bool {
        let associated_bytes = match self.kind {
            0 => Some(0),
            // Four field keys and four varints.
            2 => (1..).zip(&self.data).filter(|(_, byte)| **byte < 0x80).nth(7).map(|(end, _)| end),
            _ => self.data.len().checked_sub(TAG_BYTES),
        };
        let nonce = [&self.offset.to_le_bytes()[..], &crc_before.to_le_bytes()].concat();
        associated_bytes.and_then(|end| open(key, &nonce, &self.data[..end], &self.data[end..])).is_some()
    }
}

/// A wrapped data key.
pub(super) struct Envelope<'a> {
    /// The ID of its master key.
    pub master: u64,
    pub salt: &'a [u8],
    wrapped: &'a [u8],
    purpose: &'a [u8],
}

impl Envelope<'_> {
    /// Returns the data key, if the master key with this number wraps it.
    pub fn unwrap(&self, number: u64) -> Option<Vec<u8>> {
        let mac = |key: &[u8], data: &[u8]| hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), data);
        let secret = mac(b"detcd encryption at rest 1", &key_bytes(number));
        let wrapping_key = mac(secret.as_ref(), &[b"wrap", self.salt, &[1]].concat());
        open(&cipher(wrapping_key.as_ref()), &[0; 12], self.purpose, self.wrapped)
    }
}

pub(super) fn cipher(key: &[u8]) -> LessSafeKey {
    LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key).expect("a key has 32 bytes"))
}

fn open(key: &LessSafeKey, nonce: &[u8], associated: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
    let (nonce, mut bytes) = (Nonce::try_assume_unique_for_key(nonce).ok()?, sealed.to_vec());
    let length = key.open_in_place(nonce, Aad::from(associated), &mut bytes).ok()?.len();
    bytes.truncate(length);
    Some(bytes)
}
