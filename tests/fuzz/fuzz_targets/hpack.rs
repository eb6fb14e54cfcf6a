//! Fuzzes HPACK decoding. The input is a sequence of length-prefixed header blocks on one connection.

#![no_main]

use detcd_wire::hpack::Reader;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let (mut reader, mut rest) = (Reader::default(), data);
    while let Some((length, behind)) = rest.split_first() {
        let (block, behind) = behind.split_at(behind.len().min((*length).into()));
        match reader.read(block, 2_000) {
            Ok(fields) => assert!(fields.is_none_or(|fields| fields.len() <= 2_000 / 32)),
            Err(_) => return,
        }
        rest = behind;
    }
});
