//! Protects the client port from web pages: checks the `Host` header against `--host-whitelist` to prevent DNS
//! rebinding, and sets CORS headers according to `--cors`. gRPC requests are not checked.

use axum::response::{IntoResponse, Response};
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, header};

use crate::observe::http::answer;

/// What stands for every host, and for every page.
const ALL: &str = "*";

/// The hosts and origins allowed in plain HTTP requests. `*` in a list allows all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Access {
    /// The accepted values of the `Host` header, without a port.
    pub hosts: Vec<String>,
    /// The origins (scheme, host and port) that CORS allows to read responses.
    pub origins: Vec<String>,
}

impl Default for Access {
    fn default() -> Access {
        Access { hosts: vec![ALL.into()], origins: vec![ALL.into()] }
    }
}

/// The `Access-Control-Allow-Origin` value for a response, if the request's origin is allowed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AllowedOrigin(Option<HeaderValue>);

/// The reason why a request is answered without reaching a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The request is a CORS preflight (`OPTIONS`).
    Preflight(AllowedOrigin),
    /// The request's host is not in the whitelist.
    Host(String),
}

impl Access {
    /// Checks a request's `Host` and `Origin` headers, and returns the origin to allow in the response.
    pub fn admit<B>(&self, request: &Request<B>) -> Result<AllowedOrigin, Refusal> {
        let has = |list: &[String], one: &str| list.iter().any(|known| known == ALL || known == one);
        let field = |name| request.headers().get(name).and_then(|value: &HeaderValue| value.to_str().ok());
        let host = field(header::HOST).or(request.uri().host()).unwrap_or_default();
        if !has(&self.hosts, without_port(host)) {
            return Err(Refusal::Host(without_port(host).into()));
        }
        let origin = match field(header::ORIGIN) {
            _ if has(&self.origins, ALL) => Some(HeaderValue::from_static(ALL)),
            Some(origin) if has(&self.origins, origin) => request.headers().get(header::ORIGIN).cloned(),
            _ => None,
        };
        match request.method() == Method::OPTIONS {
            true => Err(Refusal::Preflight(AllowedOrigin(origin))),
            false => Ok(AllowedOrigin(origin)),
        }
    }
}

/// `::1` of `[::1]:2379`, and `a` of `a:2379`.
fn without_port(host: &str) -> &str {
    match host.strip_prefix('[').and_then(|host| host.split_once(']')) {
        Some((host, _)) => host,
        None => host.rsplit_once(':').map_or(host, |(host, _)| host),
    }
}

impl AllowedOrigin {
    /// Adds the CORS headers to a response, if the origin is allowed.
    pub fn allow(&self, fields: &mut HeaderMap) {
        let Some(origin) = &self.0 else { return };
        let (methods, names) = ("POST, GET, OPTIONS, PUT, DELETE", "accept, content-type, authorization");
        fields.insert(header::ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static(methods));
        fields.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
        fields.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, HeaderValue::from_static(names));
    }
}

impl Refusal {
    /// Builds the HTTP response: 200 for a preflight, 421 for a rejected host.
    pub fn answer(&self) -> Response {
        match self {
            Refusal::Preflight(allowed) => {
                let mut response = StatusCode::OK.into_response();
                allowed.allow(response.headers_mut());
                response
            }
            Refusal::Host(host) => {
                let words = format!(
                    "Host {host:?} is not allowed. To reach this member by that name, add it to --host-whitelist.\n\
                     (This check protects against DNS rebinding attacks.)\n"
                );
                answer(StatusCode::MISDIRECTED_REQUEST, words)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(method: &str, host: &str, origin: &str) -> Request<()> {
        let fields = Request::builder().method(method).uri("/health").header("host", host);
        fields.header("origin", origin).body(()).expect("a request")
    }

    #[test]
    fn only_the_hosts_of_the_list_are_answered() {
        let access = Access { hosts: vec!["a".into(), "::1".into()], ..Access::default() };
        for (host, expected) in [("a", true), ("a:2379", true), ("[::1]:2379", true), ("b", false), ("b:1", false)] {
            let admitted = access.admit(&request("GET", host, "http://page"));
            assert_eq!(admitted.is_ok(), expected, "{host}");
            if let Err(refusal) = admitted {
                assert_eq!(refusal.answer().status(), 421);
            }
            assert!(Access::default().admit(&request("GET", host, "http://page")).is_ok(), "{host}");
        }
    }

    #[test]
    fn pages_of_the_list_may_read_answers() {
        let access = Access { origins: vec!["http://page".into()], ..Access::default() };
        let allowed = |access: &Access, origin| {
            let mut fields = HeaderMap::new();
            access.admit(&request("POST", "a", origin)).expect("any host").allow(&mut fields);
            fields.remove(header::ACCESS_CONTROL_ALLOW_ORIGIN).map(|value| value.to_str().expect("a text").to_string())
        };
        assert_eq!(allowed(&access, "http://page").as_deref(), Some("http://page"));
        assert_eq!(allowed(&access, "http://other"), None);
        assert_eq!(allowed(&Access::default(), "http://other").as_deref(), Some("*"));
        let asks = access.admit(&request("OPTIONS", "a", "http://page"));
        assert_eq!(asks.expect_err("it goes no further").answer().status(), 200);
    }
}
