//! Low-level protobuf encoding and decoding, for the few hot messages where the generated code is too slow.

use prost::encoding::{DecodeContext, WireType, skip_field};

/// The wire type of a varint field.
pub(crate) const NUMBER: u64 = 0;
/// The wire type of a length-delimited field.
pub(crate) const BYTES: u64 = 2;

/// The maximum length of a varint.
const VARINT_BYTES_MAX: usize = 10;

/// A protobuf field number.
pub(crate) type Tag = u64;

/// The input is not a valid protobuf message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Malformed;

impl From<prost::DecodeError> for Malformed {
    fn from(_: prost::DecodeError) -> Malformed {
        Malformed
    }
}

/// A small stack buffer for encoding a few fields.
pub(crate) struct Head<const MAX: usize> {
    bytes: [u8; MAX],
    len: usize,
}

impl<const MAX: usize> Head<MAX> {
    /// Creates an empty buffer of `MAX` bytes. A varint field takes up to 11 bytes, or 12 if its tag is above 15.
    pub(crate) fn new() -> Head<MAX> {
        Head { bytes: [0; MAX], len: 0 }
    }

    /// Appends a varint field, unless its value is 0.
    pub(crate) fn number(&mut self, tag: Tag, value: u64) {
        if value != 0 {
            self.always(tag, value);
        }
    }

    /// Appends a varint field, even if its value is 0.
    pub(crate) fn always(&mut self, tag: Tag, value: u64) {
        self.varint(tag << 3 | NUMBER);
        self.varint(value);
    }

    /// Appends the key and length of a length-delimited field of `len` bytes.
    pub(crate) fn length(&mut self, tag: Tag, len: usize) {
        self.varint(tag << 3 | BYTES);
        self.varint(len as u64);
    }

    fn varint(&mut self, mut value: u64) {
        while value >= 0x80 {
            self.bytes[self.len] = value as u8 | 0x80;
            self.len += 1;
            value >>= 7;
        }
        self.bytes[self.len] = value as u8;
        self.len += 1;
    }

    /// Returns the encoded bytes.
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

/// Appends a length-delimited field, unless `bytes` is empty.
pub(crate) fn put_bytes(tag: Tag, bytes: &[u8], out: &mut Vec<u8>) {
    if !bytes.is_empty() {
        put_length(tag, bytes.len(), out);
        out.extend_from_slice(bytes);
    }
}

/// Appends the key and length of a length-delimited field of `len` bytes.
pub(crate) fn put_length(tag: Tag, len: usize, out: &mut Vec<u8>) {
    let mut head = Head::<20>::new();
    head.length(tag, len);
    out.extend_from_slice(head.bytes());
}

// The readers below are inlined, and their out-of-line parts take and return slices by value. Passing `&mut &[u8]` to a
// real call would force the slice from registers into memory.

/// Reads a varint from the front of `rest`.
#[inline(always)]
pub(crate) fn varint(rest: &mut &[u8]) -> Result<u64, Malformed> {
    let (value, behind) = match rest {
        [first, behind @ ..] if *first < 0x80 => (u64::from(*first), behind),
        [first, second, behind @ ..] if *second < 0x80 => (u64::from(first & 0x7f) | u64::from(*second) << 7, behind),
        _ => long_varint(rest).ok_or(Malformed)?,
    };
    *rest = behind;
    Ok(value)
}

/// Reads a varint of more than two bytes. It is kept out of line, because [`varint`] is inlined in many places.
#[inline(never)]
fn long_varint(bytes: &[u8]) -> Option<(u64, &[u8])> {
    // Fast path: most of these are log indexes of three bytes.
    if let [first, second, third, behind @ ..] = bytes
        && *third < 0x80
    {
        let value = u64::from(first & 0x7f) | u64::from(second & 0x7f) << 7 | u64::from(*third) << 14;
        return Some((value, behind));
    }
    let mut value = 0;
    for index in 0..VARINT_BYTES_MAX {
        let byte = *bytes.get(index)?;
        value |= u64::from(byte & 0x7f) << (7 * index);
        if byte < 0x80 {
            // The tenth byte holds only the 64th bit, so it must be 0 or 1.
            let fits = index + 1 < VARINT_BYTES_MAX || byte < 2;
            return fits.then(|| (value, &bytes[index + 1..]));
        }
    }
    None
}

/// Reads a field key from the front of `rest`, and returns its tag and wire type.
#[inline(always)]
pub(crate) fn key(rest: &mut &[u8]) -> Result<(Tag, u64), Malformed> {
    let key = varint(rest)?;
    Ok((key >> 3, key & 7))
}

/// Reads a length prefix and that many bytes from the front of `rest`.
#[inline(always)]
pub(crate) fn delimited<'a>(rest: &mut &'a [u8]) -> Result<&'a [u8], Malformed> {
    let len = usize::try_from(varint(rest)?).map_err(|_| Malformed)?;
    let (field, behind) = rest.split_at_checked(len).ok_or(Malformed)?;
    *rest = behind;
    Ok(field)
}

/// Reads the varint field `tag` if it is next in `rest`, and otherwise returns `None`. This is faster than general
/// decoding when the field order is known. The tag must be at most 15.
#[inline(always)]
pub(crate) fn number_if_next(tag: Tag, rest: &mut &[u8]) -> Result<Option<u64>, Malformed> {
    if cut_key(tag << 3 | NUMBER, rest) { varint(rest).map(Some) } else { Ok(None) }
}

/// Reads the length-delimited field `tag` if it is next in `rest`, like [`number_if_next`].
#[inline(always)]
pub(crate) fn bytes_if_next<'a>(tag: Tag, rest: &mut &'a [u8]) -> Result<Option<&'a [u8]>, Malformed> {
    if cut_key(tag << 3 | BYTES, rest) { delimited(rest).map(Some) } else { Ok(None) }
}

/// Consumes the one-byte field key `key` if it is next in `rest`, and returns whether it was.
#[inline(always)]
fn cut_key(key: u64, rest: &mut &[u8]) -> bool {
    assert!(key < 0x80, "a longer key begins with another byte");
    match *rest {
        [first, behind @ ..] if u64::from(*first) == key => {
            *rest = behind;
            true
        }
        _ => false,
    }
}

/// Skips the value of an unknown field. Fails for tags up to `known`, which are known fields with the wrong wire type.
#[inline(always)]
pub(crate) fn skip(key: (Tag, u64), known: Tag, rest: &mut &[u8]) -> Result<(), Malformed> {
    *rest = behind_unknown(key, known, rest)?;
    Ok(())
}

#[cold]
fn behind_unknown((tag, wire): (Tag, u64), known: Tag, mut rest: &[u8]) -> Result<&[u8], Malformed> {
    let in_range = known < tag && tag <= u64::from(u32::MAX >> 3);
    let tag = u32::try_from(tag).ok().filter(|_| in_range).ok_or(Malformed)?;
    skip_field(WireType::try_from(wire)?, tag, &mut rest, DecodeContext::default())?;
    Ok(rest)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use prost::encoding::decode_varint;

    use super::*;

    proptest! {
        #[test]
        fn varints_decode_as_in_prost(
            high in prop::collection::vec(0x80u8.., 0..12),
            behind in prop::collection::vec(any::<u8>(), 0..3),
        ) {
            let bytes = [high, behind].concat();
            let (mut ours, mut theirs) = (&bytes[..], &bytes[..]);
            let value = varint(&mut ours).ok();
            prop_assert_eq!(value, decode_varint(&mut theirs).ok());
            prop_assert!(value.is_none() || ours == theirs);
        }

        #[test]
        fn the_next_field_is_read_if_its_tag_matches(tag in 1..16u64, is_bytes: bool, value: u64, asked in 1..16u64) {
            let mut bytes = Vec::new();
            if is_bytes {
                put_bytes(tag, &value.to_le_bytes(), &mut bytes);
            } else {
                let mut head = Head::<12>::new();
                head.always(tag, value);
                bytes.extend_from_slice(head.bytes());
            }
            bytes.push(7);
            let mut rest = &bytes[..];
            let number = number_if_next(asked, &mut rest);
            prop_assert_eq!(number, Ok((tag == asked && !is_bytes).then_some(value)));
            prop_assert_eq!(rest, if number == Ok(None) { &bytes[..] } else { &[7] });
            let mut rest = &bytes[..];
            let read = bytes_if_next(asked, &mut rest);
            let expected = value.to_le_bytes();
            prop_assert_eq!(read, Ok((tag == asked && is_bytes).then_some(&expected[..])));
            prop_assert_eq!(rest, if read == Ok(None) { &bytes[..] } else { &[7] });
        }
    }
}
