//! Fuzzes parsing a scenario file.

#![no_main]

use detcd_scenarios::catalogue::parse;

libfuzzer_sys::fuzz_target!(|text: &str| {
    let _ = parse("", text);
});
