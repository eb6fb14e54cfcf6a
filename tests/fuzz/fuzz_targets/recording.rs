//! Fuzzes parsing a recording segment, either as is or as records with valid checksums.

#![no_main]

use crc32c::crc32c;
use detcd_recording::Player;

fn block(bytes: &[u8]) -> Vec<u8> {
    let length = (bytes.len() as u32).to_le_bytes();
    [&length, &crc32c(&length).to_le_bytes(), &crc32c(bytes).to_le_bytes(), bytes].concat()
}

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    // A panic of the recorded member is a result. Any other still ends the fuzzer.
    std::panic::set_hook(Box::new(|_| ()));
    let file = tempfile::NamedTempFile::new().expect("a file");
    let framed = [&b"detcd-recording 1\n"[..], &block(&[]), &block(data)].concat();
    std::fs::write(&file, if data.starts_with(b"detcd") { data } else { &framed }).expect("there is room");
    let mut player = Player::new([file.path().into()], None);
    while let Ok(Some(_)) = player.step() {}
});
