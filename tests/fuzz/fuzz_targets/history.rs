//! Fuzzes parsing a history file, including compressed and UTF-16 input.

#![no_main]

use detcd_history::check::check_from;
use detcd_history::import::Origin;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let _ = check_from(Origin::Detcd, data, None);
});
