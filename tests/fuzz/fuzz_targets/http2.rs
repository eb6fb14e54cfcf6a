//! Fuzzes an HTTP/2 server connection with the bytes that a client sends after the preface.

#![no_main]

use std::time::Duration;

use detcd_wire::connection::{Connection, Event};
use detcd_wire::frame::PREFACE;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let mut connection = Connection::default();
    for (second, mut words) in [&PREFACE[..]].into_iter().chain(data.chunks(100)).enumerate() {
        let now = Duration::from_secs(second as u64);
        loop {
            match connection.receive(now, &mut words) {
                // Every other stream gets its whole response before its body.
                Ok(Some(Event::Begun { stream, .. })) if stream % 4 == 3 => {
                    connection.allow_lingering(stream);
                    connection.head(stream, 404, &[], true);
                }
                Ok(Some(Event::Begun { stream, .. })) => {
                    connection.head(stream, 200, &[], false);
                    connection.body(stream, vec![0; 20_000].into());
                }
                Ok(Some(Event::Body { stream, bytes, is_last })) => {
                    connection.taken(stream, bytes.len());
                    if is_last {
                        connection.end(stream, None);
                    }
                }
                Ok(Some(Event::Canceled { .. })) => {}
                Ok(None) => break,
                Err(failure) => return connection.fail(failure),
            }
        }
        connection.send(|_| {});
        assert!(connection.reset_lingering(now).is_none_or(|next| next > now));
        assert!(connection.held_bytes() < 1 << 30);
    }
});
