//! Fuzzes decoding a frame received from a peer.

#![no_main]

use detcd_core::testing::decoding;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    decoding::frame(data);
});
