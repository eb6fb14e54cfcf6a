//! Keeps pages of other sites from using an operator's browser against the member.

use std::net::IpAddr;

use detcd_wire::Transport;
use http::{Request, header};

use crate::config::Config;
use crate::net::cors::without_port;

/// The origins and host names that the flags name. A wildcard matches nothing here.
pub struct Origins {
    origins: Vec<String>,
    hosts: Vec<String>,
}

impl Origins {
    pub fn new(config: &Config) -> Origins {
        let advertised = config.advertise_client_urls.iter().map(|url| url.host().to_string());
        let hosts = advertised.chain(config.access.hosts.iter().cloned()).chain(["localhost".into()]).collect();
        Origins { origins: config.access.origins.clone(), hosts }
    }

    /// Checks that a POST or a WebSocket handshake comes from a page of this member, or not from a browser.
    pub fn check_own<B>(&self, request: &Request<B>) -> Result<(), &'static str> {
        let field = |name: &str| request.headers().get(name).map(|value| value.to_str().unwrap_or_default());
        let host = field("host").unwrap_or_default();
        let is_tls = request.extensions().get::<Transport>().is_some_and(|transport| transport.is_tls);
        let is_same_origin = match (field("sec-fetch-site"), field("origin")) {
            (None, None) => return Ok(()),
            // This holds behind a proxy that rewrites the host, too.
            (Some(site), _) => site == "same-origin",
            (None, Some(origin)) => origin
                .split_once("://")
                .is_some_and(|(scheme, page)| page.eq_ignore_ascii_case(host) && !(is_tls && scheme == "http")),
        };
        if !is_same_origin {
            return Err("with --enable-console, another origin may call only /v3/, and only if --cors names it");
        }
        // By DNS rebinding, another site can give its own name to this member's address.
        let name = without_port(host);
        let is_known = name.parse::<IpAddr>().is_ok() || self.hosts.iter().any(|it| it.eq_ignore_ascii_case(name));
        if is_tls || is_known { Ok(()) } else { Err("to use this host name without TLS, add it to --host-whitelist") }
    }

    /// Like [`Origins::check_own`], but also accepts the origins that `--cors` names.
    pub fn check_trusted<B>(&self, request: &Request<B>) -> Result<(), &'static str> {
        let origin = request.headers().get(header::ORIGIN);
        let is_named = origin.is_some_and(|origin| self.origins.iter().any(|named| origin == named));
        if is_named { Ok(()) } else { self.check_own(request) }
    }
}
