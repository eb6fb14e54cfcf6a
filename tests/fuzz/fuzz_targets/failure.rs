//! Fuzzes parsing a simulator failure file, both as is and as a body with a valid checksum.

#![no_main]

use detcd_scenarios::failure::Failure;

libfuzzer_sys::fuzz_target!(|text: &str| {
    let _ = Failure::from_text(text, "".as_ref());
    if let Ok(failure) = serde_json::from_str::<Failure>(text) {
        assert_eq!(Failure::from_text(&failure.to_text(), "".as_ref()).ok(), Some(failure));
    }
});
