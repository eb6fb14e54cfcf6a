//! Protects the client port from web pages: checks the `Host` header against `--host-whitelist` to prevent DNS
//! rebinding, and sets CORS headers according to `--cors`. gRPC requests are not checked. With TLS the host is not
//! checked either, because a browser would reject the certificate of a rebound name.

use std::sync::LazyLock;

use axum::response::{IntoResponse, Response};
use detcd_core::Instant;
use detcd_wire::Transport;
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, header};

use super::http::answer;
use crate::config::security::ALL;
pub use crate::config::security::Access;
use crate::os::log_rate_limit::LogRateLimiter;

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
    /// Checks a request's `Host` header, and returns the origin to allow in the response.
    pub fn admit<B>(&self, request: &Request<B>) -> Result<AllowedOrigin, Refusal> {
        let has = |list: &[String], one: &str| list.iter().any(|known| known == ALL || known == one);
        let field = |name| request.headers().get(name).and_then(|value: &HeaderValue| value.to_str().ok());
        let host = field(header::HOST).or(request.uri().host()).unwrap_or_default();
        let is_tls = request.extensions().get::<Transport>().is_some_and(|transport| transport.is_tls);
        if !is_tls && !has(&self.hosts, without_port(host)) {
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

/// Returns whether a request with these headers asks for an upgrade to WebSocket.
pub(crate) fn is_websocket(fields: &HeaderMap) -> bool {
    let has = |name, token: &str| {
        let lines = fields.get_all(name).into_iter().filter_map(|line| line.to_str().ok());
        lines.flat_map(|line| line.split(',')).any(|item| item.trim().eq_ignore_ascii_case(token))
    };
    has(header::UPGRADE, "websocket") && has(header::CONNECTION, "upgrade")
}

/// Strips the port and any brackets: `[::1]:2379` gives `::1`, and `a:2379` gives `a`.
pub(crate) fn without_port(host: &str) -> &str {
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
    /// Logs a rejected host, at most once per second.
    pub(crate) fn log(&self, now: Instant) {
        static LIMITER: LazyLock<LogRateLimiter> = LazyLock::new(LogRateLimiter::default);
        if let Refusal::Host(host) = self
            && let Some(more) = LIMITER.allow(now)
        {
            let advice = "if the host is this member's, add it to --host-whitelist";
            tracing::warn!(host, advice, more, "rejecting HTTP request to prevent DNS rebinding attacks");
        }
    }

    /// Builds the HTTP response: 200 for a preflight, and 421 for a rejected host.
    pub fn answer(&self) -> Response {
        match self {
            Refusal::Preflight(allowed) => {
                let mut response = StatusCode::OK.into_response();
                allowed.allow(response.headers_mut());
                response
            }
            Refusal::Host(host) => {
                let words = format!(
                    "Host {host:?} is not allowed. To reach this member by that name, use TLS or add it to \
                     --host-whitelist.\n\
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
    fn allowed_origins_may_read_responses() {
        let access = Access { origins: vec!["http://page".into()], ..Access::default() };
        let allowed = |access: &Access, origin| {
            let mut fields = HeaderMap::new();
            access.admit(&request("POST", "a", origin)).expect("any host").allow(&mut fields);
            fields.remove(header::ACCESS_CONTROL_ALLOW_ORIGIN).map(|value| value.to_str().expect("a text").to_string())
        };
        assert_eq!(allowed(&access, "http://page").as_deref(), Some("http://page"));
        assert_eq!(allowed(&access, "http://other"), None);
        assert_eq!(allowed(&Access::default(), "http://other"), None);
        let all = Access { origins: vec![ALL.into()], ..Access::default() };
        assert_eq!(allowed(&all, "http://other").as_deref(), Some("*"));
        let asks = access.admit(&request("OPTIONS", "a", "http://page"));
        assert_eq!(asks.expect_err("it goes no further").answer().status(), 200);
    }
}
