//! File contents as a sparse rope of shared byte buffers. Unwritten ranges read as zeros and use no memory.
//!
//! The beginning of a file with many writes is compressed. The WALs would otherwise take most of a long run's memory.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};

/// Beyond this many buffers, the first ones are compressed. Most runs end before that.
const EXTENTS_MAX: usize = 4_096;
/// The size of a compressed block, before its compression.
const BLOCK_BYTES: u64 = 128 << 10;

/// The contents of a sparse file.
#[derive(Clone, Debug, Default)]
pub struct Rope {
    len: u64,
    /// The compressed blocks with which the file begins. All extents lie after them.
    blocks: Vec<Bytes>,
    extents: BTreeMap<u64, Bytes>,
}

impl Rope {
    /// Returns the length in bytes.
    pub fn len(&self) -> u64 {
        self.len
    }

    /// Extends the file with zeros to at least `len` bytes.
    pub fn grow(&mut self, len: u64) {
        self.len = self.len.max(len);
    }

    /// Writes `bytes` at `offset`, overwriting existing data.
    pub fn write(&mut self, offset: u64, bytes: Bytes) {
        if bytes.is_empty() {
            return;
        }
        let end = offset + length(&bytes);
        while offset < self.compressed_len() {
            let block = self.blocks.pop().expect("they have a length");
            self.extents.insert(self.compressed_len(), decompress(&block).into());
        }
        // Most writes append, and then there is nothing to clear.
        let covers = |(start, extent): (&u64, &Bytes)| start + length(extent) > offset;
        if self.extents.last_key_value().is_some_and(covers) {
            match self.extents.get_mut(&offset) {
                Some(extent) if extent.len() == bytes.len() => return *extent = bytes,
                _ => self.clear(offset, end),
            }
        }
        self.extents.insert(offset, bytes);
        self.grow(end);
        if self.extents.len() > EXTENTS_MAX && offset >= self.compressed_len() + 2 * BLOCK_BYTES {
            self.compress_block();
        }
    }

    fn compressed_len(&self) -> u64 {
        self.blocks.len() as u64 * BLOCK_BYTES
    }

    fn compress_block(&mut self) {
        let start = self.compressed_len();
        let mut block = Vec::with_capacity(zstd_safe::compress_bound(index(BLOCK_BYTES)));
        zstd_safe::compress(&mut block, &self.read(start, BLOCK_BYTES), 1).expect("the buffer is large enough");
        self.clear(start, start + BLOCK_BYTES);
        self.blocks.push(Bytes::copy_from_slice(&block));
    }

    /// Discards the data in `offset..end`.
    fn clear(&mut self, offset: u64, end: u64) {
        if let Some((&start, extent)) = self.extents.range_mut(..offset).next_back() {
            let extent_end = start + length(extent);
            if extent_end > offset {
                let tail = (extent_end > end).then(|| extent.slice(index(end - start)..));
                extent.truncate(index(offset - start));
                if let Some(tail) = tail {
                    self.extents.insert(end, tail);
                }
            }
        }
        while let Some((&start, extent)) = self.extents.range(offset..end).next() {
            let extent_end = start + length(extent);
            let tail = (extent_end > end).then(|| extent.slice(index(end - start)..));
            self.extents.remove(&start);
            if let Some(tail) = tail {
                self.extents.insert(end, tail);
            }
        }
    }

    /// Returns the bytes from `offset` to the end of the buffer that holds them. Empty in an unwritten range.
    pub fn contiguous(&self, offset: u64) -> Cow<'_, [u8]> {
        if let Some(block) = self.blocks.get(index(offset / BLOCK_BYTES)) {
            return decompress(block).split_off(index(offset % BLOCK_BYTES)).into();
        }
        let extent = match self.extents.last_key_value() {
            Some((start, _)) if *start > offset => self.extents.range(..=offset).next_back(),
            last => last,
        };
        extent.and_then(|(start, extent)| extent.get(index(offset - start)..)).unwrap_or_default().into()
    }

    /// Reads `len` bytes at `offset`, or fewer if the file ends earlier.
    pub fn read(&self, offset: u64, len: u64) -> Bytes {
        let end = offset.saturating_add(len).min(self.len);
        if offset >= end {
            return Bytes::new();
        }
        let before = self.extents.range(..=offset).next_back();
        if let Some((&start, extent)) = before
            && start + length(extent) >= end
        {
            return extent.slice(index(offset - start)..index(end - start));
        }
        let mut out = BytesMut::zeroed(index(end - offset));
        let mut copy = |start: u64, data: &[u8]| {
            let from = start.max(offset);
            let to = (start + data.len() as u64).min(end);
            if from < to {
                let part = &data[index(from - start)..index(to - start)];
                out[index(from - offset)..index(to - offset)].copy_from_slice(part);
            }
        };
        for number in offset / BLOCK_BYTES..end.min(self.compressed_len()).div_ceil(BLOCK_BYTES) {
            copy(number * BLOCK_BYTES, &decompress(&self.blocks[index(number)]));
        }
        let first = before.map_or(offset, |(&start, _)| start);
        for (&start, extent) in self.extents.range(first..end) {
            copy(start, extent);
        }
        out.freeze()
    }
}

fn decompress(block: &[u8]) -> Vec<u8> {
    let mut data = Vec::with_capacity(index(BLOCK_BYTES));
    zstd_safe::decompress(&mut data, block).expect("it was compressed here");
    data
}

fn length(bytes: &Bytes) -> u64 {
    u64::try_from(bytes.len()).expect("a length is a u64")
}

fn index(offset: u64) -> usize {
    usize::try_from(offset).expect("a simulated file fits into memory")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_rope_reads_like_an_array(
            writes in prop::collection::vec((0usize..200, prop::collection::vec(1u8.., 0..60)), 0..40),
            reads in prop::collection::vec((0usize..300, 0usize..300), 1..20),
        ) {
            let (mut rope, mut array) = (Rope::default(), Vec::new());
            for (offset, bytes) in writes {
                if !bytes.is_empty() {
                    array.resize(array.len().max(offset + bytes.len()), 0);
                    array[offset..offset + bytes.len()].copy_from_slice(&bytes);
                }
                rope.write(offset as u64, bytes.into());
            }
            prop_assert_eq!(rope.len(), array.len() as u64);
            for (offset, len) in reads {
                let end = (offset + len).min(array.len());
                prop_assert_eq!(&rope.read(offset as u64, len as u64)[..], &array[offset.min(end)..end]);
            }
        }
    }

    #[test]
    fn a_long_file_is_compressed_and_can_still_be_read_and_overwritten() {
        let mut array = Vec::from_iter((0..1_000_000u32).map(|n| (n % 251) as u8));
        let mut rope = Rope::default();
        array.chunks(100).for_each(|chunk| rope.write(rope.len(), Bytes::copy_from_slice(chunk)));
        assert!(rope.blocks.len() > 3 && rope.extents.len() <= EXTENTS_MAX);
        assert_eq!(rope.contiguous(BLOCK_BYTES + 5), &array[index(BLOCK_BYTES) + 5..2 * index(BLOCK_BYTES)]);
        for offset in [rope.compressed_len() + 9, rope.compressed_len() - 2, BLOCK_BYTES - 1, 0] {
            rope.write(offset, Bytes::from_static(b"four"));
            array[index(offset)..][..4].copy_from_slice(b"four");
            assert!((0..10).all(|n| rope.read(n * 100_000, 100_000) == array[index(n) * 100_000..][..100_000]));
        }
    }

    #[test]
    fn a_preallocated_file_costs_nothing() {
        let mut rope = Rope::default();
        rope.grow(1 << 40);
        rope.write((1 << 40) - 3, Bytes::from_static(b"end"));
        assert_eq!(&rope.read((1 << 40) - 5, 100)[..], b"\0\0end");
    }
}
