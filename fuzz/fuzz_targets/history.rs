//! A recorded history, also packed or in UTF-16.

#![no_main]

use detcd_scenarios::check::judge_from;
use detcd_scenarios::foreign::Origin;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let _ = judge_from(Origin::Detcd, data, None);
});
