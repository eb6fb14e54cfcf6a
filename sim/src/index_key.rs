//! A key representation that is fast to compare, for the simulator's ordered maps.

/// The number of leading bytes of a key that are stored inline, in `first` and `second`.
const HEAD_BYTES: usize = 15;

/// A key that sorts in byte order. Its first 15 bytes are stored inline as two integers, so most of the ten or so
/// comparisons of a lookup are one integer comparison. The rest of a longer key is on the heap.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct IndexKey {
    /// The first eight bytes, big-endian and padded with zeros.
    first: u64,
    /// The next seven bytes in the same form. The lowest byte is the key's length, or 16 if it has a `rest`.
    second: u64,
    /// The bytes after the first 15.
    rest: Box<[u8]>,
}

impl From<&[u8]> for IndexKey {
    fn from(key: &[u8]) -> IndexKey {
        let (short, rest) = key.split_at(key.len().min(HEAD_BYTES));
        let mut head = [0; HEAD_BYTES + 1];
        head[..short.len()].copy_from_slice(short);
        head[HEAD_BYTES] = short.len() as u8 + u8::from(!rest.is_empty());
        let [first, second] = [&head[..8], &head[8..]].map(|half| half.try_into().expect("eight bytes"));
        IndexKey { first: u64::from_be_bytes(first), second: u64::from_be_bytes(second), rest: rest.into() }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Generates keys with long common prefixes, and with lengths around [`HEAD_BYTES`].
    fn key() -> impl Strategy<Value = Vec<u8>> {
        (prop_oneof![0..3usize, 12..19usize], prop::collection::vec(0..2u8, 0..6)).prop_map(|(alike, rest)| {
            let mut key = vec![0; alike];
            key.extend(rest);
            key
        })
    }

    proptest! {
        #[test]
        fn index_keys_are_in_the_order_of_their_bytes(one in key(), other in key()) {
            let index_key = |key: &Vec<u8>| IndexKey::from(&key[..]);
            prop_assert_eq!(index_key(&one).cmp(&index_key(&other)), one.cmp(&other));
            prop_assert_eq!(index_key(&one) == index_key(&other), one == other);
        }
    }
}
