//! Fuzzes reading a backup file written by detcd or etcd.

#![no_main]

use detcd_core::testing::decoding;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    decoding::backup(data);
});
