//! Fuzzes decoding and executing a client request.

#![no_main]

use detcd_core::testing::decoding;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    decoding::call(data);
});
