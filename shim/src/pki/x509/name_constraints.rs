//! The nameConstraints extension, which limits the SANs of all certificates below a CA (RFC 5280, section 4.2.1.10).

use std::net::IpAddr;

use super::der::{CONSTRUCTED, Der, SEQUENCE, require};
use super::names::{self, AltNames, DNS, EMAIL, IP, URI, ascii, is_domain, mailbox};
use super::printable;

/// The names that a CA may and may not certify.
#[derive(Clone, Debug)]
pub struct NameConstraints {
    permitted: Vec<Subtree>,
    excluded: Vec<Subtree>,
    /// Whether there are constraints of kinds that Go ignores, such as directory names.
    pub has_other_kinds: bool,
}

/// One constraint.
#[derive(Clone, Debug)]
enum Subtree {
    /// A domain, for the names with this tag.
    Domain(u8, String),
    /// The local part and the domain of one email address.
    Mailbox(String, String),
    /// A network and the length of its prefix.
    Network(IpAddr, u32),
    Other,
}

/// One SAN, in the form in which it is compared.
enum Name<'a> {
    /// A DNS name or the host of a URI, by its tag.
    Host(u8, &'a str),
    Mailbox(String, &'a str),
    Address(IpAddr),
}

impl NameConstraints {
    /// Parses the value of the extension.
    pub fn parse(mut value: Der<'_>) -> Option<NameConstraints> {
        let mut fields = value.read(SEQUENCE)?;
        let permitted = fields.optional(CONSTRUCTED)?.all(Subtree::read)?;
        let excluded = fields.optional(CONSTRUCTED + 1)?.all(Subtree::read)?;
        require(value.is_empty() && fields.is_empty() && permitted.len() + excluded.len() > 0)?;
        let has_other_kinds = permitted.iter().chain(&excluded).any(|subtree| matches!(subtree, Subtree::Other));
        Some(NameConstraints { permitted, excluded, has_other_kinds })
    }

    /// Checks the SANs of a certificate below this CA, and describes the first that is not allowed.
    pub fn check(&self, names: &AltNames) -> Result<(), String> {
        for address in &names.addresses {
            self.check_one("IP address", &address.to_string(), Some(Name::Address(*address)))?;
        }
        for dns in &names.dns {
            self.check_one("DNS name", dns, is_domain(dns).then_some(Name::Host(DNS, dns)))?;
        }
        for authority in &names.uri_hosts {
            let host = authority.rsplit_once(':').map_or(&authority[..], |(host, _)| host);
            let is_name = !authority.is_empty() && !host.contains([':', '[']) && host.parse::<IpAddr>().is_err();
            self.check_one("URI host", authority, (is_name && is_domain(host)).then_some(Name::Host(URI, host)))?;
        }
        for email in &names.emails {
            self.check_one("email address", email, mailbox(email).map(|(local, host)| Name::Mailbox(local, host)))?;
        }
        Ok(())
    }

    fn check_one(&self, kind: &str, text: &str, name: Option<Name<'_>>) -> Result<(), String> {
        let reject = |why: &str| Err(format!("{kind} \"{}\" {why}", printable(text)));
        let Some(name) = name else { return reject("cannot be matched against constraints") };
        let mut permits = self.permitted.iter().filter_map(|subtree| subtree.contains(&name)).peekable();
        if permits.peek().is_some() && !permits.any(|contains| contains) {
            return reject("is not permitted by any constraint");
        }
        if self.excluded.iter().any(|subtree| subtree.contains(&name) == Some(true) || subtree.overlaps(&name)) {
            return reject("is excluded by a constraint");
        }
        Ok(())
    }
}

impl Subtree {
    fn read(list: &mut Der<'_>) -> Option<Subtree> {
        let (tag, Der(bytes)) = list.read(SEQUENCE)?.any()?;
        Some(match tag {
            EMAIL if bytes.contains(&b'@') => {
                let (local, domain) = mailbox(ascii(bytes)?)?;
                Subtree::Mailbox(local, domain.into())
            }
            DNS | EMAIL | URI => {
                let domain = ascii(bytes)?;
                require(domain != "." && is_domain(domain.strip_prefix('.').unwrap_or(domain)))?;
                require(tag != URI || domain.parse::<IpAddr>().is_err())?;
                Subtree::Domain(tag, domain.into())
            }
            IP if matches!(bytes.len(), 8 | 32) => {
                let (network, mask) = bytes.split_at(bytes.len() / 2);
                let mask = left_aligned(names::address(mask)?);
                require(mask.leading_ones() == mask.count_ones())?;
                Subtree::Network(names::address(network)?, mask.count_ones())
            }
            IP => return None,
            _ => Subtree::Other,
        })
    }

    /// Returns whether `name` is in the subtree, or `None` if it is of another kind.
    fn contains(&self, name: &Name<'_>) -> Option<bool> {
        Some(match (self, name) {
            (Subtree::Domain(kind, domain), Name::Host(tag, host)) if kind == tag => is_within(host, domain),
            (Subtree::Domain(EMAIL, domain), Name::Mailbox(_, host)) => is_within(host, domain),
            (Subtree::Mailbox(own, domain), Name::Mailbox(local, host)) => {
                own == local && domain.eq_ignore_ascii_case(host)
            }
            (Subtree::Network(network, prefix), Name::Address(address)) => {
                // An IPv4-mapped address is in no IPv4 network, and only in those IPv6 networks that are mapped too.
                let family = |address: &IpAddr| (address.is_ipv4(), address.to_canonical().is_ipv4());
                family(network) == family(address)
                    && (left_aligned(*network) ^ left_aligned(*address)).leading_zeros() >= *prefix
            }
            _ => return None,
        })
    }

    /// Returns whether `name` is a wildcard that could stand for this subtree's domain.
    fn overlaps(&self, name: &Name<'_>) -> bool {
        let (tag, host) = match name {
            Name::Host(tag, host) => (*tag, host),
            Name::Mailbox(_, host) => (EMAIL, host),
            Name::Address(_) => return false,
        };
        let Subtree::Domain(kind, domain) = self else { return false };
        let parents = domain.split_once('.').zip(host.split_once('.'));
        *kind == tag && host.starts_with('*') && parents.is_some_and(|((_, a), (_, b))| a.eq_ignore_ascii_case(b))
    }
}

/// A domain contains itself and its subdomains; with a leading dot, only its subdomains; if it is empty, every name.
fn is_within(host: &str, domain: &str) -> bool {
    let Some(length) = host.len().checked_sub(domain.len()) else { return false };
    let (labels, suffix) = host.split_at(length);
    let is_at_label = labels.is_empty() || labels.ends_with('.') || domain.starts_with('.') || domain.is_empty();
    is_at_label && suffix.eq_ignore_ascii_case(domain)
}

fn left_aligned(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => u128::from(address.to_bits()) << 96,
        IpAddr::V6(address) => address.to_bits(),
    }
}
