//! The records whose values are in value files.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;

use super::{Contents, Form, Indirect, Lineage, Prepared, Record};
use crate::digest::Digest;
use crate::parts::SHARED_BYTES_MIN;
use crate::proto::mvccpb;
use crate::state_machine::compression::codec;
use crate::state_machine::compression::expanded::Expanded;
use crate::state_machine::value_file::{Location, Unreadable};

/// What stands in a record for a value on disk. With it, digests and hashes need no read.
#[derive(Clone, Debug)]
pub(crate) struct Reference {
    pub(crate) location: Location,
    pub(crate) value_len: u32,
    pub(crate) value_crc: u32,
    /// The digest of the whole record.
    pub(crate) digest: Digest,
}

impl Reference {
    pub(super) fn into_record(self, stored: &Contents<'_>, lineage: Lineage) -> Record {
        let Reference { location, value_len, value_crc, digest } = self;
        Record(Form::Indirect(Arc::new(Indirect {
            data: Record::encode(&Contents { value: &[], ..*stored }, lineage),
            base: None,
            location: Some(location),
            value_len,
            digest,
            crc_difference: value_crc,
            expanded: Expanded::default(),
        })))
    }
}

impl From<Reference> for Prepared {
    fn from(reference: Reference) -> Prepared {
        Prepared::OnDisk(Box::new(reference))
    }
}

impl Record {
    /// Returns where the value is, if it is on disk.
    #[inline]
    pub(crate) fn location(&self) -> Option<&Location> {
        self.as_indirect()?.location.as_ref()
    }

    /// Returns whether reading the value may wait for the disk, and may fail.
    #[inline]
    pub fn is_on_disk(&self) -> bool {
        self.location().is_some()
    }

    /// Returns the number of the value's file, if it is on disk.
    #[doc(hidden)]
    pub fn value_file(&self) -> Option<u64> {
        Some(self.location()?.file.number)
    }

    /// Returns this record with its value at `location`.
    pub(crate) fn moved_to(&self, location: Location) -> Record {
        let stored = self.stored_contents();
        let value_crc = self.value_crc().unwrap_or_else(|| crc32c::crc32c(stored.value));
        let value_len = u32::try_from(self.value_len()).expect("a value is shorter than 4 GiB");
        Reference { location, value_len, value_crc, digest: self.digest() }.into_record(&stored, self.lineage())
    }

    /// Returns this record with `value` in memory, or `None` if its digest shows that to be another value.
    pub(crate) fn with_value(&self, value: &[u8]) -> Option<Record> {
        let contents = Contents { value, ..self.stored_contents() };
        (contents.digest() == self.digest()).then(|| Record::new(&contents, self.lineage()))
    }

    /// Returns the value, given the verified bytes of its file.
    pub(crate) fn expand(&self, stored: Vec<u8>) -> Result<Vec<u8>, Box<Unreadable>> {
        if stored.len() == self.value_len() {
            return Ok(stored);
        }
        codec::decompress(&stored, &[], self.value_len()).ok_or_else(|| Unreadable::new(self, "invalid zstd frame"))
    }

    /// Reads the value or its frame from the file. This blocks, so a step must not call it.
    pub(crate) fn read_stored(&self) -> Result<Vec<u8>, Box<Unreadable>> {
        let location = self.location().expect("the value is on disk");
        let Some(reader) = &location.file.reader else {
            return Err(Unreadable::new(self, "value files are not accessible here"));
        };
        let span = location.span();
        let read = reader.read(span.start, (span.end - span.start) as usize);
        read.and_then(|bytes| Ok(location.open(bytes)?)).map_err(|why| {
            reader.report(self.at().revision, self.at().sub);
            Unreadable::new(self, why)
        })
    }

    /// Makes the record return `value`, for as long as the result is kept.
    pub(crate) fn hold(&self, value: Vec<u8>) -> Bytes {
        self.as_indirect().expect("the value is on disk").expanded.get_or(|| value)
    }

    /// Returns the value on disk, if the result of [`Record::hold`] is still kept.
    pub(crate) fn held(&self) -> Option<Bytes> {
        self.as_indirect()?.expanded.get()
    }

    /// Like [`Record::hold`], with the value from the file. Returns `None` if it is in memory anyway.
    ///
    /// # Errors
    /// Fails if the value cannot be read.
    pub fn load(&self) -> Result<Option<Bytes>, Box<Unreadable>> {
        let Some(indirect) = self.as_indirect().filter(|it| it.location.is_some()) else { return Ok(None) };
        // The cache's lock is not held during the read, because a step may need it.
        let read = || Ok(self.hold(self.expand(self.read_stored()?)?));
        indirect.expanded.get().map_or_else(read, Ok).map(Some)
    }

    /// Like [`Record::value`], for code that may meet a value on disk.
    ///
    /// # Errors
    /// Fails if the value cannot be read.
    #[inline]
    pub fn try_value(&self) -> Result<Cow<'_, [u8]>, Box<Unreadable>> {
        match self.as_indirect() {
            Some(Indirect { location: Some(_), expanded, .. }) => Ok(Cow::Owned(match expanded.get() {
                Some(held) => held.to_vec(),
                None => self.expand(self.read_stored()?)?,
            })),
            _ => Ok(self.value()),
        }
    }

    /// Like [`Record::to_key_value`], for code that may meet a value on disk.
    ///
    /// # Errors
    /// Fails if the value cannot be read.
    #[inline]
    pub fn try_key_value(&self) -> Result<mvccpb::KeyValue, Box<Unreadable>> {
        if !self.is_on_disk() {
            return Ok(self.to_key_value());
        }
        let is_shared = self.value_len() >= SHARED_BYTES_MIN;
        let value = if is_shared { self.load()?.unwrap_or_default() } else { self.try_value()?.into_owned().into() };
        Ok(mvccpb::KeyValue { value, ..self.to_stored_key_value() })
    }
}
