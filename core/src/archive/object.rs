//! The encoding of an archive's objects.
//!
//! ```text
//! object  := "detcdar1" | name length u8 | name | key length u8 | wrapped data key | body | crc32c u32
//! body    := one zstd frame; with a key, encrypted, and followed by a tag that also covers the header
//! segment := count u32 | (index u64 | Unix time in ms u64) * count | WAL entry records
//! ```
//!
//! Numbers are little-endian. The full name is part of the object, so one that was renamed, or copied from another
//! history, is recognized. A pair of zeros, which release 0.3.0 skips, says that the next time is delayed.

use bytes::{Buf, BufMut, Bytes};

use super::names::Segment;
use crate::encryption::{Entropy, KeyError, Keyring, MasterKey, Position};
use crate::log::Entry;
use crate::types::LogIndex;
use crate::wal::{decode_entries, encode_entries};

const MAGIC: &[u8; 8] = b"detcdar1";

/// The fastest level that codes entropy. Archiving has a budget of 5 % of the CPU time of a put.
const LEVEL: i32 = 1;

/// Bounds what a corrupt frame can make a reader allocate.
const PLAIN_BYTES_MAX: u64 = 4 << 30;

/// Compresses `plain`, and encrypts it if there is a key.
pub(super) fn seal(name: &str, plain: &[u8], key: Option<(&MasterKey, &mut Entropy)>) -> Bytes {
    let mut frame = Vec::with_capacity(zstd_safe::compress_bound(plain.len()));
    zstd_safe::compress(&mut frame, plain, LEVEL).expect("the buffer is large enough");
    let key = key.map(|(master, entropy)| entropy.generate(master, MAGIC));
    let mut header = MAGIC.to_vec();
    for field in [name.as_bytes(), key.as_ref().map_or(&[], |key| &key.envelope)] {
        header.put_u8(field.len().try_into().expect("names and wrapped keys are short"));
        header.put_slice(field);
    }
    let mut object = Vec::with_capacity(header.len() + frame.len() + 32);
    match key {
        Some(mut key) => key.seal(Position::default(), &header, &frame, &mut object),
        None => [&header, &frame].into_iter().for_each(|part| object.put_slice(part)),
    }
    object.put_u32_le(crc32c::crc32c(&object));
    object.into()
}

/// Returns the keys that open what members with `keyring` have archived.
pub(super) fn archive_keys(keyring: &Keyring) -> Keyring {
    let previous = keyring.active.iter().chain(&keyring.previous).map(MasterKey::for_archive).collect();
    Keyring { active: None, previous, ..*keyring }
}

/// Why an object cannot be used.
#[derive(Debug)]
pub(super) struct Unusable {
    pub what: String,
    /// Whether it is intact, and only the keyring does not fit.
    pub is_locked: bool,
}

impl From<String> for Unusable {
    fn from(what: String) -> Unusable {
        Unusable { what, is_locked: false }
    }
}

impl From<&str> for Unusable {
    fn from(what: &str) -> Unusable {
        what.to_string().into()
    }
}

impl From<KeyError> for Unusable {
    fn from(error: KeyError) -> Unusable {
        Unusable { what: error.to_string(), is_locked: error != KeyError::Forged }
    }
}

/// Verifies, decrypts and decompresses the object with the full name `name`.
pub(super) fn open(name: &str, object: &[u8], keyring: &Keyring) -> Result<Bytes, Unusable> {
    let corrupt = || Unusable::from("it is truncated or corrupt");
    if !object.starts_with(&MAGIC[..object.len().min(MAGIC.len() - 1)]) {
        return Err("it is not an object of a detcd archive".into());
    }
    let (covered, crc) = object.split_last_chunk().ok_or_else(corrupt)?;
    if crc32c::crc32c(covered) != u32::from_le_bytes(*crc) || covered.len() < MAGIC.len() {
        return Err(corrupt());
    }
    let rest = covered.strip_prefix(MAGIC).ok_or("it was written by a newer version of detcd")?;
    let (stored_name, rest) = split_field(rest).ok_or_else(corrupt)?;
    if stored_name != name.as_bytes() {
        return Err(format!("it is foreign: it was written as {}", stored_name.escape_ascii()).into());
    }
    let (envelope, body) = split_field(rest).ok_or_else(corrupt)?;
    if envelope.is_empty() {
        return match keyring.rejects_plaintext {
            true => Err(KeyError::Plaintext.into()),
            false => decompress(body).ok_or_else(corrupt),
        };
    }
    let mut message = covered.to_vec();
    let header_bytes = covered.len() - body.len();
    let key = keyring.unwrap(envelope, MAGIC)?;
    let end = key.open(Position::default(), header_bytes, &mut message)?;
    decompress(&message[header_bytes..end]).ok_or_else(corrupt)
}

fn split_field(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first()?;
    rest.split_at_checked((*length).into())
}

fn decompress(frame: &[u8]) -> Option<Bytes> {
    let length = zstd_safe::get_frame_content_size(frame).ok()?.filter(|length| *length <= PLAIN_BYTES_MAX)?;
    let mut plain = Vec::new();
    plain.try_reserve_exact(length.try_into().ok()?).ok()?;
    zstd_safe::decompress(&mut plain, frame).ok()?;
    Some(plain.into())
}

/// The wall clock of a member when it had applied the entries since the previous stamp.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stamp {
    /// The last of them.
    pub index: LogIndex,
    pub unix_ms: u64,
    /// Whether the member was catching up, so that clients may have seen them much earlier.
    pub is_delayed: bool,
}

/// The contents of a segment.
#[derive(Debug, Default)]
pub(super) struct Entries {
    /// In order. The last entry has one.
    pub stamps: Vec<Stamp>,
    pub entries: Vec<Entry>,
}

impl Entries {
    pub fn encode(&self) -> Vec<u8> {
        let data_bytes: usize = self.entries.iter().map(|entry| entry.data.len() + 48).sum();
        let count = self.stamps.len() + self.stamps.iter().filter(|stamp| stamp.is_delayed).count();
        let mut plain = Vec::with_capacity(4 + 16 * count + data_bytes);
        plain.put_u32_le(count.try_into().expect("a segment has fewer than 2^31 entries"));
        for stamp in &self.stamps {
            if stamp.is_delayed {
                plain.put_u128(0);
            }
            plain.put_u64_le(stamp.index.0);
            plain.put_u64_le(stamp.unix_ms);
        }
        encode_entries(&self.entries, &mut plain);
        plain
    }

    /// Decodes a segment, and checks that it has the entries that its name says.
    pub fn decode(plain: Bytes, segment: &Segment) -> Result<Entries, &'static str> {
        let is_named = |Entries { stamps, entries }: &Entries| {
            let stamped = [segment.after].into_iter().chain(stamps.iter().map(|stamp| stamp.index));
            entries.iter().map(|entry| entry.index.0).eq(segment.after.0 + 1..=segment.end.index.0)
                && stamped.is_sorted_by(|one, next| one < next)
                && stamps.last().is_some_and(|last| last.index == segment.end.index)
        };
        Entries::parse(plain).filter(is_named).ok_or("its entries are invalid")
    }

    fn parse(mut plain: Bytes) -> Option<Entries> {
        let mut stamps = Vec::new();
        let mut is_delayed = false;
        for _ in 0..plain.try_get_u32_le().ok()? {
            let index = LogIndex(plain.try_get_u64_le().ok()?);
            let stamp = Stamp { index, unix_ms: plain.try_get_u64_le().ok()?, is_delayed };
            is_delayed = index == LogIndex(0);
            stamps.extend((!is_delayed).then_some(stamp));
        }
        Some(Entries { stamps, entries: decode_entries(plain)? })
    }
}
