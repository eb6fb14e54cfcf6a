//! Which failed exports are repeated, by "Failures" and "Throttling" in OTLP's specification.

use std::time::Duration;

use detcd_wire::grpc::Code;
use prost::Message;

/// `google.rpc.Status`, as far as it is needed.
#[derive(Message)]
struct Status {
    #[prost(message, repeated, tag = "3")]
    details: Vec<Detail>,
}

/// `google.protobuf.Any`.
#[derive(Message)]
struct Detail {
    #[prost(string, tag = "1")]
    type_url: String,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

#[derive(Message)]
struct RetryInfo {
    #[prost(message, required, tag = "1")]
    retry_delay: Delay,
}

#[derive(Message)]
struct Delay {
    #[prost(int64, tag = "1")]
    seconds: i64,
    #[prost(int32, tag = "2")]
    nanos: i32,
}

/// Returns the shortest pause before a batch is sent again, or `None` if it must be dropped. `details` is the decoded
/// `grpc-status-details-bin`.
pub(super) fn retry_delay(code: Code, details: &[u8]) -> Option<Duration> {
    use Code::{Aborted, Cancelled, DataLoss, DeadlineExceeded, OutOfRange, ResourceExhausted, Unavailable};
    match code {
        Cancelled | DeadlineExceeded | Aborted | OutOfRange | Unavailable | DataLoss => {
            Some(throttle_delay(details).unwrap_or_default())
        }
        ResourceExhausted => throttle_delay(details),
        _ => None,
    }
}

fn throttle_delay(details: &[u8]) -> Option<Duration> {
    let details = Status::decode(details).ok()?.details;
    let detail = details.iter().find(|detail| detail.type_url.ends_with("/google.rpc.RetryInfo"))?;
    let Delay { seconds, nanos } = RetryInfo::decode(&detail.value[..]).ok()?.retry_delay;
    Some(Duration::new(seconds.try_into().unwrap_or(0), nanos.try_into().unwrap_or(0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_code_decides_on_a_retry_and_the_collector_on_its_delay() {
        let retried = |details: &[u8]| -> Vec<&str> {
            Code::ALL.iter().filter(|code| retry_delay(**code, details).is_some()).map(|code| code.text()).collect()
        };
        assert_eq!(retried(&[]), ["1", "4", "10", "11", "14", "15"]);
        // A status with code 8, and a `RetryInfo` of 3 s and 5 ns.
        let details =
            b"\x08\x08\x1a\x32\x0a\x28type.googleapis.com/google.rpc.RetryInfo\x12\x06\x0a\x04\x08\x03\x10\x05";
        assert_eq!(retried(details), ["1", "4", "8", "10", "11", "14", "15"]);
        assert_eq!(retry_delay(Code::Unavailable, details), Some(Duration::new(3, 5)));
        assert_eq!(retry_delay(Code::Unavailable, &details[..20]), Some(Duration::ZERO));
    }
}
