//! Parses the URLs in etcd's flags: `http://host:port` without a path, `unix://path` for a Unix socket, and `https://`
//! and `unixs://` for their TLS variants.

use std::fmt;
use std::net::IpAddr;
use std::path::Path;

/// A client or peer URL: a scheme with either a host and port or a Unix socket path.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Url {
    /// The host, or the path of a Unix socket.
    host: String,
    port: u16,
    scheme: Scheme,
}

/// The transport of a URL: TCP or a Unix socket, with or without TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Scheme {
    Http,
    Https,
    Unix,
    Unixs,
}

/// An invalid URL. Its message is meant to follow the name of the flag.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UrlError {
    /// The scheme is not supported.
    #[error("{0:?} must begin with http://, https://, unix:// or unixs://")]
    Scheme(String),
    /// The host or port is missing or malformed, or a path follows them.
    #[error("{0:?} must have the form http://host:port, without a path")]
    Shape(String),
    /// A listen URL has a host name other than `localhost`.
    #[error("{0:?} must have an IP address or localhost as its host")]
    NotLocal(String),
    /// The list is empty.
    #[error("at least one URL is required")]
    Empty,
}

/// Hides the credentials and the query of each URL in a message. A password may have unescaped slashes.
#[doc(hidden)]
pub fn redact(message: &str) -> String {
    let redact_word = |word: &str| {
        let Some((scheme, rest)) = word.split_once("://") else { return word.to_string() };
        match (rest.rfind('@'), rest.find('?')) {
            (Some(at), Some(query)) if at < query => format!("{scheme}://***{}?***", &rest[at..query]),
            (Some(_), Some(_)) => format!("{scheme}://***"),
            (Some(at), None) => format!("{scheme}://***{}", &rest[at..]),
            (None, Some(query)) => format!("{scheme}://{}?***", &rest[..query]),
            (None, None) => word.to_string(),
        }
    };
    message.split(' ').map(redact_word).collect::<Vec<_>>().join(" ")
}

impl Url {
    /// Parses one URL.
    pub fn parse(text: &str) -> Result<Url, UrlError> {
        let text = text.trim();
        let shape = || UrlError::Shape(text.into());
        let (scheme, rest) = text.split_once(':').unwrap_or_default();
        let (is_tls, is_socket) = match scheme.to_ascii_lowercase().as_str() {
            "http" if rest.starts_with("//") => (false, false),
            "https" if rest.starts_with("//") => (true, false),
            "unix" if rest.starts_with('/') => (false, true),
            "unixs" if rest.starts_with('/') => (true, true),
            _ => return Err(UrlError::Scheme(text.into())),
        };
        // `unix:/path` is `unix:///path`.
        let rest = rest.strip_prefix("//").unwrap_or(rest);
        if is_socket {
            let scheme = if is_tls { Scheme::Unixs } else { Scheme::Unix };
            return if rest.is_empty() { Err(shape()) } else { Ok(Url { host: rest.into(), port: 0, scheme }) };
        }
        let (host, port) = rest.rsplit_once(':').ok_or_else(shape)?;
        let bare = host.strip_prefix('[').and_then(|inner| inner.strip_suffix(']'));
        if bare.is_some() != host.contains(':') || host.matches('%').count() != host.matches("%25").count() {
            return Err(shape());
        }
        Url::of_host(is_tls, &bare.unwrap_or(host).replace("%25", "%"), port.parse().map_err(|_| shape())?)
            .map_err(|_| shape())
    }

    /// Creates an `http` or `https` URL. An IPv6 address has no brackets, and may have a zone: `fe80::1%eth0`.
    pub fn of_host(is_tls: bool, host: &str, port: u16) -> Result<Url, UrlError> {
        let is_name =
            |name: &str| !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || ".-_".contains(c));
        let is_ipv6 = |address: &str| address.parse::<std::net::Ipv6Addr>().is_ok();
        let has_zone = host.split_once('%').is_some_and(|(address, zone)| is_ipv6(address) && is_name(zone));
        if !(is_name(host) || is_ipv6(host) || has_zone) {
            return Err(UrlError::Shape(host.into()));
        }
        Ok(Url { host: host.into(), port, scheme: if is_tls { Scheme::Https } else { Scheme::Http } })
    }

    /// Returns whether both URLs are equal, or name lookups could show that they lead to the same port.
    pub fn may_resolve_to(&self, other: &Url) -> bool {
        let hosts_may_match = match (self.host.parse::<IpAddr>(), other.host.parse::<IpAddr>()) {
            _ if self.socket().is_some() => self.host == other.host,
            (Ok(one), Ok(other)) => one.to_canonical() == other.to_canonical(),
            _ => true,
        };
        (self.scheme, self.port) == (other.scheme, other.port) && hosts_may_match
    }

    /// Parses a non-empty, comma-separated list of URLs, and returns it sorted and without duplicates.
    pub fn parse_list(text: &str) -> Result<Vec<Url>, UrlError> {
        let parts = text.split(',').filter(|part| !part.trim().is_empty());
        let mut urls = parts.map(Url::parse).collect::<Result<Vec<_>, _>>()?;
        if urls.is_empty() {
            return Err(UrlError::Empty);
        }
        urls.sort();
        urls.dedup();
        Ok(urls)
    }

    /// Parses a list of listen URLs like [`Url::parse_list`]. Each host must be an IP address or `localhost`.
    pub fn parse_list_to_bind(text: &str) -> Result<Vec<Url>, UrlError> {
        let urls = Url::parse_list(text)?;
        let is_local =
            |url: &Url| url.socket().is_some() || url.host == "localhost" || url.host.parse::<IpAddr>().is_ok();
        match urls.iter().find(|url| !is_local(url)) {
            Some(url) => Err(UrlError::NotLocal(url.to_string())),
            None => Ok(urls),
        }
    }

    /// Returns whether the scheme is `https` or `unixs`.
    pub fn is_tls(&self) -> bool {
        matches!(self.scheme, Scheme::Https | Scheme::Unixs)
    }

    /// Returns the socket path, if this is a Unix socket URL.
    pub fn socket(&self) -> Option<&Path> {
        matches!(self.scheme, Scheme::Unix | Scheme::Unixs).then(|| Path::new(&self.host))
    }

    /// Returns the host, without the brackets of an IPv6 address.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Returns the name that the server's certificate must be valid for. As in etcd, a Unix socket named `host:port`
    /// gives `host`; any other socket gives `localhost`.
    pub fn server_name(&self) -> &str {
        match self.socket() {
            Some(_) => self.host.rsplit_once(':').map_or("localhost", |(name, _)| name),
            None => self.host.split('%').next().unwrap_or_default(),
        }
    }

    /// Returns whether both URLs name the same socket address, ignoring TLS. URLs with TCP port 0 never match, because
    /// each gets its own ephemeral port.
    pub fn same_address(&self, other: &Url) -> bool {
        (&self.host, self.port) == (&other.host, other.port) && (self.port != 0 || self.socket().is_some())
    }

    /// Returns the port, or 0 for a Unix socket.
    pub fn port(&self) -> u16 {
        self.port
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.is_tls() { "https" } else { "http" };
        match self.scheme {
            Scheme::Unix => write!(f, "unix://{}", self.host),
            Scheme::Unixs => write!(f, "unixs://{}", self.host),
            _ if self.host.contains(':') => write!(f, "{scheme}://[{}]:{}", self.host.replace('%', "%25"), self.port),
            _ => write!(f, "{scheme}://{}:{}", self.host, self.port),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_reads_back_as_it_was_given() {
        for text in [
            "http://localhost:2380",
            "https://10.0.0.1:1",
            "unixs://a:1",
            "http://[::1]:2379",
            "http://[fe80::1%25eth0]:2380",
            "http://my-host.example:80",
        ] {
            assert_eq!(Url::parse(text).expect(text).to_string(), text);
        }
    }

    #[test]
    fn gos_other_spellings_are_understood() {
        for (text, same) in [("HTTP://a:1", "http://a:1"), ("unixs:/run/a", "unixs:///run/a")] {
            assert_eq!(Url::parse(text).expect(text).to_string(), same);
        }
        let zoned = Url::parse("https://[fe80::1%25eth0]:1").expect("a URL");
        assert_eq!((zoned.host(), zoned.server_name()), ("fe80::1%eth0", "fe80::1"));
        for text in ["http://[fe80::1%eth0]:1", "http://[fe80::1%25]:1", "http://[a]:1", "http://a%25b:1"] {
            assert!(matches!(Url::parse(text), Err(UrlError::Shape(_))), "{text}");
        }
    }

    #[test]
    fn malformed_urls_are_refused() {
        for text in ["", "localhost:2380", "ftp://a:1"] {
            assert!(matches!(Url::parse(text), Err(UrlError::Scheme(_))), "{text}");
        }
        for text in ["http://", "http://a", "http://:1", "http://a:", "http://a:x", "http://a:70000", "http://a:1/p"] {
            assert!(matches!(Url::parse(text), Err(UrlError::Shape(_))), "{text}");
        }
        assert!(matches!(Url::parse("http://::1:2379"), Err(UrlError::Shape(_))));
    }

    #[test]
    fn listen_urls_need_addresses_and_not_names() {
        assert!(Url::parse_list_to_bind("http://localhost:1,http://0.0.0.0:2,http://[::]:3").is_ok());
        assert!(matches!(Url::parse_list_to_bind("http://example.com:1"), Err(UrlError::NotLocal(_))));
        assert_eq!(Url::parse_list_to_bind(" , "), Err(UrlError::Empty));
        let for_clients = Url::parse_list_to_bind("unix:///run/detcd.sock,http://[::1]:1").expect("a list");
        let sockets: Vec<_> = for_clients.iter().filter_map(Url::socket).collect();
        assert_eq!(sockets, [Path::new("/run/detcd.sock")]);
        assert_eq!(Url::parse("unix://a.sock").expect("a socket").to_string(), "unix://a.sock");
        assert!(matches!(Url::parse("unix://"), Err(UrlError::Shape(_))));
    }

    #[test]
    fn lists_are_sorted_and_free_of_duplicates() {
        let urls = Url::parse_list("http://b:2,http://a:1,http://b:2").expect("a list");
        assert_eq!(urls.iter().map(Url::to_string).collect::<Vec<_>>(), ["http://a:1", "http://b:2"]);
    }
}
