//! Subject alternative names (SANs): their syntax, and how they match a host.

use std::net::{IpAddr, Ipv6Addr};

use super::der::{Der, PRIMITIVE, SEQUENCE, require};
use super::{Certificate, Rejection, printable};

pub const EMAIL: u8 = PRIMITIVE + 1;
pub const DNS: u8 = PRIMITIVE + 2;
pub const URI: u8 = PRIMITIVE + 6;
pub const IP: u8 = PRIMITIVE + 7;

/// The SANs of the four kinds that Go reads.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AltNames {
    /// The host names, which may start with `*.`.
    pub dns: Vec<String>,
    /// The IP addresses.
    pub addresses: Vec<IpAddr>,
    pub(super) emails: Vec<String>,
    /// The host and port of each URI. Empty for a URI without a host.
    pub(super) uri_hosts: Vec<String>,
}

impl AltNames {
    pub(super) fn parse(mut value: Der<'_>) -> Option<AltNames> {
        let mut names = AltNames::default();
        for (tag, Der(bytes)) in value.read(SEQUENCE)?.all(Der::any)? {
            match tag {
                EMAIL => names.emails.push(ascii(bytes)?.into()),
                DNS => names.dns.push(ascii(bytes)?.into()),
                URI => names.uri_hosts.push(uri_host(ascii(bytes)?).filter(|host| is_domain(host))?.into()),
                IP => names.addresses.push(address(bytes)?),
                _ => {}
            }
        }
        Some(names)
    }

    pub(super) fn is_empty(&self) -> bool {
        *self == AltNames::default()
    }
}

impl Certificate {
    /// Checks that the certificate is valid for a host name or an IP address. The Common Name does not count.
    pub fn check_host(&self, host: &str) -> Result<(), Rejection> {
        let AltNames { dns, addresses, .. } = self.alt_names();
        let bare = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host);
        let address = bare.parse::<IpAddr>().ok().map(|address| address.to_canonical());
        let (is_valid, names) = match address {
            Some(address) => (
                addresses.iter().any(|own| own.to_canonical() == address),
                addresses.iter().map(IpAddr::to_string).collect(),
            ),
            None => (dns.iter().any(|pattern| matches_host(pattern, host)), dns.clone()),
        };
        Err(Rejection::Invalid(match address {
            _ if is_valid => return Ok(()),
            _ if !names.is_empty() => format!("certificate is valid for {}, not {host}", printable(&names.join(", "))),
            Some(_) => format!("cannot validate certificate for {host} because it doesn't contain any IP SANs"),
            None if matches_host(&self.subject.common_name, host) => {
                "certificate relies on legacy Common Name field, use SANs instead".to_string()
            }
            None => format!("certificate is not valid for any names, but wanted to match {host}"),
        }))
    }
}

/// A leading `*` stands for exactly one label. Names with unusual characters match only literally.
fn matches_host(pattern: &str, host: &str) -> bool {
    let is_plain = |name: &str| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
        name.split('.').all(|label| !label.is_empty() && !label.starts_with('-') && label.bytes().all(is_allowed))
    };
    let (parent, relative) = (pattern.strip_prefix("*."), host.strip_suffix('.').unwrap_or(host));
    if !is_plain(relative) || !is_plain(parent.unwrap_or(pattern)) {
        return !matches!(host, "" | ".") && pattern.eq_ignore_ascii_case(host);
    }
    match parent {
        Some(parent) => relative.split_once('.').is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(parent)),
        None => pattern.eq_ignore_ascii_case(relative),
    }
}

pub fn ascii(bytes: &[u8]) -> Option<&str> {
    str::from_utf8(bytes).ok().filter(|text| text.is_ascii())
}

pub fn address(bytes: &[u8]) -> Option<IpAddr> {
    <[u8; 4]>::try_from(bytes).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

/// Returns whether `name` is empty, or consists of non-empty labels of visible ASCII characters.
pub fn is_domain(name: &str) -> bool {
    let is_label = |label: &str| !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_graphic());
    name.is_empty() || name.split('.').all(is_label)
}

/// Splits an email address into its unquoted local part and its domain (RFC 2821, section 4.1.2).
pub fn mailbox(text: &str) -> Option<(String, &str)> {
    let is_quoted = text.starts_with('"');
    let (mut local, mut rest) = (String::new(), text[usize::from(is_quoted)..].chars());
    loop {
        let (letter, is_escaped) = match rest.next()? {
            '\\' => (rest.next()?, true),
            '"' if is_quoted => break require(rest.next()? == '@')?,
            '@' if !is_quoted => break require(local.split('.').all(|atom| !atom.is_empty()))?,
            letter => (letter, false),
        };
        require(match is_quoted {
            true => !"\0\n\r".contains(letter) && (is_escaped || letter != '\t'),
            false => is_escaped || letter.is_ascii_alphanumeric() || "!#$%&'*+-/=?^_`{|}~.".contains(letter),
        })?;
        local.push(letter);
    }
    is_domain(rest.as_str()).then_some((local, rest.as_str()))
}

/// Returns the host and port of a URI, or `None` if Go's `net/url` rejects the URI.
fn uri_host(uri: &str) -> Option<&str> {
    let has_valid_escapes = |text: &str| {
        text.split('%').skip(1).all(|rest| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2)
    };
    let consists_of = |text: &str, marks: &str| text.chars().all(|c| c.is_ascii_alphanumeric() || marks.contains(c));
    let (uri, fragment) = uri.split_once('#').unwrap_or((uri, ""));
    require(has_valid_escapes(fragment) && !uri.bytes().any(|byte| byte.is_ascii_control()))?;
    let uri = uri.split_once('?').map_or(uri, |(before, _)| before);
    let is_scheme = |text: &str| text.starts_with(|c: char| c.is_ascii_alphabetic()) && consists_of(text, "+-.");
    let (scheme, rest) = uri.split_once(':').filter(|(scheme, _)| is_scheme(scheme)).unwrap_or(("", uri));
    if !scheme.is_empty() && !rest.starts_with('/') {
        return Some("");
    }
    require(has_valid_escapes(rest) && !rest.split('/').next()?.contains(':'))?;
    let Some(rest) = rest.strip_prefix("//") else { return Some("") };
    let authority = rest.split('/').next()?;
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    require(consists_of(user, "-._:~!$&'()*+,;=%@") && consists_of(host, "-._:~!$&'()*+,;=[]<>\""))?;
    let is_http = ["http", "https"].iter().any(|http| scheme.eq_ignore_ascii_case(http));
    let port = match host.strip_prefix('[') {
        Some(rest) => {
            let (address, port) = rest.rsplit_once(']')?;
            address.parse::<Ipv6Addr>().ok()?;
            if port.is_empty() { port } else { port.strip_prefix(':')? }
        }
        None if host.contains('[') => return None,
        None => if is_http { host.split_once(':') } else { host.rsplit_once(':') }.map_or("", |(_, port)| port),
    };
    port.bytes().all(|byte| byte.is_ascii_digit()).then_some(host)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_is_one_whole_leftmost_label() {
        let matching = [("*.etcd", "one.etcd"), ("*.ETCD", "One.etcd."), ("a_b", "A_b"), ("a.", "a."), ("-a", "-a")];
        for (pattern, host) in matching {
            assert!(matches_host(pattern, host), "{pattern} {host}");
        }
        let others = [("*.etcd", "etcd"), ("*.etcd", "a.b.etcd"), ("*", "a"), ("a*.b", "ab.b"), ("a.*", "a.b")];
        for (pattern, host) in others.into_iter().chain([("a.", "a"), ("", ""), ("*.etcd", "-a.etcd")]) {
            assert!(!matches_host(pattern, host), "{pattern} {host}");
        }
    }
}
