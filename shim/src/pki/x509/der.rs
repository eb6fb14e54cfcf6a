//! Reads DER values as strictly as Go does: one-byte tags, and the shortest form of every length and integer.

use time::{Date, Month, OffsetDateTime, UtcOffset};

pub const BOOLEAN: u8 = 0x01;
pub const INTEGER: u8 = 0x02;
pub const BIT_STRING: u8 = 0x03;
pub const OCTET_STRING: u8 = 0x04;
pub const OID: u8 = 0x06;
pub const UTC_TIME: u8 = 0x17;
pub const GENERALIZED_TIME: u8 = 0x18;
pub const SEQUENCE: u8 = 0x30;
pub const SET: u8 = 0x31;
/// Added to `n`, the tag `[n]` of a primitive value.
pub const PRIMITIVE: u8 = 0x80;
/// Added to `n`, the tag `[n]` of a constructed value.
pub const CONSTRUCTED: u8 = 0xa0;
/// The complete encoding of NULL.
pub const NULL: &[u8] = &[0x05, 0x00];

/// The unread part of a series of values. Each method consumes one value, and returns `None` if it is malformed.
#[derive(Clone, Copy, Debug, Default)]
pub struct Der<'a>(pub &'a [u8]);

impl<'a> Der<'a> {
    /// Returns whether all values have been read.
    pub fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether the next value has this tag.
    pub fn has(self, tag: u8) -> bool {
        self.0.first() == Some(&tag)
    }

    /// Reads the tag and the contents of any value.
    pub fn any(&mut self) -> Option<(u8, Der<'a>)> {
        let (&[tag, first], mut rest) = self.0.split_first_chunk()?;
        let mut length = usize::from(first);
        if first >= 0x80 {
            let digits = rest.split_off(..length - 0x80).filter(|digits| digits.len() <= 4)?;
            length = digits.iter().fold(0, |sum, digit| sum << 8 | usize::from(*digit));
            require(length >= 0x80 && digits[0] != 0)?;
        }
        require(tag & 0x1f != 0x1f)?;
        let contents = rest.split_off(..length)?;
        self.0 = rest;
        Some((tag, Der(contents)))
    }

    /// Reads the contents of a value with this tag.
    pub fn read(&mut self, tag: u8) -> Option<Der<'a>> {
        require(self.has(tag))?;
        self.any().map(|(_, contents)| contents)
    }

    /// Like [`Der::read`], but an absent value has empty contents.
    pub fn optional(&mut self, tag: u8) -> Option<Der<'a>> {
        if self.has(tag) { self.read(tag) } else { Some(Der::default()) }
    }

    /// Reads the complete encoding of any value.
    pub fn raw(&mut self) -> Option<&'a [u8]> {
        let before = self.0;
        self.any()?;
        Some(&before[..before.len() - self.0.len()])
    }

    /// Reads all remaining values with `item`, which must consume one.
    pub fn all<T>(mut self, mut item: impl FnMut(&mut Der<'a>) -> Option<T>) -> Option<Vec<T>> {
        std::iter::from_fn(|| (!self.is_empty()).then(|| item(&mut self))).collect()
    }

    /// Reads a BOOLEAN whose default is false.
    pub fn flag(&mut self) -> Option<bool> {
        if !self.has(BOOLEAN) {
            return Some(false);
        }
        match self.read(BOOLEAN)?.0 {
            [0x00] => Some(false),
            [0xff] => Some(true),
            _ => None,
        }
    }

    /// Reads an integer of any size, in big-endian two's complement.
    pub fn signed(&mut self, tag: u8) -> Option<&'a [u8]> {
        let digits = self.read(tag)?.0;
        (!matches!(digits, [] | [0x00, 0..=0x7f, ..] | [0xff, 0x80..=0xff, ..])).then_some(digits)
    }

    /// Reads a non-negative INTEGER of any size, big-endian and without leading zeros.
    pub fn unsigned(&mut self) -> Option<&'a [u8]> {
        let digits = self.signed(INTEGER).filter(|digits| digits[0] < 0x80)?;
        Some(digits.strip_prefix(&[0]).unwrap_or(digits))
    }

    /// Reads an integer of at most 64 bits.
    pub fn small(&mut self, tag: u8) -> Option<i64> {
        let digits = self.signed(tag).filter(|digits| digits.len() <= 8)?;
        Some(digits.iter().fold(-i64::from(digits[0] >> 7), |sum, digit| sum << 8 | i64::from(*digit)))
    }

    /// Reads an OBJECT IDENTIFIER with arcs of any size.
    pub fn long_oid(&mut self) -> Option<&'a [u8]> {
        let oid = self.read(OID)?.0;
        (*oid.last()? < 0x80 && arcs(oid).all(|arc| arc[0] != 0x80)).then_some(oid)
    }

    /// Reads an OBJECT IDENTIFIER whose arcs have at most 31 bits.
    pub fn oid(&mut self) -> Option<&'a [u8]> {
        self.long_oid().filter(|oid| arcs(oid).all(|arc| arc.len() < 5 || (arc.len() == 5 && arc[0] < 0x88)))
    }

    /// Reads a BIT STRING: its bytes, and how many bits of the last one are unused.
    pub fn bits(&mut self) -> Option<(&'a [u8], u8)> {
        let (&unused, bytes) = self.read(BIT_STRING)?.0.split_first()?;
        let zeros = bytes.last().map_or(0, |last| last.trailing_zeros().min(7));
        (u32::from(unused) <= zeros).then_some((bytes, unused))
    }

    /// Reads a BIT STRING that holds a key or a signature, aligned to the right.
    pub fn bytes_in_bits(&mut self) -> Option<Vec<u8>> {
        let (bytes, unused) = self.bits()?;
        let pairs = std::iter::once(&0).chain(bytes).zip(bytes);
        Some(pairs.map(|(high, low)| (u16::from_be_bytes([*high, *low]) >> unused) as u8).collect())
    }

    /// Reads an AlgorithmIdentifier: its OID, and the encoding of its parameters, which may be empty.
    pub fn algorithm(&mut self) -> Option<(&'a [u8], &'a [u8])> {
        let mut fields = self.read(SEQUENCE)?;
        Some((fields.oid()?, if fields.is_empty() { &[] } else { fields.raw()? }))
    }

    /// Reads a UTCTime or a GeneralizedTime, as seconds since 1970. Go also takes a time zone, and a UTCTime without
    /// seconds.
    pub fn time(&mut self) -> Option<i64> {
        let (tag, Der(text)) = self.any()?;
        let (digits, zone) = text.split_at(text.iter().position(|byte| !byte.is_ascii_digit())?);
        let (year, month, day, hour, minute, second) = match (tag, &two_digit_numbers(digits)?[..]) {
            (UTC_TIME, &[year, month, day, hour, minute, ref second @ ..]) if second.len() <= 1 => {
                let century = if year < 50 { 2000 } else { 1900 };
                (century + i32::from(year), month, day, hour, minute, second.first().copied().unwrap_or(0))
            }
            (GENERALIZED_TIME, &[century, year, month, day, hour, minute, second]) => {
                (i32::from(century) * 100 + i32::from(year), month, day, hour, minute, second)
            }
            _ => return None,
        };
        let offset_minutes = match (zone[0], &two_digit_numbers(&zone[1..])?[..]) {
            (b'Z', []) => 0,
            (sign @ (b'+' | b'-'), &[hours @ ..=24, minutes @ ..60]) if hours + minutes > 0 => {
                (i32::from(hours) * 60 + i32::from(minutes)) * if sign == b'+' { 1 } else { -1 }
            }
            _ => return None,
        };
        let date = Date::from_calendar_date(year, Month::try_from(month).ok()?, day).ok()?;
        let offset = UtcOffset::from_whole_seconds(offset_minutes * 60).ok()?;
        Some(date.with_hms(hour, minute, second).ok()?.assume_offset(offset).unix_timestamp())
    }
}

/// Turns a failed condition into `None`, for use with `?`.
pub fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}

fn two_digit_numbers(digits: &[u8]) -> Option<Vec<u8>> {
    require(digits.len().is_multiple_of(2) && digits.iter().all(u8::is_ascii_digit))?;
    Some(digits.chunks(2).map(|pair| (pair[0] - b'0') * 10 + pair[1] - b'0').collect())
}

fn arcs(oid: &[u8]) -> impl Iterator<Item = &[u8]> {
    oid.split_inclusive(|byte| *byte < 0x80)
}

/// Formats an OID that [`Der::oid`] returned, such as `2.5.29.17`.
pub fn dotted(oid: &[u8]) -> String {
    let mut numbers = arcs(oid).map(|arc| arc.iter().fold(0, |sum, byte| sum << 7 | u64::from(byte & 0x7f)));
    let first = numbers.next().unwrap_or(0);
    let top = (first / 40).min(2);
    [top, first - top * 40].into_iter().chain(numbers).map(|number| number.to_string()).collect::<Vec<_>>().join(".")
}

/// Formats seconds since 1970 by RFC 3339.
pub fn timestamp(seconds: i64) -> String {
    let Ok(time) = OffsetDateTime::from_unix_timestamp(seconds) else { return format!("{seconds} s after 1970") };
    format!("{}T{:02}:{:02}:{:02}Z", time.date(), time.hour(), time.minute(), time.second())
}
