//! gRPC status codes and error messages.

use std::borrow::Cow;

macro_rules! codes {
    ($($code:ident = $number:literal $name:literal,)*) => {
        /// A gRPC status code.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[allow(missing_docs, reason = "gRPC's names")]
        pub enum Code {
            $($code = $number,)*
        }

        impl Code {
            /// All codes, indexed by their number.
            pub const ALL: &'static [Code] = &[$(Code::$code,)*];

            /// Returns the code's number in decimal, as sent in `grpc-status`.
            pub fn text(self) -> &'static str {
                match self {
                    $(Code::$code => stringify!($number),)*
                }
            }

            /// Returns the code's name as grpc-go spells it.
            pub fn name(self) -> &'static str {
                match self {
                    $(Code::$code => $name,)*
                }
            }
        }
    };
}

codes! {
    Ok = 0 "OK",
    Cancelled = 1 "Canceled",
    Unknown = 2 "Unknown",
    InvalidArgument = 3 "InvalidArgument",
    DeadlineExceeded = 4 "DeadlineExceeded",
    NotFound = 5 "NotFound",
    AlreadyExists = 6 "AlreadyExists",
    PermissionDenied = 7 "PermissionDenied",
    ResourceExhausted = 8 "ResourceExhausted",
    FailedPrecondition = 9 "FailedPrecondition",
    Aborted = 10 "Aborted",
    OutOfRange = 11 "OutOfRange",
    Unimplemented = 12 "Unimplemented",
    Internal = 13 "Internal",
    Unavailable = 14 "Unavailable",
    DataLoss = 15 "DataLoss",
    Unauthenticated = 16 "Unauthenticated",
}

/// The gRPC status of a failed call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The status code.
    pub code: Code,
    /// The human-readable error message.
    pub message: Cow<'static, str>,
    /// Whether to reset the stream with `REFUSED_STREAM` instead. gRPC libraries ignore a status that interrupts a
    /// message, but report this reset as `Unavailable`. They may repeat the call, so it must have had no effect.
    pub resets_stream: bool,
}

impl Status {
    /// Creates a status from a code and a message.
    pub fn new(code: Code, message: impl Into<Cow<'static, str>>) -> Status {
        Status { code, message: message.into(), resets_stream: false }
    }

    /// Returns grpc-go's `Unimplemented` status for a call to `path`: "unknown method" if `has_service`, and otherwise
    /// "unknown service".
    pub fn unknown_method(path: &[u8], has_service: bool) -> Status {
        let path = String::from_utf8_lossy(path);
        let path = path.trim_start_matches('/');
        let (service, method) = path.split_once('/').unwrap_or((path, ""));
        let message = match has_service {
            true => format!("unknown method {method} for service {service}"),
            false => format!("unknown service {service}"),
        };
        Status::new(Code::Unimplemented, message)
    }

    /// Returns grpc-go's `ResourceExhausted` status for a message that exceeds `bytes_max`. `what` is empty, or a
    /// qualifier with a trailing space such as `"after decompression "`.
    pub fn too_long(what: &str, length: usize, bytes_max: usize) -> Status {
        let message = format!("grpc: received message {what}larger than max ({length} vs. {bytes_max})");
        Status::new(Code::ResourceExhausted, message)
    }

    /// Returns the message percent-encoded for the `grpc-message` header.
    pub fn encoded_message(&self) -> Cow<'_, [u8]> {
        let is_plain = |byte: &u8| matches!(byte, b' '..=b'~') && *byte != b'%';
        if self.message.bytes().all(|byte| is_plain(&byte)) {
            return Cow::Borrowed(self.message.as_bytes());
        }
        let digit = |number: u8| b"0123456789ABCDEF"[usize::from(number)];
        let mut text = Vec::with_capacity(self.message.len() + 16);
        for byte in self.message.bytes() {
            match is_plain(&byte) {
                true => text.push(byte),
                false => text.extend([b'%', digit(byte >> 4), digit(byte & 15)]),
            }
        }
        Cow::Owned(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_travel_as_ascii() {
        let encoded = |message: &'static str| {
            String::from_utf8(Status::new(Code::Unknown, message).encoded_message().to_vec()).expect("ASCII")
        };
        assert_eq!(encoded("etcdserver: key not found"), "etcdserver: key not found");
        assert_eq!(encoded("50 % größer\n"), "50 %25 gr%C3%B6%C3%9Fer%0A");
    }

    #[test]
    fn codes_are_sent_as_numbers() {
        for (code, text) in [(Code::Ok, "0"), (Code::Unimplemented, "12"), (Code::Unauthenticated, "16")] {
            assert_eq!((code.text(), (code as i32).to_string()), (text, text.to_string()));
        }
    }
}
