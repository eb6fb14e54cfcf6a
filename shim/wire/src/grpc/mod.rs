//! The gRPC layer on top of HTTP/2: message framing, status codes and the `grpc-timeout` header.

mod decoder;
mod status;

use std::time::Duration;

pub use self::decoder::{Encoding, MessageDecoder, decode};
pub use self::status::{Code, Status};

/// The prefix of the content type of a gRPC call.
const CONTENT_TYPE: &[u8] = b"application/grpc";
/// The size of the prefix of each gRPC message: a compressed flag and a 4-byte length.
pub const PREFIX_BYTES: usize = 5;

/// Returns whether this content type denotes a gRPC call. `application/grpc-web` is a different protocol and does not.
pub fn is_call(content_type: Option<&[u8]>) -> bool {
    let rest = content_type.and_then(|text| text.strip_prefix(CONTENT_TYPE));
    rest.is_some_and(|rest| matches!(rest.first(), None | Some(b'+' | b';')))
}

/// Parses a `grpc-timeout` header: at most eight digits and a unit. Returns `None` if it is malformed.
pub fn timeout(text: &[u8]) -> Option<Duration> {
    let (unit, digits) = text.split_last()?;
    if digits.is_empty() || digits.len() > 8 || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let number = digits.iter().fold(0, |number, digit| number * 10 + u64::from(digit - b'0'));
    match unit {
        b'H' => Some(Duration::from_secs(number * 3600)),
        b'M' => Some(Duration::from_secs(number * 60)),
        b'S' => Some(Duration::from_secs(number)),
        b'm' => Some(Duration::from_millis(number)),
        b'u' => Some(Duration::from_micros(number)),
        b'n' => Some(Duration::from_nanos(number)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_are_read_in_every_unit() {
        let table = [
            ("5S", Some(Duration::from_secs(5))),
            ("1H", Some(Duration::from_secs(3600))),
            ("2M", Some(Duration::from_secs(120))),
            ("4999m", Some(Duration::from_millis(4999))),
            ("99999999u", Some(Duration::from_micros(99_999_999))),
            ("1n", Some(Duration::from_nanos(1))),
            ("123456789S", None),
            ("S", None),
            ("", None),
            ("-1S", None),
            ("5", None),
            ("5x", None),
        ];
        for (text, expected) in table {
            assert_eq!(timeout(text.as_bytes()), expected, "{text}");
        }
    }

    #[test]
    fn calls_are_known_by_their_content_type() {
        for (text, expected) in [
            ("application/grpc", true),
            ("application/grpc+proto", true),
            ("application/grpc;charset=utf-8", true),
            ("application/grpc-web", false),
            ("application/json", false),
        ] {
            assert_eq!(is_call(Some(text.as_bytes())), expected, "{text}");
        }
        assert!(!is_call(None));
    }
}
