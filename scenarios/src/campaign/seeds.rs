//! Which seeds are run: a range or all from one on, and which part of them.

use std::fmt;

/// Seeds from `start` up to, and without, `end`; never empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SeedRange {
    /// The first.
    pub start: u64,
    /// The one after the last.
    pub end: u64,
}

/// One part of a campaign that is spread over machines: the seeds that leave `remainder` when divided by `parts`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shard {
    /// Which seeds, below `parts`.
    pub remainder: u64,
    /// Into how many parts the seeds are cut.
    pub parts: u64,
}

impl Shard {
    /// The whole.
    pub const WHOLE: Shard = Shard { remainder: 0, parts: 1 };
}

impl fmt::Display for Shard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.remainder + 1, self.parts)
    }
}

/// Where a campaign's seeds come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seeds {
    /// From a range that the user named.
    Range(SeedRange),
    /// From this one on, without end.
    From(u64),
}

impl Seeds {
    /// The seed at `place`, counted from 0, of those that belong to `shard`.
    pub fn at(&self, place: u64, shard: Shard) -> Option<u64> {
        let (start, last) = match self {
            Seeds::Range(range) => (range.start, range.end - 1),
            Seeds::From(start) => (*start, u64::MAX),
        };
        let gap = (shard.remainder + shard.parts - start % shard.parts) % shard.parts;
        let seed = start.checked_add(gap)?.checked_add(place.checked_mul(shard.parts)?)?;
        (seed <= last).then_some(seed)
    }

    /// How many belong to `shard`, if there is an end.
    pub fn count(&self, shard: Shard) -> Option<u64> {
        let Seeds::Range(range) = self else { return None };
        let first = self.at(0, shard);
        Some(first.map_or(0, |first| (range.end - 1 - first) / shard.parts + 1))
    }
}

/// A seed that nobody has run, from the system's entropy; short enough to be read aloud.
pub fn fresh_seed() -> u64 {
    use std::hash::{BuildHasher, RandomState};
    RandomState::new().hash_one(std::process::id()) % 1_000_000_000_000
}

/// A seed: a decimal number of 64 bits.
///
/// # Errors
/// A sentence that says what a seed is.
pub fn parse_seed(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| format!("a seed is a number from 0 to {}", u64::MAX))
}

/// Seeds from A up to, and without, B: `0..200`.
///
/// # Errors
/// A sentence that says what such a range is.
pub fn parse_seeds(text: &str) -> Result<SeedRange, String> {
    let form = || format!("seeds are A..B with numbers from 0 to {}, for example 0..200", u64::MAX);
    let (start, end) = text.split_once("..").ok_or_else(form)?;
    let range = SeedRange { start: start.parse().map_err(|_| form())?, end: end.parse().map_err(|_| form())? };
    if range.start >= range.end {
        return Err(format!("there is no seed from {} up to, and without, {}", range.start, range.end));
    }
    Ok(range)
}

/// Part I of N: `2/8`.
///
/// # Errors
/// A sentence that says what a shard is.
pub fn parse_shard(text: &str) -> Result<Shard, String> {
    let form = || "a shard is I/N with I from 1 to N, for example 2/8".to_string();
    let (part, parts) = text.split_once('/').ok_or_else(form)?;
    let part: u64 = part.parse().map_err(|_| form())?;
    let parts: u64 = parts.parse().map_err(|_| form())?;
    if part == 0 || part > parts {
        return Err(form());
    }
    Ok(Shard { remainder: part - 1, parts })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_ranges_are_half_open_and_never_empty() {
        assert_eq!(parse_seeds("0..200"), Ok(SeedRange { start: 0, end: 200 }));
        for wrong in ["5..5", "7..3", "1..", "..9", "1-9", "a..b", "0..-1"] {
            assert!(parse_seeds(wrong).is_err(), "{wrong:?} is no range");
        }
    }

    #[test]
    fn shards_count_from_one() {
        assert_eq!(parse_shard("2/8"), Ok(Shard { remainder: 1, parts: 8 }));
        assert_eq!(parse_shard("8/8"), Ok(Shard { remainder: 7, parts: 8 }));
        for wrong in ["0/8", "9/8", "1", "1/0", "x/2"] {
            assert!(parse_shard(wrong).is_err(), "{wrong:?} is no shard");
        }
    }

    #[test]
    fn a_shard_can_be_empty() {
        let seeds = Seeds::Range(SeedRange { start: 3, end: 4 });
        assert_eq!(seeds.count(Shard { remainder: 0, parts: 2 }), Some(0));
        assert_eq!(seeds.count(Shard { remainder: 1, parts: 2 }), Some(1));
    }

    #[test]
    fn the_last_seed_of_all_is_run() {
        let seeds = Seeds::Range(SeedRange { start: u64::MAX - 1, end: u64::MAX });
        assert_eq!(seeds.at(0, Shard::WHOLE), Some(u64::MAX - 1));
        assert_eq!(seeds.at(1, Shard::WHOLE), None);
        assert_eq!(Seeds::From(u64::MAX).at(0, Shard::WHOLE), Some(u64::MAX));
        assert_eq!(Seeds::From(u64::MAX).at(1, Shard::WHOLE), None);
    }
}
