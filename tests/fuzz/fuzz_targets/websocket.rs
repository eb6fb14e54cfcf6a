//! Fuzzes reading a client's WebSocket frames.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    detcd::fuzzing::websocket(data);
});
