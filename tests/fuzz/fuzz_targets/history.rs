//! Fuzzes parsing a history file, including compressed and UTF-16 input.

#![no_main]

use detcd_scenarios::check::judge_from;
use detcd_scenarios::foreign::Origin;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let _ = judge_from(Origin::Detcd, data, None);
});
