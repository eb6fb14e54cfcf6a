//! Stateless pseudo-random numbers. Each is a pure function of a seed and a key, and does not depend on how many
//! numbers were drawn before.

use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Returns a pseudo-random number derived from `seed` and the key `words` (at most eight words). The result is
/// identical on every machine and in every build.
pub fn draw(seed: u64, words: &[u64]) -> u64 {
    let mut bytes = [0u8; 64];
    assert!(words.len() <= 8, "a place has at most eight words");
    for (slot, word) in bytes.as_chunks_mut().0.iter_mut().zip(words) {
        *slot = word.to_le_bytes();
    }
    xxh3_64_with_seed(&bytes[..words.len() * 8], seed)
}

/// Returns a pseudo-random number below `bound`, derived from `seed` and the key `words`; 0 if `bound` is 0.
pub fn draw_below(seed: u64, words: &[u64], bound: u64) -> u64 {
    let wide = u128::from(draw(seed, words)) * u128::from(bound);
    u64::try_from(wide >> 64).expect("a product of two u64, shifted, is a u64")
}
