//! Concatenation of CRC-32C values. `crc32c::crc32c_combine` builds a matrix for each bit of the length, on every call.

/// In reflected form: the highest bit is the coefficient of x^0.
const POLYNOMIAL: u32 = 0x82f6_3b78;

/// Returns the CRC of two byte strings in a row, from their CRCs and the length of the second.
pub(super) fn combine(mut first: u32, second: u32, mut second_len: usize) -> u32 {
    // Each byte multiplies the first CRC by x^8.
    let mut power = 1 << (31 - 8);
    while second_len != 0 {
        if second_len & 1 == 1 {
            first = multiply(first, power);
        }
        power = multiply(power, power);
        second_len >>= 1;
    }
    first ^ second
}

/// Multiplies two polynomials modulo [`POLYNOMIAL`].
fn multiply(left: u32, mut right: u32) -> u32 {
    let mut product = 0;
    for bit in (0..32).rev() {
        product ^= right * ((left >> bit) & 1);
        right = (right >> 1) ^ (POLYNOMIAL * (right & 1));
    }
    product
}

#[cfg(test)]
mod tests {
    #[test]
    fn it_agrees_with_the_library() {
        for seed in 0..500 {
            let [first, second, len] = [0, 1, 2].map(|what| (crate::seed::draw(seed, &[what]) >> 32) as u32);
            let len = (len >> (seed % 32)).max(1) as usize;
            assert_eq!(super::combine(first, second, len), crc32c::crc32c_combine(first, second, len));
        }
    }
}
