//! Fuzzes the requests that a client sends on a watch stream.

#![no_main]

use detcd_core::testing::decoding;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    decoding::watch(data);
});
