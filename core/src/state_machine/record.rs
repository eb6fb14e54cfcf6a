//! MVCC records. A record is one version of one key, or a tombstone.

mod on_disk;

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;

pub(crate) use self::on_disk::Reference;
use super::compression::codec;
use super::compression::expanded::Expanded;
use super::packed::{self, Numbers, Packed};
use super::value_file::Location;
use crate::digest::Digest;
use crate::parts::SHARED_BYTES_MIN;
use crate::proto::mvccpb;
use crate::types::Revision;

/// The position of a record in the history: etcd's main revision and sub-revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// The revision of the transaction that wrote the record.
    pub revision: Revision,
    /// The index of the write within that transaction, from 0.
    pub sub: u32,
}

impl Position {
    /// Returns the first position of a revision.
    pub const fn first_of(revision: Revision) -> Position {
        Position { revision, sub: 0 }
    }

    /// Returns the last possible position of a revision.
    pub const fn last_of(revision: Revision) -> Position {
        Position { revision, sub: u32::MAX }
    }

    /// Returns the next position in the same revision.
    pub const fn next(self) -> Position {
        Position { revision: self.revision, sub: self.sub + 1 }
    }
}

/// Pointers from a record to earlier versions of its key. They are derived data and not part of any digest, and their
/// targets may have been compacted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lineage {
    /// The number of earlier versions known when the record was written.
    pub depth: u32,
    /// The previous version, or the default position if there is none.
    pub previous: Position,
    /// A skip pointer to an older version, or the default position if there is none.
    pub jump: Position,
}

/// The fields of a [`Record`], in borrowed form: a new version of a key, or its deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Contents<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The value; empty for a deletion.
    pub value: &'a [u8],
    /// The position of the write.
    pub at: Position,
    /// The revision at which the key was last created; 0 for a deletion.
    pub create_revision: Revision,
    /// How many times the key was written since it was created; 0 for a deletion.
    pub version: i64,
    /// The lease that the key is attached to, or 0 for none.
    pub lease: i64,
}

impl<'a> Contents<'a> {
    /// Returns the contents of a tombstone that deletes `key`.
    pub fn tombstone(key: &'a [u8], at: Position) -> Contents<'a> {
        Contents { key, value: &[], at, create_revision: 0, version: 0, lease: 0 }
    }

    /// Returns the contents of a put in etcd's form.
    pub(crate) fn of(kv: &'a mvccpb::KeyValue, at: Position) -> Contents<'a> {
        let mvccpb::KeyValue { key, value, create_revision, version, lease, .. } = kv;
        Contents { key, value, at, create_revision: *create_revision, version: *version, lease: *lease }
    }

    /// Whether this is a deletion.
    pub fn is_tombstone(&self) -> bool {
        self.version == 0
    }

    fn numbers(&self, lineage: Lineage) -> Numbers {
        let Contents { at, create_revision, version, lease, .. } = *self;
        Numbers { sub: at.sub, create_revision, version, lease, lineage }
    }

    /// Returns the digest of all fields.
    pub fn digest(&self) -> Digest {
        let mut bytes = [0u8; 72];
        bytes[0..8].copy_from_slice(&self.at.revision.to_le_bytes());
        bytes[8..12].copy_from_slice(&self.at.sub.to_le_bytes());
        bytes[12..16].copy_from_slice(b"rec1");
        bytes[16..24].copy_from_slice(&self.create_revision.to_le_bytes());
        bytes[24..32].copy_from_slice(&self.version.to_le_bytes());
        bytes[32..40].copy_from_slice(&self.lease.to_le_bytes());
        bytes[40..56].copy_from_slice(&Digest::of(self.key).0.to_le_bytes());
        bytes[56..72].copy_from_slice(&Digest::of(self.value).0.to_le_bytes());
        Digest::of(&bytes)
    }
}

/// One version of a key, or its deletion. Records are immutable and reference-counted, and are shared by the store, its
/// views and readers.
///
/// Records make up most of the store's memory, and cache misses on them are most of the cost of a write. Each is
/// therefore a single allocation, copied from the request so that it does not keep the request's buffer alive. The
/// packed metadata comes first, so that writing the next version of the key touches only the start of the record.
#[derive(Clone, Debug)]
pub struct Record(Form);

#[derive(Clone, Debug)]
enum Form {
    /// The header, the packed metadata, the key and the value, in one allocation.
    Plain(Arc<[u8]>),
    /// The value is compressed, or on disk. A third variant would make every reference to a record larger.
    Indirect(Arc<Indirect>),
}

#[derive(Debug)]
struct Indirect {
    /// Like a plain record, with a zstd frame in place of the value, or nothing if it is on disk.
    data: Arc<[u8]>,
    /// A value on disk has no base, and is none.
    base: Option<Record>,
    location: Option<Location>,
    value_len: u32,
    /// The record's digest, so that the sweep need not decompress it.
    digest: Digest,
    /// The CRC-32C of the value XOR that of the frame, so that a frame that is corrupted in memory changes HashKV.
    crc_difference: u32,
    expanded: Expanded,
}

/// A compressed value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Frame<'a> {
    /// A zstd frame.
    pub bytes: &'a [u8],
    /// The earlier record whose value is the frame's dictionary.
    pub base: Option<&'a Record>,
}

/// The fixed overhead in a record's logical size, on top of its key and value.
pub(crate) const FLAT_BYTES: usize = 64;

/// What a record whose value is on disk takes beyond that overhead and its key, in memory and at most in a checkpoint.
pub(crate) const REFERENCE_BYTES: u64 = 112;

/// The size of a record's header: its revision (8 bytes), the offset of its value (4) and the offset of its key (1).
const HEAD_BYTES: usize = 8 + 4 + 1;

/// A record of up to this size is assembled on the stack, and then copied into its allocation.
const SHORT_BYTES_MAX: usize = 512;

/// A value of at least this size is copied before its lineage is known. The padding for that costs it at most 2 %.
const PREPARED_BYTES_MIN: usize = 3 << 10;

/// What can be computed of a record without the earlier versions of its key.
#[derive(Clone, Debug)]
pub(crate) enum Prepared {
    /// The digest of a plain record.
    Digest(Digest),
    /// A plain record with padded metadata, and its digest.
    Padded(Arc<[u8]>, Digest),
    /// The fields of a compressed record that need its value.
    Compressed {
        base: Option<Record>,
        value_len: u32,
        digest: Digest,
        crc_difference: u32,
    },
    OnDisk(Box<Reference>),
}

impl Prepared {
    /// Prepares the record of `contents`, which is stored as `frame` if that is given.
    pub(crate) fn new(contents: &Contents<'_>, frame: Option<Frame<'_>>) -> Prepared {
        let digest = contents.digest();
        match frame {
            Some(frame) => Prepared::Compressed {
                base: frame.base.cloned(),
                value_len: u32::try_from(contents.value.len()).expect("long values are not compressed"),
                digest,
                crc_difference: crc32c::crc32c(contents.value) ^ crc32c::crc32c(frame.bytes),
            },
            None if contents.value.len() < PREPARED_BYTES_MIN => Prepared::Digest(digest),
            None => {
                let packed = Packed::padded(HEAD_BYTES, &contents.numbers(Lineage::default()), contents.at.revision);
                Prepared::Padded(Record::assemble(contents, packed), digest)
            }
        }
    }

    /// Returns the record and its digest. `stored` has the frame in place of a compressed value.
    #[inline]
    pub(crate) fn into_record(self, stored: &Contents<'_>, lineage: Lineage) -> (Record, Digest) {
        match self {
            Prepared::Digest(digest) => (Record::new(stored, lineage), digest),
            Prepared::Padded(mut data, digest) => {
                let packed = Packed::padded(HEAD_BYTES, &stored.numbers(lineage), stored.at.revision);
                let metadata = &packed.as_bytes()[HEAD_BYTES..];
                Arc::make_mut(&mut data)[HEAD_BYTES..][..metadata.len()].copy_from_slice(metadata);
                (Record(Form::Plain(data)), digest)
            }
            Prepared::Compressed { base, value_len, digest, crc_difference } => {
                let data = Record::encode(stored, lineage);
                let expanded = Expanded::default();
                let compressed = Indirect { data, base, location: None, value_len, digest, crc_difference, expanded };
                (Record(Form::Indirect(Arc::new(compressed))), digest)
            }
            Prepared::OnDisk(reference) => {
                let digest = reference.digest;
                (reference.into_record(stored, lineage), digest)
            }
        }
    }
}

impl Frame<'_> {
    /// Returns the value, or `None` if the frame is corrupt or its value is not `len` bytes long.
    pub fn decompress(&self, len: usize) -> Option<Vec<u8>> {
        codec::decompress(self.bytes, &self.base.map(Record::value).unwrap_or_default(), len)
    }
}

impl Record {
    /// Creates a record from its contents and the pointers to earlier versions.
    pub fn new(contents: &Contents<'_>, lineage: Lineage) -> Record {
        Record(Form::Plain(Record::encode(contents, lineage)))
    }

    /// Creates a record that stores `frame`, which must decompress to the value in `contents`.
    pub(crate) fn compressed(contents: &Contents<'_>, lineage: Lineage, frame: Frame<'_>) -> Record {
        Prepared::new(contents, Some(frame)).into_record(&Contents { value: frame.bytes, ..*contents }, lineage).0
    }

    /// Returns a copy that shares no memory with this record, except for its base, unless `base` is a copy of it.
    pub(super) fn deep_copy(&self, base: Option<Record>) -> Record {
        let data = Arc::from(&self.data()[..]);
        Record(match self.as_indirect() {
            None => Form::Plain(data),
            Some(it) => {
                let base = base.or(it.base.clone());
                let location = it.location.clone();
                Form::Indirect(Arc::new(Indirect { data, base, location, expanded: Expanded::default(), ..*it }))
            }
        })
    }

    fn encode(contents: &Contents<'_>, lineage: Lineage) -> Arc<[u8]> {
        Record::assemble(contents, Packed::new(HEAD_BYTES, &contents.numbers(lineage), contents.at.revision))
    }

    fn assemble(contents: &Contents<'_>, mut packed: Packed) -> Arc<[u8]> {
        let Contents { key, value, at, .. } = *contents;
        let head = packed.as_mut_bytes();
        let key_start = head.len();
        let value_start = key_start + key.len();
        head[..8].copy_from_slice(&at.revision.to_le_bytes());
        head[8..12].copy_from_slice(&u32::try_from(value_start).expect("a key is shorter than 4 GiB").to_le_bytes());
        head[12] = u8::try_from(key_start).expect("the numbers take few bytes");
        let fill = |buffer: &mut [u8]| {
            buffer[..key_start].copy_from_slice(packed.as_bytes());
            buffer[key_start..value_start].copy_from_slice(key);
            buffer[value_start..].copy_from_slice(value);
        };
        let len = value_start + value.len();
        let mut short = [0; SHORT_BYTES_MAX];
        if let Some(buffer) = short.get_mut(..len) {
            fill(buffer);
            return Arc::from(&*buffer);
        }
        let mut data: Arc<[u8]> = std::iter::repeat_n(0, len).collect();
        fill(Arc::get_mut(&mut data).expect("nobody else has it yet"));
        data
    }

    #[inline]
    fn data(&self) -> &Arc<[u8]> {
        match &self.0 {
            Form::Plain(data) => data,
            Form::Indirect(indirect) => &indirect.data,
        }
    }

    #[inline]
    fn as_indirect(&self) -> Option<&Indirect> {
        if let Form::Indirect(indirect) = &self.0 { Some(indirect) } else { None }
    }

    /// Returns the compressed value, or `None` if the value is stored as it is, or on disk.
    #[inline]
    pub(crate) fn frame(&self) -> Option<Frame<'_>> {
        let compressed = self.as_indirect().filter(|it| it.location.is_none())?;
        Some(Frame { bytes: &compressed.data[self.value_start()..], base: compressed.base.as_ref() })
    }

    /// Returns the CRC-32C of the value without decompressing or reading it, or `None` if the value is plain.
    pub(crate) fn value_crc(&self) -> Option<u32> {
        self.as_indirect().map(|it| it.crc_difference ^ crc32c::crc32c(&it.data[self.value_start()..]))
    }

    /// Returns the record that this one was compressed against.
    pub(crate) fn base(&self) -> Option<&Record> {
        self.as_indirect()?.base.as_ref()
    }

    /// Returns the number of frames that reading a value in memory decompresses.
    pub(crate) fn frames(&self) -> usize {
        self.as_indirect().map_or(0, |it| 1 + it.base.as_ref().map_or(0, Record::frames))
    }

    /// Calls `read` with the record's fields. This decompresses a compressed value.
    pub fn with_contents<T>(&self, read: impl FnOnce(&Contents<'_>) -> T) -> T {
        read(&Contents { value: &self.value(), ..self.stored_contents() })
    }

    /// Returns the record's fields, with the frame in place of a compressed value, and without a value on disk.
    pub(crate) fn stored_contents(&self) -> Contents<'_> {
        let Numbers { sub, create_revision, version, lease, .. } = self.visible_numbers();
        let at = Position { revision: self.revision(), sub };
        Contents { key: self.key(), value: &self.data()[self.value_start()..], at, create_revision, version, lease }
    }

    #[inline]
    pub(super) fn revision(&self) -> Revision {
        Revision::from_le_bytes(self.data()[..8].try_into().expect("eight bytes"))
    }

    #[inline]
    fn key_start(&self) -> usize {
        usize::from(self.data()[12])
    }

    #[inline]
    fn value_start(&self) -> usize {
        u32::from_le_bytes(self.data()[8..12].try_into().expect("four bytes")) as usize
    }

    #[inline]
    fn packed(&self) -> &[u8] {
        &self.data()[HEAD_BYTES..self.key_start()]
    }

    /// Decodes all metadata at once, which is faster than calling several accessors.
    pub(super) fn numbers(&self) -> Numbers {
        packed::unpack(self.packed(), self.revision())
    }

    /// Decodes the record's metadata, except for its [`Lineage`] (the pointers to earlier versions of the key).
    #[inline]
    pub(super) fn visible_numbers(&self) -> Numbers {
        packed::unpack_visible(self.packed(), self.revision()).0
    }

    /// The key.
    #[inline]
    pub fn key(&self) -> &[u8] {
        &self.data()[self.key_start()..self.value_start()]
    }

    /// The value; empty for a deletion. Each call decompresses a compressed value.
    ///
    /// # Panics
    /// Panics if the value is on disk, and cannot be read. A server uses [`Record::try_value`].
    #[inline]
    pub fn value(&self) -> Cow<'_, [u8]> {
        if let Form::Plain(data) = &self.0 {
            return Cow::Borrowed(&data[self.value_start()..]);
        }
        match self.frame() {
            Some(frame) => frame.decompress(self.value_len()).expect("a frame is verified before it is stored").into(),
            None => self.try_value().unwrap_or_else(|value| panic!("cannot read {value}")),
        }
    }

    /// Returns the length of the value or of its frame, in memory or on disk.
    #[inline]
    pub(crate) fn stored_len(&self) -> usize {
        self.location().map_or_else(|| self.data().len() - self.value_start(), |location| location.len as usize)
    }

    /// Returns the length of the value, in O(1).
    #[inline]
    pub fn value_len(&self) -> usize {
        self.as_indirect().map_or_else(|| self.data().len() - self.value_start(), |it| it.value_len as usize)
    }

    /// Converts the record to a `KeyValue` without its value, in O(1).
    pub fn to_key_only(&self) -> mvccpb::KeyValue {
        mvccpb::KeyValue { value: Bytes::new(), ..self.to_stored_key_value() }
    }

    /// Returns the record's position in the history.
    #[inline]
    pub fn at(&self) -> Position {
        Position { revision: self.revision(), sub: packed::sub(self.packed()) }
    }

    /// Returns the revision at which the key was last created; 0 for a deletion.
    pub fn create_revision(&self) -> Revision {
        self.visible_numbers().create_revision
    }

    /// How many times the key was written since it was created; 0 for a deletion.
    pub fn version(&self) -> i64 {
        self.visible_numbers().version
    }

    /// Returns the lease that the key is attached to, or 0 for none.
    pub fn lease(&self) -> i64 {
        self.visible_numbers().lease
    }

    /// Whether this is a deletion.
    pub fn is_tombstone(&self) -> bool {
        self.version() == 0
    }

    /// Returns the pointers to earlier versions of the key.
    pub fn lineage(&self) -> Lineage {
        self.numbers().lineage
    }

    /// Returns the digest of the record's contents, which excludes the lineage.
    pub fn digest(&self) -> Digest {
        self.as_indirect().map_or_else(|| self.stored_contents().digest(), |it| it.digest)
    }

    /// Returns whether two records are byte-identical, which implies equal contents without decoding them. The converse
    /// does not hold: two members may store the same contents with different lineages, or compressed.
    pub fn is_copy_of(&self, other: &Record) -> bool {
        matches!((&self.0, &other.0), (Form::Plain(ours), Form::Plain(theirs)) if ours == theirs)
    }

    /// Returns a weak reference to the record's memory, by which a simulator sees whether anything still holds it.
    #[doc(hidden)]
    pub fn downgrade(&self) -> std::sync::Weak<[u8]> {
        Arc::downgrade(self.data())
    }

    /// Returns whether the two records share their memory.
    pub(crate) fn is_same(&self, other: &Record) -> bool {
        Arc::ptr_eq(self.data(), other.data())
    }

    /// Returns the size of the encoded record. For a plain one, this does not touch its memory.
    #[inline]
    pub(crate) fn encoded_len(&self) -> usize {
        self.data().len()
    }

    /// Returns the logical size less what compression saves. It exceeds the record's size in a snapshot.
    pub(crate) fn stored_bytes(&self) -> u64 {
        (self.key().len() + self.stored_len() + FLAT_BYTES) as u64
    }

    /// Returns the record's logical size, which is the same on all members: its key and value plus a fixed overhead.
    pub fn logical_bytes(&self) -> i64 {
        i64::try_from(self.key().len() + self.value_len() + FLAT_BYTES).expect("a record fits in memory")
    }

    /// Converts the record to a `KeyValue`. A deletion has only its key and revision (contract, section 1.2).
    pub fn to_key_value(&self) -> mvccpb::KeyValue {
        let mut key_value = self.to_stored_key_value();
        if let Some(compressed) = self.as_indirect() {
            if compressed.location.is_some() {
                return self.try_key_value().unwrap_or_else(|value| panic!("cannot read {value}"));
            }
            let decompress = || self.value().into_owned();
            let is_shared = self.value_len() >= SHARED_BYTES_MIN;
            key_value.value = if is_shared { compressed.expanded.get_or(decompress) } else { decompress().into() };
        }
        key_value
    }

    #[inline]
    fn to_stored_key_value(&self) -> mvccpb::KeyValue {
        let Numbers { create_revision, version, lease, .. } = self.visible_numbers();
        // The key and value share the record's allocation, so that a long value is not copied.
        let data = Bytes::from_owner(self.data().clone());
        mvccpb::KeyValue {
            key: data.slice(self.key_start()..self.value_start()),
            create_revision,
            mod_revision: self.revision(),
            version,
            value: data.slice(self.value_start()..),
            lease,
        }
    }

    /// Converts the record to a watch event, without the previous value.
    pub fn to_event(&self) -> mvccpb::Event {
        let kind = if self.is_tombstone() { mvccpb::event::EventType::Delete } else { mvccpb::event::EventType::Put };
        mvccpb::Event { r#type: kind.into(), kv: Some(self.to_key_value()), prev_kv: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_has_the_same_contents_and_the_same_predecessors() {
        let contents = Contents { version: 1, ..Contents::tombstone(b"k", Position::first_of(7)) };
        let record = Record::new(&contents, Lineage::default());
        assert!(record.is_copy_of(&Record::new(&contents, Lineage::default())));
        assert!(!record.is_copy_of(&Record::new(&contents, Lineage { depth: 1, ..Lineage::default() })));
        assert!(!record.is_copy_of(&Record::new(&Contents { lease: 1, ..contents }, Lineage::default())));
        assert!(!record.is_copy_of(&Record::new(&Contents { value: b"v", ..contents }, Lineage::default())));
        let later = Position::first_of(8);
        assert!(!record.is_copy_of(&Record::new(&Contents { at: later, ..contents }, Lineage::default())));
    }

    #[test]
    fn a_record_gives_back_what_was_written() {
        let at = Position { revision: 7, sub: 2 };
        let lineage = Lineage { depth: 3, previous: Position::first_of(6), jump: Position { revision: 5, sub: 1 } };
        let put = Contents { key: b"key", value: b"value", at, create_revision: 5, version: 2, lease: 9 };
        let long = [7; 2 * SHORT_BYTES_MAX];
        let long = Contents { value: &long, ..put };
        for contents in [put, long, Contents { value: b"", ..put }, Contents::tombstone(b"key", at)] {
            let record = Record::new(&contents, lineage);
            assert_eq!((record.stored_contents(), record.lineage()), (contents, lineage));
            let kv = record.to_key_value();
            assert_eq!((&kv.key[..], &kv.value[..]), (contents.key, contents.value));
        }
    }
}
