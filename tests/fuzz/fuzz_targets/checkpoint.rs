//! Fuzzes loading a checkpoint of the store.

#![no_main]

use detcd_core::testing::decoding;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    decoding::checkpoint(data);
});
