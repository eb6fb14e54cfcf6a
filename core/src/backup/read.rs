//! Reads bbolt files. The input is untrusted, so every length and page number is validated.

use std::cell::Cell;

use super::RestoreError;
use super::bolt::{ELEMENT_BYTES, FORMAT, HEAD_BYTES, IS_BUCKET, MAGIC, fnv_1a};

/// A callback that reads from a file, given an offset and a length. It returns `None` if the file lacks those bytes.
pub type ReadAt<'a> = &'a dyn Fn(u64, usize) -> Option<Vec<u8>>;

/// The size of bbolt's meta structure, which follows the header of a meta page.
const META_BYTES: usize = 64;
const PAGE_BYTES_MAX: u64 = 64 << 10;
/// The maximum depth of a tree. A deeper one is corrupt.
const DEPTH_MAX: usize = 64;

/// An open bbolt file, as described by its newest valid meta page.
pub(super) struct Reader<'a> {
    read: ReadAt<'a>,
    page_bytes: u64,
    pages: u64,
    root: u64,
    /// How many more pages the current traversal may visit. An intact file has no page twice, so this stops cycles.
    unseen: Cell<u64>,
}

/// The location of a bucket's elements.
pub(super) enum BucketRoot {
    /// In the tree below this page.
    Page(u64),
    /// In a page that is stored inline, as the value of the bucket's element.
    Inline(Vec<u8>),
}

fn number<const N: usize>(bytes: &[u8], at: usize) -> Option<u64> {
    let mut number = [0; 8];
    number[..N].copy_from_slice(bytes.get(at..at.checked_add(N)?)?);
    Some(u64::from_le_bytes(number))
}

fn slice(bytes: &[u8], at: u64, len: u64) -> Option<&[u8]> {
    let (at, len) = (usize::try_from(at).ok()?, usize::try_from(len).ok()?);
    bytes.get(at..at.checked_add(len)?)
}

/// A callback that receives an element's flags, key and value.
type Take<'t> = &'t mut dyn FnMut(u64, &[u8], &[u8]) -> Result<(), RestoreError>;
/// Like [`Take`], and returns whether to go on.
type TakeWhile<'t> = &'t mut dyn FnMut(u64, &[u8], &[u8]) -> Result<bool, RestoreError>;

impl<'a> Reader<'a> {
    /// Opens the file, using the newer of its valid meta pages.
    pub(super) fn open(read: ReadAt<'a>) -> Result<Reader<'a>, RestoreError> {
        let meta = |at: u64| {
            let bytes = read(at + HEAD_BYTES as u64, META_BYTES)?;
            let is_bbolt = number::<4>(&bytes, 0)? == u64::from(MAGIC) && number::<4>(&bytes, 4)? == u64::from(FORMAT);
            let is_whole = fnv_1a(&bytes[..META_BYTES - 8]) == number::<8>(&bytes, META_BYTES - 8)?;
            let page_bytes = number::<4>(&bytes, 8)?;
            let is_plausible = page_bytes.is_power_of_two()
                && (512..=PAGE_BYTES_MAX).contains(&page_bytes)
                && (at == 0 || at == page_bytes);
            let (root, pages, transaction) =
                (number::<8>(&bytes, 16)?, number::<8>(&bytes, 40)?, number::<8>(&bytes, 48)?);
            (is_bbolt && is_whole && is_plausible).then_some((transaction, page_bytes, pages, root))
        };
        // Search for the second meta page only if the first does not give the page size: a value may look like one.
        let found = match meta(0) {
            Some(first @ (_, page_bytes, _, _)) => meta(page_bytes).max(Some(first)),
            None => (9..=16).map(|shift| 1u64 << shift).find_map(meta),
        };
        let (_, page_bytes, pages, root) = found.ok_or(RestoreError::NoBackup)?;
        Ok(Reader { read, page_bytes, pages, root, unseen: Cell::default() })
    }

    /// Finds the bucket with this name.
    pub(super) fn bucket(&self, name: &str) -> Result<Option<BucketRoot>, RestoreError> {
        let mut found = None;
        self.each(&BucketRoot::Page(self.root), &mut |flags, key, value| {
            if key == name.as_bytes() && flags == u64::from(IS_BUCKET) {
                let root = number::<8>(value, 0).ok_or(RestoreError::Damaged("a bucket has no root page"))?;
                let inline = || value.get(HEAD_BYTES..).unwrap_or_default().to_vec();
                found = Some(if root == 0 { BucketRoot::Inline(inline()) } else { BucketRoot::Page(root) });
            }
            Ok(())
        })?;
        Ok(found)
    }

    /// Calls `take` for each element of a bucket, in key order.
    pub(super) fn each(&self, root: &BucketRoot, take: Take<'_>) -> Result<(), RestoreError> {
        self.each_from(root, &[], &mut |flags, key, value| take(flags, key, value).map(|()| true)).map(drop)
    }

    /// Like [`Reader::each`], from the key `first` on. Returns whether it has reached the end.
    pub(super) fn each_from(&self, root: &BucketRoot, first: &[u8], take: TakeWhile<'_>) -> Result<bool, RestoreError> {
        self.unseen.set(self.pages);
        let mut last = None;
        let mut in_order = |flags: u64, key: &[u8], value: &[u8]| {
            if last.as_deref().is_some_and(|last| last >= key) {
                return Err(RestoreError::Damaged("keys are out of order"));
            }
            last = Some(key.to_vec());
            if key < first { Ok(true) } else { take(flags, key, value) }
        };
        match root {
            BucketRoot::Inline(page) => self.page(page, 0, first, &mut in_order),
            BucketRoot::Page(page) => self.below(*page, 0, first, &mut in_order),
        }
    }

    fn below(&self, page: u64, depth: usize, first: &[u8], take: TakeWhile<'_>) -> Result<bool, RestoreError> {
        let damaged = || RestoreError::Damaged("invalid page reference");
        let unseen = self.unseen.get();
        if page >= self.pages || depth > DEPTH_MAX || unseen == 0 {
            return Err(damaged());
        }
        self.unseen.set(unseen - 1);
        let at = page.checked_mul(self.page_bytes).ok_or_else(damaged)?;
        let head = (self.read)(at, HEAD_BYTES).ok_or_else(damaged)?;
        let overflow = number::<4>(&head, 12).ok_or_else(damaged)?;
        if number::<8>(&head, 0) != Some(page) || page.saturating_add(overflow) >= self.pages {
            return Err(damaged());
        }
        let bytes = usize::try_from((1 + overflow) * self.page_bytes).map_err(|_| damaged())?;
        self.page(&(self.read)(at, bytes).ok_or_else(damaged)?, depth, first, take)
    }

    fn page(&self, page: &[u8], depth: usize, first: &[u8], take: TakeWhile<'_>) -> Result<bool, RestoreError> {
        let damaged = || RestoreError::Damaged("invalid page element");
        let (kind, elements) = number::<2>(page, 8).zip(number::<2>(page, 10)).ok_or_else(damaged)?;
        let elements = usize::try_from(elements).expect("two bytes");
        let branch_key = |element: usize| {
            let at = HEAD_BYTES + element * ELEMENT_BYTES;
            slice(page, at as u64 + number::<4>(page, at)?, number::<4>(page, at + 4)?)
        };
        let is_passed =
            |next: &usize| kind == 1 && !first.is_empty() && branch_key(*next).is_some_and(|it| it <= first);
        for element in (1..elements).take_while(is_passed).count()..elements {
            let at = HEAD_BYTES + element * ELEMENT_BYTES;
            let field = |from: usize| number::<4>(page, at + from).ok_or_else(damaged);
            let goes_on = match kind {
                1 => self.below(number::<8>(page, at + 8).ok_or_else(damaged)?, depth + 1, first, take)?,
                2 => {
                    let (flags, key_at) = (field(0)?, at as u64 + field(4)?);
                    let (key_bytes, value_bytes) = (field(8)?, field(12)?);
                    let key = slice(page, key_at, key_bytes).ok_or_else(damaged)?;
                    let value = slice(page, key_at + key_bytes, value_bytes).ok_or_else(damaged)?;
                    take(flags, key, value)?
                }
                _ => return Err(damaged()),
            };
            if !goes_on {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
