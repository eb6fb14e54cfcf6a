//! Parses and validates HTTP/2 request headers (RFC 9113, section 8.3).

use bytes::Bytes;

use crate::hpack::Field;

/// The headers of an HTTP/2 request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Request {
    /// The `:method` pseudo-header.
    pub method: Bytes,
    /// The `:path` pseudo-header.
    pub path: Bytes,
    /// The `:authority` pseudo-header, unvalidated: real clients send a URL, a list of addresses or a socket path here.
    pub authority: Bytes,
    /// The regular header fields, in the order received.
    pub fields: Vec<Field>,
}

/// Connection-specific HTTP/1 headers. HTTP/2 forbids them, because they allow request smuggling.
const OF_HTTP_1: [&[u8]; 5] = [b"connection", b"keep-alive", b"proxy-connection", b"transfer-encoding", b"upgrade"];

impl Request {
    /// Builds a request from decoded header fields. Returns `None` if they are malformed.
    pub fn new(fields: Vec<Field>) -> Option<Request> {
        let (mut method, mut path, mut authority, mut scheme) = (None, None, None, None);
        let mut others = Vec::with_capacity(fields.len());
        for (name, value) in fields {
            let slot = match &name[..] {
                b":method" => &mut method,
                b":path" => &mut path,
                b":authority" => &mut authority,
                b":scheme" => &mut scheme,
                _ => {
                    if !is_allowed(&name, &value) {
                        return None;
                    }
                    others.push((name, value));
                    continue;
                }
            };
            if !others.is_empty() || slot.replace(value).is_some() {
                return None;
            }
        }
        let request = Request {
            method: method?,
            path: path.filter(|path| !path.is_empty())?,
            authority: authority.unwrap_or_default(),
            fields: others,
        };
        scheme.map(|_| request)
    }

    /// Estimates the memory that the headers occupy, in bytes.
    pub fn held_bytes(&self) -> usize {
        let texts = self.fields.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>();
        size_of::<Request>() + self.fields.capacity() * size_of::<Field>() + texts + self.path.len()
    }

    /// Returns the value of the first header field with this lowercase name.
    pub fn field(&self, name: &str) -> Option<&[u8]> {
        self.fields.iter().find(|(other, _)| other == name.as_bytes()).map(|(_, value)| &value[..])
    }
}

/// Returns whether a regular field is valid in the headers or trailers of an HTTP/2 request.
pub fn is_allowed(name: &[u8], value: &[u8]) -> bool {
    let is_name = |byte: &u8| byte.is_ascii_graphic() && !byte.is_ascii_uppercase() && *byte != b':';
    let is_value = |byte: &u8| !matches!(byte, 0 | b'\r' | b'\n');
    !name.is_empty()
        && name.iter().all(is_name)
        && value.iter().all(is_value)
        && !OF_HTTP_1.contains(&name)
        && (name != b"te" || value == b"trailers")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(fields: &[(&'static str, &'static str)]) -> Option<Request> {
        Request::new(fields.iter().map(|(name, value)| (Bytes::from(*name), Bytes::from(*value))).collect())
    }

    const HEAD: [(&str, &str); 3] = [(":method", "POST"), (":scheme", "http"), (":path", "/a")];

    #[test]
    fn an_authority_is_taken_as_it_is() {
        for authority in ["http://127.0.0.1:2379", "127.0.0.1:1,127.0.0.1:2", "/run/etcd.sock", "a/b/c", "%", ""] {
            let request = request(&[&HEAD[..], &[(":authority", authority), ("te", "trailers")]].concat());
            let request = request.expect("a request");
            assert_eq!(request.authority, authority);
            assert_eq!((request.field("te"), request.field(":path")), (Some(&b"trailers"[..]), None));
        }
    }

    #[test]
    fn malformed_request_headers_are_rejected() {
        assert!(request(&HEAD).is_some());
        let wrong: [(&str, &str); 9] = [
            (":path", "/b"),
            (":status", "200"),
            (":strange", ""),
            ("Upper", ""),
            ("", ""),
            ("connection", "close"),
            ("te", "gzip"),
            ("a", "b\r\nc: d"),
            ("a b", ""),
        ];
        for field in wrong {
            assert_eq!(request(&[&HEAD[..], &[field]].concat()), None, "{field:?}");
        }
        for missing in 0..3 {
            let rest: Vec<_> = (0..3).filter(|slot| *slot != missing).map(|slot| HEAD[slot]).collect();
            assert_eq!(request(&rest), None);
        }
        assert_eq!(request(&[HEAD[0], HEAD[1], (":path", "")]), None);
        assert_eq!(request(&[HEAD[0], HEAD[1], ("a", "b"), HEAD[2]]), None, "out of order");
    }
}
