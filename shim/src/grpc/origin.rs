//! Keeps pages of other sites from using an operator's browser, and its client certificate, against the client port.

use std::net::IpAddr;

use detcd_wire::grpc::{Code, Status};
use detcd_wire::{Call, Transport};

use crate::config::Config;
use crate::config::security::ALL;
use crate::logging::limited;
use crate::net::cors::without_port;

/// The origins and host names that the flags name.
pub struct Origins {
    /// Whether `--cors` has the wildcard, which does not count with the console.
    allows_all: bool,
    origins: Vec<String>,
    hosts: Vec<String>,
}

/// The parts of an HTTP request or a gRPC call that decide whether a browser may make it.
struct Head<'a> {
    /// Returns the value of a header.
    field: &'a dyn Fn(&str) -> Option<&'a [u8]>,
    host: &'a [u8],
    /// Whether it is a GET or a HEAD.
    is_get: bool,
    is_for_console: bool,
    is_tls: bool,
}

impl Origins {
    pub fn new(config: &Config) -> Origins {
        let advertised = config.advertise_client_urls.iter().map(|url| url.host().to_string());
        let hosts = advertised.chain(config.access.hosts.iter().cloned()).chain(["localhost".into()]).collect();
        let origins = config.access.origins.clone();
        Origins { allows_all: !config.has_console && origins.iter().any(|it| it == ALL), origins, hosts }
    }

    /// Checks an HTTP request to any path.
    pub fn check_request<B>(&self, request: &http::Request<B>) -> Result<(), Status> {
        let field = |name: &str| request.headers().get(name).map(|value| value.as_bytes());
        self.check(&Head {
            field: &field,
            host: field("host").or(request.uri().authority().map(|it| it.as_str().as_bytes())).unwrap_or_default(),
            is_get: matches!(*request.method(), http::Method::GET | http::Method::HEAD),
            is_for_console: super::console::serves(request.uri().path()),
            is_tls: request.extensions().get::<Transport>().is_some_and(|transport| transport.is_tls),
        })
    }

    /// Checks a gRPC call, which a page can make with `fetch` over HTTP/2.
    pub fn check_call(&self, Call { request, .. }: &Call) -> Result<(), Status> {
        let field = |name: &str| request.field(name);
        self.check(&Head {
            field: &field,
            host: &request.authority,
            is_get: false,
            is_for_console: false,
            is_tls: false,
        })
    }

    fn check(&self, head: &Head<'_>) -> Result<(), Status> {
        self.refusal(head).map_or(Ok(()), |why| {
            let origin =
                (head.field)("origin").map(|origin| origin[..origin.len().min(256)].escape_ascii().to_string());
            limited!(1, warn, origin, error = why, "rejecting a request from a web page");
            Err(Status::new(Code::PermissionDenied, why))
        })
    }

    /// Returns why a request is refused. It passes if it is not from a browser, is a navigation, or comes from a page
    /// of this member or of an origin that `--cors` names.
    fn refusal(&self, head: &Head<'_>) -> Option<&'static str> {
        let field = |name| (head.field)(name).map(|value| str::from_utf8(value).unwrap_or_default());
        let (site, origin) = (field("sec-fetch-site"), field("origin"));
        let host = || str::from_utf8(head.host).unwrap_or_default();
        if site.is_none() && origin.is_none() || self.allows_all && !head.is_for_console {
            return None;
        }
        let page = origin.and_then(|origin| origin.split_once("://"));
        // No page can change the user agent of a WebSocket.
        if site.is_none()
            && field("upgrade").is_some()
            && !field("user-agent").is_some_and(|agent| agent.starts_with("Mozilla/"))
            && page.is_some_and(|(_, page)| is_made_up(page, host()))
        {
            return None;
        }
        let is_same_origin = match site {
            // The browser's own verdict is right even behind a proxy that rewrites `Host`.
            Some(site) => site == "same-origin",
            None => page
                .is_some_and(|(scheme, page)| page.eq_ignore_ascii_case(host()) && !(head.is_tls && scheme == "http")),
        };
        let only_reads = head.is_get && field("upgrade").is_none();
        // Following a link is allowed, because the linking site cannot read the document.
        let is_navigation = only_reads && field("sec-fetch-dest") == Some("document");
        let is_named = origin.is_some_and(|origin| self.origins.iter().any(|named| origin == named));
        if is_navigation || is_named && !head.is_for_console {
            return None;
        }
        if !is_same_origin {
            return Some("a page of another origin has access only if --cors names it, and never to /console/");
        }
        // By DNS rebinding, another site can give its own name to this member's address. The console's files are
        // served under any name, so that the page can show this error.
        let name = without_port(host());
        let is_known = name.parse::<IpAddr>().is_ok() || self.hosts.iter().any(|it| it.eq_ignore_ascii_case(name));
        let is_allowed = head.is_tls || is_known || only_reads && head.is_for_console;
        (!is_allowed).then_some("to use this host name without TLS, add it to --host-whitelist")
    }
}

/// Returns whether the origin `page` is one that WebSocket libraries send, which have no page: the server's host or
/// `localhost` with any port, or a URL with a path.
fn is_made_up(page: &str, host: &str) -> bool {
    page.contains('/') || [without_port(host), "localhost"].iter().any(|it| it.eq_ignore_ascii_case(without_port(page)))
}
