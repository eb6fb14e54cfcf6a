//! A decoder for HPACK's Huffman code (RFC 7541, appendix B). The code is canonical, so the code lengths of the symbols
//! define it completely. There is no encoder, because this server's response headers are short.

/// The end-of-string symbol (EOS), which must not occur in a string.
const END: u16 = 256;
const LONGEST: usize = 30;

/// The length in bits of each symbol's code.
#[rustfmt::skip]
const LENGTHS: [u8; 257] = [
    13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 30, 28, 28, 28, 28, 28, 28,
    28, 28, 28, 6, 10, 10, 12, 13, 6, 8, 11, 10, 10, 8, 11, 8, 6, 6, 6, 5, 5, 5, 6, 6, 6, 6, 6, 6, 6, 7, 8, 15, 6, 12,
    10, 13, 6, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 8, 7, 8, 13, 19, 13, 14, 6, 15, 5, 6,
    5, 6, 5, 6, 6, 6, 5, 7, 7, 6, 6, 6, 5, 6, 7, 6, 5, 5, 6, 7, 7, 7, 7, 7, 15, 11, 14, 13, 28, 20, 22, 20, 20, 22, 22,
    22, 23, 22, 23, 23, 23, 23, 23, 24, 23, 24, 24, 22, 23, 24, 23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24, 22, 21, 20,
    22, 22, 23, 23, 21, 23, 22, 22, 24, 21, 22, 23, 23, 21, 21, 22, 21, 23, 22, 23, 23, 20, 22, 22, 22, 23, 22, 22, 23,
    26, 26, 20, 19, 22, 23, 22, 25, 26, 26, 26, 27, 27, 26, 24, 25, 19, 21, 26, 27, 27, 26, 27, 24, 21, 21, 26, 26, 28,
    27, 27, 27, 20, 24, 20, 21, 22, 21, 21, 23, 22, 22, 25, 25, 24, 24, 26, 23, 26, 27, 26, 26, 27, 27, 27, 27, 27, 28,
    27, 27, 27, 27, 27, 26, 30,
];

struct Codes {
    /// The symbols, sorted by code length and then by value.
    symbols: [u16; 257],
    /// For each length, the exclusive upper bound of the codes of at most that length, left-aligned in 32 bits.
    beyond: [u64; LONGEST + 1],
    /// For each length, the offset that turns a code into an index into `symbols`.
    place: [i64; LONGEST + 1],
}

static CODES: Codes = codes();

const fn codes() -> Codes {
    let mut codes = Codes { symbols: [0; 257], beyond: [0; LONGEST + 1], place: [0; LONGEST + 1] };
    let (mut length, mut code, mut next) = (1, 0_u64, 0);
    while length <= LONGEST {
        codes.place[length] = next as i64 - code as i64;
        let mut symbol = 0;
        while symbol < LENGTHS.len() {
            if LENGTHS[symbol] as usize == length {
                codes.symbols[next] = symbol as u16;
                (next, code) = (next + 1, code + 1);
            }
            symbol += 1;
        }
        codes.beyond[length] = code << (32 - length);
        code <<= 1;
        length += 1;
    }
    codes
}

/// Decodes a Huffman-coded string and appends it to `into`. Returns `None` if it is malformed.
pub fn decode(text: &[u8], into: &mut Vec<u8>) -> Option<()> {
    // `bits` holds the next `have` bits of input, left-aligned.
    let (mut bits, mut have, mut rest) = (0_u64, 0, text.iter());
    loop {
        while have <= 56 {
            let Some(byte) = rest.next() else { break };
            bits |= u64::from(*byte) << (56 - have);
            have += 8;
        }
        let top = bits >> 32;
        let length = (5..=LONGEST).find(|length| top < CODES.beyond[*length]);
        let Some(length) = length.filter(|length| *length <= have) else {
            // The remaining bits must be padding: fewer than eight, and all ones.
            return (have < 8 && bits.count_ones() as usize == have).then_some(());
        };
        let place = i64::try_from(top >> (32 - length)).ok()? + CODES.place[length];
        let symbol = CODES.symbols[usize::try_from(place).ok()?];
        if symbol == END {
            return None;
        }
        into.push(u8::try_from(symbol).ok()?);
        bits <<= length;
        have -= length;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decoded(text: &[u8]) -> Option<Vec<u8>> {
        let mut into = Vec::new();
        decode(text, &mut into).map(|()| into)
    }

    /// The examples of RFC 7541, appendix C.
    #[test]
    fn the_rfc_example_strings_decode() {
        let table: [(&[u8], &[u8]); 4] = [
            (&[0xf1, 0xe3, 0xc2, 0xe5, 0xf2, 0x3a, 0x6b, 0xa0, 0xab, 0x90, 0xf4, 0xff], b"www.example.com"),
            (&[0xa8, 0xeb, 0x10, 0x64, 0x9c, 0xbf], b"no-cache"),
            (&[0x64, 0x02], b"302"),
            (&[], b""),
        ];
        for (text, expected) in table {
            assert_eq!(decoded(text).as_deref(), Some(expected));
        }
    }

    #[test]
    fn every_symbol_is_read() {
        for symbol in 0..=255_u8 {
            // Derive the symbol's code from the decoding tables, and pad it with ones.
            let length = usize::from(LENGTHS[usize::from(symbol)]);
            let place = CODES.symbols.iter().position(|other| *other == u16::from(symbol)).expect("all are there");
            let code = u64::try_from(i64::try_from(place).expect("few") - CODES.place[length]).expect("a code");
            let bits = code << (64 - length) | u64::MAX >> length;
            let text = &bits.to_be_bytes()[..length.div_ceil(8)];
            assert_eq!(decoded(text), Some(vec![symbol]));
        }
    }

    #[test]
    fn invalid_padding_and_eos_are_rejected() {
        // Padding with zeros, a whole byte of padding, and the EOS symbol.
        for text in [&[0x00][..], &[0xa8, 0xeb, 0x10, 0x64, 0x9c, 0xbf, 0xff], &[0xff, 0xff, 0xff, 0xff]] {
            if text == [0x00] {
                // Five zero bits encode "0". The other three are not valid padding.
                assert_eq!(decoded(text), None);
            } else {
                assert_eq!(decoded(text), None, "{text:?}");
            }
        }
    }
}
