//! 128-bit non-cryptographic hashes that are identical on every machine and in every build.

use std::fmt;

use xxhash_rust::xxh3::xxh3_128;

/// A 128-bit digest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Digest(pub u128);

impl Digest {
    /// Returns the digest of `bytes`.
    pub fn of(bytes: &[u8]) -> Digest {
        Digest(xxh3_128(bytes))
    }

    /// Chains `more` onto this digest. The result depends on the order, so use this for sequences.
    #[must_use]
    pub fn then(self, more: Digest) -> Digest {
        let mut both = [0u8; 32];
        both[..16].copy_from_slice(&self.0.to_le_bytes());
        both[16..].copy_from_slice(&more.0.to_le_bytes());
        Digest::of(&both)
    }

    /// Adds `item` to this digest of a set. The result does not depend on the order.
    #[must_use]
    pub fn with(self, item: Digest) -> Digest {
        Digest(self.0.wrapping_add(item.0))
    }

    /// Removes `item`, which must have been added before, from this digest of a set.
    #[must_use]
    pub fn without(self, item: Digest) -> Digest {
        Digest(self.0.wrapping_sub(item.0))
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}
