//! Failed requests to S3: whether to repeat them, and what to tell the operator.

use std::error::Error;

use http::response::Parts;

use crate::os::urls::redact;

/// Codes that ask for a retry although their status is below 500.
const BUSY_CODES: [&str; 10] = [
    "BandwidthLimitExceeded",
    "IDPCommunicationError",
    "KMS.ThrottlingException",
    "OperationAborted",
    "RequestLimitExceeded",
    "RequestThrottled",
    "RequestTimeout",
    "SlowDown",
    "Throttling",
    "ThrottlingException",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// The store asks for a retry.
    Busy,
    /// There is no proper answer: an outage, or a wrong endpoint.
    Unreachable,
    /// The credentials have expired.
    Expired,
    /// The object is in a storage class such as Glacier.
    Offline,
    Permanent,
}

/// The transport returns this through `object_store`, whose own errors hide the status and show whole URLs.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{text}")]
pub(super) struct Failure {
    pub kind: Kind,
    /// One line without secrets.
    pub text: String,
}

impl Failure {
    /// Describes an error response by its status and code. Its message may repeat the key ID and the session token.
    pub fn of_response(head: &Parts, body: &[u8], has_checksum: bool) -> Failure {
        let code = element(body, "Code");
        let kind = match (head.status.as_u16(), code.as_str()) {
            (_, "ExpiredToken" | "ExpiredTokenException" | "TokenRefreshRequired") => Kind::Expired,
            (_, code) if BUSY_CODES.contains(&code) => Kind::Busy,
            (_, "InvalidObjectState") => Kind::Offline,
            (501, _) => Kind::Permanent,
            // From a proxy or a load balancer.
            (500.., "") => Kind::Unreachable,
            (408 | 429 | 500.., _) => Kind::Busy,
            _ => Kind::Permanent,
        };
        let header = head.headers.get("x-amz-bucket-region").and_then(|it| it.to_str().ok());
        let region = header.map_or_else(|| element(body, "Region"), first_word);
        let is_misdirected = head.status.is_redirection()
            || matches!(code.as_str(), "AuthorizationHeaderMalformed" | "IllegalLocationConstraintException");
        let advice = match code.as_str() {
            _ if is_misdirected && !region.is_empty() => &format!("; set AWS_REGION={region}"),
            _ if kind == Kind::Expired => "; renew the credentials",
            "NoSuchBucket" => "; create the bucket",
            "VirtualHostRequired" | "SecondLevelDomainForbidden" | "PathStyleDomainForbidden" => {
                "; set AWS_S3_ADDRESSING_STYLE=virtual"
            }
            "NotImplemented" | "InvalidArgument" | "InvalidRequest" if has_checksum => {
                "; if the store rejects checksums, set AWS_REQUEST_CHECKSUM_CALCULATION=when_required"
            }
            _ => "",
        };
        let separator = if code.is_empty() { "" } else { ": " };
        Failure { kind, text: format!("{}{separator}{code}{advice}", head.status) }
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Failure {
        Failure { kind: Kind::Unreachable, text: error.to_string() }
    }
}

impl From<&object_store::Error> for Failure {
    fn from(error: &object_store::Error) -> Failure {
        let mut causes = std::iter::successors(error.source(), |&cause| cause.source());
        causes.find_map(|cause| cause.downcast_ref::<Failure>()).cloned().unwrap_or_else(|| {
            let line = error.to_string().split_whitespace().collect::<Vec<_>>().join(" ");
            Failure { kind: Kind::Permanent, text: redact(&line).replacen("Generic S3 error: ", "", 1) }
        })
    }
}

/// Returns the word in an element of an error response, or an empty string.
pub(super) fn element(body: &[u8], name: &str) -> String {
    first_word(String::from_utf8_lossy(body).split_once(&format!("<{name}>")).map_or("", |(_, rest)| rest))
}

fn first_word(text: &str) -> String {
    text.chars().take_while(|it| it.is_ascii_alphanumeric() || "-.".contains(*it)).take(64).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_and_the_code_decide_on_a_retry_and_the_message_is_left_out() {
        for (status, code, kind) in [
            (503, "SlowDown", Kind::Busy),
            (500, "InternalError", Kind::Busy),
            (429, "", Kind::Busy),
            (400, "RequestTimeout", Kind::Busy),
            (400, "KMS.ThrottlingException", Kind::Busy),
            (502, "", Kind::Unreachable),
            (400, "ExpiredToken", Kind::Expired),
            (501, "NotImplemented", Kind::Permanent),
            (403, "AccessDenied", Kind::Permanent),
        ] {
            let head = http::Response::builder().status(status).body(()).unwrap().into_parts().0;
            let body = format!("<Error><Code>{code}</Code><Message>secret</Message></Error>");
            let failure = Failure::of_response(&head, body.as_bytes(), false);
            assert_eq!(failure.kind, kind, "{failure}");
            assert!(failure.text.contains(code) && !failure.text.contains("secret"), "{failure}");
        }
    }
}
