//! Reads and checks the names in a certificate: its Common Name and its subject alternative names (SANs).

use std::io;
use std::net::IpAddr;

use crate::os::host::Host;
use crate::pki::x509::Certificate;

/// Checks that the remote address `from` matches an IP or DNS SAN of the certificate. A certificate without such SANs
/// is accepted from any address.
pub async fn check_origin(host: &Host, certificate: &[u8], from: IpAddr) -> io::Result<()> {
    let (addresses, names) = named(certificate)?;
    let names_none = addresses.is_empty() && names.is_empty();
    if names_none || addresses.contains(&from) || (!names.is_empty() && is_one_of(host, from, &names).await) {
        return Ok(());
    }
    let all: Vec<String> = addresses.iter().map(IpAddr::to_string).chain(names).collect();
    Err(io::Error::other(format!(
        "x509: certificate is valid for {}, not {from}, from where it is used",
        all.join(", ")
    )))
}

/// Returns the certificate's Common Name, if it has one. As in Go, the last of several wins.
pub fn common_name(certificate: &[u8]) -> Option<String> {
    Some(Certificate::parse(certificate).ok()?.subject.common_name).filter(|name| !name.is_empty())
}

/// Returns the IP addresses and the host names among the certificate's SANs.
fn named(certificate: &[u8]) -> io::Result<(Vec<IpAddr>, Vec<String>)> {
    let certificate = Certificate::parse(certificate).map_err(io::Error::other)?;
    let names = certificate.alt_names();
    Ok((names.addresses.iter().map(IpAddr::to_canonical).collect(), names.dns.clone()))
}

/// Returns whether `address` belongs to one of these hosts: one resolves to it, or one of its own names matches.
/// Only the latter can match a wildcard. The lookups run concurrently, so a slow one does not delay a match.
async fn is_one_of(host: &Host, address: IpAddr, names: &[String]) -> bool {
    use futures_util::{FutureExt as _, StreamExt as _, stream::FuturesUnordered};
    let checks = FuturesUnordered::new();
    for name in names.iter().filter(|name| !name.starts_with("*.")) {
        checks.push(async move { host.addresses(name).await.contains(&address) }.boxed());
    }
    let is_listed =
        |own: &String| names.iter().any(|name| name == own || (name.starts_with("*.") && own.ends_with(&name[1..])));
    checks.push(async move { host.names(address).await.iter().any(is_listed) }.boxed());
    checks.any(std::future::ready).await
}

#[cfg(test)]
mod origin_tests {
    use super::*;
    use crate::os::dns::mock::Zone;

    #[tokio::test]
    async fn any_name_of_an_address_and_any_address_of_a_name_matches() {
        let (host, _) =
            Zone::host(&[("10.0.0.1", &["pod.clients.test", "a.members.test"]), ("b.test", &["10.0.0.2", "10.0.0.1"])]);
        let table = [
            ("*.members.test", true),
            ("a.members.test", true),
            ("b.test", true),
            ("*.other.test", false),
            ("*", false),
        ];
        for (name, expected) in table {
            let names = ["unknown.test".to_string(), name.to_string()];
            assert_eq!(is_one_of(&host, IpAddr::from([10, 0, 0, 1]), &names).await, expected, "{name}");
        }
    }
}
