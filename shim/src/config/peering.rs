//! The flags that say where a member is and how it finds the others, beyond a literal `--initial-cluster`.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use super::arguments::ClientFlags;
use super::{ConfigError, duration, gate, implied, invalid, switch, text, urls};
use crate::config::flags::FlagValues;
use crate::os::urls::Url;

const ADVERTISE: &str = "initial-advertise-peer-urls";

/// How a member finds its peers. What needs name lookups is completed when the member starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peering {
    /// `--initial-advertise-peer-urls`. `--initial-cluster` may list the same addresses under other names.
    pub advertised_urls: Vec<Url>,
    /// Where to discover the initial members, or `None` if they are listed or the member has a checkpoint.
    pub discovery: Option<SrvDiscovery>,
    /// The name under which all members discover this one, which it has until it publishes its own.
    pub discovered_name: Option<String>,
    /// The local address of outgoing peer connections (`SetMemberLocalAddr`).
    pub source_address: Option<IpAddr>,
}

/// The DNS SRV records to discover members in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SrvDiscovery {
    /// `--discovery-srv`.
    pub domain: String,
    /// `--discovery-srv-name`.
    pub suffix: Option<String>,
}

impl Peering {
    pub(super) fn new(given: &FlagValues) -> Result<Peering, ConfigError> {
        let suffix = given.get("discovery-srv-name").map(String::from);
        let discovery = match (given.get("discovery-srv"), given.get("initial-cluster")) {
            (Some(_), Some(_)) => return Err(invalid("discovery-srv", "cannot be combined with --initial-cluster")),
            (None, None) if suffix.is_some() => return Err(invalid("discovery-srv-name", "requires --discovery-srv")),
            (domain, _) => domain.map(|domain| SrvDiscovery { domain: domain.into(), suffix }),
        };
        let advertised_urls = advertised_urls(given, implied::default_host)?;
        let mut addresses = advertised_urls.iter().filter_map(|url| url.host().parse::<IpAddr>().ok());
        let source_address = addresses.find(|address| !address.is_loopback() && !address.is_unspecified());
        let source_address = if gate(given, "SetMemberLocalAddr")? { source_address } else { None };
        Ok(Peering { advertised_urls, discovery, discovered_name: None, source_address })
    }
}

/// Reads the flags of discovery through another cluster. A member that `has_data` ignores invalid ones.
pub(super) fn token_discovery(given: &FlagValues, has_data: bool) -> Result<Option<TokenDiscovery>, ConfigError> {
    discovery_flags(given).or_else(|error| if has_data { Ok(None) } else { Err(error) })
}

fn discovery_flags(given: &FlagValues) -> Result<Option<TokenDiscovery>, ConfigError> {
    const ENDPOINTS: &str = "discovery-endpoints";
    let (token, endpoints) = match (given.get("discovery-token"), given.get(ENDPOINTS)) {
        (None, None) => return Ok(None),
        (Some(token), Some(endpoints)) => (token.to_string(), endpoints.to_string()),
        (Some(_), None) => return Err(invalid("discovery-token", "requires --discovery-endpoints")),
        (None, Some(_)) => return Err(invalid(ENDPOINTS, "requires --discovery-token")),
    };
    if given.get("initial-cluster").or(given.get("discovery-srv")).is_some() {
        return Err(invalid(ENDPOINTS, "cannot be combined with --initial-cluster or --discovery-srv"));
    }
    let value = |name| given.get(name).map(String::from);
    let client = ClientFlags {
        endpoints,
        user: value("discovery-user"),
        password: value("discovery-password"),
        cacert: value("discovery-cacert").map(Into::into),
        cert: value("discovery-cert").map(Into::into),
        key: value("discovery-key").map(Into::into),
        requires_tls: !switch(given, "discovery-insecure-transport")?,
        skips_verification: switch(given, "discovery-insecure-skip-tls-verify")?,
    };
    let timeouts = (duration(given, "discovery-dial-timeout")?, duration(given, "discovery-request-timeout")?);
    Ok(Some(TokenDiscovery { token, client, timeouts }))
}

/// Reads the advertised peer URLs. As in etcd, a named member that listens on `0.0.0.0` and advertises nothing uses the
/// address of its default route, unless `--initial-cluster` lists it at the default URL.
fn advertised_urls(given: &FlagValues, default_route: fn() -> Option<Ipv4Addr>) -> Result<Vec<Url>, ConfigError> {
    let listed = urls(given, ADVERTISE, Url::parse_list)?;
    let listen = &urls(given, "listen-peer-urls", Url::parse_list_to_bind)?[0];
    let name = text(given, "name");
    let at_default = format!("{name}={}", listed[0]);
    let is_listed = text(given, "initial-cluster").split(',').any(|member| member.trim() == at_default);
    if given.get(ADVERTISE).is_some() || listen.host() != "0.0.0.0" || name == "default" || is_listed {
        return Ok(listed);
    }
    let url = default_route().and_then(|at| Url::of_host(listen.is_tls(), &at.to_string(), listen.port()).ok());
    Ok(url.map_or(listed, |url| vec![url]))
}

/// Returns whether a member may start although `--initial-cluster` lists it at other URLs than it advertises. A joining
/// member goes by the list, as in etcd. For a founding member, name lookups must be able to make the two equal.
pub(super) fn may_differ(given: &FlagValues, listed: &[Url], advertised: &[Url]) -> bool {
    let may_match = |url: &Url| advertised.iter().any(|other| other.may_resolve_to(url));
    is_joining(given) || (listed.len() == advertised.len() && listed.iter().all(may_match))
}

/// Returns whether the member never bootstraps: `--initial-cluster-state` is `existing`, it adds itself to members that
/// are listed without it, or the first of them restores the data.
pub(super) fn is_joining(given: &FlagValues) -> bool {
    let is_own = |member: &str| member.trim().split_once('=').is_some_and(|(name, _)| name == text(given, "name"));
    let position = given.get("initial-cluster").map_or(Some(0), |listed| listed.split(',').position(is_own));
    text(given, "initial-cluster-state") == "existing"
        || position.is_none() && switch(given, "auto-join") == Ok(true)
        || position > Some(0) && given.get("restore-from").or(given.get("standby-of")).is_some()
}

/// The settings of discovery through another cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenDiscovery {
    /// `--discovery-token`, which is also the token of the new cluster.
    pub token: String,
    /// How to reach the discovery cluster.
    pub client: ClientFlags,
    /// How long a connection, and then a round of requests, may take.
    pub timeouts: (Duration, Duration),
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::flags::{self, Command};
    use crate::config::{Config, list};

    fn given(line: &str) -> FlagValues {
        let Ok(Command::Run(given)) = flags::parse(line.split_whitespace().map(String::from), []) else {
            panic!("{line}")
        };
        given
    }

    #[test]
    fn a_named_member_on_all_addresses_advertises_that_of_its_default_route() {
        for (line, expected) in [
            ("--name a", "http://10.0.0.7:1"),
            ("--name a --initial-cluster a=http://10.0.0.7:1,b=http://localhost:2380", "http://10.0.0.7:1"),
            ("--name a --initial-cluster a=http://localhost:2380", "http://localhost:2380"),
            ("--name a --initial-advertise-peer-urls http://a:1", "http://a:1"),
            ("--name a --listen-peer-urls http://127.0.0.1:1", "http://localhost:2380"),
            ("", "http://localhost:2380"),
        ] {
            let given = given(&format!("--listen-peer-urls http://0.0.0.0:1 {line}"));
            assert_eq!(list(&advertised_urls(&given, || "10.0.0.7".parse().ok()).expect(line)), expected, "{line}");
        }
    }

    #[test]
    fn the_flags_of_a_cluster_combine_as_in_etcd() {
        for (line, is_valid) in [
            ("--discovery-srv example.com --discovery-srv-name x", true),
            ("--discovery-srv-name x", false),
            ("--discovery-srv example.com --initial-cluster default=http://localhost:2380", false),
            ("--initial-cluster default=http://127.0.0.1:2380", true),
            ("--initial-cluster default=https://127.0.0.1:2380", false),
            ("--initial-cluster default=http://[::1]:1 --initial-advertise-peer-urls http://[0::1]:1", true),
            ("--initial-cluster default=http://[::1]:1 --initial-advertise-peer-urls http://[::2]:1", false),
            // `etcdctl member add` prints no name for a member that has not started.
            ("--initial-cluster default=http://a:1,=http://b:1 --initial-cluster-state existing", true),
            ("--initial-cluster default=http://localhost:2380,=http://b:1", false),
        ] {
            assert_eq!(Config::new(&given(line)).is_ok(), is_valid, "{line}");
        }
    }

    #[test]
    fn the_gate_makes_a_member_dial_from_its_advertised_address() {
        let source = |gates: &str| {
            let line =
                format!("--initial-advertise-peer-urls http://127.0.0.1:1,http://192.0.2.1:1,http://a:1 {gates}");
            Peering::new(&given(&line)).expect("valid").source_address
        };
        assert_eq!([source(""), source("--feature-gates SetMemberLocalAddr=true")], [None, "192.0.2.1".parse().ok()]);
    }
}
