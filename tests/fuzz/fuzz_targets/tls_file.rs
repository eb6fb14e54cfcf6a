//! Fuzzes parsing certificates, private keys, CRLs and PEM files.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    detcd::fuzzing::tls_file(data);
});
